//! The steps of a restore. A restored file is a new inode that shares the snapshot's stripes, and gets its name only when it is complete.

use super::Snapshot;
use super::reads::of_inode;
use super::view::View;
use crate::files::{chunk, contents, dir, orphan, rules, xattr};
use crate::sessions::ids;
use crate::state::fail::{Done, Fail, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::limits::{KEY_BYTES_MAX, LINKS_MAX, RANGE_CHUNKS_MAX, RANGE_EXTENTS_MAX};
use crate::state::record::{Body, Dentry, Inode, Piece, decode, encode};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::storage::stripes::{self, Net};
use crate::tracking::{quota, versions};
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{
    Bucket, CurrentExpiry, InodeFlags, Kind, MetaError, MetaResult, Name, ObjectInfo, Reply, RestoreStep, RestoredName, SetXattr, Shape,
    TimeNs, Versioning, Xattrs,
};
use holdfast_objstore_proto::{BucketId, InodeId};

/// An inode of a snapshot, without its map.
pub(crate) struct Source {
    /// Its number in the live bucket.
    pub ino: InodeId,
    pub inode: Inode,
    pub info: Option<Bytes>,
    pub xattrs: Xattrs,
}

pub(crate) fn source(kv: &dyn KvRead, ino: InodeId) -> Done<Source> {
    of_inode(kv, ino, |kv, ino, numbers| match numbers.is_in_snapshot() {
        true => Ok(Source { ino, inode: dir::inode(kv, ino)?, info: kv.get(&keys::info(ino))?, xattrs: xattr::stored(kv, ino)? }),
        false => invalid("the source of a restore must be in a snapshot"),
    })
}

/// Checks that the snapshot has `path`, and returns its components. A key or a key prefix of a flat bucket is one component.
pub fn restorable(kv: &dyn KvRead, bucket: &Bucket, snapshot: &Snapshot, path: &Name) -> Result<MetaResult<Vec<Name>>, StateError> {
    let view = View::of(kv, snapshot);
    let parts: Vec<&[u8]> = match bucket.shape {
        _ if matches!(&path[..], b"" | b"." | b"/") => Vec::new(),
        Shape::Flat => vec![path.strip_suffix(b"/").unwrap_or(path)],
        Shape::Tree => path.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b".")).collect(),
    };
    let mut found = Some(bucket.root);
    for part in &parts {
        let Some(dir) = found else { break };
        // The rows of an inode that is no directory contain no names.
        found = dir::find(&view, dir, part)?.map(|entry| entry.ino);
        let prefix = keys::dentry_dir(dir, part);
        if bucket.shape == Shape::Flat && !crate::state::kv::rows(&view, &prefix, &keys::end_of(&prefix), 1)?.is_empty() {
            found = Some(dir);
        }
    }
    let missing = || MetaError::Invalid(format!("the snapshot does not contain {}", String::from_utf8_lossy(path)));
    Ok(found.map(|_| parts.into_iter().map(Bytes::copy_from_slice).collect()).ok_or_else(missing))
}

/// What the operator must know about the bucket's settings before a restore. Fails if the restore would destroy versions.
pub fn restore_warnings(kv: &dyn KvRead, bucket: BucketId, now: TimeNs) -> Result<MetaResult<Vec<String>>, StateError> {
    let (settings, is_level_4) = (versions::Settings::of(kv, bucket)?, level::has_level_4(kv)?);
    if settings.versioning == Versioning::Suspended && !is_level_4 {
        let why = "versioning is suspended, so the restore would destroy null versions; enable it, or run `holdfast admin upgrade`";
        return Ok(Err(MetaError::Invalid(why.into())));
    }
    let rules = if settings.lifecycle.is_some() { versions::lifecycle::stored(kv, bucket)?.rules } else { Vec::new() };
    let warnings = rules.iter().filter_map(|rule| {
        let reason = match rule.current? {
            CurrentExpiry::Date(date) if date <= now => "its date has passed",
            CurrentExpiry::Days(_) if !is_level_4 && !settings.is_versioned() => "they keep their old times until `holdfast admin upgrade`",
            _ => return None,
        };
        Some(format!("the lifecycle rule {:?} can delete restored objects again, because {reason}", rule.id))
    });
    Ok(Ok(warnings.collect()))
}

/// An inode that is gone was removed by someone else during the restore.
fn unless_gone(inode: Done<Inode>) -> Done<Inode> {
    inode.map_err(|fail| if matches!(fail, Fail::Meta(MetaError::Stale)) { MetaError::PreconditionFailed.into() } else { fail })
}

