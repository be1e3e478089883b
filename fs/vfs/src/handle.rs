//! Open files.
//!
//! What always holds: an inode with a handle outlives its last name; a write error reaches each handle once.

use crate::data::behind::Behind;
use crate::data::readahead::Readahead;
use crate::inode::Inode;
use crate::ledger::record::Record;
use crate::ledger::{Ledger, Note};
use crate::types::{Error, KernelNotify, Result};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// The state of a handle in the ledger. The bits from [`SEEN_SHIFT`] on count the errors that it has reported.
const LOST: u64 = 1;
const LOST_LOCK: u64 = 2;
const CACHED: u64 = 4;
const PAGED: u64 = 8;
const IN_DOUBT: u64 = 16;
const SEEN_SHIFT: u32 = 8;
/// Syncs in a row after which one is expected to follow the next write.
const HABIT: u32 = 2;

pub struct Handle {
    pub inode: Arc<Inode>,
    pub flags: i32,
    /// The boot time at which its open began. 0 for a handle of the previous process.
    pub opened_ns: u64,
    /// The thread that has opened it.
    pub opener: OnceLock<u32>,
    /// The user who has opened it, and in whose name it writes. `None` for a handle of the previous process.
    pub uid: Option<u32>,
    /// Set if it is exempt from another mount's loss, or reads a file with one. Such handles of a program share the flag.
    pub program_has_data: OnceLock<Arc<AtomicBool>>,
    has_locked: AtomicBool,
    seen: Mutex<u64>,
    pub readahead: Mutex<Readahead>,
    pub behind: Mutex<Behind>,
    /// The inode did not survive an eviction.
    lost: AtomicBool,
    /// It held a lock when the session was evicted.
    lost_lock: AtomicBool,
    /// It has lost its lock because another mount has lost writes. Its mapping still works.
    is_detached: AtomicBool,
    /// The kernel keeps pages of it.
    cached: AtomicBool,
    /// read(2) and write(2) go through those pages.
    paged: AtomicBool,
    /// The kernel may not know it, and would then never release it. Its next use proves otherwise.
    in_doubt: AtomicBool,
    /// See [`Self::skip_errors`].
    has_skipped: AtomicBool,
    habit: Mutex<Habit>,
    pub writers: Writers,
    /// Those that have created, resized or copied into the file. Only a mount whose closes commit notes them.
    pub changers: Writers,
    /// Fair. It keeps the parts of a direct append in order, which the kernel can send together.
    pub append_turn: tokio::sync::Mutex<()>,
    /// Fair. It keeps the writes of a direct stream in order while they are gathered.
    pub gather_turn: tokio::sync::Mutex<()>,
    pub traffic: crate::tables::traffic::Meter,
    note: Note,
}

/// The threads that have written through a handle. Children inherit a descriptor, and close it without having used it.
#[derive(Default)]
pub struct Writers(Mutex<SmallVec<u32, 4>>);

impl Writers {
    /// Beyond this many threads, every process counts as a writer.
    const THREADS_MAX: usize = 64;

    pub fn note(&self, thread: u32) {
        let mut threads = self.0.lock();
        if threads.len() < Self::THREADS_MAX && !threads.contains(&thread) {
            threads.push(thread);
        }
    }

    /// Whether the process of `thread` may be among them. The id 0 stands for a thread that is not known.
    pub fn may_include(&self, thread: u32, kernel: &dyn KernelNotify) -> bool {
        let threads = self.0.lock().clone();
        threads.len() == Self::THREADS_MAX
            || threads.contains(&thread)
            || threads.iter().any(|writer| *writer == 0 || thread == 0 || kernel.may_share_process(thread, *writer))
    }
}

/// How writes and syncs follow each other on a handle.
#[derive(Debug, Default)]
struct Habit {
    /// Writes since the last sync.
    writes: u32,
    /// Syncs in a row that came after just one write.
    streak: u32,
}

