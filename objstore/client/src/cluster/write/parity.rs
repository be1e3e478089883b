//! The client's side of parity that the nodes compute. `remote/parity.rs` is the nodes' side.
//!
//! The client still encodes, and keeps every shard until the write has its quorum. A parity home gets the header and the checksums, and
//! answers the client itself. After any other answer than success, or a delay, the client sends the bytes to the same home. Only the
//! answer to that put says anything about the OSD.

mod chooser;
mod early_flush;

use super::encoded::Encoded;
use super::put::Flush;
use crate::StripeWrite;
use crate::cluster::Cluster;
use crate::cluster::slot::Slot;
use crate::demand::is_maintenance;
use chooser::{Chooser, Flight, Outcome, Progress, Way};
pub(crate) use early_flush::EarlyFlush;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::parity::{Parity, ParityPut, ParitySource};
use holdfast_objstore_proto::shard::{self, ShardPut};
use holdfast_objstore_proto::stripe::COPIES_BYTES_MAX;
use holdfast_objstore_rpc::Network;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The longest wait of a client or a node for parity. The data of a whole backlog may have to cross a slow link first.
pub(crate) const PARITY_WAIT_MAX: Duration = Duration::from_secs(30);
/// After each stored shard, the nodes get twice the time that the stripe has taken so far, and at least this.
const PATIENCE_MIN: Duration = Duration::from_secs(1);
/// A shorter stripe mostly waits for round trips and devices, so it says little about a link.
const MEASURED_BYTES_MIN: u32 = 512 << 10;

#[derive(Default)]
pub(crate) struct Choice {
    /// The first stripe's id is the seed, because it differs between clients.
    chooser: OnceLock<Mutex<Chooser>>,
    network: OnceLock<Weak<dyn Network>>,
}

impl Choice {
    fn is_link_full(&self) -> bool {
        self.network.get().and_then(Weak::upgrade).is_some_and(|network| network.is_link_full())
    }
}

/// Counts a stripe as in flight until it is dropped.
pub(crate) struct Measured<'a> {
    chooser: &'a Mutex<Chooser>,
    flight: Flight,
}

impl Drop for Measured<'_> {
    fn drop(&mut self) {
        self.chooser.lock().end(Instant::now(), self.flight);
    }
}

/// How the shards of one stripe reach their first homes.
pub(crate) struct Route {
    cluster: Arc<Cluster>,
    way: Way,
    /// No other measured stripe was in flight at its start. Its way is then `Direct`.
    is_alone: bool,
    homes: Vec<OsdId>,
    /// The parity shard whose node encodes.
    encoder: u8,
    begun: Instant,
    state: Told<State>,
}

#[derive(Clone, Copy)]
struct State {
    deadline: Instant,
    /// A data shard or the encoder has failed, so no home should wait any longer.
    is_abandoned: bool,
    /// The parity shards that are left to the nodes.
    waiting: u8,
    worst: Outcome,
}

impl Cluster {
    /// What this process was told to do.
    pub fn parity(&self) -> Parity {
        if self.is_networked() { self.config.parity } else { Parity::Client }
    }

    pub(crate) fn watch_link(&self, network: &Arc<dyn Network>) {
        self.choice.network.get_or_init(|| Arc::downgrade(network));
    }

    pub(crate) fn leaves_parity_to_nodes(&self) -> bool {
        match self.config.parity {
            Parity::Auto => self.choice.chooser.get().is_some_and(|chooser| chooser.lock().way() == Way::Nodes),
            parity => parity == Parity::Nodes,
        }
    }

    /// `None` if the stripe's shards need nothing but plain puts.
    pub(crate) fn route(&self, write: &StripeWrite, encoded: &Encoded, homes: &[Arc<Slot>]) -> Option<(Arc<Route>, Option<Measured<'_>>)> {
        let code = encoded.code;
        if !self.is_networked() || code.m == 0 || encoded.len <= COPIES_BYTES_MAX || write.claim.is_background() || is_maintenance() {
            return None;
        }

        let begun = Instant::now();
        let measured = match self.config.parity {
            Parity::Nodes => None,
            Parity::Auto if encoded.len >= MEASURED_BYTES_MIN => {
                let chooser = self.choice.chooser.get_or_init(|| Mutex::new(Chooser::new(write.id.counter)));
                let flight = chooser.lock().begin(begun, encoded.len.into());
                Some(Measured { chooser, flight })
            }
            Parity::Auto | Parity::Client => return None,
        };

        let way = measured.as_ref().map_or(Way::Nodes, |measured| measured.flight.way);
        let waiting = if way == Way::Nodes { code.m } else { 0 };
        let route = Route {
            cluster: self.me.upgrade()?,
            way,
            is_alone: measured.as_ref().is_some_and(|measured| measured.flight.is_alone),
            homes: homes.iter().map(|home| home.osd).collect(),
            encoder: code.k + (write.id.counter % u64::from(code.m)) as u8,
            begun,
            state: Told::new(State { deadline: begun + PARITY_WAIT_MAX, is_abandoned: false, waiting, worst: Outcome::Stored }),
        };
        Some((Arc::new(route), measured))
    }
}

