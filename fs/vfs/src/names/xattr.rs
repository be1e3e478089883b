//! Extended attributes and POSIX ACLs. A change is committed before it returns, unless the creation of its inode is still queued.
//! Changes of capabilities and long values are never queued.

use crate::inode::Inode;
use crate::names::Names;
use crate::tables::session::Session;
use crate::types::{Error, NodeId, Result, SetXattrArgs};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{
    Attr, AttrChange, Change, Command, InodeFlags, SetXattr, Step, XATTR_ACCESS_ACL, XATTR_CAPABILITY, XATTR_DEFAULT_ACL, XattrCondition,
    xattr_flag,
};
use std::sync::Arc;

/// It bounds the memory of a full queue at 16 MiB.
const QUEUED_BYTES_MAX: usize = 4096;
const TRUSTED: &[u8] = b"trusted.";
const NAMESPACES: [&[u8]; 3] = [b"user.", b"security.", TRUSTED];

fn is_acl(name: &[u8]) -> bool {
    [XATTR_ACCESS_ACL, XATTR_DEFAULT_ACL].contains(&name)
}

fn check_namespace(name: &[u8]) -> Result<()> {
    match NAMESPACES.iter().find_map(|prefix| name.strip_prefix(*prefix)) {
        Some([]) => Err(Error::Invalid),
        None if !is_acl(name) => Err(Error::NotSupported),
        _ => Ok(()),
    }
}

impl Names {
    pub async fn getxattr(&self, node: NodeId, name: &[u8]) -> Result<Bytes> {
        self.tables.metrics().vfs_ops.inc();
        check_namespace(name)?;
        let inode = self.tables.inode(node)?;
        let attr = self.attr_with_flags(&inode).await?;
        if !attr.flags.intersects(xattr_flag(name)) {
            return Err(Error::NoAttribute);
        }
        let xattrs = self.xattrs(&inode).await?;
        xattrs.get(name).ok_or(Error::NoAttribute)?;
        xattrs.shown(name, attr.mode).ok_or(Error::Io)
    }

    /// `is_admin` decides whether the caller sees the `trusted` namespace. It is called only for a file that has such names.
    pub async fn listxattr(&self, node: NodeId, is_admin: impl FnOnce() -> bool) -> Result<Vec<Bytes>> {
        self.tables.metrics().vfs_ops.inc();
        let inode = self.tables.inode(node)?;
        let flags = self.attr_with_flags(&inode).await?.flags;
        if !flags.intersects(InodeFlags::XATTRS) {
            return Ok(Vec::new());
        }
        let xattrs = self.xattrs(&inode).await?;
        let present = xattrs.0.keys().filter(|name| flags.intersects(xattr_flag(name)));
        let shows_all = !present.clone().any(|name| name.starts_with(TRUSTED)) || is_admin();
        Ok(present.filter(|name| shows_all || !name.starts_with(TRUSTED)).cloned().collect())
    }

    pub async fn setxattr(&self, node: NodeId, args: SetXattrArgs) -> Result<()> {
        self.tables.metrics().vfs_ops.inc();
        let SetXattrArgs { name, value, condition, clear_sgid } = args;
        check_namespace(&name)?;
        let inode = self.tables.inode(node)?;
        let change = SetXattr { ino: inode.ino, name, value: Some(value), condition, clear_sgid };
        if let Some(acl) = change.access_acl().filter(|acl| !acl.is_extended()) {
            // `cp -a` sets every file's mode this way.
            let attr = self.delegations.current_attr(&inode).await?;
            if !attr.flags.intersects(InodeFlags::ACCESS_ACL) {
                let chmod =
                    AttrChange { mode: Some(acl.applied_to(attr.mode, clear_sgid)), ctime: Some(self.tables.now()), ..Default::default() };
                return self.change_attr(&inode, chmod).await.map(drop);
            }
        }
        if change.name == XATTR_CAPABILITY {
            // Publishing earlier writes afterwards would remove it.
            self.commits.sync_unless_space_is_awaited(&inode).await??;
        }
        self.change_xattr(&inode, change).await
    }

