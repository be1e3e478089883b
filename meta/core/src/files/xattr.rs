//! Extended attributes and ACL inheritance. An inode has at most one row of attributes, and its flags summarise that row.

use crate::files::{dir, rules};
use crate::state::fail::{Done, split};
use crate::state::keys;
use crate::state::record::{Body, Inode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::tracking::snapshot::reads::{List, of_inode};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{InodeFlags, Kind, MetaResult, Reply, SetXattr, XATTR_ACCESS_ACL, XATTR_CAPABILITY, Xattrs};

/// All attributes of an inode, including the hidden ones.
pub fn xattrs(kv: &dyn KvRead, ino: InodeId) -> Result<MetaResult<Xattrs>, StateError> {
    split(List::open(kv, ino).and_then(|list| match list {
        Some(_) => Ok(Xattrs::default()),
        None => of_inode(kv, ino, |kv, ino, _| dir::inode(kv, ino).and_then(|_| stored(kv, ino))),
    }))
}

pub(crate) fn stored(kv: &(impl KvRead + ?Sized), ino: InodeId) -> Done<Xattrs> {
    Ok(load(kv, &keys::xattrs(ino))?.unwrap_or_default())
}

/// The caller stores the inode.
pub(crate) fn store(tx: &mut Tx, ino: InodeId, inode: &mut Inode, xattrs: &Xattrs) {
    inode.flags = inode.flags.without(InodeFlags::XATTRS).with(xattrs.flags());
    if xattrs.0.is_empty() { tx.delete(keys::xattrs(ino)) } else { tx.put(keys::xattrs(ino), encode(xattrs)) }
}

pub(crate) fn set(tx: &mut Tx, ctx: Ctx, change: &SetXattr) -> Done<Reply> {
    let mut inode = dir::inode(tx, change.ino)?;
    crate::tracking::versions::check_mutable(&inode)?;
    let xattrs = stored(tx, change.ino)?.changed(change)?;
    xattrs.validate(inode.kind())?;
    if !change.is_hidden() {
        crate::tracking::finished::before_access_change(tx, ctx, change.ino, &mut inode)?;
    }
    store(tx, change.ino, &mut inode, &xattrs);
    if !change.is_hidden() {
        inode.mode = change.mode_after(inode.mode);
        // As after chmod, the directory no longer vanishes with its last key.
        if let Body::Dir { explicit, .. } = &mut inode.body {
            *explicit = true;
        }
        inode.changed(tx, ctx.now);
        dir::put(tx, change.ino, &inode);
        crate::tracking::versions::tree::openings::note_rights(tx, ctx, change.ino, &inode)?;
    }
    Ok(Reply::Attr(inode.attr(change.ino)))
}

/// Applies a directory's default ACL to a new inode. The caller stores the inode.
pub(crate) fn inherit(tx: &mut Tx, parent: InodeId, dir: &Inode, ino: InodeId, inode: &mut Inode) -> Done<()> {
    if dir.flags.intersects(InodeFlags::DEFAULT_ACL) && inode.kind() != Kind::Symlink {
        let inherited = rules::inherit_acl(&stored(tx, parent)?, inode.kind(), &mut inode.mode);
        store(tx, ino, inode, &inherited);
    }
    Ok(())
}

/// The same for an inode that S3 creates. The default ACL replaces the umask that its mode already reflects.
pub(crate) fn inherit_for_object(tx: &mut Tx, parent: InodeId, dir: &Inode, ino: InodeId, inode: &mut Inode) -> Done<()> {
    if dir.flags.intersects(InodeFlags::DEFAULT_ACL) {
        inode.mode |= if inode.is_dir() { 0o777 } else { 0o666 };
    }
    inherit(tx, parent, dir, ino, inode)
}

/// An object keeps the access ACL of the file that it replaces. The caller stores the inode.
pub(crate) fn keep_acl(tx: &mut Tx, old_ino: InodeId, old: &Inode, ino: InodeId, inode: &mut Inode) -> Done<()> {
    if old.flags.intersects(InodeFlags::ACCESS_ACL) {
        let mut xattrs = stored(tx, old_ino)?;
        xattrs.0.retain(|name, _| name == XATTR_ACCESS_ACL);
        store(tx, ino, inode, &xattrs);
    }
    Ok(())
}

/// A change of data ends a file's capabilities. The kernel does not see to that for direct writes. The caller stores the inode.
pub(crate) fn drop_capability(tx: &mut Tx, ino: InodeId, inode: &mut Inode) -> Done<()> {
    if inode.flags.intersects(InodeFlags::CAPABILITY) {
        let mut xattrs = stored(tx, ino)?;
        xattrs.0.remove(XATTR_CAPABILITY);
        store(tx, ino, inode, &xattrs);
    }
    Ok(())
}
