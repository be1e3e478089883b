//! Drops the data of deleted files during a [stall](crate::tables::stall), so that deleting the waiting files ends it.
//!
//! Nobody may be able to read the file any more. If its unlink is still queued, the batch that lacks the data grows to include that unlink.

use crate::commits::Commits;
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use holdfast_meta_client::MetaError;
use holdfast_objstore_base::failpoint;

fn is_unreachable(st: &State) -> bool {
    st.is_nameless() && st.lookups == 0 && st.opens == 0
}

impl Commits {
    pub(crate) async fn abandon_deleted_files(&self) {
        let s = self.tables.current_session();
        if !s.stall.is_active() {
            return;
        }

        let mut files = self.writer.active_inodes();
        files.retain(|file| file.state.lock().has_dirty_data());
        let are_all_deleted = files.iter().all(|file| is_unreachable(&file.state.lock()));

        for file in files {
            if !self.is_unwanted(&s, &file, are_all_deleted).await {
                continue;
            }

            // Whoever has the order is publishing data that is stored.
            let Ok(_order) = file.order.try_lock() else { continue };
            let mut st = file.state.lock();
            if !s.is_over() && is_unreachable(&st) {
                failpoint::reached("vfs.deleted_data_dropped");
                st.data.abandon();
            }
        }
    }

    async fn is_unwanted(&self, s: &Session, file: &Inode, are_all_deleted: bool) -> bool {
        {
            let st = file.state.lock();
            if !is_unreachable(&st) || st.data.is_abandoned() {
                return false;
            }

            // An unlink from before the stall may be the second half of a move, whose target still waits.
            let is_last_word = st.namespace.was_unlinked_in_stall() || are_all_deleted;
            if st.namespace.is_private() && is_last_word && !self.tables.keeps_versions() {
                return true;
            }
            if !s.queue.is_committed(st.namespace.last_essential_step()) {
                return false;
            }
        }

        // Another mount may have it open, or it may be a version now.
        matches!(s.meta.getattr(file.ino).await, Err(MetaError::Stale))
    }
}