    /// Removing an ACL that does not exist succeeds.
    pub async fn removexattr(&self, node: NodeId, name: Bytes) -> Result<()> {
        self.tables.metrics().vfs_ops.inc();
        check_namespace(&name)?;
        let inode = self.tables.inode(node)?;
        if !self.attr_with_flags(&inode).await?.flags.intersects(xattr_flag(&name)) {
            return if is_acl(&name) { Ok(()) } else { Err(Error::NoAttribute) };
        }
        let condition = if is_acl(&name) { XattrCondition::Always } else { XattrCondition::IfPresent };
        self.change_xattr(&inode, SetXattr { condition, ..SetXattr::new(inode.ino, name, None) }).await
    }

    /// The permission bits of a new inode in `parent`. A default ACL replaces the umask.
    pub async fn creation_mode(&self, parent: NodeId, mode: u32, umask: u32) -> Result<u32> {
        let dir = self.tables.inode(parent)?;
        // The kernel has just checked the caller's permissions against current attributes, so their flags need no request.
        let has_acl = dir.state.lock().namespace.xattrs.reported.intersects(InodeFlags::DEFAULT_ACL);
        let acl = if has_acl { self.xattrs(&dir).await?.default_acl() } else { None };
        Ok(mode & 0o7777 & !acl.map_or(umask, |acl| acl.umask()))
    }

    /// Attributes whose flags account for buffered writes, which end a file's capabilities.
    async fn attr_with_flags(&self, inode: &Arc<Inode>) -> Result<Attr> {
        let attr = self.delegations.current_attr(inode).await?;
        if !attr.flags.intersects(InodeFlags::CAPABILITY) || inode.state.lock().is_clean() {
            return Ok(attr);
        }
        Box::pin(self.commits.sync_inode(inode)).await?;
        self.delegations.current_attr(inode).await
    }

    /// False if the change has to be a command, which also reports any refusal.
    async fn queue_xattr(&self, s: &Arc<Session>, inode: &Arc<Inode>, change: &SetXattr) -> Result<bool> {
        let is_plain = (xattr_flag(&change.name) == InodeFlags::OTHER_XATTRS || is_acl(&change.name))
            && change.value.as_ref().is_none_or(|value| value.len() <= QUEUED_BYTES_MAX);
        let is_new = inode.state.lock().namespace.is_being_created();
        if !is_plain || !is_new || !self.delegate(s, inode).await? {
            return Ok(false);
        }

        // Copies, because the queue would keep the whole request buffer alive.
        let mut change =
            SetXattr { name: Bytes::copy_from_slice(&change.name), value: change.value.as_deref().map(Bytes::copy_from_slice), ..*change };
        let now = self.tables.now();
        let mut st = inode.state.lock();
        let changed =
            st.known_xattrs().and_then(|xattrs| xattrs.changed(&change).ok()).filter(|xattrs| xattrs.validate(inode.kind).is_ok());
        let Some((mut attr, xattrs)) = st.draft(s, now).filter(|attr| attr.nlink > 0 && st.namespace.is_being_created()).zip(changed)
        else {
            return Ok(false);
        };

        // A write that has cleared the set-group-ID bit may be published later, and would then find another mode.
        change.clear_sgid |= change.name == XATTR_ACCESS_ACL && attr.mode & libc::S_ISGID == 0;
        attr.mode = change.mode_after(attr.mode);
        attr.flags = attr.flags.without(InodeFlags::XATTRS).with(xattrs.flags());
        st.attr = Some(attr);

        self.hold_xattrs(&mut st, xattrs);
        self.commits.enqueue(s, Some(Step { at: now, change: Change::SetXattr(change) }), &mut [(inode, &mut st)]);
        Ok(true)
    }

    async fn change_xattr(&self, inode: &Arc<Inode>, change: SetXattr) -> Result<()> {
        let s = self.delegations.session().await?;
        if self.queue_xattr(&s, inode, &change).await? {
            return Ok(());
        }
        let _changing = self.begin_change(&s, &[inode]).await?;
        let _order = inode.order.lock().await;
        let result = self.delegations.submit_attr(&s, Command::SetXattr(change)).await;
        inode.state.lock().namespace.xattrs.invalidate();
        self.delegations.learned(&s, inode, &result.map_err(|e| if e == Error::NotFound { Error::NoAttribute } else { e })?);
        Ok(())
    }
}
