//! Lists the records that turn one snapshot of a bucket into another, which may be the older one.
//!
//! The cost follows the rows that were saved between the two. Without a base, it walks the snapshot. A cursor holds only keys, so it
//! survives restarts and purges. It comes back from another cluster, and every read through it is limited to the bucket.

mod chunks;
mod flat;
mod index;
mod locks;
mod loss;
mod tree;

pub use chunks::ChunkDifference;
pub use locks::{LockChange, LockChanges, UnsharedChunk};
pub use loss::{Loss, Measurement, sampled_holes};

use super::files::Files;
use crate::commands::bucket;
use crate::files::dir;
use crate::state::fail::{Done, invalid, split};
use crate::state::keys;
use crate::state::record::{CookieRecord, Inode, load};
use crate::tracking::snapshot::view::View;
use crate::tracking::snapshot::{Snapshot, saved};
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Kind, MetaResult, Name, Shape};
use holdfast_objstore_proto::replication::{KeyPosition, PAGE_RECORDS_MAX, Record};
use index::Index;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// A page ends after this many steps, even if none of them has found a difference.
const STEPS_MAX: usize = 2048;
/// It also ends after this many bytes of records and of byte ranges.
const BYTES_MAX: usize = 256 << 10;
/// One step adds at most two records, and the end of a page one more.
const RECORDS_MAX: usize = PAGE_RECORDS_MAX - 2;

#[derive(Debug, Clone)]
pub struct Comparison {
    pub base: Option<Snapshot>,
    pub point: Snapshot,
}

/// The data of its chunks fits into one stripe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub records: Vec<Record>,
    pub next: Option<Bytes>,
}

/// All names depart before any arrives, so the target never sees a cycle or a taken name.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
enum Phase {
    #[default]
    Start,
    /// Changed inodes, and the entries of removed directories.
    Inodes {
        from: InodeId,
        cookie: u64,
    },
    Departures(InodeId, Name),
    Arrivals(InodeId, Name),
    Keys(KeyPosition),
    Done,
    /// In a tree with versions, this follows the keys. Each version has then left the inodes whose data is about to change.
    Tree,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Cursor {
    phase: Phase,
    /// The new directories that are being listed, each with its next cookie. They come before the phase continues.
    directories: Vec<(InodeId, u64)>,
    /// The file whose chunks come first of all, and its next chunk.
    file: Option<(InodeId, u32)>,
}

struct Lister<'a> {
    files: Files,
    is_flat: bool,
    /// It is flat, or has versions.
    has_keys: bool,
    old: Option<View<'a>>,
    new: View<'a>,
    index: Index<'a>,
    cursor: Cursor,
    /// The next entries of the innermost directory.
    entries: VecDeque<(u64, CookieRecord)>,
    records: Vec<Record>,
    bytes: usize,
    data_bytes: u32,
    is_full: bool,
}

impl Comparison {
    /// The first cursor is empty. `Stale` if a snapshot was deleted.
    pub fn page(&self, kv: &dyn KvRead, cursor: &[u8]) -> Result<MetaResult<Page>, StateError> {
        split(self.lister(kv, cursor).and_then(Lister::page))
    }

    fn views<'a>(&self, kv: &'a dyn KvRead) -> Done<(Option<View<'a>>, View<'a>)> {
        Ok((self.base.as_ref().map(|base| View::open(kv, base.tag())).transpose()?, View::open(kv, self.point.tag())?))
    }

    fn lister<'a>(&self, kv: &'a dyn KvRead, cursor: &[u8]) -> Done<Lister<'a>> {
        let cursor = match postcard::from_bytes(cursor) {
            Ok(cursor) => cursor,
            Err(_) if cursor.is_empty() => Cursor::default(),
            Err(_) => return invalid("the cursor is malformed"),
        };
        let ((old, new), bucket) = (self.views(kv)?, self.point.bucket);
        let (files, is_flat) = (Files::of(kv, bucket)?, bucket::by_id(kv, bucket)?.shape == Shape::Flat);
        let index = Index::between(kv, self.base.as_ref().unwrap_or(&self.point), &self.point)?;
        let (entries, records) = Default::default();
        let has_keys = is_flat || crate::tracking::versions::Settings::of(kv, bucket)?.is_versioned();
        Ok(Lister { files, is_flat, has_keys, old, new, index, cursor, entries, records, bytes: 0, data_bytes: 0, is_full: false })
    }
}

