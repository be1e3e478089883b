//! Finds the leader and a route to it. Every target is probed independently, so a silent node delays nothing.
//!
//! A search that lasts also probes through the other metadata nodes, because only the link to the leader may be down.

use super::route::{Hop, Leader, Route};
use super::session::{SLOW_REPLY_MAX, TIMEOUT_MIN};
use super::wire::{LeaseRequest, SessionService, Tenure};
use crate::retry::{jitter, overlapping};
use crate::{MetaError, MetaResult};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_rpc::{Error, Message, Network, Target};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause between probes of one node. It grows during a long outage, and is longest while the leader still answers.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(460);
/// A relayed answer counts this much later. It exceeds the longest pause with its jitter, so a leader within reach is found directly.
const RELAY_HANDICAP: Duration = Duration::from_millis(600);
/// A route that has answered a probe this recently is not replaced by a relay.
const ROUTE_TRUSTED: Duration = Duration::from_secs(2);
/// The interval at which a relayed session tries the direct route.
const DIRECT_RETRY: Duration = Duration::from_secs(2);

/// When a session of this process last renewed its lease through a relay.
pub(super) type RelayedAt = Arc<Mutex<Option<Instant>>>;

pub(super) struct Discovery {
    network: Arc<dyn Network>,
    targets: Arc<Told<Vec<Target>>>,
    incarnation_max: Arc<AtomicU32>,
    routes: Mutex<BTreeMap<Hop, Route>>,
    rng: Mutex<Rng>,
    /// When a leader last answered a probe, or else when the first search began.
    pub answered_at: Arc<Mutex<Instant>>,
    pub relayed_at: RelayedAt,
}

impl Discovery {
    pub fn new(
        network: Arc<dyn Network>,
        targets: Arc<Told<Vec<Target>>>,
        incarnation_max: Arc<AtomicU32>,
        relayed_at: RelayedAt,
        seed: u64,
    ) -> Self {
        let answered_at = Arc::new(Mutex::new(Instant::now()));
        Self { network, targets, incarnation_max, routes: Mutex::default(), rng: Mutex::new(Rng::new(seed)), answered_at, relayed_at }
    }

    /// Waits for a leader later than `current`, and meanwhile moves `current` to a route that works.
    /// Fails with `NotPermitted` if the cluster refuses this identity.
    pub async fn find(&self, current: Option<&Leader>) -> MetaResult<Leader> {
        loop {
            let changed = self.targets.changed();
            tokio::select! {
                biased;
                found = self.search(current) => return found,
                () = changed => {}
            }
        }
    }

    /// Moves `leader` back to the direct route whenever that works again.
    pub async fn prefer_direct(&self, leader: &Leader) -> Infallible {
        loop {
            leader.route.until(|route| route.hop.relays.then_some(())).await;
            sleep(DIRECT_RETRY).await;
            let routes = self.current_routes();
            let direct = routes.iter().filter(|route| !route.hop.relays);
            let mut probes: FuturesUnordered<_> = direct.map(|route| probe_after(route, Duration::ZERO)).collect();
            while let Some((route, result)) = probes.next().await {
                if result == Ok(Ok(leader.tenure)) {
                    self.switch(leader, route);
                    break;
                }
            }
        }
    }

    fn current_routes(&self) -> Vec<Route> {
        let (targets, mut routes) = (self.targets.get(), self.routes.lock());
        routes.retain(|hop, _| targets.contains(&hop.target));
        for target in &targets {
            for relays in [false, targets.len() > 1] {
                routes.entry(Hop { target: target.clone(), relays }).or_insert_with_key(|hop| Route::new(&*self.network, hop.clone()));
            }
        }
        routes.values().cloned().collect()
    }

    fn switch(&self, leader: &Leader, route: &Route) {
        if leader.route.get().hop != route.hop {
            match route.hop.relays {
                true => tracing::warn!("the metadata leader does not answer directly; relaying through {}", route.hop.target.address),
                false => tracing::info!("the metadata leader answers directly again"),
            }
            leader.route.tell(|current| *current = Arc::new(route.renewed(&*self.network)));
        }
    }

    async fn search(&self, current: Option<&Leader>) -> MetaResult<Leader> {
        let (routes, started) = (self.current_routes(), Instant::now());
        let first_pause = |route: &Route| if route.hop.relays { PAUSE_MIN } else { Duration::ZERO };
        let mut probes: FuturesUnordered<_> = routes.iter().map(|route| probe_after(route, first_pause(route))).collect();
        let mut failures: BTreeMap<_, _> = routes.iter().filter(|route| !route.hop.relays).map(|route| (&route.hop, None)).collect();
        let mut trusted_until = started;
        while let Some((route, result)) = probes.next().await {
            match (&result, current) {
                (Ok(Ok(tenure)), _) if tenure.incarnation > self.incarnation_max.load(Ordering::Relaxed) => {}
                (Ok(Ok(tenure)), _) if current.is_none_or(|current| *tenure > current.tenure) => {
                    *self.answered_at.lock() = Instant::now();
                    return Ok(Leader::new(*tenure, route.renewed(&*self.network)));
                }
                (Ok(Ok(tenure)), Some(current))
                    if *tenure == current.tenure
                        && (!route.hop.relays || route.hop == current.route.get().hop || Instant::now() >= trusted_until) =>
                {
                    *self.answered_at.lock() = Instant::now();
                    self.switch(current, route);
                    trusted_until = Instant::now() + ROUTE_TRUSTED;
                }
                _ => {}
            }
            // A node of release 1b00535 refuses to relay, which says nothing about this client.
            failures.entry(&route.hop).and_modify(|failure| *failure = result.err());
            if let Some(reason) = refusal(&failures.values().cloned().collect::<Vec<_>>()) {
                tracing::warn!("the cluster refuses this client: {reason}");
                return Err(MetaError::NotPermitted);
            }

            let is_urgent = !route.hop.relays && Instant::now() >= trusted_until;
            let pause = if is_urgent { (started.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX) } else { PAUSE_MAX };
            probes.push(probe_after(route, jitter(&mut self.rng.lock(), pause)));
        }
        std::future::pending().await
    }
}

async fn probe_after(route: &Route, pause: Duration) -> (&Route, Result<MetaResult<Tenure>, Error>) {
    sleep(pause).await;
    let probe =
        || async { route.call(SessionService::Lease, Message::new(&LeaseRequest::Probe, Bytes::new())?, SLOW_REPLY_MAX).await?.value() };
    let result = overlapping(TIMEOUT_MIN, probe).await;
    if route.hop.relays {
        sleep(RELAY_HANDICAP).await;
    }
    (route, result)
}

/// One refusal may come from another cluster at an old address. It counts once half of the nodes refuse and no node accepts.
fn refusal(failures: &[Option<Error>]) -> Option<&Error> {
    let refusals: Vec<_> = failures.iter().flatten().filter(|error| matches!(error, Error::Refused(_))).collect();
    refusals.first().copied().filter(|_| 2 * refusals.len() >= failures.len() && failures.iter().all(Option::is_some))
}
