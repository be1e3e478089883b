//! PutObject: the one commit of a PUT or a copy, and what a completed upload shares with it.

use super::{Spot, check_condition, check_info, etag_of, info, locate};
use crate::commands::bucket;
use crate::files::{chunk, contents, dir, map, rules, xattr};
use crate::sessions::ids;
use crate::state::fail::{Done, broken, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::limits::{COPY_BYTES_MAX, EXTENTS_MAX, FILE_BYTES_MAX};
use crate::state::record::{Body, BucketRecord, Inode, encode};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::storage::stripes::{self, Claimed, Net};
use crate::tracking::snapshot::reads::of_inode;
use crate::tracking::versions;
use crate::tracking::versions::tree::directories;
use holdfast_objstore_proto::access::DEFAULT_UMASK;
use holdfast_objstore_proto::meta::{
    CHUNK_BYTES, Condition, Extent, Kind, LOCK_HEADER, MetaError, Name, ObjectInfo, Owner, PutObject, RESTORE_HEADER, Reply,
};
use holdfast_objstore_proto::{BucketId, InodeId};

const FILE_MODE: u32 = 0o666;
const DIR_MODE: u32 = 0o777;
const SET_ID_BITS: u32 = 0o6000;

fn masked(ctx: Ctx, mode: u32) -> u32 {
    mode & !ctx.umask.unwrap_or(DEFAULT_UMASK)
}

/// What goes under the key. Its stripes' bytes are already in `net`, but for those of `extents`.
pub(crate) struct NewObject<'a> {
    pub ino: InodeId,
    pub size: u64,
    pub extents: Vec<Extent>,
    pub info: &'a ObjectInfo,
    pub owner: Owner,
    pub claimed: Claimed,
    pub net: Net,
}

pub(crate) fn put(tx: &mut Tx, ctx: Ctx, p: &PutObject) -> Done<Reply> {
    match p.info.headers.iter().position(|(name, _)| name == RESTORE_HEADER) {
        Some(at) if level::has_undelete(tx)? => {
            let mut copy = p.clone();
            let (_, version) = copy.info.headers.remove(at);
            let access = versions::tree::restore_by_copy(tx, ctx, p.bucket, &p.key, &version)?;
            let reply = put_new(tx, ctx, &copy)?;
            access.map_or(Ok(()), |access| access.give_to(tx, p.ino))?;
            Ok(reply)
        }
        _ => put_new(tx, ctx, p),
    }
}

fn put_new(tx: &mut Tx, ctx: Ctx, p: &PutObject) -> Done<Reply> {
    let bucket = bucket::by_id(tx, p.bucket)?;
    let spot = locate(tx, &bucket, &p.key)?;
    check_info(&p.info)?;
    versions::lock::check_requested(tx, p.bucket, &p.info, ctx.now)?;
    if spot.is_dir {
        let data = !p.extents.is_empty() || !p.stripes.is_empty() || !p.inline.is_empty();
        if p.size != 0 || data || p.copy_from.is_some() {
            return Err(MetaError::KeyConflict("a key that ends in '/' makes a directory, which has no data".into()).into());
        }
        return put_dir(tx, ctx, p, &bucket, spot);
    }
    let claimed = stripes::claim(tx, ctx, p.bucket, &p.stripes, &p.inline)?;
    let (size, extents) = match p.copy_from {
        Some((source, change)) => {
            if !p.extents.is_empty() || !p.stripes.is_empty() || !p.inline.is_empty() {
                return invalid("a copy brings no data of its own");
            }
            match crate::format_level(tx)?.has(Feature::StoredCopies) {
                // An object of a replica lies in a snapshot.
                true => of_inode(tx, source, |kv, source, _| copied(kv, source, change))?,
                false => copied(tx, source, change)?,
            }
        }
        None => {
            stripes::check_extents(&p.extents, p.size, &claimed)?;
            (p.size, p.extents.clone())
        }
    };
    let new = NewObject { ino: p.ino, size, extents, info: &p.info, owner: p.owner, claimed, net: Net::default() };
    place(tx, ctx, p.bucket, spot, &p.condition, new)
}

/// Chunk maps of a copy's source that are read before it is asked whether they are too many.
const CHUNKS_AT_ONCE: usize = 16;