fn inode_in(view: Option<&View>, ino: InodeId) -> Result<Option<Inode>, StateError> {
    view.map_or(Ok(None), |view| load(view, &keys::inode(ino)))
}

fn successor(name: &[u8]) -> Name {
    [name, &[0]].concat().into()
}

impl Lister<'_> {
    fn page(mut self) -> Done<Page> {
        let (from, mut is_done) = (self.key_position(), false);
        for _ in 0..STEPS_MAX {
            is_done = !self.step()?;
            if is_done || self.is_full || self.records.len() >= RECORDS_MAX || self.bytes >= BYTES_MAX {
                break;
            }
        }
        if let Some(from) = from.filter(|_| self.has_keys && self.old.is_none()) {
            self.push(Record::OnlyListed { from, to: self.key_position() });
        }
        let next = (!is_done).then(|| postcard::to_vec(&self.cursor).expect("a cursor has a fixed shape").into());
        Ok(Page { records: self.records, next })
    }

    fn key_position(&self) -> Option<KeyPosition> {
        match &self.cursor.phase {
            Phase::Keys(position) => Some(position.clone()),
            Phase::Done | Phase::Tree => None,
            _ => Some(flat::FIRST),
        }
    }

    fn push(&mut self, record: Record) {
        self.bytes += postcard::serialized_size(&record).unwrap_or(BYTES_MAX);
        self.records.push(record);
    }

    /// Returns false at the end.
    fn step(&mut self) -> Done<bool> {
        if let Some((ino, from)) = self.cursor.file {
            self.cursor.file = self.next_chunk(ino, from)?.map(|next| (ino, next));
            return Ok(true);
        }
        if let Some((dir, cookie)) = self.cursor.directories.pop() {
            return self.next_new_entry(dir, cookie).map(|()| true);
        }
        self.cursor.phase = match self.cursor.phase.clone() {
            Phase::Start if self.has_keys && !self.is_flat => Phase::Keys(flat::FIRST),
            Phase::Start | Phase::Tree => self.start()?,
            Phase::Inodes { from, cookie } => self.next_inode(from, cookie)?,
            Phase::Departures(dir, name) => self.next_departure(dir, &name)?,
            Phase::Arrivals(dir, name) => self.next_arrival(dir, &name)?,
            Phase::Keys(position) => self.next_version(position)?,
            Phase::Done => return Ok(false),
        };
        Ok(true)
    }

    fn start(&mut self) -> Done<Phase> {
        if self.old.is_some() {
            return Ok(Phase::Inodes { from: InodeId(0), cookie: 0 });
        }
        let root = self.files.root;
        self.push(Record::Update(Box::new(self.files.state(&self.new, root, &dir::open(&self.new, root)?)?)));
        if self.is_flat {
            return Ok(Phase::Keys(flat::FIRST));
        }
        self.cursor.directories.push((root, 0));
        Ok(Phase::Done)
    }

    fn next_inode(&mut self, from: InodeId, cookie: u64) -> Done<Phase> {
        // Tags change without the inode's own row.
        let rows = [self.index.first(&[keys::INODE], &keys::inode(from))?, self.index.first(&[keys::INFO], &keys::info(from))?];
        let Some(ino) = rows.iter().flatten().filter_map(|key| saved::owner(key)).min() else {
            return Ok(if self.is_flat { Phase::Keys(flat::FIRST) } else { Phase::Departures(InodeId(0), Name::new()) });
        };
        let next = Phase::Inodes { from: InodeId(ino.0 + 1), cookie: 0 };
        let Some((base, old)) = self.old.as_ref().zip(inode_in(self.old.as_ref(), ino)?) else { return Ok(next) };
        let Some(new) = inode_in(Some(&self.new), ino)? else {
            let Some((cookie, entry)) = tree::entries(base, ino, &old, cookie, 1)?.pop_front() else { return Ok(next) };
            self.push(Record::Unlink { dir: self.files.id(base, ino)?, name: entry.name });
            return Ok(Phase::Inodes { from: ino, cookie: cookie + 1 });
        };
        // Compaction and repacking keep this number.
        let has_other_data = new.kind() == Kind::File && old.number != new.number;
        let state = self.files.state(&self.new, ino, &new)?;
        if has_other_data || state != self.files.state(base, ino, &old)? {
            self.push(Record::Update(Box::new(state)));
        }
        self.cursor.file = has_other_data.then_some((ino, 0));
        Ok(next)
    }
}
