//! The requests that one thread has read together, and what follows from them for the next listener.

use crate::filesystem::{Context, Filesystem};
use crate::op::Op;
use holdfast_objstore_base::exec::{InHand, SPREAD_CORES_MIN};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Requests read before the first of them is handled. More would only make the first one wait.
const REQUESTS_MAX: usize = 64;
/// Reads after which their disk calls are submitted. With a deep queue in one batch, the device and this thread would only take turns.
const READS_MAX: usize = 12;
/// Moving this much data takes several times as long as waking another thread.
const HEAVY_BYTES: usize = 256 << 10;
/// Requests for names and handles that together take several times as long as a hand-off.
const SPREAD_NAMES_MIN: usize = 2;
/// After this many batches of one calling thread, no other program is taken to be at work.
const SOLE_CALLER_AFTER: u32 = 512;
/// Smaller direct writes share stripes.
const LARGE_WRITE_BYTES: usize = (64 << 10) + 1;

/// Large writes after which a small request is no longer expected.
const DRAINED_WRITES: u32 = 128;
/// The most payload of a batch that empties the device. Copying it takes a few milliseconds.
const DRAINED_BYTES_MAX: usize = 16 << 20;

/// What waits for its turn, in the order it was read.
pub(super) enum Taken {
    Op(Context, Op, InHand),
    /// Of the request with this number.
    Interrupt(u64),
}

/// Who listens while this thread handles its batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Same,
    Following,
    Home,
}

#[derive(Default)]
pub(super) struct Batch {
    taken: Vec<Taken>,
    totals: Totals,
    /// See [`SmallRequests`].
    pub empties_device: bool,
    /// In a single process, the data thread commits every sync anyway. Other threads would only add hand-offs.
    spreads_syncs: bool,
}

#[derive(Default)]
struct Totals {
    reads: usize,
    read_bytes: usize,
    large_write_bytes: usize,
    large_writes: u32,
    has_large_append: bool,
    /// A program waits for a request that moves little data. A sync is none, because a stream may sync each of its writes.
    has_small: bool,
    names: usize,
    has_sync: bool,
    /// Requests that a program waits for, and the thread that sent the last one.
    awaited: usize,
    caller: u32,
}

/// Whether a helper thread serves it, even if there are few. The kernel can send the parts of one direct append together. Each goes to the end of the file,
/// so one thread must start them in the order of their arrival.
pub(super) fn moves_data(op: &Op) -> bool {
    match op {
        Op::Write(write) => write.data.len() >= LARGE_WRITE_BYTES && write.flags & libc::O_APPEND == 0,
        _ => matches!(op, Op::Read(_)),
    }
}

pub(super) fn is_large_write(op: &Op) -> bool {
    matches!(op, Op::Write(_)) && moves_data(op)
}

/// Whether the data thread must serve it. close(2) does not wait for its RELEASE, which must still precede the next lock request.
pub(super) fn is_ordered(op: &Op, filesystem: &dyn Filesystem) -> bool {
    match op {
        // The kernel names a lock owner only in writes that bypass the page cache, with or without O_DIRECT.
        Op::Write(write) => write.flags & libc::O_APPEND != 0 && (write.lock_owner.is_some() || write.flags & libc::O_DIRECT != 0),
        Op::Release(release) => filesystem.may_hold_locks(release),
        _ => matches!(op, Op::Setlk(_) | Op::Getlk(_)),
    }
}

/// Tells whether several programs use the mount. A sole one is served best by the data thread, which polls.
#[derive(Default)]
pub(super) struct Callers {
    latest: u32,
    /// Batches until the latest caller counts as the only one.
    left: u32,
}

impl Callers {
    pub fn are_several(&mut self, batch: &Batch) -> bool {
        if batch.totals.awaited > 0 {
            let is_other = ![0, batch.totals.caller].contains(&std::mem::replace(&mut self.latest, batch.totals.caller));
            self.left = if is_other { SOLE_CALLER_AFTER } else { self.left.saturating_sub(1) };
        }
        self.left > 0
    }
}

