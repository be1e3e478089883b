//! Fetches a small file in one piece, for programs that read such files to their end in short calls.
//!
//! The kernel's read-ahead starts at 16 KiB in each file, so a photo of 100 kB would take three fetches in a row.
//! A program that reads only the headers of files never gets more than it asks for.

use crate::data::Reader;
use crate::data::fragments::{is_fragmented, stripe_ranges};
use crate::handle::Handle;
use std::ops::Range;

/// A longer file has the time to start a window of its own.
const FILE_BYTES_MAX: u64 = 512 << 10;
/// The habit gains two for each file that is finished, and loses one for each that is begun.
/// It thus forms while more than half of the files are read to their end.
const HABIT_MIN: u32 = 4;
const HABIT_MAX: u32 = 16;

#[derive(Default)]
pub(crate) struct SmallFiles {
    habit: u32,
}

impl SmallFiles {
    /// Returns whether the file is fetched whole.
    fn begin(&mut self) -> bool {
        let has_habit = self.habit >= HABIT_MIN;
        self.habit = self.habit.saturating_sub(1);
        has_habit
    }

    fn finish(&mut self) {
        self.habit = HABIT_MAX.min(self.habit + 2);
    }
}

impl Reader {
    /// Call it for a handle's first read. A file that one read covers says nothing about the habit.
    pub(super) fn begins_whole_file(&self, range: &Range<u64>, size: u64) -> bool {
        let is_partial = range.start == 0 && range.end < size && size <= FILE_BYTES_MAX;
        is_partial && self.tables.config.readahead_bytes_max > 0 && self.small_files.lock().begin()
    }

    /// Call it when the read of `range` has brought a handle to as many bytes as its file has.
    pub(super) fn note_finished_file(&self, range: &Range<u64>, size: u64) {
        if range.start > 0 && size <= FILE_BYTES_MAX {
            self.small_files.lock().finish();
        }
    }

    /// An error only costs the read-ahead.
    pub(super) async fn fetch_whole_file(&self, handle: &Handle, size: u64) {
        let Ok(Some(sources)) = self.layers(&handle.inode, &(0..size), &(0..size)).await else { return };
        handle.readahead.lock().note_fetched(size);

        if is_fragmented(&sources) || stripe_ranges(&sources).any(|(stripe, _)| stripe.is_external()) {
            return self.prefetch_sources(sources);
        }

        // The bytes beside it in a shared stripe belong to other files.
        let slices = Vec::from_iter(stripe_ranges(&sources));
        self.tables.metrics().vfs_prefetched.inc_by(slices.iter().map(|(_, range)| range.len() as u64).sum());
        self.origin().sync_scope(|| self.tables.objects.prefetch_fragments(&slices));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of `count` files are fetched whole, if the program finishes one in `every`.
    fn fetched_whole(files: &mut SmallFiles, count: u32, every: u32) -> usize {
        let read = |file: &u32| {
            let is_whole = files.begin();
            if file.is_multiple_of(every) {
                files.finish();
            }
            is_whole
        };
        (1..=count).filter(read).count()
    }

    #[test]
    fn files_are_fetched_whole_only_while_most_are_read_to_their_end() {
        let mut files = SmallFiles::default();
        assert_eq!(fetched_whole(&mut files, 100, 3), 0);
        assert_eq!(fetched_whole(&mut files, 100, 1), 97);
        assert_eq!(fetched_whole(&mut files, 100, u32::MAX), 13);
    }
}
