//! The scheduler calls. A thread id of 0 is the calling thread. `nix` has no calls for the scheduling class.

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::{Pid, gettid};
use std::os::unix::fs::MetadataExt;

const PARAMETERS: libc::sched_param = libc::sched_param { sched_priority: 0 };

/// The cores that a thread of the normal class may use.
#[derive(Clone, Copy)]
pub(super) struct Placement(CpuSet);

fn class_of(thread: i32) -> i32 {
    // SAFETY: the call has no pointer.
    unsafe { libc::sched_getscheduler(thread) }
}

fn set_class(thread: i32, class: i32) -> bool {
    // SAFETY: the parameters are valid for the call.
    unsafe { libc::sched_setscheduler(thread, class, &PARAMETERS) == 0 }
}

fn set_cores(thread: i32, cores: &CpuSet) -> bool {
    sched_setaffinity(Pid::from_raw(thread), cores).is_ok()
}

impl Placement {
    pub fn own() -> Option<Self> {
        Self::of(0)
    }

    /// `None` if an administrator has given the thread another class.
    pub fn of(thread: i32) -> Option<Self> {
        let cores = sched_getaffinity(Pid::from_raw(thread)).ok()?;
        (class_of(thread) == libc::SCHED_OTHER).then_some(Self(cores))
    }

    /// Whether `cpu` is one of several cores.
    pub fn has_choice_of(&self, cpu: u32) -> bool {
        let mut others = self.0;
        self.0.is_set(cpu as usize) == Ok(true) && others.unset(cpu as usize).is_ok() && others != CpuSet::new()
    }

    /// Keeps the calling thread off `cpu`, which has passed [`Self::has_choice_of`].
    pub fn avoid(&self, cpu: u32) {
        let mut cores = self.0;
        if cores.unset(cpu as usize).is_ok() {
            set_cores(0, &cores);
        }
    }

    /// The cores come first, so that [`Self::restore_offspring`] finds every thread that has inherited one core.
    pub fn restore(&self, thread: i32) {
        set_cores(thread, &self.0);
        set_class(thread, libc::SCHED_OTHER);
    }

    /// Restores the threads that `visitor` has started during a visit. They inherit its class and core, as do io_uring's workers.
    pub fn restore_offspring(&self, visitor: i32) {
        let entries = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
        let threads = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        threads.filter(|thread| *thread != visitor && class_of(*thread) == libc::SCHED_IDLE).for_each(|thread| self.restore(thread));
    }
}

/// `cpu` has passed [`Placement::has_choice_of`].
pub(super) fn share_core(cpu: u32) {
    let mut cores = CpuSet::new();
    if cores.set(cpu as usize).is_ok() && set_cores(0, &cores) {
        set_class(0, libc::SCHED_IDLE);
    }
}

/// Tries it on a thread that ends at once.
pub(super) fn may_leave_idle_class() -> bool {
    let probe = std::thread::Builder::new().spawn(|| set_class(0, libc::SCHED_IDLE) && set_class(0, libc::SCHED_OTHER));
    probe.is_ok_and(|probe| probe.join().unwrap_or(false))
}

pub(super) fn own_thread() -> i32 {
    gettid().as_raw()
}

/// A number that changes with the number of this process's threads.
pub(super) fn thread_count() -> Option<u64> {
    Some(std::fs::metadata("/proc/self/task").ok()?.nlink())
}

/// The core on which `thread` last ran: field 39 of proc_pid_stat(5). It blocks while the thread executes a new program.
pub(super) fn core_of(thread: u32) -> Option<u32> {
    let stat = std::fs::read(format!("/proc/{thread}/task/{thread}/stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(39 - 3)?.parse().ok()
}
