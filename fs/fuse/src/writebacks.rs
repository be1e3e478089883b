//! Completes an invalidation on kernels that write back copies of their pages.
//!
//! Such a kernel marks a page as clean once its WRITE is queued. An invalidation then drops the page without waiting for that request.
//! A recall would give up the delegation before the stores had arrived, and another mount would read or overwrite the old page.

use crate::filesystem::KernelInfo;
use crate::op::{NodeId, Op};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Linux 6.16 removed the copies without a flag. Every kernel with this protocol version is newer.
const MINOR_WITHOUT_COPIES: u32 = 45;
/// The wait is rare, so it polls instead of adding a signal to every reply.
const POLL: Duration = Duration::from_micros(500);
/// The requests that fill the kernel's slots may themselves be waiting for the recall. Without a limit, that would be a deadlock.
const HELD_BACK_MAX: Duration = Duration::from_secs(2);

/// The number of asynchronous requests beyond which the kernel may hold back others. It lowers the option for users other than root.
pub(crate) fn slots(max_background: u16) -> usize {
    let for_users = std::fs::read_to_string("/sys/module/fuse/parameters/max_user_bgreq").ok().and_then(|text| text.trim().parse().ok());
    usize::from(max_background).min(for_users.unwrap_or(usize::MAX))
}

/// A request that may count towards `max_background`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Background {
    Writeback(NodeId),
    Other,
}

impl Background {
    pub fn of(op: &Op) -> Option<Self> {
        match op {
            Op::Write(write) if write.cached => Some(Self::Writeback(write.ino)),
            Op::Read(_) | Op::Write(_) | Op::Release(_) | Op::Releasedir(_) => Some(Self::Other),
            _ => None,
        }
    }
}

/// The state of one file's write-back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Done,
    Unanswered,
    /// The kernel may have a request that the binding has not seen.
    Unknown,
}

impl Progress {
    /// `requests` must include all that were unanswered at a moment when the device was empty.
    pub fn of(node: NodeId, requests: &[Background], slots: usize) -> Self {
        if requests.contains(&Background::Writeback(node)) {
            Self::Unanswered
        } else if requests.len() < slots {
            Self::Done
        } else {
            Self::Unknown
        }
    }
}

/// What a binding knows about its requests. The calls can block.
pub(crate) trait Requests: Send + Sync {
    fn progress(&self, node: NodeId) -> Progress;

    /// A check that is cheap enough for every invalidation.
    fn is_unanswered(&self, node: NodeId) -> bool {
        self.progress(node) == Progress::Unanswered
    }
}

/// The default waits for nothing. A serving thread must not wait.
#[derive(Clone, Default)]
pub(crate) struct Writebacks(Option<Arc<dyn Requests>>);

impl Writebacks {
    pub fn of(requests: impl Requests + 'static, kernel: &KernelInfo) -> Self {
        Self((kernel.minor < MINOR_WITHOUT_COPIES).then(|| Arc::new(requests) as _))
    }

    pub fn can_be_late(&self) -> bool {
        self.0.is_some()
    }

    /// Blocks until the filesystem has taken the pages of `node` that the kernel has sent.
    pub fn wait_for_sent(&self, node: NodeId) {
        while self.0.as_ref().is_some_and(|requests| requests.is_unanswered(node)) {
            std::thread::sleep(POLL);
        }
    }

    /// Also waits for the pages that the kernel holds back.
    pub fn wait_for_all(&self, node: NodeId) {
        let Some(requests) = &self.0 else { return };
        let started = Instant::now();
        while requests.progress(node) != Progress::Done {
            if started.elapsed() > HELD_BACK_MAX {
                tracing::warn!(node = node.0, "the mount is too busy to confirm the write-back of mapped pages; raise max_background");
                return self.wait_for_sent(node);
            }
            std::thread::sleep(POLL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Progress::{Done, Unanswered, Unknown};
    use super::*;
    use parking_lot::Mutex;

    const FILE: NodeId = NodeId(2);

    /// `Unknown` follows its last step.
    struct Script(Mutex<std::slice::Iter<'static, Progress>>);

    impl Requests for Script {
        fn progress(&self, _: NodeId) -> Progress {
            self.0.lock().next().copied().unwrap_or(Unknown)
        }
    }

    fn steps_left(steps: &'static [Progress], wait: fn(&Writebacks, NodeId)) -> usize {
        let script = Arc::new(Script(Mutex::new(steps.iter())));
        wait(&Writebacks(Some(script.clone())), FILE);
        script.0.lock().len()
    }

    #[test]
    fn only_a_free_slot_shows_that_nothing_is_held_back() {
        let others = [Background::Other, Background::Writeback(NodeId(3))];
        assert_eq!(Progress::of(FILE, &others, 3), Done);
        assert_eq!(Progress::of(FILE, &others, 2), Unknown);
        assert_eq!(Progress::of(NodeId(3), &others, 3), Unanswered);
    }

    #[test]
    fn a_recall_waits_through_full_slots_and_an_invalidation_does_not() {
        let steps = &[Unanswered, Unknown, Unanswered, Done, Done];
        assert_eq!(steps_left(steps, Writebacks::wait_for_sent), 3);
        assert_eq!(steps_left(steps, Writebacks::wait_for_all), 1);
    }

    #[test]
    fn slots_that_stay_full_do_not_block_a_recall_for_ever() {
        assert_eq!(steps_left(&[Unknown, Unknown], Writebacks::wait_for_all), 0);
    }
}
