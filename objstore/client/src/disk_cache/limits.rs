//! The sizes that follow from `--cache-size` and `--memory`.

use super::format::{BLOCK_BYTES, PAGE_BYTES, SEGMENT_BYTES, SEGMENT_RECORDS_MAX};
use super::history::SLOT_BYTES;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;

/// A record, and its entry in a B-tree whose nodes are half full.
const RECORD_MEMORY_BYTES: u64 = 72;
const SEGMENT_MEMORY_BYTES: u64 = 128;
/// A segment with its index page.
const SEGMENT_DISK_BYTES: u64 = SEGMENT_BYTES + PAGE_BYTES as u64;
/// The history covers loops of up to this many times the cache's size.
const HISTORY_FACTOR: u64 = 4;
/// A longer queue would not make the disk faster.
const QUEUE_BYTES_MAX: u64 = 64 << 20;
/// The cache has one write in flight for each this many bytes of the queue's share.
const QUEUE_BYTES_PER_WRITE: u64 = 16 << 20;

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub segments: usize,
    pub records: usize,
    pub history_slots: usize,
    /// Data that waits to be written.
    pub queue_bytes: u64,
    /// Writes in flight. Each has a buffer of up to one segment.
    pub writes: usize,
    /// The memory cannot index as many segments as the size allows.
    pub is_cut_by_memory: bool,
}

impl Limits {
    /// The queue takes up to a sixteenth of `memory`, and the index and one write buffer up to an eighth.
    /// Further write buffers come out of the queue's share.
    pub fn new(size: u64, memory: u64) -> Limits {
        let for_index = (memory / 8).saturating_sub(SEGMENT_BYTES).max(1 << 20);
        let history_bytes = (size / u64::from(BLOCK_BYTES) * HISTORY_FACTOR * SLOT_BYTES).min(for_index / 8);
        let wanted = size.saturating_sub(PAGE_BYTES as u64) / SEGMENT_DISK_BYTES;
        // Even large files leave about two records in a segment.
        let segments = wanted.min((for_index - history_bytes) / (SEGMENT_MEMORY_BYTES + 2 * RECORD_MEMORY_BYTES));
        let affordable_records = (for_index - history_bytes - segments * SEGMENT_MEMORY_BYTES) / RECORD_MEMORY_BYTES;
        let for_queue = (memory / 16).clamp(STRIPE_BYTES_MAX.into(), QUEUE_BYTES_MAX);
        let writes = (for_queue / QUEUE_BYTES_PER_WRITE).max(1);
        Limits {
            segments: segments as usize,
            records: affordable_records.min(segments * SEGMENT_RECORDS_MAX as u64) as usize,
            history_slots: (history_bytes / SLOT_BYTES) as usize,
            queue_bytes: for_queue - (writes - 1) * SEGMENT_BYTES,
            writes: writes as usize,
            is_cut_by_memory: segments < wanted,
        }
    }

    /// The most memory that the cache takes.
    pub fn memory_bytes(&self) -> u64 {
        let index = self.segments as u64 * SEGMENT_MEMORY_BYTES + self.records as u64 * RECORD_MEMORY_BYTES;
        index + self.history_slots as u64 * SLOT_BYTES + self.queue_bytes + self.writes as u64 * SEGMENT_BYTES
    }

    /// The most file data that the cache holds.
    pub fn capacity_bytes(&self) -> u64 {
        self.segments as u64 * u64::from(STRIPE_BYTES_MAX)
    }

    pub fn data_file_bytes(&self) -> u64 {
        self.segments as u64 * SEGMENT_BYTES
    }

    pub fn index_file_bytes(&self) -> u64 {
        (self.segments as u64 + 1) * PAGE_BYTES as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_stay_within_the_size_and_the_memory_within_its_share() {
        for size in [16 << 20, 10 << 30, 200 << 30, 1 << 40, u64::MAX / 2] {
            for memory in [64 << 20, 1 << 30, 64 << 30] {
                let limits = Limits::new(size, memory);
                assert!(limits.data_file_bytes() + limits.index_file_bytes() <= size && limits.segments >= 3);
                assert!(limits.memory_bytes() <= memory / 16 * 3, "{limits:?}");
            }
        }
        assert_eq!([1 << 40, 2 << 40].map(|size| Limits::new(size, 1 << 30).is_cut_by_memory), [false, true]);
        assert!(Limits::new(200 << 30, 1 << 30).records > 1_400_000);
    }
}
