//! Read-ahead across files, for programs that read a whole tree.
//!
//! Files that were created together have nearby inode numbers, and a listing returns them in that order. When first reads move up
//! through those numbers, the mount fetches the start of the next files. It considers only files that it holds under a delegation,
//! so reading ahead never recalls one from another client.
//!
//! Once the program reads files to their end, the mount fetches whole files. It stays as far ahead as the program has read in the last
//! half second or so. The window thus follows the link, and a program that stops wastes little.

use crate::data::Reader;
use crate::handle::Handle;
use crate::inode::Inode;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

/// Inode numbers beyond the current file that are read ahead. The object cache runs 32 fetches at once, and streams need some of them.
const WINDOW: u64 = 24;
/// Files are asked for in groups of this size, so that their device reads share a system call.
const GROUP: usize = 8;
/// Ascending first reads that make a pattern.
const STREAK_MIN: u32 = 2;
/// Bytes that are fetched of each file at first.
const START_BYTES: u64 = 128 << 10;
/// The same for a program that reads whole files. A longer file starts a stream of its own.
const WHOLE_BYTES_MAX: u64 = 4 << 20;
/// Finished files count half as much after this time.
const HALF_LIFE_NS: u64 = 250_000_000;
/// This many long files may be begun without any being finished, by as many threads.
const UNFINISHED_MAX: u32 = 8;

#[derive(Default)]
pub(crate) struct Neighbours {
    last: u64,
    streak: u32,
    /// Bit `n`: inode `last + n` has been asked for.
    asked: u64,
    /// The files up to this inode have been asked for whole.
    whole_until: u64,
    finished: Finished,
}

/// The files of more than [`START_BYTES`] that were read to their end lately.
#[derive(Default)]
struct Finished {
    bytes: u64,
    /// The boot time at which `bytes` was last halved.
    halved_at_ns: u64,
    /// The files that were begun since the last one.
    unfinished: u32,
}

impl Finished {
    fn recent_bytes(&mut self, now_ns: u64) -> u64 {
        let halvings = now_ns.saturating_sub(self.halved_at_ns) / HALF_LIFE_NS;
        self.halved_at_ns += halvings * HALF_LIFE_NS;
        self.bytes = if self.unfinished > UNFINISHED_MAX { 0 } else { self.bytes >> halvings.min(63) };
        self.bytes
    }

    fn add(&mut self, bytes: u64, now_ns: u64) {
        self.bytes = self.recent_bytes(now_ns).saturating_add(bytes);
        self.unfinished = 0;
    }
}

impl Neighbours {
    /// Notes a read at the start of `ino`. Returns the files to fetch, of those that `candidate` finds.
    fn first_read<T>(&mut self, ino: u64, candidate: impl Fn(u64) -> Option<T>) -> SmallVec<T, GROUP> {
        match ino.checked_sub(std::mem::replace(&mut self.last, ino)) {
            Some(0) => return SmallVec::new(),
            Some(step @ ..=WINDOW) => (self.streak, self.asked) = (self.streak.saturating_add(1), self.asked >> step),
            _ => (self.streak, self.asked, self.whole_until) = (0, 0, 0),
        }
        if self.streak < STREAK_MIN {
            return SmallVec::new();
        }
        let unasked = (1..=WINDOW).filter(|n| self.asked >> n & 1 == 0);
        let found: SmallVec<(u64, T), GROUP> = unasked.filter_map(|n| Some((n, candidate(ino.checked_add(n)?)?))).collect();
        let is_urgent = found.first().is_some_and(|(n, _)| *n <= GROUP as u64);
        if !is_urgent && found.len() < GROUP {
            return SmallVec::new();
        }
        self.asked = found.iter().fold(self.asked, |asked, (n, _)| asked | 1 << n);
        found.into_iter().map(|(_, file)| file).collect()
    }
}

