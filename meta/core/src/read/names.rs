//! What a mount reads: names, attributes, maps.

use crate::files::{chunk, dir, read_time};
use crate::state::fail::{Done, broken, invalid, split};
use crate::state::keys;
use crate::state::limits::{KEY_BYTES_MAX, NAME_BYTES_MAX};
use crate::state::record::Piece;
use crate::state::record::{Body, CookieRecord, Inode, decode};
use crate::storage::stripes;
use crate::tracking::snapshot::reads::{List, Numbers, attr, of_inode};
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{Attr, CHUNK_BYTES, DirEntry, Entry, MappedExtent, MetaError, MetaResult, SnapshotTag};
use holdfast_objstore_proto::{InodeId, StripeId};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

/// One name in a directory; `None`: not there. `NotDir`, `Stale`, `NameTooLong`.
pub fn lookup(kv: &dyn KvRead, dir: InodeId, name: &[u8]) -> Result<MetaResult<Option<Entry>>, StateError> {
    split(List::open(kv, dir).and_then(|list| match list {
        Some(list) => list.lookup(name),
        None => of_inode(kv, dir, |kv, dir, numbers| lookup_in(kv, dir, name, numbers)),
    }))
}

fn lookup_in(kv: &dyn KvRead, dir: InodeId, name: &[u8], numbers: Numbers) -> Done<Option<Entry>> {
    let record = dir::open(kv, dir)?;
    let flat = matches!(record.body, Body::Dir { flat: true, .. });
    if name.len() > if flat { KEY_BYTES_MAX } else { NAME_BYTES_MAX } {
        return Err(MetaError::NameTooLong.into());
    }
    match dir::find(kv, dir, name)? {
        Some(d) => {
            let attr = read_time::shown(kv, dir::inode(kv, d.ino)?.attr(numbers.inode(d.ino)))?;
            Ok(Some(Entry { ino: attr.ino, attr }))
        }
        None => Ok(None),
    }
}

/// The inode whose own row has this key.
#[inline]
pub fn inode_of_key(key: &[u8]) -> Option<InodeId> {
    let (family, number) = key.split_first()?;
    let number: [u8; 8] = number.try_into().ok()?;
    (*family == keys::INODE).then_some(InodeId(u64::from_be_bytes(number)))
}

/// Whether the row of an inode describes a directory.
pub fn is_directory_row(value: &[u8]) -> bool {
    decode::<Inode>(value).is_ok_and(|inode| inode.is_dir())
}

/// `Stale` when the inode is gone.
pub fn getattr(kv: &dyn KvRead, ino: InodeId) -> Result<MetaResult<Attr>, StateError> {
    split(List::open(kv, ino).and_then(|list| match list {
        Some(list) => list.attr(),
        None => of_inode(kv, ino, |view, original, _| Ok(read_time::shown(kv, attr(kv, ino, &dir::inode(view, original)?)?)?)),
    }))
}

/// The target of a symlink; `Invalid` for anything else.
pub fn readlink(kv: &dyn KvRead, ino: InodeId) -> Result<MetaResult<Bytes>, StateError> {
    split(of_inode(kv, ino, |kv, ino, _| match dir::inode(kv, ino)?.body {
        Body::Symlink { target } => Ok(target),
        _ => invalid("not a symbolic link"),
    }))
}

/// The parent of a directory (itself for a root).
pub fn parent(kv: &dyn KvRead, dir: InodeId) -> Result<MetaResult<InodeId>, StateError> {
    split(List::open(kv, dir).and_then(|list| match list {
        Some(list) => Ok(list.root),
        None => of_inode(kv, dir, |kv, dir, numbers| {
            let parent = dir::parent_of(&dir::open(kv, dir)?)?;
            Ok(if parent == dir && numbers.is_in_snapshot() { SnapshotTag::LIST.inode(dir) } else { numbers.inode(parent) })
        }),
    }))
}

/// Entries with cookies above `after`, in cookie order, at most `entries_max`; empty at the end.
pub fn readdir(kv: &dyn KvRead, dir: InodeId, after: u64, entries_max: usize) -> Result<MetaResult<Vec<(DirEntry, Attr)>>, StateError> {
    split(List::open(kv, dir).and_then(|list| match list {
        Some(list) => list.entries(after, entries_max),
        None => of_inode(kv, dir, |kv, dir, numbers| readdir_in(kv, dir, after, entries_max, numbers)),
    }))
}

