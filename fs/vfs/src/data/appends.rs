//! Lets an append go on while a batch with the file's earlier data waits for other files.
//!
//! The append first stores that data, and seals the file's entries. It displaces none of those extents, so the batch can publish exactly them.

use crate::data::Writer;
use crate::data::due::SyncFor;
use crate::data::writeback::Storage;
use crate::inode::{Inode, State};
use crate::tables::rewrites::Seal;
use crate::tables::session::Session;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::InodeId;
use std::sync::Arc;

/// Further sealed files write stripes. Their data could otherwise split a batch whose entries are tied together.
const INLINE_SEALS_MAX: usize = 32;

impl State {
    /// What the running commit may publish of the file. `None` stands for everything.
    pub(super) fn seal(&self, s: &Session, ino: InodeId) -> Option<Seal> {
        let seal = s.queue.seal_of(ino)?;
        // An overwrite or a truncation that was admitted before the seal can still displace sealed extents.
        let is_overwritten = self.data.unpublished.pending.iter().any(|(offset, place)| place.born > seal.landed && offset < seal.size);
        (!is_overwritten && self.size() >= seal.size).then_some(seal)
    }
}

impl Writer {
    /// [`Session::admit_rewrite`] for a write beyond the file's end.
    pub(crate) async fn admit_append(&self, s: &Arc<Session>, inode: &Arc<Inode>) {
        let position = s.queue.last();
        let mut tried = None;
        while let Some((number, may_seal)) = s.queue.admit_append(inode.ino, position) {
            if may_seal && tried.replace(number) != Some(number) {
                Box::pin(s.telling(inode.ino, self.try_seal(s, inode))).await;
            } else if Box::pin(s.telling(inode.ino, s.queue.commit_through(number))).await.is_err() {
                return;
            }
        }
    }

    async fn try_seal(&self, s: &Arc<Session>, inode: &Arc<Inode>) {
        let (mut departed, mark) = {
            let mut st = inode.state.lock();
            if s.is_over() {
                return;
            }
            self.depart_all(s, inode, &mut st, SyncFor::Mount)
        };
        if s.queue.sealed_entries() >= INLINE_SEALS_MAX {
            departed.iter_mut().for_each(|flight| flight.storage = Storage::Stripe);
        }
        self.fly_all(s, departed).await;
        inode.until(|st| st.data.has_landed_before(mark).then_some(())).await;
        let st = inode.state.lock();
        let unpublished = &st.data.unpublished;
        // A file without any flight could still join a shared stripe, with all of its pages.
        let has_landed = mark > 0 && st.data.pages.is_empty() && unpublished.in_flight() == 0;
        if has_landed && unpublished.pending.len() <= self.tables.config.publish_extents_max {
            failpoint::reached("vfs.append_sealed");
            s.queue.seal(inode.ino, Seal { landed: unpublished.landed, attr_changes: st.data.attr_changes, size: st.size() });
        }
    }
}
