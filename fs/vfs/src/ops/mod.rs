//! The operations, one file each (or one per family that shares its rules).

mod attr;
mod dir;
mod file_handle;
mod forget;
mod fsync;
mod link;
mod lookup;
mod make;
mod open;
mod range;
mod read;
mod rename;
mod seek;
mod statfs;
mod tmpfile;
mod truncate;
mod unlink;
mod write;
mod xattr;

use crate::inode::Inode;
use crate::types::{Error, NodeId, Result};
use crate::vfs::Vfs;
use holdfast_meta_client::{Grant, rules};
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;

pub(crate) use holdfast_meta_client::limits::NAME_BYTES_MAX as NAME_MAX;
pub(crate) use lookup::Found;

pub(crate) fn check_name(name: &[u8]) -> Result<()> {
    rules::check_name(name).map_err(crate::error::from_meta)
}

/// An operation of ours under way in a directory: keeps the inode in the table.
pub(crate) struct DirOp<'a> {
    vfs: &'a Vfs,
    pub dir: Arc<Inode>,
    /// The grant when the operation began. A name that it makes may be cached only if this grant lasts.
    pub grant: Grant,
}

impl Vfs {
    pub(crate) fn in_dir(&self, node: NodeId) -> Result<DirOp<'_>> {
        let dir = self.inode(node)?;
        if dir.kind != Kind::Dir {
            return Err(Error::NotDir);
        }
        let grant = {
            let mut st = dir.state.lock();
            st.dir_ops += 1;
            st.lease.current()
        };
        Ok(DirOp { vfs: self, dir, grant })
    }
}

impl Drop for DirOp<'_> {
    fn drop(&mut self) {
        let forgotten = {
            let mut st = self.dir.state.lock();
            st.dir_ops -= 1;
            st.dir_ops == 0 && st.lookups == 0 && st.opens == 0
        };
        if forgotten {
            self.vfs.reap(&self.dir);
        }
    }
}