pub(crate) fn restore(tx: &mut Tx, ctx: Ctx, step: &RestoreStep) -> Done<Reply> {
    level::require_level_3(tx)?;
    tx.tree.recording = versions::tree::Recording::Restore;
    match step {
        RestoreStep::Copy { source, ino, from_chunk, at } => return copy(tx, ctx, *source, *ino, *from_chunk, at),
        RestoreStep::Link { ino, at } => {
            let mut inode = unless_gone(dir::inode(tx, *ino))?;
            if inode.is_dir() || !(1..LINKS_MAX).contains(&inode.nlink) || at.expected.is_some_and(|(old, _)| old == *ino) {
                return Err(MetaError::PreconditionFailed.into());
            }
            versions::check_mutable(&inode)?;
            inode.nlink += 1;
            inode.changed(tx, ctx.now);
            dir::put(tx, *ino, &inode);
            place(tx, ctx, at, Some((*ino, &inode)))?;
            let parent = dir::open(tx, at.dir)?;
            quota::links::linked_unchecked(tx, *ino, &inode, (at.dir, &parent))?;
            quota::walk::adopt(tx, *ino, &parent)?;
        }
        RestoreStep::Remove { at } => place(tx, ctx, at, None)?,
        RestoreStep::Attributes { source, ino } => attributes(tx, ctx, *source, *ino)?,
    }
    Ok(Reply::Done)
}

fn copy(tx: &mut Tx, ctx: Ctx, from: InodeId, ino: InodeId, from_chunk: u32, at: &RestoredName) -> Done<Reply> {
    let source = source(tx, from)?;
    let mut inode = match from_chunk {
        0 => ids::take_inode(tx, ctx.session, ino).and_then(|()| create(tx, ctx, ino, at.dir, &source))?,
        _ => contents::file(tx, ino)?,
    };
    let is_its_copy = (inode.bucket, inode.size, inode.number) == (source.inode.bucket, source.inode.size, 0);
    if from_chunk > 0 && !(is_its_copy && inode.flags.intersects(InodeFlags::UNNAMED)) {
        return invalid("a restore can only continue its own copy");
    }
    inode.project = unless_gone(dir::open(tx, at.dir))?.project;

    let (maps, next) = maps(tx, from, &source.inode, from_chunk)?;
    let mut net = Net::default();
    for (index, pieces) in &maps {
        contents::fill(tx, ino, &inode, *index, pieces, &mut net)?;
    }
    inode.mapped = orphan::mapped_after(&inode, &net)?;
    stripes::settle(tx, ctx, &net, Default::default())?;

    if next.is_some() {
        inode.flags = inode.flags.with(InodeFlags::UNNAMED);
        orphan::add_inode(tx, ino);
    } else {
        if from_chunk > 0 {
            tx.delete(keys::orphan(ino));
        }
        inode.flags = inode.flags.without(InodeFlags::UNNAMED);
        inode.nlink = if inode.is_dir() { 2 } else { 1 };
        let settings = versions::Settings::of(tx, inode.bucket)?;
        if settings.is_versioned() && takes_new_time(tx, inode.bucket)? {
            (inode.flags, inode.mtime, inode.btime) = (inode.flags.with(InodeFlags::VERSION), ctx.now, ctx.now);
        }
        if takes_new_time(tx, inode.bucket)? && level::has_level_4(tx)? {
            let now = settings.stamp(tx, ctx.now)?;
            (inode.mtime, inode.btime) = (now, now);
        }
        place(tx, ctx, at, Some((ino, &inode)))?;
    }

    dir::put(tx, ino, &inode);
    Ok(Reply::RangeChanged { attr: inode.attr(ino), len: next.map_or(0, u64::from) })
}

/// A copy without a map and without a name. The caller stores the inode.
pub(crate) fn create(tx: &mut Tx, ctx: Ctx, ino: InodeId, parent: InodeId, source: &Source) -> Done<Inode> {
    tx.delta.inodes += 1;
    let (body, size) = match &source.inode.body {
        Body::File { .. } => (Body::file(), source.inode.size),
        Body::Dir { explicit, .. } => (Body::dir(parent, *explicit, false), 0),
        other => (other.clone(), source.inode.size),
    };
    let info: Option<ObjectInfo> = source.info.as_ref().map(|stored| decode(stored)).transpose()?;

    if source.inode.kind() == Kind::File && level::format_level(tx)?.has(Feature::StoredCopies) {
        // The ETag of a file that a mount wrote follows from its inode, so the copy has to store it.
        tx.put(keys::info(ino), encode(&crate::commands::object::with_etag(source.ino, &source.inode, info)));
    } else if let Some(info) = info {
        tx.put(keys::info(ino), encode(&copied_info(ino, &source.inode, info)));
    }
    if !source.xattrs.0.is_empty() {
        tx.put(keys::xattrs(ino), encode(&source.xattrs));
    }

    let flags = source.inode.flags.without(InodeFlags::VERSION);
    Ok(Inode {
        nlink: 0,
        flags,
        size,
        mapped: 0,
        ctime: ctx.now,
        change: 1,
        number: 0,
        body,
        marks: Default::default(),
        stored: None,
        ..source.inode.clone()
    })
}

/// A copy counts as never rewritten, so it must not inherit the headers that a rewrite has hidden.
pub(super) fn copied_info(ino: InodeId, inode: &Inode, info: ObjectInfo) -> ObjectInfo {
    ObjectInfo { etag: info.etag.clone(), ..crate::commands::object::with_etag(ino, inode, Some(info)) }
}