impl Handle {
    pub fn new(inode: Arc<Inode>, flags: i32) -> Self {
        let seen = inode.state.lock().errors.at_open();
        Self {
            inode,
            flags,
            opened_ns: 0,
            opener: OnceLock::new(),
            uid: crate::acting::user(),
            program_has_data: OnceLock::new(),
            has_locked: AtomicBool::new(false),
            seen: Mutex::new(seen),
            readahead: Mutex::default(),
            behind: Mutex::default(),
            lost: AtomicBool::new(false),
            lost_lock: AtomicBool::new(false),
            is_detached: AtomicBool::new(false),
            cached: AtomicBool::new(false),
            paged: AtomicBool::new(false),
            in_doubt: AtomicBool::new(false),
            has_skipped: AtomicBool::new(false),
            habit: Mutex::default(),
            writers: Writers::default(),
            changers: Writers::default(),
            append_turn: Default::default(),
            gather_turn: Default::default(),
            traffic: Default::default(),
            note: Note::default(),
        }
    }

    fn marks(&self) -> [(&AtomicBool, u64); 5] {
        [(&self.lost, LOST), (&self.lost_lock, LOST_LOCK), (&self.cached, CACHED), (&self.paged, PAGED), (&self.in_doubt, IN_DOUBT)]
    }

    /// A handle of the previous process.
    pub fn adopt(inode: Arc<Inode>, flags: i32, state: u64) -> Self {
        let handle = Self { seen: Mutex::new(state >> SEEN_SHIFT), ..Self::new(inode, flags) };
        handle.marks().into_iter().for_each(|(mark, bit)| mark.store(state & bit != 0, Ordering::Release));
        handle.writers.note(0);
        handle
    }

    pub fn noted(self, ledger: &Ledger, id: u64) -> Self {
        let note = ledger.note(|| {
            let marks: u64 = self.marks().into_iter().filter(|(mark, _)| mark.load(Ordering::Acquire)).map(|(_, bit)| bit).sum();
            Record::Handle { state: *self.seen.lock() << SEEN_SHIFT | marks, id, ino: self.inode.ino, flags: self.flags }
        });
        Self { note, ..self }
    }

    fn mark(&self, mark: &AtomicBool, bit: u64) {
        self.note.update(|state| state | bit);
        mark.store(true, Ordering::Release);
    }

    pub fn writable(&self) -> bool {
        self.flags & libc::O_ACCMODE != libc::O_RDONLY
    }

    pub fn readable(&self) -> bool {
        self.flags & libc::O_ACCMODE != libc::O_WRONLY
    }

    /// O_SYNC includes O_DSYNC's bit.
    pub fn syncs(&self) -> bool {
        self.flags & libc::O_DSYNC != 0
    }

    /// A write begins; whether its handle syncs after each write, so that a sync may be expected to follow.
    pub fn writes(&self) -> bool {
        let mut habit = self.habit.lock();
        if habit.writes > 0 {
            habit.streak = 0;
        }
        habit.writes += 1;
        habit.streak >= HABIT
    }

    /// A sync begins.
    pub fn synced(&self) {
        let mut habit = self.habit.lock();
        habit.streak = if habit.writes == 1 { (habit.streak + 1).min(HABIT) } else { 0 };
        habit.writes = 0;
    }

    /// The write error this handle has not reported yet.
    pub fn check(&self) -> Result<()> {
        self.check_lock()?;
        let mut seen = self.seen.lock();
        let checked = self.inode.state.lock().errors.check(&mut seen);
        checked.inspect_err(|_| self.note.update(|state| (*seen << SEEN_SHIFT) | (state % (1 << SEEN_SHIFT))))?;
        if self.lost.load(Ordering::Acquire) { Err(Error::Stale) } else { Ok(()) }
    }