fn readdir_in(kv: &dyn KvRead, dir: InodeId, after: u64, entries_max: usize, numbers: Numbers) -> Done<Vec<(DirEntry, Attr)>> {
    dir::open(kv, dir)?;
    let Some(from) = after.checked_add(1).filter(|_| entries_max > 0) else { return Ok(Vec::new()) };
    let mut found: Vec<(u64, Bytes)> = Vec::new();
    kv.scan(&keys::cookie(dir, from), &keys::end_of(&keys::cookies(dir)), &mut |k, v| {
        found.push((keys::tail_u64(k).unwrap_or_default(), Bytes::copy_from_slice(v)));
        if found.len() == entries_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    let mut entries = Vec::with_capacity(found.len());
    for (cookie, value) in found {
        let c: CookieRecord = decode(&value)?;
        let attr = read_time::shown(kv, dir::inode(kv, c.ino)?.attr(numbers.inode(c.ino)))?;
        entries.push((DirEntry { name: c.name, cookie, kind: c.kind, ino: attr.ino }, attr));
    }
    Ok(entries)
}

/// What became of the bytes of a staged stripe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StagedBytes {
    Kept(Bytes),
    /// Nobody has them any more, and that was accepted.
    Lost,
}

/// Staged bytes, from whoever keeps them.
pub type Staged<'a> = &'a dyn Fn(StripeId) -> Option<StagedBytes>;

/// The map of the chunks in `chunks`, in file order. No extent crosses a chunk's border. Empty for what is no file.
pub fn extents(kv: &dyn KvRead, ino: InodeId, chunks: Range<u32>, staged: Staged) -> Result<MetaResult<Vec<MappedExtent>>, StateError> {
    split(of_inode(kv, ino, |kv, ino, _| extents_in(kv, ino, chunks, staged)))
}

/// The file's size, a range of it, and the map of that range.
type MapPart = (u64, Range<u64>, Vec<MappedExtent>);

/// The map of at least `bytes` of one chunk.
pub fn map_part(kv: &dyn KvRead, ino: InodeId, chunk: u32, bytes: Range<u32>, staged: Staged) -> Result<MetaResult<MapPart>, StateError> {
    split(of_inode(kv, ino, |kv, ino, _| {
        let (inode, base) = (dir::inode(kv, ino)?, u64::from(chunk) * CHUNK_BYTES);
        let (bytes, pieces) = chunk::read_part(kv, ino, &inode, chunk, bytes)?;
        let extents = locate(kv, pieces.into_iter().map(|piece| (chunk, piece)).collect(), staged)?;
        Ok((inode.size, base + u64::from(bytes.start)..base + u64::from(bytes.end), extents))
    }))
}

/// The first chunk from `from` on that anything is mapped in.
pub fn next_chunk(kv: &dyn KvRead, ino: InodeId, from: u32) -> Result<MetaResult<Option<u32>>, StateError> {
    split(of_inode(kv, ino, |kv, ino, _| Ok(chunk::next(kv, ino, &dir::inode(kv, ino)?, from)?)))
}

fn extents_in(kv: &dyn KvRead, ino: InodeId, chunks: Range<u32>, staged: Staged) -> Done<Vec<MappedExtent>> {
    let inode: Inode = dir::inode(kv, ino)?;
    let mut found = Vec::new();
    chunk::read(kv, ino, &inode, chunks, &mut |n, pieces| {
        found.extend(pieces.into_iter().map(|p| (n, p)));
        Ok(())
    })?;
    locate(kv, found, staged)
}

/// Adds the stripe records to pieces, each of which comes with its chunk.
fn locate(kv: &dyn KvRead, found: Vec<(u32, Piece)>, staged: Staged) -> Done<Vec<MappedExtent>> {
    let mut mapped: Vec<MappedExtent> = Vec::with_capacity(found.len());
    let mut known = BTreeMap::new();
    for (n, p) in found {
        let at = match known.get(&p.stripe) {
            Some(at) => at,
            None => known.entry(p.stripe).or_insert(stripes::find(kv, p.stripe)?),
        };
        let inline = match at.is_staged() {
            true => match staged(p.stripe).ok_or_else(|| broken(format!("the bytes of {} are staged and not there", p.stripe)))? {
                StagedBytes::Kept(bytes) => Some(bytes),
                // A stripe without shards and without bytes: whoever reads it fails, and others of the map are read.
                StagedBytes::Lost => None,
            },
            false => None,
        };
        let mut located = 0;
        for (part, stripe, stripe_offset) in at.locate(p) {
            let offset = n as u64 * CHUNK_BYTES + part.start as u64;
            mapped.push(MappedExtent { offset, len: part.len, stripe: stripe.clone(), stripe_offset, inline: inline.clone() });
            located += part.len;
        }
        if located != p.len {
            return Err(broken(format!("a map refers to bytes beyond the end of {}", p.stripe)).into());
        }
    }
    Ok(mapped)
}
