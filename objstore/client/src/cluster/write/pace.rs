//! Slows clients' writes while OSDs clean. Deletes and repair do not come here.

use crate::StripeWrite;
use crate::cluster::Cluster;
use futures::future::join_all;
use holdfast_objstore_proto::stripe::shard_bytes;

impl Cluster {
    /// Waits for the OSDs' cleaning, before any time is taken that counts against an OSD.
    pub(crate) async fn pace(&self, write: &StripeWrite) {
        if write.claim.is_background() {
            return;
        }
        let slots = self.slots();
        let spaces = slots.list.iter().filter(|s| s.failure().is_none()).filter(|s| s.service.space().debt > 0);
        let len: usize = write.data.iter().map(|d| d.len()).sum();
        let bytes = shard_bytes(write.code, u32::try_from(len).unwrap_or(u32::MAX)) as u64;
        let behind: Vec<_> = spaces.map(|s| s.service.pace(bytes)).collect();
        if !behind.is_empty() {
            self.metrics.paced_writes.inc();
            self.admission.hurry_deletions();
            join_all(behind).await;
        }
    }
}
