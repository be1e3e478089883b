//! After an eviction: everything unpublished is lost and says so once per handle; caches are dropped; a new session takes over.
//!
//! What always holds: nothing of the old session is used again: no grant, no id, no unpublished stripe; never a silent resume.

use crate::delegations::{Delegations, SessionHold};
use crate::inode::Inode;
use crate::loss::Cause;
use crate::tables::session::Session;
use crate::types::Error;
use holdfast_meta_client::MetaError;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Delegations {
    /// The session of this generation is over. Call it without an inode's lock.
    pub(crate) fn evicted(&self, generation: u64) {
        let old = self.tables.current_session();
        if old.generation != generation || old.is_over() {
            return;
        }

        let _evicting = self.losses.loss_counter.evicting.lock();
        if !old.end() {
            return;
        }
        if self.tables.config.ledger.is_frozen() {
            // The mount belongs to the next process.
            return;
        }

        self.losses.own_session_ended(old.id);
        self.losses.stop_for_eviction(&old);
        self.lose_locks(&old);

        self.tables.metrics().vfs_evictions.inc();
        failpoint::reached("vfs.evicted");
        tracing::warn!(session = %old.id, "session evicted: unpublished data is lost");

        let inodes = self.all_inodes();
        self.losses.record_lost_paths(&inodes);
        self.returns.rescue(&old, &inodes);
        for inode in inodes {
            let lost = !inode.state.lock().is_clean();
            if lost {
                self.losses.record_error(&old, &inode, Error::Io);
                if inode.kind == Kind::Dir {
                    self.losses.directory_lost(inode.ino, self.tables.clock.boot_ns());
                }
            }

            let mut st = inode.state.lock();
            // A write-back may have met the end of the session first.
            if let Some(thread) = st.author.take().filter(|_| lost || st.errors.is_unseen()) {
                self.losses.author_has_lost(thread);
            }
            if lost && st.updated_ns() == 0 {
                st.errors.lost_ns = self.tables.clock.boot_ns();
            }

            self.garbage.bury(st.discard());
            st.data.end_keeping();
            st.track = Default::default();
            st.note_if_synced();
            self.unpin(&inode, &mut st);
            st.lease.reset();
            self.kernel.note_held(&inode, &mut st);
            st.session = SessionHold::default();
            st.kernel.session_ended(generation);
            inode.changed.notify_waiters();
        }

        if !self.tables.is_stopping() {
            let _ = self.evictions.send(generation);
        }
    }

    /// In an order that does not depend on the table's.
    fn all_inodes(&self) -> Vec<Arc<Inode>> {
        let mut inodes: Vec<_> = self.tables.inodes.iter().map(|i| i.clone()).collect();
        inodes.sort_unstable_by_key(|i| i.ino);
        inodes
    }

    /// Ends the session of a mount that stops, and saves the closed files that it could not commit. False if it had ended before.
    pub(crate) async fn end_for_stop(&self, session: &Session) -> bool {
        let is_first = {
            let _evicting = self.losses.loss_counter.evicting.lock();
            let is_first = session.end();
            if is_first && !self.tables.config.ledger.is_frozen() {
                self.returns.rescue(session, &self.all_inodes());
            }
            is_first
        };

        self.returns.await_archives_before_exit().await;
        is_first
    }

    /// Call it before judging a wait that the end of `session` may have cut short. Another thread may still be recording the losses.
    pub(crate) fn await_recorded_losses(&self, session: &Session) {
        if session.is_over() {
            drop(self.losses.loss_counter.evicting.lock());
        }
    }

    /// Call it before giving up kept bytes after an error of the OSDs. They can learn of an eviction before the mount does.
    pub(crate) async fn confirm_session(&self, s: &Session, ino: InodeId) {
        if !s.is_over() && s.telling(ino, s.meta.parent(self.tables.root)).await == Err(MetaError::Evicted) {
            self.evicted(s.generation);
        }
        self.await_recorded_losses(s);
    }

    /// While the cluster refuses a new session, operations fail without waiting for one.
    pub(crate) fn set_refused(&self, is_refused: bool) {
        self.refused.store(is_refused, Ordering::Release);
        if is_refused {
            self.session_changed.notify_waiters();
        }
    }

    /// Continues in `session` after an eviction.
    pub(crate) async fn resume(&self, session: Arc<Session>) {
        self.report_handles(&session).await;
        self.note.set(session.id.0);
        self.tables.replace_session(session.clone());
        let is_too_late = self.tables.is_shut_down.load(Ordering::SeqCst) && session.end();
        self.session_changed.notify_waiters();
        if is_too_late {
            session.meta.close_session().await;
        }
    }

    /// Inodes without a name lived only by the old session's handles.
    pub(crate) async fn report_handles(&self, session: &Arc<Session>) {
        let mut handles: Vec<_> = self.tables.handles.iter().map(|h| (*h.key(), h.clone())).collect();
        handles.sort_unstable_by_key(|h| h.0);
        let reopens: Vec<_> = handles.iter().map(|(_, handle)| self.report_open(session, &handle.inode)).collect();
        let reopened = futures::future::join_all(reopens).await;
        for ((_, handle), result) in handles.into_iter().zip(reopened) {
            match result {
                // After an eviction, the next session tries again.
                Ok(()) | Err(MetaError::Evicted) => {}
                Err(_) => {
                    failpoint::reached("vfs.handle_lost");
                    handle.lose()
                }
            }
        }
    }

    /// Refuses a page that a mapping dirtied in the evicted session `generation`. The kernel reports the error to the file's descriptors.
    pub(crate) fn refuse_mapped_page(&self, inode: &Inode, generation: u64) -> Error {
        if inode.state.lock().data.note_loss_with(generation) {
            self.losses.loss_counter.count();
        }
        self.stop_for_mapped_page(inode.ino);
        Error::Io
    }

    /// A mapping's dirty page shows only when the kernel sends it. The next session may have begun by then, and is ended too.
    fn stop_for_mapped_page(&self, ino: InodeId) {
        let was_stopped = self.losses.is_stopped();
        self.losses.stop_if_lost(
            if self.losses.stop.follows_crash.load(Ordering::Acquire) { Cause::Crash } else { Cause::Eviction },
            &[ino],
            &[],
        );
        let s = self.tables.current_session();
        if self.losses.is_stopped() && !was_stopped && !s.is_over() {
            self.evicted(s.generation);
            self.tables.runtime.spawn(async move { s.meta.abandon_session().await });
        }
    }
}
