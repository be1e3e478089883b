//! Whether the cluster keeps serving while one OSD is offline. The checks are those for stopping a node.

use crate::manager::{Manager, TICK};
use crate::protocol::{Result, refused};
use crate::status::list;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{OsdHealth, OsdState};
use holdfast_objstore_proto::meta::Bucket;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Every change of an OSD starts a scan. A check waits this long for its end, so that a script can go from disk to disk.
pub const REPAIR_WAIT: Duration = Duration::from_secs(10);

/// A stripe has no record until it is synced, and may have a shard on each of the `absent` OSDs. Only its code can vouch for it.
pub fn obstacle_for_unsynced_writes(buckets: &[(Bucket, bool)], absent: usize) -> Option<String> {
    let weak = buckets.iter().filter(|(bucket, _)| usize::from(bucket.code.m) < absent);
    let names = list(weak.map(|(bucket, _)| format!("{} ({})", String::from_utf8_lossy(&bucket.name), bucket.code)));
    (!names.is_empty()).then(|| format!("{absent} of the OSDs would be absent, which exceeds the parity of these buckets: {names}"))
}

impl Manager {
    /// A sentence for each thing that would stop working without `osd`.
    pub(crate) async fn obstacles_to_offline(&self, osd: OsdId) -> Result<Vec<String>> {
        if !self.store.map().osds.contains_key(&osd) {
            return refused(format!("there is no {osd}"));
        }
        self.await_heartbeats().await?;
        let deadline = Instant::now() + REPAIR_WAIT;
        while self.is_surveying() && Instant::now() < deadline {
            tokio::time::sleep(TICK).await;
        }
        let map = self.store.map();
        let erasing = self.erasing();
        let staying: BTreeSet<OsdId> =
            self.availability(&map).serving.into_keys().filter(|id| *id != osd && !erasing.contains(id)).collect();
        let expected = map.osds.iter().filter(|(_, entry)| entry.health != OsdHealth::Out && entry.state != OsdState::Reserved);
        let absent = expected.filter(|(id, _)| !staying.contains(id)).count();
        let mut obstacles = Vec::from_iter(obstacle_for_unsynced_writes(&self.store.service.status().buckets, absent));
        obstacles.extend(self.write_obstacle(&map, &staying));
        obstacles.extend(self.read_obstacle(&map, &[osd], staying).await?);
        Ok(obstacles)
    }
}