/// Whether a restored object gets the time of the restore. S3 clients order versions by that time, and expiry rules count from it.
/// A file in a tree keeps its time, because its age counts from its ctime.
pub(super) fn takes_new_time(kv: &dyn KvRead, bucket: BucketId) -> Result<bool, StateError> {
    let settings = versions::Settings::of(kv, bucket)?;
    let is_flat = || Ok::<_, StateError>(crate::read::bucket_by_id(kv, bucket)?.is_some_and(|bucket| bucket.shape == Shape::Flat));
    Ok((settings.is_versioned() || settings.lifecycle.is_some()) && is_flat()?)
}

type Maps = Vec<(u32, Vec<Piece>)>;

/// A bounded number of the source's chunk maps, and the chunk at which to continue.
pub(crate) fn maps(kv: &dyn KvRead, source: InodeId, inode: &Inode, from: u32) -> Done<(Maps, Option<u32>)> {
    of_inode(kv, source, |kv, ino, _| {
        let (mut maps, mut extents, mut next) = (Maps::new(), 0, chunk::next(kv, ino, inode, from)?);
        for _ in 0..RANGE_CHUNKS_MAX {
            let Some(index) = next.filter(|_| extents < RANGE_EXTENTS_MAX) else { break };
            chunk::read(kv, ino, inode, index..index + 1, &mut |_, pieces| {
                extents += pieces.len();
                maps.push((index, pieces));
                Ok(())
            })?;
            next = chunk::next(kv, ino, inode, index + 1)?;
        }
        Ok((maps, next))
    })
}

/// Points a name at `new`, or removes it.
fn place(tx: &mut Tx, ctx: Ctx, at: &RestoredName, new: Option<(InodeId, &Inode)>) -> Done<()> {
    let mut parent = unless_gone(dir::open(tx, at.dir))?;
    let is_flat = matches!(parent.body, Body::Dir { flat: true, .. });
    if !is_flat {
        rules::check_name(&at.name)?;
    }
    let fits = |inode: &Inode| inode.bucket == parent.bucket && (!is_flat || inode.kind() == Kind::File);
    if !(1..=KEY_BYTES_MAX).contains(&at.name.len()) || new.is_some_and(|(_, inode)| !fits(inode)) {
        return invalid("a restore stays in its bucket");
    }

    let old: Option<(Dentry, Inode)> = match dir::find(tx, at.dir, &at.name)? {
        Some(entry) => Some((entry, dir::inode(tx, entry.ino)?)),
        None => None,
    };
    let is_occupied = old.as_ref().is_some_and(|(_, inode)| inode.is_dir() && inode.size > 0);
    if parent.nlink == 0 || is_occupied || old.as_ref().map(|(entry, inode)| (entry.ino, inode.number)) != at.expected {
        return Err(MetaError::PreconditionFailed.into());
    }

    if is_flat && versions::restore(tx, ctx, parent.bucket, at, new)? {
        return Ok(());
    }
    match (&old, new) {
        (Some((entry, _)), Some((ino, inode))) => dir::replace(tx, at.dir, &mut parent, &at.name, *entry, ino, inode.kind(), ctx.now)?,
        (Some((entry, _)), None) => dir::remove(tx, at.dir, &mut parent, &at.name, *entry, ctx.now)?,
        (None, Some((ino, inode))) => dir::add(tx, at.dir, &mut parent, &at.name, ino, inode.kind(), ctx.now)?,
        (None, None) => {}
    }
    dir::put(tx, at.dir, &parent);
    old.map_or(Ok(()), |(entry, inode)| dir::drop_link(tx, entry.ino, inode, ctx.now).map(drop))
}

fn attributes(tx: &mut Tx, ctx: Ctx, from: InodeId, ino: InodeId) -> Done<()> {
    let (Source { inode: old, info, mut xattrs, .. }, current) = (source(tx, from)?, unless_gone(dir::open(tx, ino))?);
    if !old.is_dir() || old.bucket != current.bucket {
        return invalid("a restore stays in its bucket");
    }
    // The hidden attributes of a root hold the bucket's settings, such as who may read it. A restore must not bring old ones back.
    let is_hidden = |name: &Bytes| SetXattr::new(ino, name.clone(), None).is_hidden();
    xattrs.0.retain(|name, _| !is_hidden(name));
    xattrs.0.extend(xattr::stored(tx, ino)?.0.into_iter().filter(|(name, _)| is_hidden(name)));
    let mut inode = Inode { mode: old.mode, uid: old.uid, gid: old.gid, atime: old.atime, mtime: old.mtime, ..current };
    xattr::store(tx, ino, &mut inode, &xattrs);
    match info {
        Some(info) => tx.put(keys::info(ino), info),
        None => tx.delete(keys::info(ino)),
    }
    inode.changed(tx, ctx.now);
    dir::put(tx, ino, &inode);
    versions::tree::openings::note_rights(tx, ctx, ino, &inode)
}
