//! Records of removed directories, symbolic links and special files.
//!
//! A record is a version whose inode is a copy, with a delete marker above it. Its key is `path NUL`, or `path/ NUL` for a directory.
//! No path has a NUL, so S3 cannot name a record, and a directory's record sorts before the keys below it.

use super::sharing::blank_copy;
use crate::apply::Ctx;
use crate::fail::Done;
use crate::finished::Watched;
use crate::kv::rows;
use crate::record::{Inode, encode, load};
use crate::tx::Tx;
use crate::versions::{History, Settings, Version};
use crate::{KvRead, StateError, dir, keys, object, xattr};
use holdfast_objstore_proto::meta::{Governance, Kind, Name, ObjectLock, TimeNs, Versioning};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// `rm -r` changes a directory's mtime before it removes the directory. This row has the time from before a run of removals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Emptying {
    mtime: TimeNs,
    /// The directory's count of changes plus its entries. Only a removal leaves this sum as it is.
    run: u64,
}

fn emptying_key(dir: InodeId) -> Vec<u8> {
    keys::key(keys::EMPTYING, &[&dir.0.to_be_bytes()])
}

fn emptying(kv: &dyn KvRead, ino: InodeId, dir: &Inode) -> Result<Option<Emptying>, StateError> {
    Ok(load::<Emptying>(kv, &emptying_key(ino))?.filter(|row| row.run == dir.change + dir.size))
}

/// `dir` is about to lose an entry.
pub(crate) fn note_removal(tx: &mut Tx, ino: InodeId, dir: &Inode) -> Result<(), StateError> {
    if emptying(tx, ino, dir)?.is_none() {
        tx.put(emptying_key(ino), encode(&Emptying { mtime: dir.mtime, run: dir.change + dir.size }));
    }
    Ok(())
}

pub(crate) fn directory_freed(tx: &mut Tx, ino: InodeId) -> Result<(), StateError> {
    if tx.get(&emptying_key(ino))?.is_some() {
        tx.delete(emptying_key(ino));
    }
    Ok(())
}

pub(crate) fn key(path: &[u8], kind: Kind) -> Name {
    [path, if kind == Kind::Dir { b"/\0" } else { b"\0" }].concat().into()
}

pub(crate) fn is_record(key: &[u8]) -> bool {
    key.ends_with(b"\0")
}

/// The path of any key in a tree's history.
pub(crate) fn path_of(key: &Name) -> Name {
    key.slice_ref(key.strip_suffix(b"/\0").or(key.strip_suffix(b"\0")).unwrap_or(key))
}

/// Whether this is the record of a directory with history below it. Restoring that needs the directory's owner and mode.
pub(crate) fn is_needed(kv: &dyn KvRead, bucket: BucketId, key: &[u8]) -> Result<bool, StateError> {
    if !key.ends_with(b"/\0") {
        return Ok(false);
    }
    let below = keys::version_head(bucket, &key[..key.len() - 1]);
    Ok(!rows(kv, &[&below[..], &[1]].concat(), &keys::end_of(&below), 1)?.is_empty())
}

fn are_alike(kv: &dyn KvRead, (one, a): (InodeId, &Inode), (other, b): (InodeId, &Inode)) -> Done<bool> {
    let has_same_body = if a.is_dir() { object::is_explicit(a) == object::is_explicit(b) } else { a.body == b.body };
    let has_same_access = (a.mode, a.uid, a.gid, a.rdev) == (b.mode, b.uid, b.gid, b.rdev);
    Ok(has_same_body && has_same_access && xattr::stored(kv, one)? == xattr::stored(kv, other)?)
}

/// Records an entry that has left `path` at the time `left`.
pub(crate) fn keep(tx: &mut Tx, ctx: Ctx, watched: &Watched, path: &[u8], ino: InodeId, is_young: bool, left: TimeNs) -> Done<()> {
    let inode = dir::inode(tx, ino)?;
    let key = key(path, inode.kind());
    let mut settings = Settings::of(tx, watched.id)?;
    // A directory that a PUT has made exists only for its keys.
    let is_wanted = settings.versioning == Versioning::Enabled && !is_young && (!inode.is_dir() || object::is_explicit(&inode));
    if path.len() > crate::paths::PATH_BYTES_MAX || !is_wanted && !is_needed(tx, watched.id, &key)? {
        return Ok(());
    }
    let mut mtime = inode.mtime;
    if let Some(before) = load::<Inode>(tx.before(), &keys::inode(ino))?.filter(|_| inode.is_dir() && inode.nlink == 0) {
        mtime = emptying(tx, ino, &before)?.map_or(before.mtime, |row| row.mtime);
    }
    let mut history = History::in_tree(tx, watched.id, &key)?;
    let now = ctx.leader_now;
    match history.below(tx, u64::MAX, 2)?[..] {
        // A build directory that is removed and made again keeps one record.
        [marker, Version { ino: Some(copy), .. }] if are_alike(tx, (ino, &inode), (copy, &dir::inode(tx, copy)?))? => {
            dir::put(tx, copy, &Inode { mtime, ..dir::inode(tx, copy)? });
            history.remove(tx, &marker, Governance::Respect, now)?;
        }
        _ => {
            let (copy, blank) = blank_copy(tx, ctx, ino, watched.record.root)?;
            dir::put(tx, copy, &Inode { mtime, ..blank });
            history.push_dated(tx, &mut settings, (Some(copy), ObjectLock::default()), false, Some(inode.btime), now)?;
        }
    }
    history.push_dated(tx, &mut settings, (None, ObjectLock::default()), false, Some(left), now).map(drop)
}

/// The record of the directory that was at `path` at `time`, or else the newest.
pub(super) fn directory_at(kv: &dyn KvRead, bucket: BucketId, path: &[u8], time: TimeNs) -> Done<Option<InodeId>> {
    let history = History::in_tree(kv, bucket, &key(path, Kind::Dir))?;
    let found = match history.newest(kv, |record| record.ino.is_some() && record.created <= time)? {
        None => history.newest(kv, |record| record.ino.is_some())?,
        found => found,
    };
    Ok(found.and_then(|record| record.ino))
}

/// Removes the records of the directories above `path` that a PUT has made and that nothing needs. S3 can then delete the bucket.
pub(super) fn drop_implicit(tx: &mut Tx, ctx: Ctx, bucket: BucketId, path: &[u8]) -> Done<()> {
    for end in (0..path.len()).rev().filter(|end| path[*end] == b'/') {
        let key = key(&path[..end], Kind::Dir);
        if is_needed(tx, bucket, &key)? {
            break;
        }
        let mut history = History::in_tree(tx, bucket, &key)?;
        while let [marker, record @ Version { ino: Some(copy), .. }] = history.below(tx, u64::MAX, 2)?[..]
            && !object::is_explicit(&dir::inode(tx, copy)?)
        {
            history.remove(tx, &record, Governance::Respect, ctx.now)?;
            history.remove(tx, &marker, Governance::Respect, ctx.now)?;
        }
    }
    Ok(())
}
