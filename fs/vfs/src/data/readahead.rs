//! Finding sequential readers and choosing what to read ahead. Pure: no I/O.
//!
//! What always holds: at most a window beyond what was read is asked for, each byte once; a random reader asks for nothing.
//!
//! The kernel sends a direct read of several MiB as requests of 1 MiB, one after the other. When a reader's last two runs of requests had
//! the same length, the first request of its next run therefore asks for the whole run.
//!
//! A long run of reads on hard disks, or one that mostly waits for other slow devices, becomes a [`Stream`] with a longer window.
//! With fast devices a long window would only push the data out of the processor's cache.
//! Neither does it help among the fragments of a file on flash: they would exceed the limit on concurrent fetches, and be read one call at a time.
//!
//! A reader that alternates between places, such as the columns of a table, continues each of its runs. They share the window.

use crate::data::faults::Faults;
use crate::data::strides::{Ahead, Strides};
use crate::data::waits::{SAMPLE_BYTES, Waits};
use crate::types::ReadKind;
use holdfast_objstore_client::{Objects, Stream};
use holdfast_objstore_proto::BucketId;
use std::collections::VecDeque;
use std::ops::Range;

const WINDOW_MIN: u64 = 512 << 10;
const REFILL_BYTES: u64 = 4 << 20;
/// Reads of a stream may be this far out of order: the kernel sends several at once.
const SLACK: u64 = 2 << 20;
/// The kernel cuts a call into requests of this size, less a page if the caller's buffer is not aligned.
const PART_BYTES_MIN: u64 = (1 << 20) - 4096;
/// The window over a disk cache. That of an S3 store would outgrow the processor's cache and the spare buffers.
const LOCAL_READAHEAD_BYTES_MAX: u64 = 16 << 20;

/// The kernel fetches almost 1 MiB for 256 KiB of small buffered reads. A shorter run of its requests therefore says nothing about the program.
const KERNEL_RUN_BYTES: u64 = 2 << 20;
/// Fragments keep a reader from being a stream for this long.
const FRAGMENTED_BYTES: u64 = 64 << 20;

/// The runs that a reader can alternate between.
const PAUSED_RUNS_MAX: usize = 16;
/// Jumps in a row that must continue a paused run. A random reader of a small file continues one now and then.
const RETURNS_MIN: u32 = 4;

/// The fields of [`Readahead`] with the same names, for a run that the reader has left.
#[derive(Debug, Clone, Copy)]
struct PausedRun {
    next: u64,
    streak: u32,
    window: u64,
    ahead: u64,
    start: u64,
}

#[derive(Debug, Default)]
pub struct Readahead {
    /// Where the last read that went on ended.
    next: u64,
    /// Reads in a row that went on.
    streak: u32,
    window: u64,
    /// Asked for up to here.
    ahead: u64,
    /// Where the current run of reads began.
    start: u64,
    /// The length of the run before it.
    last_run: u64,
    /// The chunk whose fragments were reported last.
    reported: Option<u32>,
    /// The run has met fragments shortly before this offset.
    fragmented_until: u64,
    /// Of the reads within the window, in the current run.
    waits: Waits,
    /// Bytes of the current run of reads.
    run_bytes: u64,
    /// It replaces the window.
    pub stream: Option<Stream>,
    /// The oldest comes first.
    paused: VecDeque<PausedRun>,
    /// Jumps in a row that led to the end of a paused run.
    returns: u32,
    strides: Strides,
    faults: Faults,
    /// The next read is for pages that the kernel has had before.
    is_refill_next: bool,
    /// The kernel has evicted pages of the current run, so the mount's record of them is wrong.
    has_refills: bool,
    /// What the handle has read, over all runs.
    total_bytes: u64,
}

/// How the bytes ahead of a read are fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fetch {
    Nothing,
    /// In whole shards, by the handle's [`Stream`].
    Stream,
    /// The read is the first part of a longer call, and the range is that call.
    RestOfCall,
    /// The read is a page fault that continues a run of them, and the range starts with it.
    FaultRun,
    /// In the background.
    Window,
    /// In the background too, for a reader that is not sequential.
    Strides(Ahead),
}

/// What follows from a read.
#[derive(Debug, PartialEq, Eq)]
pub struct Advice {
    /// The read was within what had been asked for.
    pub hit: bool,
    /// It continues a run of reads.
    pub is_sequential: bool,
    /// It includes the read itself if that is the first part of a longer call.
    pub prefetch: Range<u64>,
}

