//! Gives a version its path again. Missing directories return first, with their recorded owner, mode and ACL.
//!
//! The file is always an inode that no mount has seen, so it is never a hard link. A path never leads through a symbolic link.

use super::sharing::{blank_copy, is_unseen};
use super::{records, separate};
use crate::apply::Ctx;
use crate::fail::{Done, broken};
use crate::finished::Watched;
use crate::object::{self, Spot};
use crate::record::{Body, Inode};
use crate::tx::Tx;
use crate::versions::{History, Version};
use crate::{dir, ids, rules, xattr};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Kind, MetaError, Name, Owner, Selection, TimeNs};

const SET_ID_BITS: u32 = 0o6000;
/// For a directory without a record. Nobody but its parent's owner gains access.
const PRIVATE_MODE: u32 = 0o700;

#[derive(Clone, Copy)]
pub(super) enum Requester {
    /// The file loses its setuid and setgid bits and its capabilities.
    S3,
    Administrator {
        overwrites: bool,
        began: TimeNs,
    },
}

struct Undelete<'a> {
    ctx: Ctx,
    watched: &'a Watched,
    /// Directories that were created from this time on keep their mtime.
    began: TimeNs,
}

pub(super) fn place(tx: &mut Tx, ctx: Ctx, watched: &Watched, key: &Name, version: &Version, requester: Requester) -> Done<()> {
    let Some(mut ino) = version.ino else { return Ok(()) };
    let (overwrites, began) = match requester {
        Requester::S3 => (true, TimeNs::MAX),
        Requester::Administrator { overwrites, began } => (overwrites, began),
    };
    let undelete = Undelete { ctx, watched, began };
    let path = key.slice_ref(key.strip_suffix(b"\0").unwrap_or(key));
    if overwrites
        && dir::inode(tx, ino)?.kind() == Kind::Symlink
        && let Some((parent, name, _)) = object::symlink_at(tx, &watched.record, &path)?
    {
        let (copy, inode) = blank_copy(tx, ctx, ino, parent)?;
        return undelete.link(tx, parent, &name, copy, Inode { btime: ctx.now, ..inode });
    }
    let spot = object::locate_path(tx, &watched.record, &path)?;
    if spot.found.is_some() && (!overwrites || records::is_record(key)) {
        return Err(MetaError::Exists.into());
    }
    let original = dir::inode(tx, ino)?;
    let parent = undelete.make_parents(tx, &spot, version.created)?;
    if records::is_record(key) {
        let (copy, inode) = blank_copy(tx, ctx, ino, parent)?;
        return undelete.link(tx, parent, &spot.name, copy, Inode { btime: ctx.now, ..inode });
    }
    if !is_unseen(&original) {
        separate(tx, ctx, ino, &Selection::One { key: key.clone(), sequence: version.sequence })?;
        let moved = History::in_tree(tx, watched.id, key)?.at(tx, version.sequence)?;
        ino = moved.and_then(|version| version.ino).ok_or_else(|| broken("a separation has lost its version"))?;
    }
    let mut inode = dir::inode(tx, ino)?;
    if matches!(requester, Requester::S3) {
        inode.mode &= !SET_ID_BITS;
        xattr::drop_capability(tx, ino, &mut inode)?;
    }
    undelete.link(tx, parent, &spot.name, ino, inode)
}

impl Undelete<'_> {
    fn make_parents(&self, tx: &mut Tx, spot: &Spot, time: TimeNs) -> Done<InodeId> {
        let below: usize = spot.missing.iter().map(|name| name.len() + 1).sum();
        let mut end = spot.key.len() - usize::from(spot.is_dir) - spot.name.len() - below;
        let mut parent = spot.dir;
        for name in &spot.missing {
            end += name.len() + 1;
            let (ino, inode) = match records::directory_at(tx, self.watched.id, &spot.key[..end - 1], time)? {
                Some(record) => blank_copy(tx, self.ctx, record, parent)?,
                None => {
                    let (ino, above) = (ids::own_inode(tx)?, dir::open(tx, parent)?);
                    let owner = Owner { uid: above.uid, gid: above.gid };
                    let new = rules::New { ino, kind: Kind::Dir, mode: PRIVATE_MODE, owner, rdev: 0, target: &[] };
                    let attr = rules::new_attr(&above.attr(parent), &new, self.ctx.now)?;
                    tx.delta.inodes += 1;
                    (ino, Inode::new(attr, Body::dir(parent, false, false)))
                }
            };
            self.link(tx, parent, name, ino, Inode { btime: self.ctx.now, ..inode })?;
            parent = ino;
        }
        Ok(parent)
    }

    /// Gives a nameless inode its name, and stores it.
    fn link(&self, tx: &mut Tx, parent: InodeId, name: &Name, ino: InodeId, mut inode: Inode) -> Done<()> {
        let now = self.ctx.now;
        let mut directory = dir::open_to_change(tx, parent)?;
        let mtime = directory.mtime;
        inode.nlink = if inode.is_dir() { 2 } else { 1 };
        inode.project = directory.project;
        inode.changed(tx, now);
        dir::put(tx, ino, &inode);
        match dir::find(tx, parent, name)? {
            Some(old) => {
                dir::replace(tx, parent, &mut directory, name, old, ino, inode.kind(), now)?;
                dir::drop_link(tx, old.ino, dir::inode(tx, old.ino)?, now)?;
            }
            None => dir::add(tx, parent, &mut directory, name, ino, inode.kind(), now)?,
        }
        if directory.btime >= self.began {
            directory.mtime = mtime;
        }
        dir::put(tx, parent, &directory);
        Ok(())
    }
}