    /// The same for a close, which leaves the error to the next call too. Any child process closes its copy and ignores the result.
    pub fn check_at_close(&self) -> Result<()> {
        self.check_lock()?;
        let mut seen = *self.seen.lock();
        self.inode.state.lock().errors.check(&mut seen)?;
        if self.lost.load(Ordering::Acquire) { Err(Error::Stale) } else { Ok(()) }
    }

    /// The errors up to `seq` concern an earlier program.
    pub fn skip_errors(&self, seq: u64) {
        *self.seen.lock() = seq;
        self.note.update(|state| (seq << SEEN_SHIFT) | (state % (1 << SEEN_SHIFT)));
        self.has_skipped.store(true, Ordering::Release);
    }

    /// For fsync. A handle that has moved no data can only ask for the changes of others, so it reports what it has skipped.
    /// A successor such as a database may have moved the data through another handle.
    pub fn check_skipped(&self) -> Result<()> {
        let program_has_data = self.program_has_data.get().is_some_and(|flag| flag.load(Ordering::Acquire));
        if !self.has_skipped.swap(false, Ordering::AcqRel) || self.traffic.get() != Default::default() || program_has_data {
            return Ok(());
        }
        let errors = &mut self.inode.state.lock().errors;
        errors.check(&mut 0)
    }

    pub fn has_seen(&self, seq: u64) -> bool {
        *self.seen.lock() >= seq
    }

    pub fn note_moved_data(&self) {
        self.program_has_data.get().inspect(|flag| flag.store(true, Ordering::Release));
    }

    pub fn note_lock(&self) {
        self.has_locked.store(true, Ordering::Release);
    }

    pub fn has_had_data_or_locks(&self) -> bool {
        self.traffic.get() != Default::default() || self.has_locked.load(Ordering::Acquire)
    }

    pub fn set_cached(&self) {
        self.mark(&self.cached, CACHED);
    }

    pub fn is_cached(&self) -> bool {
        self.cached.load(Ordering::Acquire)
    }

    pub fn set_paged(&self) {
        self.mark(&self.paged, PAGED);
    }

    pub fn is_paged(&self) -> bool {
        self.paged.load(Ordering::Acquire)
    }

    pub fn doubt(&self) {
        self.mark(&self.in_doubt, IN_DOUBT);
    }

    pub fn is_in_doubt(&self) -> bool {
        self.in_doubt.load(Ordering::Acquire)
    }

    pub fn used(&self) {
        if self.is_in_doubt() {
            self.in_doubt.store(false, Ordering::Release);
            self.note.update(|state| state & !IN_DOUBT);
        }
    }

    pub fn lose_lock(&self) {
        self.mark(&self.lost_lock, LOST_LOCK);
    }

    pub fn detach(&self) {
        self.is_detached.store(true, Ordering::Release);
        self.lose_lock();
    }

    pub fn is_detached(&self) -> bool {
        self.is_detached.load(Ordering::Acquire)
    }

    /// [`Self::check`], if the file's last error stands for writes of another mount.
    pub fn check_foreign_loss(&self) -> Result<()> {
        let is_foreign = self.inode.state.lock().errors.is_foreign();
        if is_foreign { self.check() } else { Ok(()) }
    }

    pub fn check_lock(&self) -> Result<()> {
        if self.lost_lock.load(Ordering::Acquire) { Err(Error::Io) } else { Ok(()) }
    }

    pub fn lose(&self) {
        self.mark(&self.lost, LOST);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::InodeId;
    use holdfast_objstore_proto::meta::Kind;

    #[test]
    fn a_handle_that_syncs_after_each_write_is_known_by_its_third() {
        let h = Handle::new(Arc::new(Inode::new(InodeId(1), Kind::File)), libc::O_RDWR);
        let mut seen = Vec::new();
        for sync in [true, true, true, false, true, true, true] {
            seen.push(h.writes());
            if sync {
                h.synced();
            }
        }
        assert_eq!(seen, [false, false, true, true, false, false, false]);
        assert!(h.writes(), "two in a row after the lapse");
    }
}
