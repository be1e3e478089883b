//! Rebuilding a shard on the node that receives it, so that repair traffic does not cross the leader.
//!
//! The leader still chooses the home, has the shard flushed and verified, and commits the record. Whatever a node declines or fails
//! to rebuild, the leader rebuilds itself. Only that path decides that a stripe is lost.

use super::Cluster;
use super::build::Reserved;
use super::read::Faults;
use super::rebuild::flush_shard;
use super::slot::Slot;
use crate::Rebuild;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::shard::{ShardPut, ShardRebuild};

impl Cluster {
    /// On the leader. Whether the shard is durable on `home` and was read back there.
    pub(super) async fn delegate(&self, home: &Slot, rebuild: ShardRebuild) -> bool {
        let head = rebuild.head;
        home.service.rebuild(rebuild).await == Ok(true)
            && flush_shard(home, &head).await.is_ok()
            && home.service.verify(head.key).await.is_ok_and(|held| held.digest == head.digest)
    }

    /// On the receiving node. The permit covers the shard's memory until it is stored.
    pub(crate) async fn make_shard(&self, r: &ShardRebuild) -> Option<(ShardPut, Reserved)> {
        let (shard, memory) = (r.head.key.shard, self.reserve_memory(r.stripe.len).await);
        let rebuild =
            Rebuild { stripe: r.stripe.clone(), shards: 1 << shard, readable: u64::from(r.readable) << shard, task: r.head.epoch.0 };
        let mut faults = Faults::new();
        let data = self.shards_of(&rebuild, &[shard.into()], &mut faults).await.ok()?.pop()?;
        for (other, why) in faults.into_iter().filter(|(other, _)| *other != shard && r.stripe.missing >> other & 1 == 0) {
            self.repair.report(r.stripe.clone(), other, why);
        }
        let crcs = data.chunks(BLOCK).map(crc32c).collect();
        Some((ShardPut { head: r.head, data, crcs, background: r.background }, memory))
    }
}
