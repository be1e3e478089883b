//! The chunks and byte ranges of a file that may differ.

use super::{Comparison, Lister, inode_in};
use crate::files::map::{self, CHUNK};
use crate::files::{chunk, contents};
use crate::state::fail::{Done, split};
use crate::state::keys;
use crate::state::record::{Inode, Piece};
use crate::tracking::snapshot::space::{map_in, without};
use crate::tracking::snapshot::view::View;
use crate::{KvRead, StateError};
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, MetaResult};
use holdfast_objstore_proto::replication::Record;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use std::ops::Range;

/// How the maps of one chunk differ. Each list is in ascending order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ChunkDifference {
    /// The base lacks the file.
    pub is_whole: bool,
    /// Only the base has data here.
    pub removed: Vec<Range<u32>>,
    /// Only the point has data here.
    pub added: Vec<Range<u32>>,
    /// Both have data, in different places. Compaction causes that too, so the bytes must be compared.
    pub moved: Vec<Range<u32>>,
}

impl Comparison {
    pub fn chunk(&self, kv: &dyn KvRead, ino: InodeId, chunk: u32) -> Result<MetaResult<ChunkDifference>, StateError> {
        split(self.views(kv).and_then(|(old, new)| {
            let (before, after) = (inode_in(old.as_ref(), ino)?, contents::file(&new, ino)?);
            ChunkDifference::of(old.as_ref().zip(before.as_ref()), (&new, &after), ino, chunk)
        }))
    }

    /// The ranges of a chunk at which two files of the point refer to the same data.
    pub fn shared_ranges(&self, kv: &dyn KvRead, [ino, like]: [InodeId; 2], chunk: u32) -> Result<MetaResult<Vec<Range<u32>>>, StateError> {
        split(self.views(kv).and_then(|(_, view)| {
            let own = map_in(&view, ino, &contents::file(&view, ino)?, chunk)?;
            let other = map_in(&view, like, &contents::file(&view, like)?, chunk)?;
            Ok(divide(&own, &without(&own, &other)).0)
        }))
    }
}

fn append(ranges: &mut Vec<Range<u32>>, next: Range<u32>) {
    match ranges.last_mut() {
        Some(last) if last.end == next.start => last.end = next.end,
        _ if next.is_empty() => {}
        _ => ranges.push(next),
    }
}

/// The ranges of `pieces` at which `other` has no data, and those at which it has some.
fn divide(pieces: &[Piece], other: &[Piece]) -> (Vec<Range<u32>>, Vec<Range<u32>>) {
    let (mut alone, mut both) = (Vec::new(), Vec::new());
    for piece in pieces {
        let mut at = piece.start;
        for overlap in map::within(other, piece.start, piece.end()) {
            append(&mut alone, at..overlap.start);
            append(&mut both, overlap.start..overlap.end());
            at = overlap.end();
        }
        append(&mut alone, at..piece.end());
    }
    (alone, both)
}

impl ChunkDifference {
    fn of(old: Option<(&View, &Inode)>, new: (&View, &Inode), ino: InodeId, chunk: u32) -> Done<Self> {
        let before = old.map_or(Ok(Vec::new()), |(view, inode)| map_in(view, ino, inode, chunk))?;
        let after = map_in(new.0, ino, new.1, chunk)?;
        let (added, moved) = divide(&without(&after, &before), &before);
        Ok(Self { is_whole: old.is_none(), removed: divide(&before, &after).0, added, moved })
    }

    /// The most data that the chunk can send. Whole blocks count, because compaction can widen a moved range before it is read.
    pub fn data_bytes_max(&self) -> u32 {
        let blocks = self.moved.iter().map(|range| (range.end as usize).next_multiple_of(BLOCK) - range.start as usize / BLOCK * BLOCK);
        self.added.iter().map(|range| range.len()).chain(blocks).sum::<usize>().min(CHUNK as usize) as u32
    }
}

impl Lister<'_> {
    /// Returns the chunk at which to continue.
    pub(super) fn next_chunk(&mut self, ino: InodeId, from: u32) -> Done<Option<u32>> {
        let (old, new) = (inode_in(self.old.as_ref(), ino)?, contents::file(&self.new, ino)?);
        let (file, end) = (self.files.id(&self.new, ino)?, new.size.div_ceil(CHUNK_BYTES) as u32);
        let chunk = self.candidate(ino, old.as_ref(), &new, from)?.map_or(end, |chunk| chunk.min(end));
        if old.is_none() && from < chunk {
            self.push(Record::Holes { file, chunks: from..chunk });
        }
        if chunk == end {
            return Ok(None);
        }
        let difference = ChunkDifference::of(self.old.as_ref().zip(old.as_ref()), (&self.new, &new), ino, chunk)?;
        self.data_bytes += difference.data_bytes_max();
        if self.data_bytes > STRIPE_BYTES_MAX {
            self.is_full = true;
            return Ok(Some(chunk));
        }
        if difference != ChunkDifference::default() {
            self.bytes += size_of::<Range<u32>>() * (difference.removed.len() + difference.added.len() + difference.moved.len());
            self.push(Record::Chunk { file, source: ino, chunk, is_whole: difference.is_whole });
        }
        Ok(Some(chunk + 1).filter(|next| *next < end))
    }

    /// The next chunk from `from` on that may differ in a file that both sides have. Only the base's data is of interest.
    pub(super) fn next_difference(&mut self, ino: InodeId, old: &Inode, new: &Inode, from: u32) -> Done<Option<(u32, ChunkDifference)>> {
        let candidate = self.candidate(ino, Some(old), new, from)?;
        let Some(chunk) = candidate.filter(|chunk| u64::from(*chunk) * CHUNK_BYTES < old.size) else { return Ok(None) };
        Ok(Some((chunk, ChunkDifference::of(self.old.as_ref().zip(Some(old)), (&self.new, new), ino, chunk)?)))
    }

    fn candidate(&mut self, ino: InodeId, old: Option<&Inode>, new: &Inode, from: u32) -> Result<Option<u32>, StateError> {
        let Some((base, old)) = self.old.as_ref().zip(old) else { return chunk::next(&self.new, ino, new, from) };
        // A large truncation kills chunks without changing their rows, until the reaper has freed them.
        if !old.cuts().is_empty() || !new.cuts().is_empty() {
            return Ok(chunk::next(base, ino, old, from)?.into_iter().chain(chunk::next(&self.new, ino, new, from)?).min());
        }
        let row = self.index.first(&keys::key(keys::CHUNK, &[&ino.0.to_be_bytes()]), &keys::chunk(ino, from))?;
        Ok(row.and_then(|row| keys::parse_chunk(&row)).map(|(_, chunk, _)| chunk))
    }
}
