//! SetAttr: chmod, chown, utimens.

use crate::files::{dir, read_time, rules};
use crate::state::fail::Done;
use crate::state::level;
use crate::state::record::Body;
use crate::state::tx::{Ctx, Tx};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{AttrChange, Reply};

pub(crate) fn set_attr(tx: &mut Tx, ctx: Ctx, ino: InodeId, change: &AttrChange) -> Done<Reply> {
    let mut inode = dir::inode(tx, ino)?;
    crate::tracking::versions::check_mutable(&inode)?;
    if *change == AttrChange::default() {
        return Ok(Reply::Attr(inode.attr(ino)));
    }
    let reaches_versions = if inode.marks.has_versions && level::has_undelete(tx)? {
        let access = [(change.mode, inode.mode), (change.uid, inode.uid), (change.gid, inode.gid)];
        access.iter().any(|(new, old)| new.is_some_and(|new| new != *old)) || change.mtime.is_some_and(|mtime| mtime != inode.mtime)
    } else {
        (change.mode, change.uid, change.gid) != (None, None, None)
    };
    if reaches_versions {
        crate::tracking::finished::before_access_change(tx, ctx, ino, &mut inode)?;
    }
    inode.change_by(tx, ino, ctx.now, |inode| {
        rules::set_attr(inode, change);
        Ok(())
    })?;
    if change.atime.is_some() {
        read_time::clear(tx, ino)?;
    }
    // A directory that someone cares for does not vanish with its last key.
    if (change.mode, change.uid, change.gid) != (None, None, None)
        && let Body::Dir { explicit, .. } = &mut inode.body
    {
        *explicit = true;
    }
    dir::put(tx, ino, &inode);
    if (change.mode, change.uid, change.gid) != (None, None, None) {
        crate::tracking::versions::tree::openings::note_rights(tx, ctx, ino, &inode)?;
    }
    Ok(Reply::Attr(inode.attr(ino)))
}
