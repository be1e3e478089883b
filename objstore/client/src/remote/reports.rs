//! Repair reports on their way to the leader.
//!
//! A client leaves its reports with the next node that it probes, and the leader's probes collect them there.
//! Delivery is best effort: a scan or a scrub finds whatever a lost report described.

use super::wire::{ITEMS_MAX, Report};
use crate::{RepairSink, ShardFault};
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{OsdId, StripeId, StripeMeta};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

const QUEUED_MAX: usize = 4 * ITEMS_MAX;

/// Passes reports to the attached repair. Without one, it queues them.
#[derive(Default)]
pub(super) struct Reports {
    queue: Mutex<VecDeque<Report>>,
    sink: Mutex<Option<Weak<dyn RepairSink>>>,
}

impl Reports {
    pub fn attach(&self, sink: &Arc<dyn RepairSink>) {
        *self.sink.lock() = Some(Arc::downgrade(sink));
        let queued = std::mem::take(&mut *self.queue.lock());
        self.add(queued);
    }

    pub fn add(&self, reports: impl IntoIterator<Item = Report>) {
        let sink = self.sink.lock().as_ref().and_then(Weak::upgrade);
        for report in reports.into_iter().filter(Report::is_valid) {
            match (&sink, report) {
                (Some(sink), Report::Fault { stripe, shard, why }) => sink.report(stripe, shard, why),
                (Some(sink), Report::Superseded(osd, key)) => sink.superseded(vec![(osd, key)]),
                (Some(sink), Report::Degraded(stripe)) => sink.degraded(stripe),
                (None, report) => {
                    let mut queue = self.queue.lock();
                    if queue.len() < QUEUED_MAX && queue.back() != Some(&report) {
                        queue.push_back(report);
                    }
                }
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.queue.lock().is_empty()
    }

    /// Removes as many reports as fit in one message.
    pub fn take(&self) -> Vec<Report> {
        let mut queue = self.queue.lock();
        let count = queue.len().min(ITEMS_MAX);
        queue.drain(..count).collect()
    }
}

impl RepairSink for Reports {
    fn report(&self, stripe: Arc<StripeMeta>, shard: u8, why: ShardFault) {
        // The leader's own probes find unavailable OSDs.
        if why != ShardFault::Down {
            self.add([Report::Fault { stripe, shard, why }]);
        }
    }

    fn superseded(&self, shards: Vec<(OsdId, ShardKey)>) {
        self.add(shards.into_iter().map(|(osd, key)| Report::Superseded(osd, key)));
    }

    fn degraded(&self, stripe: StripeId) {
        self.add([Report::Degraded(stripe)]);
    }
}
