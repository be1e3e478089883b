//! Judges a late request by the queue reports of its OSD and of that OSD's peers.
//!
//! Time in a queue that moves is no failure. A client that repeated or skipped such a request would only add work to a busy cluster.

use super::judge::{Peers, Progress, Reports, judge};
use crate::cluster::Cluster;
use crate::cluster::slot::{Slot, Slots};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::queue::Transfer;
use smallvec::SmallVec;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The OSDs of a stripe or a flush. The flag marks those that have yet to answer.
pub(crate) type Asked = SmallVec<(OsdId, bool), 16>;

/// Why a request is late, from the most harmless reason to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Delay {
    /// It waits in a queue that moves as fast as those of the peers.
    Queued,
    /// The device is slower than its peers, the request has waited far longer than its queue, or the OSD has sent no report.
    Unexplained,
    /// The device completes nothing, while its peers do or are idle.
    Stalled,
}

fn delay_at(slot: &Slot, peers: &Peers, transfer: Transfer, waited: Duration) -> Delay {
    let Some(sample) = slot.service.queue().filter(|sample| sample.is_fresh_for(waited)) else { return Delay::Unexplained };
    let state = judge(&Reports { waited: slot.service.waits(), ..Reports::of_queue(sample.report) }, peers);

    match state.progress {
        Progress::Paused | Progress::Stopped => Delay::Stalled,
        Progress::Steady if !state.is_hung && slot.impairment().is_none() && sample.explains(transfer, waited) => Delay::Queued,
        Progress::Steady | Progress::Behind => Delay::Unexplained,
    }
}

/// The OSDs among `asked` that have answered.
pub(super) fn peers(slots: &Slots, asked: &Asked) -> Peers {
    let others = asked.iter().filter(|(_, is_late)| !is_late).filter_map(|(osd, _)| slots.get(*osd));
    Peers::of(others.filter(|slot| slot.failure().is_none()).filter_map(|slot| Some(Reports::of_queue(slot.service.queue()?.report))))
}

impl Cluster {
    /// The worst reason among the late OSDs.
    pub(crate) fn judge_delay(&self, asked: &Asked, transfer: Transfer, waited: Duration) -> Delay {
        let slots = self.slots();
        let peers = peers(&slots, asked);

        let late = asked.iter().filter(|(_, is_late)| *is_late);
        let delays = late.map(|(osd, _)| slots.get(*osd).map_or(Delay::Unexplained, |slot| delay_at(slot, &peers, transfer, waited)));
        delays.max().unwrap_or(Delay::Unexplained)
    }
}

/// The moments at which a late request is judged. Reports are requested shortly before each, so that a verdict never waits for them.
pub(crate) struct Checks {
    begun: Instant,
    interval: Duration,
    next_at: Instant,
    has_requested: bool,
}

impl Checks {
    pub fn new(begun: Instant, first_at: Instant, interval: Duration) -> Self {
        Self { begun, interval, next_at: first_at, has_requested: false }
    }

    /// Waits for the next check, and returns how long the request has waited. Cancel-safe.
    pub async fn next(&mut self, cluster: &Cluster, osds: &[OsdId]) -> Duration {
        if !self.has_requested {
            sleep_until(self.next_at - self.interval / 4).await;
            self.has_requested = true;
            let age_max = self.begun.elapsed() / 4;
            osds.iter().filter_map(|osd| cluster.slot(*osd)).for_each(|slot| slot.service.refresh_queue(age_max));
        }

        sleep_until(self.next_at).await;
        let waited = self.begun.elapsed();
        // Thousands of requests may wait in a long queue, so their checks become rarer.
        self.next_at = self.begun + waited + self.interval.max(waited / 8);
        self.has_requested = false;
        waited
    }
}
