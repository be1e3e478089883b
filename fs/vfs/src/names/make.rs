//! create, mknod (with mkdir) and symlink: new inodes under new names.

use crate::delegations::acquire::Mode;
use crate::inode::Inode;
use crate::names::{Names, check_name};
use crate::types::{Caller, EntryReply, Error, MknodArgs, NodeId, Result};
use bytes::Bytes;
use holdfast_meta_client::Use;
use holdfast_meta_client::limits::TARGET_BYTES_MAX;
use holdfast_objstore_proto::meta::{Attr, Change, Kind, Owner};
use std::sync::Arc;

/// What is to be made.
pub(crate) struct New {
    pub kind: Kind,
    pub mode: u32,
    pub rdev: u32,
    pub target: Bytes,
    /// What it will be used for at once.
    pub using: Use,
}

impl Names {
    /// Makes anything but a symlink, without opening it.
    pub async fn mknod(&self, caller: Caller, a: MknodArgs) -> Result<EntryReply> {
        self.tables.metrics().vfs_ops.inc();
        if a.kind == Kind::Symlink {
            return Err(Error::Invalid);
        }
        let new = New { kind: a.kind, mode: a.mode, rdev: a.rdev, target: Bytes::new(), using: Use::Read };
        Ok(self.make(caller, a.parent, &a.name, new).await?.1)
    }

    pub async fn symlink(&self, caller: Caller, parent: NodeId, name: Bytes, target: Bytes) -> Result<EntryReply> {
        self.tables.metrics().vfs_ops.inc();
        if target.is_empty() {
            return Err(Error::NotFound);
        }
        if target.len() > TARGET_BYTES_MAX {
            return Err(Error::NameTooLong);
        }
        let new = New { kind: Kind::Symlink, mode: 0o777, rdev: 0, target, using: Use::Read };
        Ok(self.make(caller, parent, &name, new).await?.1)
    }

    pub async fn readlink(&self, node: NodeId) -> Result<Bytes> {
        self.tables.metrics().vfs_ops.inc();
        let inode = self.tables.inode(node)?;
        if let Some((target, _)) = &inode.state.lock().namespace.target {
            return Ok(target.clone());
        }
        let s = self.delegations.session().await?;
        let target = s.meta.readlink(inode.ino).await.map_err(|e| self.delegations.meta_error(&s, e))?;
        inode.state.lock().namespace.target = Some((target.clone(), self.tables.resident.charge(target.len())));
        Ok(target)
    }

    pub(crate) async fn make(&self, caller: Caller, parent: NodeId, name: &Bytes, new: New) -> Result<(Arc<Inode>, EntryReply)> {
        check_name(name)?;
        let dir = self.in_dir(parent)?;
        self.recalls.bound_cache().await;

        let s = self.delegations.session().await?;
        s.stall.check()?;
        let ino = s.ids.inode().await.map_err(|e| self.delegations.meta_error(&s, e))?;

        let create = Change::Create {
            dir: dir.dir.ino,
            // A copy, because the queue would keep the whole request buffer alive.
            name: Bytes::copy_from_slice(name),
            ino,
            kind: new.kind,
            mode: new.mode & 0o7777,
            owner: Owner { uid: caller.uid, gid: caller.gid },
            rdev: new.rdev,
            target: Bytes::copy_from_slice(&new.target),
        };
        let queued = self.queue_create(&s, &dir.dir, &create).await?;
        let is_queued = queued.is_some();
        let (inode, attr) = match queued {
            Some(made) => made,
            None => {
                let _changing = self.begin_change(&s, &[&dir.dir]).await?;
                dir.dir.forget_name(name);
                let attr = self.delegations.submit_attr(&s, create.into()).await?;
                (self.tables.looked_up(attr.ino, attr.kind), attr)
            }
        };

        if new.kind == Kind::Dir {
            inode.state.lock().kernel.place_at(dir.dir.ino, name);
        }
        let attr = self.named(&dir.dir, &inode, attr, new.using).await;
        let entry_valid = self.kernel.name_valid(&s, &dir.dir, name, dir.grant, caller.pid);
        if !is_queued {
            self.inherit_xattrs(&dir.dir, dir.grant, &inode, &attr);
        }
        Ok((inode.clone(), self.entry_of(&inode, &attr, entry_valid)))
    }

    /// Grants for a name this session has just made. Without them the reply just may not be kept.
    pub(super) async fn named(&self, dir: &Inode, inode: &Inode, attr: Attr, using: Use) -> Attr {
        self.listing_changed(dir).await;
        match self.delegations.hold_any(inode, using).await {
            Ok(Mode::Through(newer)) => newer,
            _ => attr,
        }
    }
}