impl Readahead {
    /// Notes a read of a file in `bucket`, and decides what is fetched ahead of it and how.
    pub fn plan(
        &mut self,
        read: &Range<u64>,
        kind: ReadKind,
        page_bytes: u64,
        window_max: u64,
        objects: &dyn Objects,
        bucket: BucketId,
    ) -> (Advice, Fetch) {
        let is_refill = std::mem::take(&mut self.is_refill_next);
        let may_read_ahead = window_max > 0;
        let is_local = objects.reads_locally();
        let window_max = if is_local { window_max.min(LOCAL_READAHEAD_BYTES_MAX) } else { window_max };
        let is_resumed = self.resume(read.start);
        if let Some(due) = self.strides.read(read, SLACK, window_max).filter(|_| !is_resumed) {
            self.begin_run(read.start, read.end);
            let advice = Advice { hit: false, is_sequential: false, prefetch: read.end..read.end };
            return (advice, due.map_or(Fetch::Nothing, Fetch::Strides));
        }
        let runs = if is_resumed { 1 + self.paused.iter().filter(|run| run.window > 0).count() as u64 } else { 1 };
        let is_left_to_kernel = kind == ReadKind::Fill && self.start > 0 && self.next.saturating_sub(self.start) < KERNEL_RUN_BYTES;
        let window_max = if is_left_to_kernel && self.window == 0 { 0 } else { (window_max / runs).max(WINDOW_MIN.min(window_max)) };
        let mut advice = self.read(read.start, read.end - read.start, window_max);
        if is_refill && !self.has_refills {
            self.has_refills = true;
            // The window or the stream has skipped these pages, so they are asked for again.
            self.stream = None;
            if self.window > 0 {
                advice.prefetch = read.end..self.ahead;
            }
        }
        if is_local || self.next < self.fragmented_until && !objects.has_hard_disks(Some(bucket)) {
            self.stream = None;
        } else if self.stream.is_none() && self.is_stream(|| objects.has_hard_disks(Some(bucket))) {
            self.stream = objects.stream();
        }
        let fetch = match &mut self.stream {
            Some(stream) => {
                advice.prefetch = stream.advance(read.start);
                Fetch::Stream
            }
            None if advice.prefetch.is_empty() => Fetch::Nothing,
            None if advice.prefetch.contains(&read.start) => Fetch::RestOfCall,
            None => Fetch::Window,
        };

        let may_be_fault = may_read_ahead && kind == ReadKind::Fill && read.end - read.start <= page_bytes;
        if may_be_fault
            && fetch == Fetch::Nothing
            && self.window == 0
            && let Some(run) = self.faults.read(read)
        {
            return (Advice { prefetch: run, ..advice }, Fetch::FaultRun);
        }
        (advice, fetch)
    }

    /// Call it before [`Self::plan`] for a fill of pages that the kernel has had before.
    pub fn note_refill(&mut self) {
        self.is_refill_next = true;
    }

    /// Whether the window may leave out the pages that the mount has supplied.
    pub fn may_skip_filled(&self) -> bool {
        !self.has_refills
    }

    /// Pauses the current run, and begins one with the read of `offset..end`.
    fn begin_run(&mut self, offset: u64, end: u64) {
        let mut paused = std::mem::take(&mut self.paused);
        if paused.len() == PAUSED_RUNS_MAX {
            paused.pop_front();
        }
        if self.next > 0 {
            paused.push_back(PausedRun { next: self.next, streak: self.streak, window: self.window, ahead: self.ahead, start: self.start });
        }
        let strides = std::mem::take(&mut self.strides);
        let faults = std::mem::take(&mut self.faults);
        *self = Self {
            next: end,
            start: offset,
            paused,
            returns: self.returns,
            strides,
            faults,
            total_bytes: self.total_bytes,
            ..Self::default()
        };
    }

    /// Continues the paused run that ends exactly at `offset`, unless the current run is near.
    fn resume(&mut self, offset: u64) -> bool {
        if offset.abs_diff(self.next) <= SLACK {
            return false;
        }
        let run = self.paused.iter().position(|run| run.next == offset).and_then(|position| self.paused.remove(position));
        self.returns = if run.is_some() { self.returns.saturating_add(1) } else { 0 };
        let Some(run) = run.filter(|_| self.returns >= RETURNS_MIN) else { return false };
        self.begin_run(run.start, run.next);
        self.streak = run.streak;
        self.window = run.window;
        self.ahead = run.ahead;
        true
    }

    /// Records how long a read within the window took.
    pub fn waited(&mut self, bytes: u64, ns: u64) {
        self.waits.record(bytes, ns);
    }

    /// Whether whole shards are worth reading. A reader that starts a file with this much rarely stops, unlike one in its middle.
    fn is_stream(&self, has_hard_disks: impl FnOnce() -> bool) -> bool {
        self.waits.is_slow() || self.run_bytes >= if self.start == 0 { WINDOW_MIN } else { SAMPLE_BYTES } && has_hard_disks()
    }

    /// Counts a read. Returns whether the handle has thereby read as many bytes as its file has.
    pub fn completes(&mut self, bytes: u64, file_size: u64) -> bool {
        let before = self.total_bytes;
        self.total_bytes += bytes;
        before < file_size && file_size <= self.total_bytes
    }

    pub fn is_unread(&self) -> bool {
        self.total_bytes == 0
    }

