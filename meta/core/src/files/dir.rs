//! Directories: names to inodes, in two orders.
//!
//! What always holds: each name has one dentry record, whose key order is S3's list order (a directory's name ends in `/`), and one
//! cookie record, whose order is readdir's. Cookies start at 3 and are never given twice in a directory.

use super::PERMIT;
use crate::files::{orphan, paths, rules};
use crate::state::fail::{Done, broken};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{Body, CookieRecord, Dentry, Inode, encode, load};
use crate::state::schema::FileKey;
use crate::state::tx::{Ctx, Tx};
use crate::tracking::finished;
use crate::tracking::quota::links;
use crate::tracking::usage::Charge;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Kind, MetaError, Name, TimeNs};

pub(crate) fn inode(kv: &(impl KvRead + ?Sized), ino: InodeId) -> Done<Inode> {
    let inode: Inode = load(kv, &keys::inode(ino))?.ok_or(MetaError::Stale)?;
    if inode.reaping() { Err(MetaError::Stale.into()) } else { Ok(inode) }
}

/// A directory, maybe removed.
pub(crate) fn open(kv: &(impl KvRead + ?Sized), ino: InodeId) -> Done<Inode> {
    let inode = inode(kv, ino)?;
    if inode.is_dir() { Ok(inode) } else { Err(MetaError::NotDir.into()) }
}

/// A directory of a tree whose names a mount may change.
pub(crate) fn open_to_change(kv: &(impl KvRead + ?Sized), ino: InodeId) -> Done<Inode> {
    let dir = open(kv, ino)?;
    if matches!(dir.body, Body::Dir { flat: true, .. }) {
        return Err(MetaError::NotPermitted.into());
    }
    rules::check_not_removed(&dir.attr(ino))?;
    Ok(dir)
}

pub(crate) fn parent_of(dir: &Inode) -> Result<InodeId, StateError> {
    match dir.body {
        Body::Dir { parent, .. } => Ok(parent),
        _ => Err(broken("an inode that should be a directory is not one")),
    }
}

/// What a name stands for.
pub(crate) fn find(kv: &(impl KvRead + ?Sized), dir: InodeId, name: &[u8]) -> Result<Option<Dentry>, StateError> {
    if let Some(d) = load::<Dentry>(kv, &keys::dentry(dir, name))?
        && d.kind != Kind::Dir
    {
        return Ok(Some(d));
    }
    Ok(load::<Dentry>(kv, &keys::dentry_dir(dir, name))?.filter(|d| d.kind == Kind::Dir))
}

fn dentry_key(dir: InodeId, name: &[u8], kind: Kind) -> FileKey {
    if kind == Kind::Dir { keys::dentry_dir(dir, name) } else { keys::dentry(dir, name) }
}

fn put_entry(tx: &mut Tx, dir: InodeId, name: &Name, d: Dentry) {
    tx.put_file_row(PERMIT, dentry_key(dir, name, d.kind), encode(&d));
    tx.put_file_row(PERMIT, keys::cookie(dir, d.cookie), encode(&CookieRecord { ino: d.ino, kind: d.kind, name: name.clone() }));
}

fn count(tx: &Tx, ino: InodeId, dir: &mut Inode, removed: Option<Kind>, added: Option<Kind>, now: TimeNs) -> Done<()> {
    dir.change_by(tx, ino, now, |dir| rules::change_entries(dir, removed, added, now))
}

/// Keeps the rows that lead from inodes to their names, and notes the change for a watched tree. `dir` does not count it yet.
fn note(tx: &mut Tx, ino: InodeId, dir: &Inode, name: &[u8], old: Option<Dentry>, new: Option<Dentry>) -> Done<()> {
    let is_flat = matches!(dir.body, Body::Dir { flat: true, .. });
    tx.has_changed_keys |= is_flat;
    if is_flat || !format_level(tx)?.has(Feature::TreeHistory) {
        return Ok(());
    }
    if let Some(old) = old {
        tx.delete(paths::key(old.ino, ino, old.cookie));
    }
    if let Some(new) = new {
        tx.put(paths::key(new.ino, ino, new.cookie), Name::new());
    }
    finished::note_name(tx, ino, dir, name, old, new)
}

/// Adds a name that is not there. The caller stores the directory.
pub(crate) fn add(tx: &mut Tx, ino: InodeId, dir: &mut Inode, name: &Name, child: InodeId, kind: Kind, now: TimeNs) -> Done<()> {
    let Body::Dir { next_cookie, .. } = &mut dir.body else { return Err(MetaError::NotDir.into()) };
    let cookie = *next_cookie;
    *next_cookie += 1;
    let entry = Dentry { ino: child, cookie, kind };
    note(tx, ino, dir, name, None, Some(entry))?;
    count(tx, ino, dir, None, Some(kind), now)?;
    links::note(tx, ino, dir, entry, 1);
    put_entry(tx, ino, name, entry);
    Ok(())
}

