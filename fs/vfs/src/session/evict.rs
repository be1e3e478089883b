//! After an eviction: everything unpublished is lost and says so once per handle; caches are dropped; a new session takes over.
//!
//! What always holds: nothing of the old session is used again: no grant, no id, no unpublished stripe; never a silent resume.

use crate::session::{Events, Session, SessionHold};
use crate::types::Error;
use crate::vfs::Vfs;
use holdfast_meta_client::{Meta, MetaError, MetaResult};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::{Bucket, Kind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const RECONNECT: Duration = Duration::from_millis(100);
const RECONNECT_REFUSED: Duration = Duration::from_secs(5);
/// How long the next session waits for what the kernel has kept to go.
const CACHES_GO: Duration = Duration::from_secs(1);

impl Vfs {
    /// The session of this generation is over. Never blocks.
    pub(crate) fn evicted(&self, generation: u64) {
        let old = self.current_session();
        if old.generation != generation || !old.end() {
            return;
        }
        if self.config.ledger.is_frozen() {
            // The mount belongs to the next process.
            return;
        }
        self.own_session_ended(old.id);
        self.stop_for_eviction(&old);
        self.lose_locks(&old);
        self.metrics().vfs_evictions.inc();
        failpoint::reached("vfs.evicted");
        tracing::warn!(session = %old.id, "session evicted: unpublished data is lost");
        let mut inodes: Vec<_> = self.inodes.iter().map(|i| i.clone()).collect();
        // In an order that does not depend on the table's.
        inodes.sort_unstable_by_key(|i| i.ino);
        for inode in inodes {
            let lost = !inode.state.lock().is_clean();
            if lost {
                self.record_error(&old, &inode, Error::Io);
                if inode.kind == Kind::Dir {
                    self.directory_lost(inode.ino, self.clock.boot_ns());
                }
            }
            let mut st = inode.state.lock();
            // A write-back may have met the end of the session first.
            if let Some(thread) = st.author.take().filter(|_| lost || st.errors.is_unseen()) {
                self.author_has_lost(thread);
            }
            if lost && st.updated_ns() == 0 {
                st.errors.lost_ns = self.clock.boot_ns();
            }
            self.bury(st.discard());
            st.note_if_synced();
            st.lease.reset();
            self.note_held(&inode, &mut st);
            st.session = SessionHold::default();
            st.kernel.session_ended(generation);
            inode.changed.notify_waiters();
        }
        let Some(me) = self.me.upgrade() else { return };
        if !self.is_stopping() {
            self.runtime.spawn(async move { me.reconnect(generation + 1).await });
        }
    }

    /// Takes out of the kernel whatever it was allowed to keep in the session of this generation.
    async fn drop_caches(&self, generation: u64) {
        let mut inodes: Vec<_> = self.inodes.iter().map(|i| (i.state.lock().kernel.void_pages().is_none(), i.ino, i.kind)).collect();
        inodes.sort_unstable_by_key(|i| (i.0, i.1));
        for (_, ino, kind) in inodes {
            let node = self.node_of(ino);
            self.notify.inval_inode(node, 0, 0).await;
            let Some(inode) = self.inodes.get(&ino).map(|i| i.clone()) else { continue };
            self.mapped_pages_arrived(&inode).await;
            inode.state.lock().kernel.pages_dropped(generation);
            if kind == Kind::Dir {
                self.expire_names(&inode, None).await;
            }
        }
    }

    /// `NoSuchBucket` if the bucket was deleted or renamed while the mount had no session.
    async fn open_session(&self, events: Arc<Events>) -> MetaResult<Arc<dyn Meta>> {
        let meta = self.sessions.service.connect_mount(&self.config.client, self.bucket.name.clone(), events).await?;
        let opened = meta.opened(self.bucket.root).await.map_err(|e| if e == MetaError::Stale { MetaError::NoSuchBucket } else { e });
        let checked = if opened.is_ok() { check_name(&*meta, &self.bucket).await } else { opened };
        let checked = if checked.is_ok() { crate::namespace::subdir::keep(&*meta, &self.bucket, self.root).await } else { checked };
        if let Err(error) = checked {
            meta.close_session().await;
            return Err(error);
        }
        Ok(meta)
    }

    async fn reconnect(self: Arc<Self>, generation: u64) {
        let me = self.clone();
        let dropped = self.runtime.spawn(async move { me.drop_caches(generation - 1).await });
        // A page may be held by one who waits for the next session.
        let _ = tokio::time::timeout(CACHES_GO, dropped).await;
        let session = loop {
            let events = Arc::new(Events::default());
            match self.open_session(events.clone()).await {
                Ok(meta) => {
                    self.sessions.refused.store(false, Ordering::Release);
                    let session = Arc::new(Session::new(meta, generation));
                    events.attach(&self, &session);
                    break session;
                }
                Err(e) => {
                    tracing::warn!(error = %e, "cannot reconnect yet");
                    let refused = matches!(e, MetaError::NotPermitted | MetaError::NoSuchBucket | MetaError::Failed(_));
                    self.sessions.refused.store(refused, Ordering::Release);
                    if refused {
                        self.sessions.session_changed.notify_waiters();
                    }
                    if self.is_stopping() {
                        return;
                    }
                    tokio::time::sleep(if refused { RECONNECT_REFUSED } else { RECONNECT }).await;
                }
            }
        };
        self.report_handles(&session).await;
        self.sessions.note.set(session.id.0);
        *self.sessions.current.lock() = session;
        self.sessions.session_changed.notify_waiters();
    }

    /// Inodes without a name lived only by the old session's handles.
    pub(crate) async fn report_handles(&self, session: &Arc<Session>) {
        let mut handles: Vec<_> = self.handles.iter().map(|h| (*h.key(), h.clone())).collect();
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
}

/// `NoSuchBucket` unless the name still leads to this bucket. Once its root is open, that cannot change any more.
pub(crate) async fn check_name(meta: &dyn Meta, bucket: &Bucket) -> MetaResult<()> {
    if meta.bucket(bucket.name.clone()).await?.id == bucket.id { Ok(()) } else { Err(MetaError::NoSuchBucket) }
}
