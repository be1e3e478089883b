//! What reads found wrong, handed to repair once there is one.

use holdfast_objstore_client::{RepairSink, ShardFault};
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::sync::{Arc, OnceLock};

/// What is reported before is found again by the first walk, a read or a scrub.
#[derive(Default)]
pub struct Reports(OnceLock<Arc<dyn RepairSink>>);

impl Reports {
    /// From now on repair hears of everything.
    pub fn attach(&self, repair: Arc<dyn RepairSink>) {
        if self.0.set(repair).is_err() {
            tracing::error!("a second repair was attached to one cluster");
        }
    }
}

impl RepairSink for Reports {
    fn report(&self, stripe: Arc<StripeMeta>, shard: u8, fault: ShardFault) {
        if let Some(repair) = self.0.get() {
            repair.report(stripe, shard, fault);
        }
    }
    fn superseded(&self, shards: Vec<(OsdId, ShardKey)>) {
        if let Some(repair) = self.0.get() {
            repair.superseded(shards);
        }
    }
}
