//! The chunks that writes have fragmented, and the limit that small writes get while too many of them wait.

use super::backlog::{Backlog, Charge, Due, LARGE_WRITE_BYTES, PartialWrites};
use holdfast_meta_core::read::ChunkId;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, MappedExtent};
use parking_lot::Mutex;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Fragments {
    pub backlog: Mutex<Backlog>,
    /// Chunks that have left the backlog and are being copied.
    copying: AtomicUsize,
    /// User bytes per second; 0 means no limit.
    write_rate: AtomicU64,
}

impl Fragments {
    /// Call after the Publish has been applied.
    pub fn published(&self, writes: PartialWrites) {
        self.backlog.lock().record(writes, Instant::now());
    }

    /// Chunks that had to stay fragmented may be worth compacting now.
    pub fn rescan(&self) {
        self.backlog.lock().needs_scan = true;
    }

    /// Notes the answer to a map read. One of several chunks comes from a sequential reader.
    pub fn map_was_read(&self, ino: InodeId, chunks: &Range<u32>, extents: &[MappedExtent], fragments_min: usize) {
        if chunks.len() < 2 || extents.len() < fragments_min {
            return;
        }
        let (mut backlog, now) = (self.backlog.lock(), Instant::now());
        for chunk in extents.chunk_by(|a, b| a.offset / CHUNK_BYTES == b.offset / CHUNK_BYTES).filter(|chunk| chunk.len() >= fragments_min)
        {
            backlog.push_read(ChunkId { ino, index: (chunk[0].offset / CHUNK_BYTES) as u32 }, now);
        }
    }

    /// Chunks that wait to be examined, or are being copied.
    pub fn pending_chunks(&self) -> usize {
        let backlog = self.backlog.lock();
        backlog.len() + self.copying.load(Relaxed)
    }

    /// Stored bytes of the small writes whose chunks are still in the backlog.
    pub fn pending_bytes(&self) -> u64 {
        self.backlog.lock().charge.stored
    }

    pub fn write_rate_limit(&self, ino: InodeId, bytes: u32) -> Option<NonZeroU64> {
        NonZeroU64::new(self.write_rate.load(Relaxed)).filter(|_| bytes < LARGE_WRITE_BYTES && self.backlog.lock().contains_file(ino))
    }

    /// The current rate (0 means no limit), and the write size from which it does not apply.
    pub fn write_limit(&self) -> (u64, u32) {
        (self.write_rate.load(Relaxed), LARGE_WRITE_BYTES)
    }

    pub fn set_write_rate(&self, rate: u64) {
        self.write_rate.store(rate, Relaxed);
    }

    pub fn take(&self, age: Duration) -> Option<Due> {
        let mut backlog = self.backlog.lock();
        backlog.pop(age, Instant::now()).inspect(|_| _ = self.copying.fetch_add(1, Relaxed))
    }

    pub fn finish(&self, requeue: Option<Due>) {
        let mut backlog = self.backlog.lock();
        match requeue {
            Some(Due { id, has_reader: true }) => backlog.push_read(id, Instant::now()),
            Some(Due { id, .. }) => backlog.push(id, Charge::default(), Instant::now()),
            None => {}
        }
        self.copying.fetch_sub(1, Relaxed);
    }
}