    /// The file has been asked for up to `end`, so reads before that start no window.
    pub fn note_fetched(&mut self, end: u64) {
        self.ahead = self.ahead.max(end);
    }

    pub fn note_fragments(&mut self) {
        self.fragmented_until = self.next.saturating_add(FRAGMENTED_BYTES);
    }

    /// Whether this run of reads has not reported the fragments of `chunk` yet.
    pub fn is_new_report(&mut self, chunk: u32) -> bool {
        self.reported.replace(chunk) != Some(chunk)
    }

    fn read(&mut self, offset: u64, len: u64, window_max: u64) -> Advice {
        let end = offset + len;
        let near = offset <= self.next + SLACK && end + SLACK >= self.next;
        if !near || (offset == 0 && self.next > SLACK) {
            let run = self.next - self.start;
            let is_cut_call = len >= PART_BYTES_MIN && run == self.last_run && run > len && run <= window_max;
            let ahead = if is_cut_call { offset + run } else { 0 };
            self.begin_run(offset, end);
            self.last_run = run;
            self.ahead = ahead;
            return Advice { hit: false, is_sequential: false, prefetch: if is_cut_call { offset..ahead } else { end..end } };
        }
        let hit = end <= self.ahead;
        self.streak += 1;
        self.run_bytes += len;
        let is_sequential = offset == self.next && self.streak >= 2 || hit;
        self.next = self.next.max(end);
        if self.streak < 2 || hit && self.window == 0 {
            return Advice { hit, is_sequential, prefetch: end..end };
        }
        self.ahead = self.ahead.max(self.next);
        // Refills are large enough for efficient requests, and early enough to keep a long window full.
        if self.ahead - self.next > self.window - REFILL_BYTES.min(self.window / 2) {
            return Advice { hit, is_sequential, prefetch: end..end };
        }
        self.window = (self.window * 4).clamp(WINDOW_MIN.min(window_max), window_max);
        let from = self.ahead;
        self.ahead = from.max(self.next + self.window);
        Advice { hit, is_sequential, prefetch: from..self.ahead }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_asks_for_every_byte_once_with_a_growing_window_and_a_random_reader_for_none() {
        let mut r = Readahead::default();
        let mut asked = 0;
        let mut covered = 0u64;
        for i in 0..64u64 {
            let a = r.read(i << 17, 1 << 17, 8 << 20);
            if !a.prefetch.is_empty() {
                assert!(a.prefetch.start >= asked);
                asked = a.prefetch.end;
                covered = covered.max(a.prefetch.end - ((i + 1) << 17));
            }
            assert!(i < 8 || a.hit, "read {i}");
        }
        assert_eq!(covered, 8 << 20);
        let mut r = Readahead::default();
        for i in 0..64u64 {
            let a = r.read((i * 7919 % 64) << 24, 4096, 8 << 20);
            assert!(a.prefetch.is_empty());
        }
    }

    #[test]
    fn a_reader_of_eight_columns_is_ahead_in_each() {
        let mut r = Readahead::default();
        for row in 0..64u64 {
            for column in 0..8u64 {
                let offset = (column << 26) + (row << 16);
                assert_eq!(r.resume(offset), row > 1 || row == 1 && column >= 3);
                let advice = r.read(offset, 1 << 16, 2 << 20);
                assert!((advice.hit || row <= 3) && advice.prefetch.end <= offset + (3 << 20), "row {row}: {advice:?}");
            }
        }
    }

    #[test]
    fn only_long_runs_on_hard_disks_and_readers_that_wait_are_streams() {
        let [mut fast, mut slow] = <[Readahead; 2]>::default();
        fast.waited(SAMPLE_BYTES, SAMPLE_BYTES / 2);
        slow.waited(SAMPLE_BYTES, SAMPLE_BYTES * 4);
        assert!(slow.is_stream(|| false) && !fast.is_stream(|| true));
        fast.read(0, 1 << 20, 16);
        assert!(fast.is_stream(|| true) && !fast.is_stream(|| false));
        for mib in 1000..1004 {
            slow.read(mib << 20, 1 << 20, 16);
            assert!(!slow.is_stream(|| true));
        }
    }

    #[test]
    fn a_call_that_the_kernel_cuts_is_asked_for_whole_and_no_further() {
        const MIB: u64 = 1 << 20;
        for parts in [1, 2, 4, 8] {
            let mut r = Readahead::default();
            let mut call = |at: u64| -> Vec<_> {
                (0..parts).map(|part| r.read(at + part * MIB, MIB, 16 * MIB).prefetch).filter(|asked| !asked.is_empty()).collect()
            };
            call(900 * MIB);
            call(100 * MIB);
            for at in [500 * MIB, 300 * MIB] {
                assert_eq!(call(at), Vec::from_iter((parts > 1).then_some(at..at + parts * MIB)), "{parts} parts");
            }
        }
    }
}
