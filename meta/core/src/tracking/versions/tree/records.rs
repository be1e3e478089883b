//! Records of removed directories, symbolic links and special files.
//!
//! A record is a version whose inode is a copy, with a delete marker above it. Its key is `path NUL`, or `path/ NUL` for a directory.
//! No path has a NUL, so S3 cannot name a record, and a directory's record sorts before the keys below it.

use super::sharing::blank_copy;
use super::{Removal, openings};
use crate::commands::object;
use crate::files::{dir, xattr};
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::kv::rows;
use crate::state::record::{Inode, decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::tracking::finished::{QUIET_NS, Watched};
use crate::tracking::snapshot;
use crate::tracking::versions::{History, Settings, Version};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Governance, Kind, Limits, Name, ObjectLock, TimeNs, Versioning, XATTR_HIDDEN_PREFIX, Xattrs};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// When an entry that is no file was last renamed or linked, in 8 big-endian bytes of the leader's time.
const XATTR_NAMED: &[u8] = b"holdfast.named";
/// An entry that is no file has returned from a record, so it is no temporary one, however soon it leaves again. The value is empty.
const XATTR_RESTORED: &[u8] = b"holdfast.restored";
/// In the record of a directory: the limits of its quota.
const XATTR_LIMITS: &[u8] = b"holdfast.limits";
/// A build directory that is removed and made again keeps this many equal records. The oldest stands for the earlier ones.
const ALIKE_MAX: usize = 16;

/// `rm -r` changes a directory's mtime before it removes the directory. This row has the time from before a run of removals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Emptying {
    mtime: TimeNs,
    /// The directory's count of changes plus its entries. Only a removal leaves this sum as it is.
    run: u64,
}

fn emptying(kv: &dyn KvRead, ino: InodeId, dir: &Inode) -> Result<Option<Emptying>, StateError> {
    Ok(load::<Emptying>(kv, &keys::emptying(ino))?.filter(|row| row.run == dir.change + dir.size))
}

/// `dir` is about to lose an entry.
pub(crate) fn note_removal(tx: &mut Tx, ino: InodeId, dir: &Inode) -> Result<(), StateError> {
    if emptying(tx, ino, dir)?.is_none() {
        tx.put(keys::emptying(ino), encode(&Emptying { mtime: dir.mtime, run: dir.change + dir.size }));
    }
    Ok(())
}

