//! The OSDs that a read no longer waits for.
//!
//! A lost OSD may return by itself, for example when its disk is connected again. It gets as long as a down OSD gets before it is out.
//! The time counts from when this process has learned of the loss. Silence proves nothing, so the OSD's node must be answering.

use super::link::Link;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeState, OsdHealth};
use holdfast_objstore_proto::{OsdId, StripeMeta};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Losses(Mutex<BTreeMap<OsdId, Loss>>);

struct Loss {
    since: Instant,
    /// `None` while the OSD is not out, as when it is locked or offline.
    patience: Option<Duration>,
    link: Arc<Link>,
}

impl Losses {
    pub(super) fn update(&self, map: &ClusterMap, link_of: impl Fn(OsdId) -> Option<Arc<Link>>) {
        let runs = |node| map.nodes.get(node).is_some_and(|node| node.state == NodeState::Up);
        let lost = map.osds.iter().filter(|(_, osd)| osd.health != OsdHealth::Up && runs(&osd.node));

        let mut known = self.0.lock();
        let losses = lost.filter_map(|(id, osd)| {
            let since = known.get(id).map_or_else(Instant::now, |loss| loss.since);
            let patience = (osd.health == OsdHealth::Out).then(|| Duration::from_millis(map.rebuild_after_ms));
            Some((*id, Loss { since, patience, link: link_of(*id)? }))
        });
        *known = losses.collect();
    }

    /// The shards on such OSDs, as bits.
    pub fn given_up(&self, stripe: &StripeMeta) -> u64 {
        let known = self.0.lock();
        let is_given_up = |osd: OsdId| {
            let is_due = |loss: &Loss| loss.patience.is_some_and(|patience| loss.since.elapsed() >= patience);
            known.get(&osd).is_some_and(|loss| is_due(loss) && loss.link.reports_failure(osd))
        };
        stripe.osds.iter().enumerate().filter(|(_, osd)| is_given_up(**osd)).map(|(shard, _)| 1 << shard).sum()
    }
}
