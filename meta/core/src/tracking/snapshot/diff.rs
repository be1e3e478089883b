//! Compares a snapshot with a later state of its bucket, in bounded steps. All inode numbers here are those of the live bucket.
//!
//! Files are compared by their attributes and their maps. The copy that an earlier restore made thus equals its source.

mod changes;

pub use changes::{Change, NEAR_ROWS};

use super::changed::ChangedKeys;
use super::view::View;
use super::{Snapshot, quotas, restore, saved};
use crate::commands::object;
use crate::files::{chunk, dir, map};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::limits::{RANGE_CHUNKS_MAX, RANGE_EXTENTS_MAX};
use crate::state::record::{Body, Dentry, Inode, Piece, decode, load};
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::meta::{Attr, Kind, Limits, Name, ObjectInfo, SetXattr, SnapshotTag, Xattrs};
use holdfast_objstore_proto::{BucketId, InodeId};

/// Rows that one step looks at.
const PAGE: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Source,
    Current,
}

#[derive(Debug, Clone, Copy)]
pub struct Diff {
    bucket: BucketId,
    source: u64,
    /// `u64::MAX` for the live bucket.
    current: u64,
}

#[derive(Debug, Clone)]
pub struct Listed {
    pub name: Name,
    pub ino: InodeId,
    pub kind: Kind,
    /// If false, this directory has had the same entry ever since the source.
    pub may_differ: bool,
}

/// The entries of a directory that are left to list.
#[derive(Debug, Clone)]
pub struct Listing {
    side: Side,
    from: Vec<u8>,
    to: Vec<u8>,
}

impl Listing {
    pub fn new(side: Side, dir: InodeId, prefix: &[u8]) -> Self {
        let from = keys::dentry(dir, prefix).to_vec();
        Self { side, to: keys::end_of(&from), from }
    }

    pub fn is_done(&self) -> bool {
        self.from >= self.to
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    Same,
    Different,
    /// The files are the same before this chunk.
    ContinueAt(u32),
}

/// The search for files that were changed in place. It reads the snapshots from the newest to the oldest, because a purge moves rows
/// in that direction.
#[derive(Debug)]
pub struct EditSearch {
    numbers: Vec<u64>,
    from: Vec<u8>,
    /// The saved rows that it has read.
    pub rows: u64,
}

impl EditSearch {
    pub fn is_done(&self) -> bool {
        self.numbers.is_empty()
    }
}

impl Diff {
    /// Without `current`, the source is compared with the live bucket.
    pub fn new(source: &Snapshot, current: Option<&Snapshot>) -> Self {
        Self { bucket: source.bucket, source: source.number, current: current.map_or(u64::MAX, |current| current.number) }
    }

    /// The number under which a step of the restore names an inode of the source.
    pub fn in_source(&self, ino: InodeId) -> InodeId {
        SnapshotTag::of_number(self.source).inode(ino)
    }

    fn number(&self, side: Side) -> u64 {
        if side == Side::Source { self.source } else { self.current }
    }