impl Reader {
    /// Call it for each read at the start of a file.
    pub(super) fn read_neighbours_ahead(&self, ino: InodeId, size: u64) {
        let (starts, window) = {
            let mut neighbours = self.neighbours.lock();
            let is_new = neighbours.last != ino.0;
            let starts = neighbours.first_read(ino.0, |ino| self.cached_file(ino));
            let is_walking = is_new && neighbours.streak >= STREAK_MIN;
            let finished = &mut neighbours.finished;
            finished.unfinished = finished.unfinished.saturating_add(u32::from(is_new && size > START_BYTES));
            (starts, if is_walking && finished.bytes > 0 { finished.recent_bytes(self.tables.clock.boot_ns()) } else { 0 })
        };

        let mut files = self.whole_neighbours(ino, window.min(self.tables.config.readahead_bytes_max / 2));
        let starts = starts.into_iter().filter(|file| files.iter().all(|(whole, _)| whole.ino != file.ino));
        let starts = Vec::from_iter(starts.map(|file| (file, START_BYTES)));
        files.extend(starts);

        let Some(me) = self.me.upgrade().filter(|_| !files.is_empty()) else { return };
        let fetch = async move {
            let fetches = Vec::from_iter(files.iter().map(|(file, bytes)| me.prefetch_start(file, *bytes)));
            futures::future::join_all(fetches).await
        };
        drop(self.tables.runtime.spawn(fetch));
    }

    /// Call it for each read under a delegation.
    pub(super) fn note_read_of_file(&self, handle: &Handle, range: &Range<u64>, size: u64) {
        if !handle.readahead.lock().completes(range.end.min(size).saturating_sub(range.start), size) {
            return;
        }

        self.note_finished_file(range, size);
        if size > START_BYTES {
            self.neighbours.lock().finished.add(size, self.tables.clock.boot_ns());
        }
    }

    fn cached_file(&self, ino: u64) -> Option<Arc<Inode>> {
        self.tables.cached_inode(InodeId(ino)).filter(|inode| inode.kind == Kind::File)
    }

    /// The long files within `window` bytes after `ino` that were not asked for whole yet, each with the bytes to fetch.
    fn whole_neighbours(&self, ino: InodeId, mut window: u64) -> Vec<(Arc<Inode>, u64)> {
        let mut files = Vec::new();
        if window <= START_BYTES {
            return files;
        }

        for file in (1..=WINDOW).filter_map(|n| self.cached_file(ino.0.checked_add(n)?)) {
            let bytes = file.state.lock().size().min(WHOLE_BYTES_MAX);
            let Some(rest) = window.checked_sub(bytes) else { break };
            window = rest;
            files.extend((bytes > START_BYTES).then_some((file, bytes)));
        }

        let mut neighbours = self.neighbours.lock();
        files.retain(|(file, _)| file.ino.0 > neighbours.whole_until);
        if let Some((last, _)) = files.last() {
            failpoint::reached("vfs.whole_files_ahead");
            neighbours.whole_until = last.ino.0;
        }
        files
    }

    async fn prefetch_start(&self, file: &Arc<Inode>, bytes: u64) {
        let is_at_rest = {
            let st = file.state.lock();
            st.lease.may_cache() && !st.namespace.is_being_created() && st.is_clean()
        };
        if is_at_rest {
            self.prefetch(file, 0..bytes).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ascending_reader_gets_each_known_file_once_before_it_reads_it() {
        let mut neighbours = Neighbours::default();
        let is_file = |ino: &u64| !ino.is_multiple_of(7) && *ino < 1200;
        let (mut asked, mut groups) = (Vec::new(), 0);
        for (count, ino) in (1000..1200).filter(is_file).enumerate() {
            assert!(count < 3 || asked.contains(&ino), "inode {ino}");
            let files = neighbours.first_read(ino, |ino| Some(ino).filter(is_file));
            groups += usize::from(!files.is_empty());
            asked.extend(files);
        }
        assert_eq!(asked, Vec::from_iter((1004..1200).filter(is_file)));
        assert!(groups <= asked.len() / GROUP + 1, "{groups} groups");
    }

    #[test]
    fn the_window_is_what_the_program_has_finished_in_the_last_half_second() {
        const MS: u64 = 1_000_000;
        for bytes_per_ms in [1000, 100_000] {
            let mut finished = Finished::default();
            (0..3000).for_each(|ms| finished.add(bytes_per_ms, ms * MS));
            assert!((240..=500).contains(&(finished.recent_bytes(3000 * MS) / bytes_per_ms)));
            assert_eq!(finished.recent_bytes(60_000 * MS), 0);
        }
    }

    #[test]
    fn scattered_and_repeated_reads_ask_for_nothing() {
        let mut neighbours = Neighbours::default();
        for ino in (0..500).map(|n| n * 7919 % 1000).chain([40, 40, 40, 40, 39, 38, 37]) {
            assert!(neighbours.first_read(ino, Some).is_empty(), "inode {ino}");
        }
    }
}