/// Size and extents of a copy's source.
fn copied(kv: &dyn crate::KvRead, source: InodeId, change: u64) -> Done<(u64, Vec<Extent>)> {
    let inode = contents::file(kv, source)?;
    if inode.change != change {
        return Err(MetaError::Retry("the source of the copy changed".into()).into());
    }
    if inode.size > COPY_BYTES_MAX {
        return Err(MetaError::FileTooLarge.into());
    }
    let mut extents = Vec::new();
    // What a truncation killed beyond the end may be far more.
    let end = inode.size.div_ceil(CHUNK_BYTES) as u32;
    for from in (0..end).step_by(CHUNKS_AT_ONCE) {
        chunk::read(kv, source, &inode, from..end.min(from + CHUNKS_AT_ONCE as u32), &mut |n, pieces| {
            let base = n as u64 * CHUNK_BYTES;
            extents.extend(pieces.iter().map(|p| Extent {
                offset: base + p.start as u64,
                len: p.len,
                stripe: p.stripe,
                stripe_offset: p.at,
            }));
            Ok(())
        })?;
        if extents.len() > EXTENTS_MAX {
            return Err(MetaError::Scattered.into());
        }
    }
    Ok((inode.size, extents))
}

/// Swaps a new inode under the key of `spot`.
pub(crate) fn place(tx: &mut Tx, ctx: Ctx, bucket: BucketId, spot: Spot, condition: &Condition, new: NewObject) -> Done<Reply> {
    if new.size > FILE_BYTES_MAX {
        return Err(MetaError::FileTooLarge.into());
    }
    let old = match spot.found {
        Some(d) => Some((d, dir::inode(tx, d.ino)?)),
        None => None,
    };
    let etag = match &old {
        Some((d, inode)) => Some(etag_of(d.ino, inode, info(tx, d.ino)?.as_ref())),
        None => None,
    };
    check_condition(condition, etag)?;
    ids::take_inode(tx, ctx.session, new.ino)?;
    let (parent_ino, mut parent) = make_parents(tx, ctx, &spot, new.owner)?;
    let now = ctx.now;
    let file = rules::New { ino: new.ino, kind: Kind::File, mode: masked(ctx, FILE_MODE), owner: new.owner, rdev: 0, target: &[] };
    let empty = Inode::new(rules::new_attr(&parent.attr(parent_ino), &file, now)?, Body::file());
    let mut inode = Inode { bucket, size: new.size, project: parent.project, ..empty };
    if let Some((_, old)) = &old {
        let mode = if ctx.umask.is_some() { old.mode & !SET_ID_BITS } else { old.mode };
        (inode.mode, inode.uid, inode.gid) = (mode, old.uid, old.gid);
    }
    match &old {
        Some((d, old)) => xattr::keep_acl(tx, d.ino, old, new.ino, &mut inode)?,
        None => xattr::inherit_for_object(tx, parent_ino, &parent, new.ino, &mut inode)?,
    }
    let mut net = new.net;
    let before = net.total();
    for (n, pieces) in map::by_chunk(new.extents) {
        contents::fill(tx, new.ino, &inode, n, &pieces, &mut net)?;
    }
    inode.mapped = u64::try_from(net.total() - before).map_err(|_| broken("a new inode maps less than nothing"))?;
    stripes::settle(tx, ctx, &net, new.claimed)?;
    let (settings, etag) = (versions::Settings::of(tx, bucket)?, etag_of(new.ino, &inode, Some(new.info)));
    inode.mtime = settings.stamp(tx, ctx.now)?;
    inode.btime = inode.mtime;
    if settings.is_versioned() && matches!(parent.body, Body::Dir { flat: true, .. }) {
        let history = versions::History::load(tx, bucket, parent_ino, &spot.name)?;
        let (version, replaced) = versions::put(tx, ctx, settings, history, new.ino, &mut inode, new.info)?;
        let reply = Reply::Put { attr: inode.attr(new.ino), etag, replaced };
        return versions::with_expiry(tx, &settings, &spot.name, new.info, Some(version), reply);
    }
    dir::put_finished(tx, new.ino, &inode);
    tx.put(keys::info(new.ino), encode(new.info));

    match spot.found {
        Some(d) => dir::replace(tx, parent_ino, &mut parent, &spot.name, d, new.ino, Kind::File, now)?,
        None => dir::add(tx, parent_ino, &mut parent, &spot.name, new.ino, Kind::File, now)?,
    }
    dir::put(tx, parent_ino, &parent);
    let replaced = match old {
        Some((d, inode)) => {
            dir::drop_link(tx, d.ino, inode, now)?;
            Some(d.ino)
        }
        None => None,
    };
    let version = if settings.is_versioned() { versions::tree::put(tx, ctx, bucket, &spot.key, new.ino, new.info)? } else { None };
    versions::with_expiry(tx, &settings, &spot.key, new.info, version, Reply::Put { attr: inode.attr(new.ino), etag, replaced })
}

