//! Changes that finished after their caller was killed. The kernel was told that they failed, so its caches do not show them.

use crate::append::KernelSize;
use crate::types::NodeId;
use crate::vfs::Vfs;
use bytes::Bytes;

impl Vfs {
    /// Invalidates the kernel's view of `node`, and of `name` in it.
    pub fn changed_unreported(&self, node: NodeId, name: Option<Bytes>) {
        let Ok(inode) = self.inode(node) else { return };
        inode.state.lock().kernel_size = KernelSize::Unknown;
        drop(self.uncache_after(&inode, 0..u64::MAX));
        if let Some(name) = name.filter(|_| self.kernel().expires_names) {
            self.runtime.spawn(self.notify.inval_entry(node, name));
        }
    }
}
