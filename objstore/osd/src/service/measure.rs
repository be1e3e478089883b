//! Lends free space to a measurement of the disk, and keeps the figures.
//!
//! The scratch space is at most a quarter of what ordinary writes may still use, so it never comes from the reserve.
//! The measurement ends early if clients use up most of the rest.

use super::Osd;
use crate::log::{Allocation, Log};
use crate::speed::{self, Error, NodeTimes, Scratch, Speeds, Steps};
use holdfast_objstore_base::clock::WallNs;
use holdfast_objstore_base::exec;
use holdfast_objstore_base::units::{GIB, MIB};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

/// More than the cache of a drive.
const SCRATCH_BYTES_MAX: u64 = GIB;
/// Short steps get less, because only the fastest disks would write more in that time.
const SCRATCH_BYTES_PER_STEP_MS: u64 = MIB / 2;
/// One place for each request of a stream.
const SCRATCH_BYTES_MIN: u64 = 8 * MIB;

pub(super) struct Measurements {
    last: Mutex<Option<Speeds>>,
    turn: Semaphore,
    is_interrupted: AtomicBool,
}

impl Measurements {
    /// Loads the last figures, and frees the scratch space of a process that was killed. Blocks.
    pub fn open(log: &Log) -> Measurements {
        let (disk, dir) = log.place();
        if let Err(error) = Scratch::remove(disk, dir) {
            tracing::warn!("the scratch space of an interrupted measurement stays in use until the next startup: {error}");
        }

        let stored = disk.read_small(&dir.join(speed::FILE)).ok().flatten();
        let last = Mutex::new(stored.and_then(|bytes| Speeds::decode(&bytes).ok()));
        Measurements { last, turn: Semaphore::new(1), is_interrupted: AtomicBool::new(false) }
    }

    /// Ends a running measurement, which would delay the closing of the log.
    pub fn interrupt(&self) {
        self.is_interrupted.store(true, Ordering::Relaxed);
    }
}

impl Osd {
    /// The figures of the last measurement, which may have preceded this startup.
    pub fn speeds(&self) -> Option<Speeds> {
        *self.0.measurements.last.lock()
    }

    /// Saturates the disk in six steps of `step_time`, and stores the figures with `node` and the date `now`.
    ///
    /// It blocks between its requests, so it needs a thread of its own. If it is dropped, a block device keeps the scratch space
    /// until the next startup.
    pub async fn measure(&self, step_time: Duration, node: NodeTimes, now: WallNs) -> Result<Speeds, Error> {
        let (log, measurements) = (&self.0.log, &self.0.measurements);
        let _turn = measurements.turn.try_acquire().map_err(|_| Error::Busy)?;
        measurements.is_interrupted.store(false, Ordering::Relaxed);
        let _open = log.keep_open().map_err(|_| Error::Stopped)?;

        let (disk, dir) = log.place();
        let free = log.space().free.min(disk.space(dir)?.free);
        let wanted = (step_time.as_millis() as u64 * SCRATCH_BYTES_PER_STEP_MS).clamp(SCRATCH_BYTES_MIN, SCRATCH_BYTES_MAX);
        let bytes = wanted.min(free / 4) / MIB * MIB;
        if bytes < SCRATCH_BYTES_MIN {
            return Err(Error::NoSpace);
        }

        let check = || {
            if measurements.is_interrupted.load(Ordering::Relaxed) || self.0.failure().is_some() {
                return Err(Error::Stopped);
            }
            if log.space().free < 2 * bytes { Err(Error::NoSpace) } else { Ok(()) }
        };
        let scratch = Scratch::create(disk, dir, bytes, matches!(self.0.config.allocation, Allocation::Whole))?;
        let measured = exec::background(Steps::new(&scratch, step_time, &check).run()).await;
        let released = scratch.release();
        let speeds = Speeds { measured_ns: now, node, ..measured? };
        released?;

        disk.write_small(&dir.join(speed::FILE), &speeds.encode(), 0o644)?;
        *measurements.last.lock() = Some(speeds);
        Ok(speeds)
    }

    /// Whether it uses the I/O settings for hard disks.
    pub fn is_hard_disk(&self) -> bool {
        self.0.kind.is_hard_disk()
    }
}
