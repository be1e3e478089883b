//! What a leader does about disks, for a single process: it keeps their records, and checks whether one may go offline.

use super::Single;
use holdfast_meta_manager::{REPAIR_WAIT, obstacle_for_unsynced_writes, uncommitted_refusal};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::meta::MetaResult;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const REPORT_EVERY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Single {
    /// Runs until it is dropped.
    pub async fn keep_disk_records(&self) {
        loop {
            let added = self.disks.add(&self.osds.disk_reports());
            if let Err(e) = added.and(self.disks.maintain(|osd| self.osds.get(osd).is_some()).await) {
                tracing::debug!("storing the disk records is postponed: {e}");
            }
            sleep(REPORT_EVERY).await;
        }
    }

    /// Returns once the metadata has what this process knows about its disks.
    pub async fn store_disk_reports(&self) -> MetaResult<()> {
        self.disks.add(&self.osds.disk_reports())?;
        self.disks.store().await
    }

    /// A sentence for each thing that would stop working without an OSD.
    pub(in crate::osds) async fn obstacles_to_offline(&self, id: OsdId) -> anyhow::Result<Vec<String>> {
        let deadline = Instant::now() + REPAIR_WAIT;
        while self.osds.list().iter().any(|osd| osd.failure().is_none() && !self.looked_through(osd)) {
            if Instant::now() >= deadline {
                return Ok(vec!["repair is still looking for missing shards".into()]);
            }
            sleep(POLL_INTERVAL).await;
        }
        let buckets = self.background.service.status().buckets;
        let absent = self.osds.list().iter().filter(|osd| osd.id == id || osd.failure().is_some() && !osd.leaving()).count();
        let mut obstacles = Vec::from_iter(obstacle_for_unsynced_writes(&buckets, absent));
        let left = self.taking().iter().filter(|(osd, _)| *osd != id).count();
        if left == 1 && self.osds.partner_of(id).is_some() {
            // This OSD may have taken writes alone.
            obstacles.extend(uncommitted_refusal(&self.background.service, self.cluster(), id, &[]).await?);
        } else if buckets.iter().any(|(bucket, _)| bucket.code.narrowed(left).is_none()) {
            obstacles.push(format!("{left} of the OSDs would be left, which is too few for writes"));
        }
        let unreadable = self.named(id, &[]).await?.needed;
        if unreadable > 0 {
            obstacles.push(format!("{unreadable} stripes would have too few shards to be read"));
        }
        Ok(obstacles)
    }
}
