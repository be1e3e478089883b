//! Publishes the landed data of a file that no program has synced.
//!
//! These publishes do not join the queue, because the later entries would wait for the file's whole backlog. They still keep its order.

use crate::data::Writer;
use crate::data::publish::Scope;
use crate::inode::Inode;
use crate::tables::session::Session;
use crate::types::Result;
use std::sync::Arc;

/// The flights below `mark` have only data that was written before the queue grew beyond `position`.
#[derive(Clone, Copy)]
pub(crate) struct Departure {
    pub mark: u64,
    pub position: u64,
}

/// The file's writers wait after each write while this exists.
struct HeldWriters<'a>(&'a Inode);

impl<'a> HeldWriters<'a> {
    fn new(inode: &'a Inode) -> Self {
        inode.state.lock().data.holds_writers = true;
        Self(inode)
    }
}

impl Drop for HeldWriters<'_> {
    fn drop(&mut self) {
        self.0.state.lock().data.holds_writers = false;
        self.0.changed.notify_waiters();
    }
}

impl Writer {
    /// Publishes what has landed by now, after the changes that are queued now. The handles report failures.
    pub(super) async fn publish_pending(&self, inode: &Arc<Inode>) {
        let Ok(s) = self.delegations.session().await else { return };
        let _ = self.publish_in_order(&s, inode, None).await;
        self.bury_dead(inode);
    }

    /// The same with its result. If no flight has departed after `known`, later entries need not be committed first.
    pub(crate) async fn publish_in_order(&self, s: &Arc<Session>, inode: &Arc<Inode>, known: Option<Departure>) -> Result<()> {
        let mut held = None;
        loop {
            let (landed, position) = {
                let unpublished = &inode.state.lock().data.unpublished;
                let position = known.filter(|known| known.mark == unpublished.mark()).map(|known| known.position);
                (unpublished.landed, position.unwrap_or_else(|| s.queue.last()))
            };
            s.queue.commit_through(position).await?;
            if self.publish_scope(s, inode, Scope::LandedBy(landed)).await? {
                return Ok(());
            }
            // Another publish may have released the writers.
            drop(held.take());
            held = Some(HeldWriters::new(inode));
            let mark = inode.state.lock().data.unpublished.mark();
            inode.until(|st| st.data.unpublished.landed_before(mark).then_some(())).await;
        }
    }

    /// Only to free space, for which the queue itself may be waiting.
    pub(super) async fn publish_ahead_of_queue(&self, inode: &Arc<Inode>) {
        let Ok(s) = self.delegations.session().await else { return };
        let _ = self.publish(&s, inode).await;
        self.bury_dead(inode);
    }

    /// Neither passes the queue nor waits for it.
    pub(super) async fn publish_if_queue_is_empty(&self, inode: &Arc<Inode>) {
        let Ok(s) = self.delegations.session().await else { return };
        let landed = inode.state.lock().data.unpublished.landed;

        if s.queue.is_drained() {
            let _ = self.publish_scope(&s, inode, Scope::LandedBy(landed)).await;
        }
    }

    /// Publishes a stream without the stripe that it has just begun, which is not due yet. Returns false for any other file.
    pub(crate) async fn publish_full_stripes(&self, inode: &Arc<Inode>) -> bool {
        let mark = {
            let mut st = inode.state.lock();
            let is_young =
                self.tables.clock.boot_ns().saturating_sub(st.data.dirty_since) < self.tables.config.dirty_age.as_nanos() as u64 / 2;
            if std::mem::take(&mut st.data.is_due_for_close) || !is_young || st.writers == 0 || !st.data.pages.is_filling_stripe() {
                return false;
            }
            st.data.unpublished_since = Some(st.data.dirty_since);
            st.data.unpublished.mark()
        };
        inode.until(|st| st.data.unpublished.landed_before(mark).then_some(())).await;
        self.publish_pending(inode).await;
        true
    }
}