/// The directory the last name goes into, after making those that are missing. They vanish with their last key.
pub(crate) fn make_parents(tx: &mut Tx, ctx: Ctx, spot: &Spot, owner: Owner) -> Done<(InodeId, Inode)> {
    let (mut ino, mut dir) = (spot.dir, dir::open(tx, spot.dir)?);
    for name in &spot.missing {
        let child = ids::own_inode(tx)?;
        let made = make_dir(tx, ctx, ino, &mut dir, name, child, owner)?;
        dir::put(tx, ino, &dir);
        (ino, dir) = (child, made);
    }
    Ok((ino, dir))
}

/// The caller stores the parent.
fn make_dir(tx: &mut Tx, ctx: Ctx, parent: InodeId, dir: &mut Inode, name: &Name, ino: InodeId, owner: Owner) -> Done<Inode> {
    let new = rules::New { ino, kind: Kind::Dir, mode: masked(ctx, DIR_MODE), owner, rdev: 0, target: &[] };
    let mut inode = Inode::new(rules::new_attr(&dir.attr(parent), &new, ctx.now)?, Body::dir(parent, false, false));
    inode.project = dir.project;
    xattr::inherit_for_object(tx, parent, dir, ino, &mut inode)?;
    dir::put_finished(tx, ino, &inode);
    dir::add(tx, parent, dir, name, ino, Kind::Dir, ctx.now)?;
    Ok(inode)
}

/// A key `name/`: the directory itself becomes an object.
fn put_dir(tx: &mut Tx, ctx: Ctx, p: &PutObject, bucket: &BucketRecord, spot: Spot) -> Done<Reply> {
    let versioned = directories::versioned(tx, p.bucket)?;
    if versioned.is_none() && p.info.headers.iter().any(|(name, _)| name == LOCK_HEADER) {
        return Err(MetaError::KeyConflict("a key that ends in '/' makes a directory, which cannot be locked".into()).into());
    }
    let marker = match spot.found {
        Some(d) => info(tx, d.ino)?.map(|i| (d.ino, i)),
        None => None,
    };
    let etag = match &marker {
        Some((ino, info)) => Some(etag_of(*ino, &dir::open(tx, *ino)?, Some(info))),
        None => None,
    };
    check_condition(&p.condition, etag)?;
    if let Some(watched) = &versioned {
        directories::before_put(tx, ctx, watched, &p.key)?;
    }
    let (ino, inode) = match spot.found {
        Some(d) => {
            let mut inode = dir::open(tx, d.ino)?;
            inode.changed(tx, ctx.now);
            dir::put(tx, d.ino, &inode);
            (d.ino, inode)
        }
        None => {
            ids::take_inode(tx, ctx.session, p.ino)?;
            let (parent_ino, mut parent) = make_parents(tx, ctx, &spot, p.owner)?;
            let inode = make_dir(tx, ctx, parent_ino, &mut parent, &spot.name, p.ino, p.owner)?;
            dir::put(tx, parent_ino, &parent);
            (p.ino, inode)
        }
    };
    debug_assert_ne!(ino, bucket.root, "a root has no name");
    let mut stored = p.info.clone();
    stored.headers.retain(|(name, _)| name != LOCK_HEADER);
    tx.put(keys::info(ino), encode(&stored));
    let etag = etag_of(ino, &inode, Some(&stored));
    if versioned.is_none() {
        return Ok(Reply::Put { attr: inode.attr(ino), etag, replaced: None });
    }
    let version = directories::put(tx, ctx, p.bucket, &p.key, ino, &p.info)?;
    Ok(Reply::PutVersion { attr: inode.attr(ino), etag, replaced: None, version: Some(version), expiry: None })
}
