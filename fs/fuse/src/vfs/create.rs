//! Requests that create an inode. The kernel leaves the umask to us, because a directory's default ACL replaces it.

use super::{VfsAdapter, node};
use crate::op;
use holdfast_fs_vfs::{Caller, CreateArgs, CreateReply, EntryReply, Error, MknodArgs, OpenFlags, Result};
use holdfast_objstore_proto::meta::Kind;

impl VfsAdapter {
    pub(super) async fn create(&self, caller: Caller, o: op::Create) -> Result<CreateReply> {
        let mode = self.vfs.creation_mode(node(o.parent), o.mode, o.umask).await?;
        let open = OpenFlags { flags: o.flags, kill_suidgid: o.kill_suidgid };
        self.vfs.create(caller, CreateArgs { parent: node(o.parent), name: o.name, mode, open }).await
    }

    pub(super) async fn tmpfile(&self, caller: Caller, o: op::Tmpfile) -> Result<CreateReply> {
        let mode = self.vfs.creation_mode(node(o.parent), o.mode, o.umask).await?;
        self.vfs.tmpfile(caller, node(o.parent), mode, o.flags).await
    }

    pub(super) async fn mknod(&self, caller: Caller, o: op::Mknod) -> Result<EntryReply> {
        let kind = Kind::from_mode(o.mode).ok_or(Error::Invalid)?;
        let mode = self.vfs.creation_mode(node(o.parent), o.mode, o.umask).await?;
        self.vfs.mknod(caller, MknodArgs { parent: node(o.parent), name: o.name, kind, mode, rdev: o.rdev }).await
    }

    pub(super) async fn mkdir(&self, caller: Caller, o: op::Mkdir) -> Result<EntryReply> {
        self.mknod(caller, op::Mknod { parent: o.parent, name: o.name, mode: o.mode | libc::S_IFDIR, rdev: 0, umask: o.umask }).await
    }
}