pub(crate) fn directory_freed(tx: &mut Tx, ino: InodeId) -> Result<(), StateError> {
    for row in [keys::emptying(ino), keys::opening(ino)] {
        if tx.get(&row)?.is_some() {
            tx.delete(row);
        }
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

/// Whether this is the record of a directory with history at or below its key. Restoring that needs the directory's owner and mode.
pub(crate) fn is_needed(kv: &dyn KvRead, bucket: BucketId, key: &[u8]) -> Result<bool, StateError> {
    if !key.ends_with(b"/\0") {
        return Ok(false);
    }
    let below = keys::version_head(bucket, &key[..key.len() - 1]);
    Ok(!rows(kv, &[&below[..], &[1]].concat(), &keys::end_of(&below), 1)?.is_empty() || kv.get(&below)?.is_some())
}

/// `xattrs` are those of `inode`.
fn is_like(kv: &dyn KvRead, inode: &Inode, xattrs: &Xattrs, record: InodeId) -> Done<bool> {
    let other = dir::inode(kv, record)?;
    let has_same_body = if inode.is_dir() { object::is_explicit(inode) == object::is_explicit(&other) } else { inode.body == other.body };
    let has_same_access = (inode.mode, inode.uid, inode.gid, inode.rdev) == (other.mode, other.uid, other.gid, other.rdev);
    Ok(has_same_body && has_same_access && *xattrs == xattr::stored(kv, record)?)
}

/// An entry that is no file has got a further name, or another one.
pub(crate) fn note_naming(tx: &mut Tx, ctx: Ctx, ino: InodeId) -> Done<()> {
    if level::has_undelete(tx)? {
        let mut xattrs = xattr::stored(tx, ino)?;
        xattrs.0.insert(Name::from_static(XATTR_NAMED), Name::copy_from_slice(&ctx.leader_now.to_be_bytes()));
        tx.put(keys::xattrs(ino), encode(&xattrs));
    }
    Ok(())
}

/// A copy of a record is about to get its name.
pub(super) fn note_return(tx: &mut Tx, ino: InodeId) -> Done<()> {
    if level::format_level(tx)?.has(Feature::TeamRestores) {
        let mut xattrs = xattr::stored(tx, ino)?;
        xattrs.0.insert(Name::from_static(XATTR_RESTORED), Name::new());
        tx.put(keys::xattrs(ino), encode(&xattrs));
    }
    Ok(())
}

fn named(kv: &dyn KvRead, ino: InodeId) -> Done<Option<TimeNs>> {
    Ok(xattr::stored(kv, ino)?.get(XATTR_NAMED).and_then(|value| value.first_chunk().copied()).map(TimeNs::from_be_bytes))
}

/// When an entry came to the path that it has `left`: by its birth, by its own rename, or by that of a directory above it.
fn arrival(kv: &dyn KvRead, watched: &Watched, path: &[u8], ino: InodeId, inode: &Inode, left: TimeNs) -> Done<TimeNs> {
    let mut times = Vec::from_iter(named(kv, ino)?);
    let mut live = Some(watched.record.root);
    let mut start = 0;
    for end in (0..path.len()).filter(|end| path[*end] == b'/') {
        if let Some(parent) = live {
            live = dir::find(kv, parent, &path[start..end])?.filter(|entry| entry.kind == Kind::Dir).map(|entry| entry.ino);
        }
        if let Some(directory) = live {
            times.extend(named(kv, directory)?);
        }
        if let [marker, record] = History::in_tree(kv, watched.id, &key(&path[..end], Kind::Dir))?.below(kv, u64::MAX, 2)?[..]
            && marker.created >= left
        {
            times.push(record.created);
        }
        start = end + 1;
    }
    Ok(times.into_iter().filter(|time| *time <= left).fold(inode.btime, TimeNs::max))
}

/// The attributes of a record. Of the hidden ones it has only the limits.
fn recorded_xattrs(tx: &Tx, ino: InodeId) -> Done<Xattrs> {
    let mut xattrs = xattr::stored(tx, ino)?;
    if level::has_undelete(tx)? {
        xattrs.0.retain(|name, _| !name.starts_with(XATTR_HIDDEN_PREFIX));
        if let Some(limits) = snapshot::current_limits(tx.before(), ino)? {
            xattrs.0.insert(Name::from_static(XATTR_LIMITS), encode(&limits));
        }
    }
    Ok(xattrs)
}

/// Takes the limits out of a copy of a record. The caller stores the inode.
pub(super) fn take_limits(tx: &mut Tx, ino: InodeId, inode: &mut Inode) -> Done<Option<Limits>> {
    let mut xattrs = xattr::stored(tx, ino)?;
    let Some(value) = xattrs.0.remove(XATTR_LIMITS) else { return Ok(None) };
    xattr::store(tx, ino, inode, &xattrs);
    Ok(decode(&value).ok())
}

/// Records an entry that has left `path`.
pub(crate) fn keep(tx: &mut Tx, ctx: Ctx, watched: &Watched, path: &[u8], ino: InodeId, is_young: bool, removal: Removal) -> Done<()> {
    let inode = dir::inode(tx, ino)?;
    let key = key(path, inode.kind());
    let mut settings = Settings::of(tx, watched.id)?;
    let is_transient = is_young && xattr::stored(tx, ino)?.get(XATTR_RESTORED).is_none();
    // A directory that a PUT has made exists only for its keys.
    let is_wanted = settings.versioning == Versioning::Enabled && !is_transient && (!inode.is_dir() || object::is_explicit(&inode));
    if path.len() > crate::files::paths::PATH_BYTES_MAX || !is_wanted && !is_needed(tx, watched.id, &key)? {
        return Ok(());
    }

    let mut mtime = inode.mtime;
    if let Some(before) = load::<Inode>(tx.before(), &keys::inode(ino))?.filter(|_| inode.is_dir() && inode.nlink == 0) {
        mtime = emptying(tx, ino, &before)?.map_or(before.mtime, |row| row.mtime);
    }

    let mut history = History::in_tree(tx, watched.id, &key)?;
    let now = ctx.leader_now;
    let has_dates = level::has_undelete(tx)?;
    let since = if has_dates { arrival(tx, watched, path, ino, &inode, removal.since)? } else { inode.btime };
    let xattrs = recorded_xattrs(tx, ino)?;
    let follows_at_once = |marker: &Version| !has_dates || since.saturating_sub(marker.created) < QUIET_NS;

    match history.below(tx, u64::MAX, 2)?[..] {
        [marker, Version { ino: Some(copy), .. }] if follows_at_once(&marker) && is_like(tx, &inode, &xattrs, copy)? => {
            dir::put(tx, copy, &Inode { mtime, ..dir::inode(tx, copy)? });
            openings::pass_on(tx, ino, copy)?;
            history.remove(tx, &marker, Governance::Respect, now)?;
        }
        _ => {
            let (copy, mut blank) = blank_copy(tx, ctx, ino, watched.record.root)?;
            if has_dates {
                xattr::store(tx, copy, &mut blank, &xattrs);
                join_oldest(tx, &mut history, now)?;
            }
            dir::put(tx, copy, &Inode { mtime, ..blank });
            openings::pass_on(tx, ino, copy)?;
            // The record stands for the entry's creation, whose caller is not known any more.
            let record = (Some(copy), ObjectLock::default());
            crate::tracking::callers::acting_for(tx, None, |tx| history.push_dated(tx, &mut settings, record, false, Some(since), now))?;
        }
    }

    history.push_dated(tx, &mut settings, (None, ObjectLock::default()), false, Some(removal.since), now)?;
    history.note_departure(tx, removal.at, removal.cause)
}

/// The records of a directory expire only with the last version below it, so their number needs a bound of its own.
fn join_oldest(tx: &mut Tx, history: &mut History, now: TimeNs) -> Done<()> {
    let recent = history.below(tx, u64::MAX, 2 * ALIKE_MAX)?;
    if let Some(&[newer @ Version { ino: Some(copy), .. }, marker @ Version { ino: None, .. }, Version { ino: Some(older), .. }]) =
        recent.get(2 * ALIKE_MAX - 3..)
        && is_like(tx, &dir::inode(tx, copy)?, &xattr::stored(tx, copy)?, older)?
    {
        openings::pass_on(tx, copy, older)?;
        history.remove(tx, &newer, Governance::Respect, now)?;
        history.remove(tx, &marker, Governance::Respect, now)?;
    }
    Ok(())
}

/// Tells which of the directories that have had one path contained a version.
#[derive(Clone, Copy)]
pub(super) struct Stay {
    sequence: u64,
    /// A file was in its directory after this time. Another entry was there until this time.
    moment: TimeNs,
    /// A walk may have made the record after that of its directory.
    is_record: bool,
}

impl Stay {
    pub fn of(kv: &dyn KvRead, history: &History, version: &Version) -> Done<Self> {
        let mut stay = Self { sequence: version.sequence, moment: version.created, is_record: is_record(history.key()) };
        if stay.is_record {
            for newer in history.newest_first(kv, u64::MAX) {
                match newer? {
                    newer if newer.sequence > version.sequence => stay.moment = newer.created,
                    _ => break,
                }
            }
        }
        Ok(stay)
    }

    fn may_precede(&self, marker: &Version) -> bool {
        marker.sequence > self.sequence || self.is_record && marker.created >= self.moment
    }

    fn precedes(&self, marker: &Version) -> bool {
        marker.sequence > self.sequence && (marker.created > self.moment || self.is_record && marker.created == self.moment)
    }

    /// The records of the removed directories at `path` that may have contained the version, oldest first. Usually there is at most one.
    pub fn directories(&self, kv: &dyn KvRead, bucket: BucketId, path: &[u8]) -> Done<Vec<InodeId>> {
        let mut found = Vec::new();
        let history = History::in_tree(kv, bucket, &key(path, Kind::Dir))?;
        for version in history.newest_first(kv, u64::MAX) {
            let version = version?;
            match version.ino {
                Some(record) => found.push(record),
                None if !self.may_precede(&version) => break,
                None if self.precedes(&version) => found.clear(),
                None => {}
            }
        }
        found.reverse();
        Ok(found)
    }
}

/// Below format level 7: the record of the directory that was at `path` at `time`, or else the newest.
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
