//! [`MetaService`] over the cluster network. `docs/dev/formats/sessions.md` describes the protocol.
//!
//! A session follows the leader by itself, so a failover only delays its calls. A mount waits for a leader without limit.
//! Calls of other sessions fail at a deadline: reads with `Retry`, commands with `OutcomeUnknown`.

mod allowance;
mod calls;
mod commands;
mod discovery;
mod heartbeat;
mod holdings;
mod locks;
mod pauses;
mod report;
mod route;
mod session;
mod space;
pub mod wire;

use crate::retry::Backoff;
use crate::timed::Timed;
use crate::{Meta, MetaError, MetaResult, MetaService, SessionEvents};
use discovery::{Discovery, RelayedAt};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::latency::Latencies;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::meta::Name;
use holdfast_objstore_rpc::{Network, Target};
use route::Leader;
use session::{RESEND_PAUSE, RESEND_PAUSE_MAX, Session};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use wire::{Caching, LeaseRequest, Opened};

/// A new mount fails after this long without an answer of a leader. One that was evicted tries again.
const MOUNT_OPEN_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub struct RemoteConfig {
    /// The source of session nonces. It must be random for each start of a process.
    pub seed: u64,
    /// The limit on opening a session that does not cache, and on each of its calls.
    pub gateway_deadline: Duration,
    /// A deliberate bug for the simulator: a resent command gets a new number.
    #[cfg(feature = "testing")]
    pub renumber_retries: bool,
}

impl RemoteConfig {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            gateway_deadline: Duration::from_secs(30),
            #[cfg(feature = "testing")]
            renumber_retries: false,
        }
    }
}

/// Opens sessions with the metadata leader. A session's tasks run on the runtime that opens it.
pub struct RemoteMeta {
    network: Arc<dyn Network>,
    targets: Arc<Told<Vec<Target>>>,
    incarnation_max: Arc<AtomicU32>,
    clock: Arc<dyn Clock>,
    config: RemoteConfig,
    nonce: AtomicU64,
    relayed_at: RelayedAt,
    host: OnceLock<String>,
    /// The calls of all sessions, with the network and with any wait for a leader.
    pub latencies: Latencies<Timed>,
}

impl RemoteMeta {
    /// `targets` are the nodes that may lead.
    pub fn new(network: Arc<dyn Network>, targets: Vec<Target>, clock: Arc<dyn Clock>, config: RemoteConfig) -> Arc<Self> {
        // An odd multiplier keeps the nonces of neighbouring seeds apart.
        let nonce = AtomicU64::new(config.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let (relayed_at, host, latencies) = Default::default();
        let (targets, incarnation_max) = (Arc::new(Told::new(targets)), Arc::new(AtomicU32::new(u32::MAX)));
        Arc::new(Self { network, targets, incarnation_max, clock, config, nonce, relayed_at, host, latencies })
    }

    /// The name that later sessions report to the leader. Only the first call has an effect.
    pub fn set_host(&self, host: &str) {
        self.host.get_or_init(|| host.into());
    }

    /// Replaces the nodes that may lead, also for open sessions.
    pub fn set_targets(&self, targets: Vec<Target>) {
        if self.targets.get() != targets {
            self.targets.tell(|current| *current = targets);
        }
    }

    /// Sessions ignore the leaders of later incarnations. Such a leader may be a restored node that the cluster does not follow.
    pub fn set_incarnation(&self, incarnation: u32) {
        self.incarnation_max.store(incarnation, Ordering::Relaxed);
    }

    /// Whether the leader has answered through another node in the last few seconds.
    pub fn is_relayed(&self) -> bool {
        self.relayed_at.lock().is_some_and(|at| at.elapsed() < 2 * session::TIMEOUT_MIN)
    }

    async fn open(&self, client: String, caching: Caching, events: Arc<dyn SessionEvents>) -> MetaResult<Arc<dyn Meta>> {
        let nonce = self.nonce.fetch_add(1, Ordering::Relaxed);
        let discovery =
            Discovery::new(self.network.clone(), self.targets.clone(), self.incarnation_max.clone(), self.relayed_at.clone(), nonce);
        let answered_at = discovery.answered_at.clone();
        let deadline = (caching == Caching::Nothing).then_some(self.config.gateway_deadline);
        let request = LeaseRequest::Open { client, nonce, caching };
        let open = async {
            let (leader, opened) = open_at_leader(&discovery, &request, Backoff::new(RESEND_PAUSE, RESEND_PAUSE_MAX, nonce)).await?;
            let (level, host) = (self.network.level().clone(), self.host.get().cloned().unwrap_or_default());
            let session = Session::new(opened, self.clock.clone(), events, deadline, level, host, self.latencies.clone());
            #[cfg(feature = "testing")]
            let session = Session { renumber_retries: self.config.renumber_retries, ..session };
            let meta = calls::Remote(Arc::new(session));
            tokio::spawn(meta.0.clone().run(discovery, leader));
            meta.0.leader().await?;
            Ok(Arc::new(meta) as Arc<dyn Meta>)
        };

        let started = Instant::now();
        let end = || deadline.map_or_else(|| *answered_at.lock() + MOUNT_OPEN_MAX, |deadline| started + deadline);
        let mut open = std::pin::pin!(open);
        loop {
            match tokio::time::timeout_at(end(), &mut open).await {
                Ok(opened) => return opened,
                Err(_) if Instant::now() >= end() => return Err(session::timed_out()),
                Err(_) => {}
            }
        }
    }
}

async fn open_at_leader(discovery: &Discovery, request: &LeaseRequest, mut backoff: Backoff) -> MetaResult<(Leader, Opened)> {
    let mut timeout = session::TIMEOUT_MIN;
    loop {
        let leader = discovery.find(None).await?;
        match leader.ask::<Opened>(request, timeout).await {
            Ok(opened) => return Ok((Leader { tenure: opened.tenure, ..leader }, opened)),
            Err(MetaError::NotLeader) => tokio::time::sleep(backoff.pause()).await,
            Err(error) => return Err(error),
        }
        // The lease of a session that the first request opened is already running.
        timeout = (4 * timeout).min(MOUNT_OPEN_MAX / 2);
    }
}

impl MetaService for RemoteMeta {
    fn connect(&self, client: &str, caching: bool, events: Arc<dyn SessionEvents>) -> BoxFuture<'_, MetaResult<Arc<dyn Meta>>> {
        Box::pin(self.open(client.into(), if caching { Caching::AllBuckets } else { Caching::Nothing }, events))
    }

    fn connect_mount(&self, client: &str, bucket: Name, events: Arc<dyn SessionEvents>) -> BoxFuture<'_, MetaResult<Arc<dyn Meta>>> {
        Box::pin(self.open(client.into(), Caching::Bucket(bucket), events))
    }

    fn connect_reader(&self, client: &str, bucket: Name, events: Arc<dyn SessionEvents>) -> BoxFuture<'_, MetaResult<Arc<dyn Meta>>> {
        Box::pin(self.open(client.into(), Caching::ReadOnly(bucket), events))
    }
}
