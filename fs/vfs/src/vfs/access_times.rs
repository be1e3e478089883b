//! Sends the notes of reads, and notes the reads that move no data.

use crate::handle::Handle;
use crate::types::Result;
use crate::vfs::{TICK, Vfs};
use std::sync::Weak;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How often the files that stay open count as read.
const OPEN_FILES_INTERVAL: Duration = Duration::from_secs(3600);
/// The notes are worth no longer delay of an unmount or a restart.
const LAST_COMMIT_MAX: Duration = Duration::from_secs(5);

/// It has a task of its own, because a commit waits for the leader.
pub(super) async fn commit_periodically(vfs: Weak<Vfs>) {
    let mut looked = Instant::now();
    loop {
        sleep(TICK).await;
        let Some(tables) = vfs.upgrade().filter(|vfs| !vfs.tables.is_stopping()).map(|vfs| vfs.tables.clone()) else { return };

        if looked.elapsed() >= OPEN_FILES_INTERVAL {
            looked = Instant::now();
            for handle in Vec::from_iter(tables.handles.iter().map(|handle| handle.clone())) {
                tables.note_unseen_reads(&handle).await;
            }
        }

        if tables.read_notes.is_due(tables.clock.boot_ns()) {
            tables.commit_read_notes().await;
        }
    }
}

impl Vfs {
    /// A copy that shares stripes reads no data, so the kernel would keep the former time.
    pub(super) async fn note_copy_from(&self, source: &Handle) -> Result<()> {
        let attr = self.delegations.current_attr(&source.inode).await?;
        if self.tables.note_read(source, Some(&attr)) {
            self.tables.notify.inval_inode(self.tables.node_of(attr.ino), -1, 0).await;
        }
        Ok(())
    }

    /// Commits the notes that are not due yet, because this process is about to end.
    pub(super) async fn commit_last_reads(&self) {
        if !self.tables.read_notes.is_empty() {
            let tables = self.tables.clone();
            let _ = timeout(LAST_COMMIT_MAX, self.tables.runtime.spawn(async move { tables.commit_read_notes().await })).await;
        }
    }
}