impl Route {
    pub fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Has the result of [`Slot::put`].
    pub async fn put(&self, home: &Slot, put: ShardPut, flush: Flush) -> shard::Result<bool> {
        let (head, bytes) = (put.head, put.data.len() as u64);
        let is_data = head.key.shard < head.code.k;
        let result = match self.way {
            Way::Direct => home.put(put, flush).await,
            Way::Nodes if is_data => home.service.put_source(put).await.map(|()| false),
            Way::Nodes => self.put_parity(home, put).await.map(|()| false),
        };

        let now = Instant::now();
        let patience = (2 * (now - self.begun)).max(PATIENCE_MIN);
        self.state.tell(|state| match result {
            Ok(_) => state.deadline = (now + patience).min(self.begun + PARITY_WAIT_MAX),
            Err(_) => state.is_abandoned = true,
        });
        if let (Ok(_), Some(chooser)) = (&result, self.cluster.choice.chooser.get()) {
            let sent_bytes = if is_data || self.way == Way::Direct { bytes } else { 0 };
            let progress = Progress { bytes: u64::from(head.stripe_len) / head.code.n() as u64, sent_bytes };
            chooser.lock().progress(now, progress, || self.cluster.choice.is_link_full());
        }
        result
    }

    /// Completes when no shard is left to the nodes. Until then, a missing answer is not the delay of an OSD. Cancel-safe.
    pub async fn settled(&self) {
        self.state.until(|state| (state.waiting == 0).then_some(())).await
    }

    async fn put_parity(&self, home: &Slot, put: ShardPut) -> shard::Result<()> {
        let is_encoder = put.head.key.shard == self.encoder;
        let from = if is_encoder {
            ParitySource::Data(self.homes[..usize::from(put.head.code.k)].to_vec())
        } else {
            ParitySource::Encoder(self.homes[usize::from(self.encoder)])
        };
        let request = ParityPut { head: put.head, crcs: put.crcs.clone(), from };
        let outcome = tokio::select! {
            biased;
            is_stored = home.service.put_parity(request) => if is_stored { Outcome::Stored } else { Outcome::Declined },
            outcome = self.given_up() => outcome,
        };

        let state = self.state.tell(|state| {
            state.waiting -= 1;
            state.worst = state.worst.max(outcome);
            state.is_abandoned |= is_encoder && outcome != Outcome::Stored;
            *state
        });
        if let (0, Some(chooser)) = (state.waiting, self.cluster.choice.chooser.get()) {
            chooser.lock().note(state.worst);
        }

        // During a trial, the disks may still be the limit. With `parity=nodes`, there is no chooser.
        let is_link_full = self.cluster.choice.chooser.get().is_none_or(|chooser| chooser.lock().chosen() == Way::Nodes);
        if is_link_full && (state.waiting, state.worst) == (0, Outcome::Stored) {
            self.cluster.flush_early(&self.homes);
        }

        let metrics = &self.cluster.metrics;
        match outcome {
            Outcome::Stored => {
                metrics.node_parity_shards.inc();
                return Ok(());
            }
            Outcome::Declined => failpoint::reached("client.parity_declined"),
            Outcome::Late => failpoint::reached("client.parity_late"),
        }
        metrics.node_parity_fallbacks.inc();
        home.service.put(put).await
    }

    async fn given_up(&self) -> Outcome {
        loop {
            let changed = self.state.changed();
            let state = self.state.get();
            if state.is_abandoned {
                return Outcome::Declined;
            }

            tokio::select! {
                biased;
                () = changed => {}
                () = sleep_until(state.deadline) => return Outcome::Late,
            }
        }
    }
}
