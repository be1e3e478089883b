//! Changes that finished after their caller was killed or timed out. The kernel was told that they failed, so its caches do not show them.

use crate::error_log::Reads;
use crate::kernel::Kernel;
use crate::kernel::append::KernelSize;
use crate::types::NodeId;
use bytes::Bytes;
use std::sync::Arc;

impl Kernel {
    /// An error of `node` reached no program. If it reported lost data, the handles must hear of that loss again.
    pub fn failure_unreported(&self, node: NodeId) {
        let Ok(inode) = self.tables.inode(node) else { return };
        self.losses.mark_unreported(inode.ino);
        let errors = &mut inode.state.lock().errors;
        if errors.seq > 0 {
            errors.record(errors.last());
        }
        if errors.reads().was_just_reported() {
            errors.set_reads(Reads::Refused);
        }
    }

    /// The kernel repeats an open of `node` after a crash. The crashed process may have made a handle for it that nobody received.
    pub fn open_repeated(&self, node: NodeId) {
        let ino = self.tables.ino_of(node);
        self.tables.handles.iter().filter(|handle| handle.inode.ino == ino).for_each(|handle| handle.doubt());
    }

    /// Invalidates the kernel's view of `node`, and of `name` in it.
    pub fn changed_unreported(self: &Arc<Self>, node: NodeId, name: Option<Bytes>) {
        let Ok(inode) = self.tables.inode(node) else { return };
        inode.state.lock().kernel.size = KernelSize::Unknown;
        drop(self.uncache_after(&inode, 0..u64::MAX));
        if let Some(name) = name.filter(|_| self.features().expires_names) {
            self.tables.runtime.spawn(self.tables.notify.inval_entry(node, name));
        }
    }
}