/// Tells whether small requests arrive beside a stream of large writes.
///
/// The kernel's queue is in order. If each write were coded before the next is read, a small request would wait for all of them.
/// The writes then wait in the mount instead, where their coding gives way. A lone stream is coded while its data is in the processor's cache.
#[derive(Default)]
pub(super) struct SmallRequests {
    writes_left: AtomicU32,
}

impl SmallRequests {
    pub fn are_expected(&self) -> bool {
        self.writes_left.load(Relaxed) > 0
    }

    /// Only the listener may call it.
    pub fn note(&self, batch: &Batch) {
        let left = self.writes_left.load(Relaxed).saturating_sub(batch.totals.large_writes);
        self.writes_left.store(if batch.totals.has_small { DRAINED_WRITES } else { left }, Relaxed);
    }
}

impl Batch {
    pub fn new(spreads_syncs: bool) -> Self {
        Self { spreads_syncs, ..Self::default() }
    }

    pub fn push(&mut self, taken: Taken) {
        if let Taken::Op(context, op, _) = &taken {
            let totals = &mut self.totals;
            match op {
                Op::Read(read) => (totals.reads, totals.read_bytes) = (totals.reads + 1, totals.read_bytes + read.size as usize),
                Op::Write(write) if moves_data(op) => {
                    totals.large_writes += 1;
                    totals.large_write_bytes += write.data.len();
                }
                Op::Write(write) if write.data.len() >= LARGE_WRITE_BYTES => totals.has_large_append = true,
                _ => {}
            }
            if !matches!(op, Op::Release(_) | Op::Releasedir(_)) {
                (totals.awaited, totals.caller) = (totals.awaited + 1, context.pid);
                totals.has_small |= match op {
                    Op::Read(read) => (read.size as usize) < LARGE_WRITE_BYTES,
                    Op::Write(write) => write.data.len() < LARGE_WRITE_BYTES,
                    _ => !matches!(op, Op::Fsync(_)),
                };
                totals.has_sync |= matches!(op, Op::Fsync(_));
                totals.names += usize::from(!matches!(op, Op::Read(_) | Op::Write(_) | Op::Fsync(_)));
            }
        }
        self.taken.push(taken);
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Taken> {
        self.totals = Totals::default();
        self.taken.drain(..)
    }

    pub fn awaited(&self) -> usize {
        self.totals.awaited
    }

    pub fn has_enough_reads(&self) -> bool {
        self.totals.reads >= READS_MAX
    }

    /// A second heavy request is better left to the next thread.
    pub fn is_full(&self) -> bool {
        let write_bytes_max = if self.empties_device && !self.totals.has_small { DRAINED_BYTES_MAX } else { HEAVY_BYTES };
        self.taken.len() >= REQUESTS_MAX || self.has_enough_reads() || self.totals.large_write_bytes >= write_bytes_max
    }

    /// The calling thread, if the batch is one light request.
    pub fn lone_caller(&self) -> Option<u32> {
        let Totals { awaited, caller, read_bytes, large_write_bytes, has_large_append, .. } = self.totals;
        (awaited == 1 && caller != 0 && large_write_bytes == 0 && !has_large_append && read_bytes < HEAVY_BYTES).then_some(caller)
    }

    pub fn has_large_write(&self) -> bool {
        self.totals.large_write_bytes > 0
    }

    /// `is_parallel`: the process has more than one unanswered request, or several callers.
    pub fn next_listener(&self, is_parallel: bool, threads: usize) -> Next {
        // A small request costs its caller about as much CPU time as the server. On two cores, a second thread would only take the caller's.
        let is_wide = threads >= SPREAD_CORES_MIN;
        // Small writes share stripes, so their thread keeps the role until a full batch shows that it falls behind.
        let is_worth_spreading = self.is_full() || self.totals.names >= SPREAD_NAMES_MIN || self.spreads_syncs && self.totals.has_sync;
        let is_heavy = is_wide && is_worth_spreading || self.totals.read_bytes >= HEAVY_BYTES;
        // A write is answered before it is coded, so even a lone writer keeps two threads busy.
        if self.has_large_write() || is_heavy && is_parallel {
            Next::Following
        } else if is_parallel || self.taken.is_empty() {
            Next::Same
        } else {
            Next::Home
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::{Fsync, Handle, NodeId, Read, Write};

    fn reads(count: usize, size: u32) -> Batch {
        let mut batch = Batch::default();
        for _ in 0..count {
            let read = Read { ino: NodeId(2), handle: Handle(1), offset: 0, size, flags: 0, lock_owner: None };
            batch.push(Taken::Op(Context { uid: 0, gid: 0, pid: 7, unique: 1 }, Op::Read(read), InHand::new()));
        }
        batch
    }

    #[test]
    fn a_large_append_stays_on_the_data_thread() {
        let write = |flags: i32| {
            let (ino, handle, data) = (NodeId(2), Handle(1), vec![0u8; 1 << 20].into());
            Op::Write(Write { ino, handle, offset: 0, data, flags, cached: false, kill_suidgid: false, lock_owner: None })
        };
        assert!(moves_data(&write(libc::O_DIRECT)) && !moves_data(&write(libc::O_DIRECT | libc::O_APPEND)));
        let mut batch = Batch::default();
        batch.push(Taken::Op(Context { uid: 0, gid: 0, pid: 7, unique: 1 }, write(libc::O_APPEND), InHand::new()));
        assert_eq!((batch.next_listener(true, 4), batch.lone_caller()), (Next::Same, None));
    }

    #[test]
    fn large_writes_are_read_together_only_while_small_requests_arrive() {
        let small = SmallRequests::default();
        let writes_in_batch = |mut batch: Batch| {
            batch.empties_device = small.are_expected();
            while !batch.is_full() {
                let (ino, handle, data, flags) = (NodeId(2), Handle(1), vec![0u8; 1 << 20].into(), libc::O_DIRECT);
                let write = Write { ino, handle, offset: 0, data, flags, cached: false, kill_suidgid: false, lock_owner: None };
                batch.push(Taken::Op(Context { uid: 0, gid: 0, pid: 7, unique: 1 }, Op::Write(write), InHand::new()));
            }
            small.note(&batch);
            batch.totals.large_writes
        };
        assert_eq!([reads(1, 1 << 20), Batch::default()].map(writes_in_batch), [1, 1]);

        assert_eq!([reads(1, 4096), reads(1, 4096)].map(writes_in_batch), [1, 1], "a small request waits for no further write");
        let stream = [(); 10].map(|()| writes_in_batch(Batch::default()));
        assert_eq!(stream, [16, 16, 16, 16, 16, 16, 16, 16, 1, 1]);
    }

    #[test]
    fn only_parallel_syncs_of_a_wide_remote_mount_go_round_the_threads() {
        let next = |is_remote, is_parallel, threads| {
            let (mut batch, sync) = (Batch::new(is_remote), Fsync { ino: NodeId(2), handle: Handle(1), datasync: true });
            batch.push(Taken::Op(Context { uid: 0, gid: 0, pid: 7, unique: 1 }, Op::Fsync(sync), InHand::new()));
            batch.next_listener(is_parallel, threads)
        };

        assert_eq!(next(true, true, 4), Next::Following);
        assert_eq!([next(false, true, 4), next(true, true, 2), next(true, false, 4)], [Next::Same, Next::Same, Next::Home]);
    }

    #[test]
    fn only_heavy_parallel_reads_go_round_the_threads() {
        assert_eq!(reads(1, 4096).next_listener(false, 2), Next::Home);
        assert_eq!(reads(1, 1 << 20).next_listener(false, 2), Next::Home);
        assert_eq!(reads(READS_MAX, 4096).next_listener(true, 2), Next::Same);
        assert_eq!(reads(2, 4096).next_listener(true, 4), Next::Same);
        assert_eq!(reads(READS_MAX, 4096).next_listener(true, 4), Next::Following);
        assert_eq!(reads(1, 1 << 20).next_listener(true, 4), Next::Following);
        assert_eq!([reads(1, 4096), reads(2, 4096), reads(1, 1 << 20)].map(|batch| batch.lone_caller()), [Some(7), None, None]);
    }
}