/// Removes a name. The caller stores the directory.
pub(crate) fn remove(tx: &mut Tx, ino: InodeId, dir: &mut Inode, name: &[u8], d: Dentry, now: TimeNs) -> Done<()> {
    note(tx, ino, dir, name, Some(d), None)?;
    tx.delete_file_row(PERMIT, dentry_key(ino, name, d.kind));
    tx.delete_file_row(PERMIT, keys::cookie(ino, d.cookie));
    links::note(tx, ino, dir, d, -1);
    count(tx, ino, dir, Some(d.kind), None, now)
}

/// Lets a name stand for another inode; it keeps its cookie, since it was there all the time. The caller stores the directory.
pub(crate) fn replace(
    tx: &mut Tx,
    ino: InodeId,
    dir: &mut Inode,
    name: &Name,
    old: Dentry,
    child: InodeId,
    kind: Kind,
    now: TimeNs,
) -> Done<()> {
    tx.delete_file_row(PERMIT, dentry_key(ino, name, old.kind));
    let entry = Dentry { ino: child, cookie: old.cookie, kind };
    note(tx, ino, dir, name, Some(old), Some(entry))?;
    count(tx, ino, dir, Some(old.kind), Some(kind), now)?;
    links::note(tx, ino, dir, old, -1);
    links::note(tx, ino, dir, entry, 1);
    put_entry(tx, ino, name, entry);
    Ok(())
}

/// Gives an entry another name in its directory. It keeps its cookie, so that a reader that renames as it goes meets each entry once.
pub(crate) fn rename_in_place(tx: &mut Tx, ino: InodeId, dir: &mut Inode, from: &[u8], to: &Name, d: Dentry, now: TimeNs) -> Done<()> {
    note(tx, ino, dir, from, Some(d), None)?;
    note(tx, ino, dir, to, None, Some(d))?;
    tx.delete_file_row(PERMIT, dentry_key(ino, from, d.kind));
    count(tx, ino, dir, None, None, now)?;
    put_entry(tx, ino, to, d);
    Ok(())
}

/// Takes one link (a directory: its only one) from an inode and stores it; without links it is an orphan. Answers the links left.
pub(crate) fn drop_link(tx: &mut Tx, ino: InodeId, mut inode: Inode, now: TimeNs) -> Done<u32> {
    crate::tracking::versions::check_mutable(&inode)?;
    inode.change_by(tx, ino, now, rules::drop_link)?;
    if !inode.is_linked() {
        orphan::add_inode(tx, ino);
    } else if inode.nlink == 0 {
        // Old versions count for the bucket, not for a directory.
        inode.project = Default::default();
    }
    if inode.is_dir() {
        crate::tracking::quota::directory_removed(tx, ino, &inode)?;
    }
    put(tx, ino, &inode);
    Ok(inode.nlink)
}

/// The only way to store an inode, because it keeps the usage.
pub(crate) fn put(tx: &mut Tx, ino: InodeId, inode: &Inode) {
    let charge = Charge::of(inode);
    debug_assert!(inode.stored.zip(charge).is_none_or(|(old, new)| old.amount == new.amount), "{ino} was resized without `contents`");
    tx.ledger.note(ino, inode.stored, charge);
    tx.put_file_row(PERMIT, keys::inode(ino), encode(inode));
}

/// Stores a new inode of a mount, which may still write to it. A file gets no version and no event before it is finished.
pub(crate) fn put_unfinished(tx: &mut Tx, ctx: Ctx, ino: InodeId, inode: &Inode) -> Done<()> {
    put_finished(tx, ino, inode);
    if inode.nlink == 0 {
        orphan::add_inode(tx, ino);
        return Ok(());
    }
    finished::note_creation(tx, ctx, ino, inode)
}

/// Prepares a file of [`put_unfinished`] for its first name.
pub(crate) fn adopt_unnamed(tx: &mut Tx, ctx: Ctx, ino: InodeId, inode: &Inode) -> Done<()> {
    tx.delete(keys::orphan(ino));
    finished::note_creation(tx, ctx, ino, inode)
}

/// Stores a new inode whose contents are complete.
pub(crate) fn put_finished(tx: &mut Tx, ino: InodeId, inode: &Inode) {
    tx.delta.inodes += 1;
    put(tx, ino, inode);
}
