//! Tells an append from a positioned write (RWF_NOAPPEND) on an O_APPEND descriptor.
//!
//! FUSE marks both with O_APPEND. An append carries the kernel's file size as its offset, so a smaller offset means a positioned write.
//! That holds only while the kernel's size is known to be right. Otherwise every such write is an append, which overwrites nothing.

use crate::kernel::Kernel;
use crate::types::NodeId;

/// The kernel's size of a file while this mount holds no grant on it. Under a grant, every change of size passes through the kernel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KernelSize {
    #[default]
    Unreported,
    Known(u64),
    /// The size changed outside a grant. This lasts until the kernel forgets the inode.
    Unknown,
}

impl KernelSize {
    /// Metadata reported `size` while no grant was held.
    pub fn observe(&mut self, size: u64) {
        *self = if [Self::Unreported, Self::Known(size)].contains(self) { Self::Known(size) } else { Self::Unknown };
    }

    /// The grant ends with the file at `size`.
    pub fn yield_at(&mut self, size: u64) {
        if let Self::Known(known) = self {
            *known = size;
        }
    }
}

impl Kernel {
    /// Whether a kernel write at `offset` on an O_APPEND descriptor belongs at the end of the file.
    pub fn is_append(&self, node: NodeId, offset: u64) -> bool {
        let Ok(inode) = self.tables.inode(node) else { return true };
        let st = inode.state.lock();
        match st.kernel.size {
            KernelSize::Known(size) => offset >= st.attr.as_ref().map_or(size, |held| held.size),
            KernelSize::Unreported | KernelSize::Unknown => true,
        }
    }
}
