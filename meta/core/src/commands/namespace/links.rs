//! Link, Unlink and Rmdir.

use crate::files::{dir, rules};
use crate::state::fail::Done;
use crate::state::tx::{Ctx, Tx};
use crate::tracking::quota;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{InodeFlags, MetaError, Name, Reply};

pub(crate) fn link(tx: &mut Tx, ctx: Ctx, parent: InodeId, name: &Name, ino: InodeId) -> Done<Reply> {
    let mut dir = dir::open_to_change(tx, parent)?;
    rules::check_name(name)?;
    let mut inode = dir::inode(tx, ino)?;
    if inode.flags.intersects(InodeFlags::UNNAMED) {
        dir::adopt_unnamed(tx, ctx, ino, &inode)?;
    }
    inode.change_by(tx, ino, ctx.now, |inode| rules::add_link(&dir.attr(parent), inode))?;
    if dir::find(tx, parent, name)?.is_some() {
        return Err(MetaError::Exists.into());
    }
    if ctx.is_queued {
        quota::links::linked_unchecked(tx, ino, &inode, (parent, &dir))?;
    } else {
        quota::check_link(tx, ino, &inode, (parent, &dir))?;
    }
    dir::put(tx, ino, &inode);
    quota::walk::adopt(tx, ino, &dir)?;
    dir::add(tx, parent, &mut dir, name, ino, inode.kind(), ctx.now)?;
    dir::put(tx, parent, &dir);
    Ok(Reply::Attr(inode.attr(ino)))
}

pub(crate) fn unlink(tx: &mut Tx, ctx: Ctx, parent: InodeId, name: &Name) -> Done<Reply> {
    remove(tx, ctx, parent, name, false)
}

pub(crate) fn rmdir(tx: &mut Tx, ctx: Ctx, parent: InodeId, name: &Name) -> Done<Reply> {
    remove(tx, ctx, parent, name, true)
}

fn remove(tx: &mut Tx, ctx: Ctx, parent: InodeId, name: &Name, expects_dir: bool) -> Done<Reply> {
    let mut dir = dir::open_to_change(tx, parent)?;
    rules::check_name(name)?;
    let d = dir::find(tx, parent, name)?.ok_or(MetaError::NotFound)?;
    let inode = dir::inode(tx, d.ino)?;
    rules::check_removal(&inode.attr(d.ino), expects_dir)?;
    dir::remove(tx, parent, &mut dir, name, d, ctx.now)?;
    dir::put(tx, parent, &dir);
    let nlink = dir::drop_link(tx, d.ino, inode, ctx.now)?;
    Ok(Reply::Unlinked { ino: d.ino, nlink })
}