    fn view<'a>(&self, kv: &'a dyn KvRead, side: Side) -> View<'a> {
        View::at(kv, self.bucket, self.number(side))
    }

    fn inode(&self, kv: &dyn KvRead, side: Side, ino: InodeId) -> Result<Option<Inode>, StateError> {
        Ok(load::<Inode>(&self.view(kv, side), &keys::inode(ino))?.filter(|inode| inode.nlink > 0))
    }

    pub fn attr(&self, kv: &dyn KvRead, side: Side, ino: InodeId) -> Result<Option<Attr>, StateError> {
        Ok(self.inode(kv, side, ino)?.map(|inode| inode.attr(ino)))
    }

    /// The object's S3 ACL as the gateway stores it. A private object has none.
    pub fn acl(&self, kv: &dyn KvRead, side: Side, ino: InodeId) -> Result<Option<String>, StateError> {
        let info: Option<ObjectInfo> = load(&self.view(kv, side), &keys::info(ino))?;
        Ok(info.and_then(|info| info.headers.into_iter().find(|(name, _)| name == "holdfast-acl")).map(|(_, acl)| acl))
    }

    pub fn find(&self, kv: &dyn KvRead, side: Side, dir: InodeId, name: &[u8]) -> Result<Option<Attr>, StateError> {
        dir::find(&self.view(kv, side), dir, name)?.map_or(Ok(None), |entry| self.attr(kv, side, entry.ino))
    }

    /// The next entries in the order of their names. The page can be empty before the listing is done.
    /// With `changes_only`, the entries that cannot differ are not read.
    pub fn page(&self, kv: &dyn KvRead, listing: &mut Listing, changes_only: bool) -> Result<Vec<Listed>, StateError> {
        let (to, mut page, mut left) = (listing.to.clone(), Vec::new(), PAGE);
        let mut changed = ChangedKeys::new(kv, self.bucket, self.source, &to);
        while left > 0 && !listing.is_done() {
            let next = changed.first(&listing.from)?;
            let unchanged = if changes_only { Vec::new() } else { rows(kv, &listing.from, next.as_ref().unwrap_or(&to), left)? };
            left -= unchanged.len();
            for (key, value) in &unchanged {
                page.push(listed(key, value, false)?);
            }
            let last = match next {
                _ if left == 0 => unchanged.into_iter().next_back().map(|(key, _)| key),
                Some(key) => {
                    left -= 1;
                    page.extend(saved::row_at(kv, &key, self.number(listing.side))?.map(|value| listed(&key, &value, true)).transpose()?);
                    Some(key)
                }
                None => None,
            };
            listing.from = last.map_or_else(|| to.clone(), |key| [key, vec![0]].concat());
        }
        Ok(page)
    }

    /// Starts at chunk 0. Directories are compared without their entries.
    pub fn compare(&self, kv: &dyn KvRead, source: InodeId, current: InodeId, from_chunk: u32) -> Result<Comparison, StateError> {
        let Some((old, new)) = self.inode(kv, Side::Source, source)?.zip(self.inode(kv, Side::Current, current)?) else {
            return Ok(Comparison::Different);
        };
        if from_chunk == 0 && !self.has_same_attributes(kv, (source, &old), (current, &new))? {
            return Ok(Comparison::Different);
        }
        if old.kind() != Kind::File || (source, old.number) == (current, new.number) {
            return Ok(Comparison::Same);
        }

        let (before, after) = (self.view(kv, Side::Source), self.view(kv, Side::Current));
        let (mut from, mut extents) = (from_chunk, 0);
        for _ in 0..RANGE_CHUNKS_MAX {
            let next = [chunk::next(&before, source, &old, from)?, chunk::next(&after, current, &new, from)?];
            let Some(index) = next.into_iter().flatten().min() else { return Ok(Comparison::Same) };
            let pieces = merged_map(&before, source, &old, index)?;
            if pieces != merged_map(&after, current, &new, index)? {
                return Ok(Comparison::Different);
            }
            (from, extents) = (index + 1, extents + pieces.len());
            if extents >= RANGE_EXTENTS_MAX {
                break;
            }
        }
        Ok(Comparison::ContinueAt(from))
    }

    fn has_same_attributes(&self, kv: &dyn KvRead, source: (InodeId, &Inode), current: (InodeId, &Inode)) -> Result<bool, StateError> {
        let (old, new) = (source.1, current.1);
        let basics = |inode: &Inode| (inode.kind(), inode.mode, inode.uid, inode.gid, inode.rdev);
        let is_same = match (&old.body, &new.body) {
            _ if basics(old) != basics(new) => false,
            (Body::Dir { .. }, _) => old.mtime == new.mtime,
            (Body::Symlink { target: a }, Body::Symlink { target: b }) if a != b => false,
            // Another inode with further names stands for another file of the source.
            _ if old.size != new.size || (source.0 != current.0 && new.nlink > old.nlink) => false,
            _ => (old.mtime, old.btime) == (new.mtime, new.btime) || restore::takes_new_time(kv, self.bucket)?,
        };
        Ok(is_same && self.details(kv, Side::Source, source)? == self.details(kv, Side::Current, current)?)
    }

    /// The extended attributes and the object record, as a restore would copy them.
    fn details(&self, kv: &dyn KvRead, side: Side, (ino, inode): (InodeId, &Inode)) -> Result<(Xattrs, Option<ObjectInfo>), StateError> {
        let view = self.view(kv, side);
        let mut xattrs: Xattrs = load(&view, &keys::xattrs(ino))?.unwrap_or_default();
        xattrs.0.retain(|name, _| !SetXattr::new(ino, name.clone(), None).is_hidden());
        let mut info = object::info(&view, ino)?.map(|info| restore::copied_info(ino, inode, info));
        // A copy may store the ETag that its source derives from the inode.
        if inode.kind() == Kind::File {
            info.get_or_insert_default().etag.take_if(|etag| object::is_derived(etag));
        }
        Ok((xattrs, info))
    }

    pub fn search_edits(&self, kv: &dyn KvRead) -> Result<EditSearch, StateError> {
        let mut numbers = super::numbers_since(kv, self.bucket, self.source)?;
        numbers.retain(|number| *number < self.current);
        numbers.sort_unstable();
        Ok(EditSearch { numbers, from: vec![keys::INODE], rows: 0 })
    }

    /// Further inodes that both sides have in different versions, each with its number of names in the source. Some may repeat.
    pub fn edited(&self, kv: &dyn KvRead, search: &mut EditSearch) -> Result<Vec<(InodeId, u32)>, StateError> {
        let saved_keys = search.next_keys(kv, &[keys::INODE, keys::INFO])?;
        let mut edited = Vec::new();
        for ino in saved_keys.iter().filter_map(|key| saved::owner(key)) {
            if let Some(old) = self.inode(kv, Side::Source, ino)?.filter(|old| !old.is_dir())
                && let Some(new) = self.inode(kv, Side::Current, ino)?
                && (old.number != new.number || !self.has_same_attributes(kv, (ino, &old), (ino, &new))?)
            {
                edited.push((ino, old.nlink));
            }
        }
        Ok(edited)
    }

    /// The limits that a directory of the source has now, or had when it was removed.
    pub fn limits(&self, kv: &dyn KvRead, dir: InodeId) -> Result<Option<Limits>, StateError> {
        quotas::last_limits(kv, dir, self.source)
    }
}

fn listed(key: &[u8], value: &[u8], may_differ: bool) -> Result<Listed, StateError> {
    let (Dentry { ino, kind, .. }, name) = (decode(value)?, keys::dentry_name(key));
    let name = name.strip_suffix(b"/").filter(|_| kind == Kind::Dir).unwrap_or(name);
    Ok(Listed { name: Bytes::copy_from_slice(name), ino, kind, may_differ })
}

fn merged_map(view: &View, ino: InodeId, inode: &Inode, index: u32) -> Result<Vec<Piece>, StateError> {
    let mut merged = Vec::new();
    super::space::map_in(view, ino, inode, index)?.into_iter().for_each(|piece| map::append(&mut merged, piece));
    Ok(merged)
}
