//! The chunks that may need compaction, and the space that their small writes took.
//!
//! The backlog is a bounded hint in memory. After a restart or an overflow, a background scan of the extent maps refills it.

use holdfast_meta_core::read::ChunkId;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Publish};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;
use tokio::time::Instant;

/// 256 GiB of files, in about 5 MiB of memory.
const CHUNKS_MAX: usize = 65_536;
/// Writes of this size or more are neither charged nor throttled.
pub(crate) const LARGE_WRITE_BYTES: u32 = 1 << 20;

/// Bytes of small writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Charge {
    pub user: u64,
    /// On the devices, with replicas, parity and record headers.
    pub stored: u64,
}

impl Charge {
    fn add(&mut self, other: Charge) {
        self.user += other.user;
        self.stored += other.stored;
    }

    /// Stored bytes per user byte.
    pub fn amplification(&self) -> f64 {
        if self.user == 0 { 1.0 } else { self.stored as f64 / self.user as f64 }
    }
}

/// The chunks that one Publish writes in part.
pub(crate) struct PartialWrites(Vec<(ChunkId, Charge)>);

impl PartialWrites {
    pub fn of(publish: &Publish, fragments_min: usize) -> PartialWrites {
        // Most files are written once, and their first Publish overwrites nothing.
        if publish.number == 1 && publish.extents.len() < fragments_min {
            return PartialWrites(Vec::new());
        }

        let mut stripes = Charge::default();
        for stripe in &publish.stripes {
            stripes.add(Charge { user: u64::from(stripe.len), stored: stripe.stored_bytes() + (stripe.code.n() * BLOCK) as u64 });
        }
        let amplification = stripes.amplification();

        let mut chunks: Vec<(ChunkId, Charge)> = Vec::new();
        for extent in publish.extents.iter().filter(|extent| u64::from(extent.len) < CHUNK_BYTES) {
            let id = ChunkId { ino: publish.ino, index: (extent.offset / CHUNK_BYTES) as u32 };
            let user = if extent.len < LARGE_WRITE_BYTES { u64::from(extent.len) } else { 0 };
            let charge = Charge { user, stored: (user as f64 * amplification) as u64 };
            match chunks.last_mut() {
                Some((last, sum)) if *last == id => sum.add(charge),
                _ => chunks.push((id, charge)),
            }
        }

        // A whole chunk within the file may have left a large stripe, which its neighbours still use.
        for run in publish.extents.chunk_by(|a, b| a.offset.saturating_add(a.len.into()) == b.offset) {
            let (first, last) = (&run[0], &run[run.len() - 1]);
            if run.iter().map(|extent| u64::from(extent.len)).sum::<u64>() >= CHUNK_BYTES
                && last.offset.saturating_add(last.len.into()) < publish.size
            {
                let around = [(first.offset / CHUNK_BYTES).saturating_sub(1), last.offset / CHUNK_BYTES + 1];
                chunks.extend(around.map(|index| (ChunkId { ino: publish.ino, index: index as u32 }, Charge::default())));
            }
        }
        PartialWrites(chunks)
    }
}

struct Queued {
    charge: Charge,
    written_at: Instant,
    has_reader: bool,
}

/// A chunk whose turn has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Due {
    pub id: ChunkId,
    /// A sequential reader has met its fragments.
    pub has_reader: bool,
}

#[derive(Default)]
pub(crate) struct Backlog {
    chunks: BTreeMap<ChunkId, Queued>,
    /// The chunk taken last. Chunks are taken in file order, round and round.
    cursor: ChunkId,
    /// The sum over all queued chunks.
    pub charge: Charge,
    /// Stored bytes of all small writes so far.
    pub stored_total: u64,
    /// A chunk was dropped, because the backlog was full or free space was short.
    pub needs_scan: bool,
}

impl Backlog {
    pub fn len(&self) -> usize {
        self.chunks.len()
    }

    pub fn is_half_full(&self) -> bool {
        self.len() >= CHUNKS_MAX / 2
    }

    pub fn record(&mut self, writes: PartialWrites, now: Instant) {
        for (id, charge) in writes.0 {
            self.push(id, charge, now);
        }
    }

    pub fn push(&mut self, id: ChunkId, charge: Charge, now: Instant) {
        if self.len() >= CHUNKS_MAX && !self.chunks.contains_key(&id) {
            self.needs_scan = true;
            return;
        }
        let queued = self.chunks.entry(id).or_insert(Queued { charge: Charge::default(), written_at: now, has_reader: false });
        queued.charge.add(charge);
        queued.written_at = now;
        self.charge.add(charge);
        self.stored_total += charge.stored;
    }

    /// A sequential reader has met the chunk's fragments. That is no write, so a queued chunk keeps its age.
    pub fn push_read(&mut self, id: ChunkId, now: Instant) {
        if !self.chunks.contains_key(&id) {
            self.push(id, Charge::default(), now);
        }
        self.chunks.entry(id).and_modify(|queued| queued.has_reader = true);
    }

    /// The next chunk that nobody has written for `age`.
    pub fn next_due(&self, age: Duration, now: Instant) -> Option<ChunkId> {
        let mut round = self.chunks.range((Bound::Excluded(self.cursor), Bound::Unbounded)).chain(self.chunks.range(..=self.cursor));
        round.find(|(_, queued)| now.duration_since(queued.written_at) >= age).map(|(id, _)| *id)
    }

    pub fn pop(&mut self, age: Duration, now: Instant) -> Option<Due> {
        self.cursor = self.next_due(age, now)?;
        let queued = self.chunks.remove(&self.cursor)?;
        self.charge.user -= queued.charge.user;
        self.charge.stored -= queued.charge.stored;
        Some(Due { id: self.cursor, has_reader: queued.has_reader })
    }

    pub fn contains_file(&self, ino: InodeId) -> bool {
        self.chunks.range(ChunkId { ino, index: 0 }..).next().is_some_and(|(id, _)| id.ino == ino)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(index: u32) -> ChunkId {
        ChunkId { ino: InodeId(7), index }
    }

    #[test]
    fn a_hot_chunk_does_not_starve_the_others() {
        let (mut backlog, now) = (Backlog::default(), Instant::now());
        let charge = Charge { user: 1, stored: 3 };
        (0..3).for_each(|index| backlog.push(chunk(index), charge, now));
        let mut taken = Vec::new();
        for _ in 0..4 {
            backlog.push(chunk(0), charge, now);
            taken.push(backlog.pop(Duration::ZERO, now).unwrap().id.index);
        }
        assert_eq!((taken, backlog.charge, backlog.stored_total), (vec![0, 1, 2, 0], Charge::default(), 21));
    }

    #[test]
    fn a_full_backlog_reports_the_overflow() {
        let (mut backlog, now) = (Backlog::default(), Instant::now());
        (0..=CHUNKS_MAX as u32).for_each(|index| backlog.push(chunk(index), Charge::default(), now));
        assert_eq!((backlog.len(), backlog.needs_scan), (CHUNKS_MAX, true));
    }
}
