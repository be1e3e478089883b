//! The pages and names that the kernel has from a mount's previous process.
//!
//! Dropping them can wait for a lock that a request holds, so it happens while the mount serves, under the inherited delegation.

use crate::inode::{Inode, State};
use crate::kernel::{Kernel, KernelCache};
use crate::ledger::Note;
use crate::ledger::record::Record;
use holdfast_meta_client::Use;
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;

impl KernelCache {
    pub fn inherit(&mut self) {
        self.pages.is_inherited = true;
    }

    pub fn handle_adopted(&mut self, may_dirty_pages: bool) {
        self.write_opens += u32::from(may_dirty_pages);
        self.set_drops_pages(true);
    }
}

impl Kernel {
    /// Call it after a change of the delegation or of the handles. An inherited record stays until its pages are gone.
    pub(crate) fn note_held(&self, inode: &Inode, st: &mut State) {
        if !self.tables.config.ledger.is_kept() || st.kernel.is_inherited() && st.kernel.held.is_kept() && !st.lease.may_buffer() {
            return;
        }
        let writes = st.lease.may_buffer();
        match (st.opens > 0 && st.lease.is_held(), st.kernel.held.is_kept()) {
            (true, true) => st.kernel.held.set(writes.into()),
            (true, false) => st.kernel.held = self.tables.config.ledger.note(|| Record::Held { writes, ino: inode.ino }),
            (false, _) => st.kernel.held = Note::default(),
        }
    }

    pub(crate) fn adopt_open_file(&self, inode: &Inode, held: Option<Use>) {
        let mut st = inode.state.lock();
        if let Some(using) = held {
            st.kernel.held = self.tables.config.ledger.note(|| Record::Held { writes: using == Use::Write, ino: inode.ino });
        }
        st.kernel.inherit();
        // The invalidation can make the kernel discard the next attributes.
        st.kernel.attrs.outdate_size();
    }

    pub(crate) async fn drop_inherited(&self, inode: &Arc<Inode>) {
        if !inode.state.lock().kernel.is_inherited() {
            return;
        }
        match inode.kind {
            Kind::Dir => self.expire_names(inode, None).await,
            _ => self.drop_pages(inode, 0..u64::MAX).await,
        }
        inode.state.lock().kernel.pages.is_inherited = false;
    }
}
