//! fallocate and copy_file_range. Unlike a write, these requests do not say whether set-ID bits must be cleared.

use super::credentials::Credentials;
use super::{VfsAdapter, handle, node};
use crate::op;
use holdfast_fs_vfs::{Caller, CopyArgs, Error, NodeId, Result};

/// The reply counts bytes in 32 bits.
const COPY_BYTES_MAX: u64 = 1 << 31;

impl VfsAdapter {
    pub(super) async fn fallocate(&self, caller: Caller, o: op::Fallocate) -> Result<()> {
        self.clear_set_id_bits(caller, node(o.ino)).await?;
        self.vfs.fallocate(handle(o.handle), o.mode as i32, o.offset, o.len).await
    }

    pub(super) async fn copy_file_range(&self, caller: Caller, o: op::CopyFileRange) -> Result<u32> {
        if o.flags != 0 {
            return Err(Error::Invalid);
        }
        self.clear_set_id_bits(caller, node(o.to)).await?;
        let (from, to) = (handle(o.from_handle), handle(o.to_handle));
        let args = CopyArgs { from, from_offset: o.from_offset, to, to_offset: o.to_offset, len: o.len.min(COPY_BYTES_MAX) };
        Ok(self.vfs.copy_file_range(args).await? as u32)
    }

    async fn clear_set_id_bits(&self, caller: Caller, node: NodeId) -> Result<()> {
        self.vfs.clear_set_id_bits(node, |attr| Credentials::of(caller).mode_after_write(attr)).await
    }
}
