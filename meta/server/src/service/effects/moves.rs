//! The chunks whose data was copied to other stripes lately. A mount that reads such a file loads them again before the old stripes are deleted.
//!
//! The list is a bounded hint in memory. A reader that misses an entry finds the stripe gone, and loads the map then.

use holdfast_meta_core::read::ChunkId;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, MovedChunks, Run};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// 32 GiB of copies.
const CHUNKS_MAX: usize = 8192;
/// A reader's first question comes within this time of loading its map.
const RECENT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Moves {
    chunks: VecDeque<(Instant, ChunkId)>,
    /// The entries that have left the front.
    dropped: u64,
}

impl Moves {
    /// Call it after the copy is committed.
    pub fn record<'a>(&mut self, runs: impl Iterator<Item = &'a Run>) {
        let now = Instant::now();
        let chunks = BTreeSet::from_iter(runs.map(|run| ChunkId { ino: run.ino, index: (run.offset / CHUNK_BYTES) as u32 }));
        self.chunks.extend(chunks.into_iter().map(|chunk| (now, chunk)));

        let excess = self.chunks.len().saturating_sub(CHUNKS_MAX);
        self.chunks.drain(..excess);
        self.dropped += excess as u64;
    }

    pub fn of_file(&self, ino: InodeId, after: Option<u64>) -> MovedChunks {
        let next = self.dropped + self.chunks.len() as u64;
        // A greater number comes from another leader.
        let first = match after.filter(|after| *after <= next) {
            Some(after) => after.saturating_sub(self.dropped) as usize,
            None => self.chunks.partition_point(|(at, _)| at.elapsed() > RECENT),
        };

        let chunks = BTreeSet::from_iter(self.chunks.range(first..).filter(|(_, chunk)| chunk.ino == ino).map(|(_, chunk)| chunk.index));
        MovedChunks { next, chunks: chunks.into_iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(ino: u64, chunk: u64) -> Run {
        Run { ino: InodeId(ino), offset: chunk * CHUNK_BYTES, len: 1, from: Default::default(), from_at: 0, at: 0 }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_learns_each_move_of_its_file_once_from_a_bounded_list() {
        let (mut moves, file) = (Moves::default(), InodeId(1));
        moves.record([run(1, 9)].iter());
        tokio::time::advance(2 * RECENT).await;
        moves.record([run(1, 3), run(2, 4), run(1, 3)].iter());

        let first = moves.of_file(file, None);
        assert_eq!(first, MovedChunks { next: 3, chunks: vec![3] });
        assert_eq!(moves.of_file(file, Some(99)), first);
        assert!(moves.of_file(file, Some(first.next)).chunks.is_empty());

        moves.record(Vec::from_iter((0..20_000).map(|chunk| run(1, chunk))).iter());
        assert_eq!(moves.of_file(file, Some(first.next)).chunks.len(), CHUNKS_MAX);
    }
}
