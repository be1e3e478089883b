//! Create: a new inode under a new name.

use crate::files::rules::{self, New};
use crate::files::{dir, xattr};
use crate::sessions::ids;
use crate::state::fail::Done;
use crate::state::record::{Body, Inode};
use crate::state::tx::{Ctx, Tx};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{InodeFlags, Kind, MetaError, Name, Owner, Reply};

pub(crate) fn create(tx: &mut Tx, ctx: Ctx, parent: InodeId, name: &Name, new: New) -> Done<Reply> {
    let mut dir = dir::open_to_change(tx, parent)?;
    rules::check_name(name)?;
    if dir::find(tx, parent, name)?.is_some() {
        return Err(MetaError::Exists.into());
    }
    let inode = new_inode(tx, ctx, parent, &dir, &new)?;
    dir::put_unfinished(tx, ctx, new.ino, &inode)?;
    dir::add(tx, parent, &mut dir, name, new.ino, new.kind, ctx.now)?;
    dir::put(tx, parent, &dir);
    Ok(Reply::Attr(inode.attr(new.ino)))
}

pub(crate) fn create_unnamed(tx: &mut Tx, ctx: Ctx, parent: InodeId, ino: InodeId, mode: u32, owner: Owner) -> Done<Reply> {
    let dir = dir::open_to_change(tx, parent)?;
    let mut inode = new_inode(tx, ctx, parent, &dir, &New { ino, kind: Kind::File, mode, owner, rdev: 0, target: &[] })?;
    inode.nlink = 0;
    inode.flags = inode.flags.with(InodeFlags::UNNAMED);
    dir::put_unfinished(tx, ctx, ino, &inode)?;
    Ok(Reply::Attr(inode.attr(ino)))
}

/// Spends the id. The caller stores the inode.
fn new_inode(tx: &mut Tx, ctx: Ctx, parent: InodeId, dir: &Inode, new: &New) -> Done<Inode> {
    let attr = rules::new_attr(&dir.attr(parent), new, ctx.now)?;
    let body = match new.kind {
        Kind::File => Body::file(),
        Kind::Dir => Body::dir(parent, true, false),
        Kind::Symlink => Body::Symlink { target: Name::copy_from_slice(new.target) },
        Kind::Fifo => Body::Fifo,
        Kind::Socket => Body::Socket,
        Kind::CharDev => Body::CharDev,
        Kind::BlockDev => Body::BlockDev,
    };
    ids::take_inode(tx, ctx.session, new.ino)?;
    let mut inode = Inode { project: dir.project, ..Inode::new(attr, body) };
    xattr::inherit(tx, parent, dir, new.ino, &mut inode)?;
    Ok(inode)
}
