//! The part of `st_blocks` that fallocate(2) has added to an open file.
//!
//! Nothing is reserved or stored, but programs read `st_blocks` to learn what they have allocated. rsync cuts its file back by that figure.
//! It is one sum, so allocations that overlap can count twice, up to the end of the file or of the furthest one.

use crate::types::BLKSIZE;
use std::ops::Range;

const BLOCK_BYTES: u64 = BLKSIZE as u64;

/// The least that `st_blocks` shows, in bytes, until the file's last close on this mount.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Allocation(u64);

impl Allocation {
    pub fn bytes(self) -> u64 {
        self.0
    }

    /// `stored` and `size` are those of the file.
    pub fn add(&mut self, range: Range<u64>, stored: u64, size: u64) {
        let end = range.end.next_multiple_of(BLOCK_BYTES);
        let added = end - range.start / BLOCK_BYTES * BLOCK_BYTES;
        let whole = end.max(size.next_multiple_of(BLOCK_BYTES));
        self.0 = self.0.max(self.0.max(stored).saturating_add(added).min(whole));
    }

    /// A partly punched block stays allocated.
    pub fn punch(&mut self, range: Range<u64>) {
        let blocks = (range.end / BLOCK_BYTES).saturating_sub(range.start.div_ceil(BLOCK_BYTES));
        self.0 = self.0.saturating_sub(blocks * BLOCK_BYTES);
    }

    pub fn truncate(&mut self, size: u64) {
        self.0 = self.0.min(size.next_multiple_of(BLOCK_BYTES));
    }
}
