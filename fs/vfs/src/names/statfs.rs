//! statfs: what a user can really store.

use crate::names::Names;
use crate::types::{BLKSIZE, NodeId, StatFs};
use holdfast_meta_client::limits::NAME_BYTES_MAX as NAME_MAX;
use holdfast_objstore_proto::meta::Usage;
use std::time::Duration;

/// Inodes are bounded by space only; tools want to see some free.
const FILES: u64 = 1 << 40;
/// Without an answer from the leader in this time, `df` shows the whole cluster. It must not hang in an outage.
const QUOTA_WAIT: Duration = Duration::from_secs(1);

impl StatFs {
    fn limited_by(mut self, usage: &Usage) -> Self {
        let (room, bsize) = (usage.room(), u64::from(self.bsize));
        if let Some(limit) = usage.limits.bytes {
            self.blocks = limit.div_ceil(bsize);
            self.bfree = self.blocks.saturating_sub(usage.used.bytes.div_ceil(bsize));
            self.bavail = self.bavail.min(room.bytes / bsize).min(self.bfree);
        }
        if let Some(limit) = usage.limits.files {
            (self.files, self.ffree) = (limit, self.ffree.min(room.files));
        }
        self
    }
}

impl Names {
    /// The size is that of the nearest quota. The available space is the least that the quotas and the cluster leave.
    pub async fn statfs_at(&self, node: NodeId) -> StatFs {
        let s = self.tables.current_session();
        let ask = async {
            let inode = self.tables.inode(node).or_else(|_| self.tables.inode(crate::types::ROOT)).ok();
            let inode = inode.filter(|_| s.meta.lease_left() != Some(Duration::ZERO))?;
            let is_unlimited = {
                let st = inode.state.lock();
                st.lease.may_buffer() && !st.namespace.has_quota()
            };
            if is_unlimited {
                // A new quota recalls every write delegation of the bucket.
                return None;
            }
            self.quota_view(&s, &inode).await.ok()
        };
        let view = tokio::time::timeout(QUOTA_WAIT, ask).await.ok().flatten().unwrap_or_default();

        self.tables.objects.admission().await_reports().await;
        let whole = self.statfs().limited_by(&view.bucket);
        view.directory.map_or(whole, |(_, usage)| whole.limited_by(&usage))
    }

    /// The whole cluster, without quotas.
    pub fn statfs(&self) -> StatFs {
        self.tables.metrics().vfs_ops.inc();
        let space = self.tables.objects.space(self.tables.code());
        let bsize = BLKSIZE as u64;
        let free = space.free / bsize;
        StatFs {
            bsize: BLKSIZE,
            blocks: space.total / bsize,
            // The OSDs' reserves are free but not available, like ext4's reserved blocks. The root directory counts as one block.
            bfree: (space.total.saturating_sub(space.used.max(bsize)) / bsize).max(free),
            bavail: free,
            files: FILES,
            ffree: FILES,
            namelen: NAME_MAX as u32,
        }
    }
}
