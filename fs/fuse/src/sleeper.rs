//! Shows whether a notification sleeps in the kernel. That tells a locked page from a thread that is only slow.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

/// A notification that no thread has taken by then is queued behind others that all sleep.
const QUEUED_MAX: Duration = Duration::from_secs(5);

/// Clones observe the same notification.
#[derive(Clone)]
pub struct Sleeper {
    /// The thread that is writing it, or 0.
    thread: Arc<AtomicI32>,
    queued_at: Instant,
}

impl Default for Sleeper {
    fn default() -> Self {
        Self { thread: Arc::default(), queued_at: Instant::now() }
    }
}

impl Sleeper {
    pub(crate) fn during<T>(&self, call: impl FnOnce() -> T) -> T {
        self.thread.store(nix::unistd::gettid().as_raw(), Ordering::SeqCst);
        let result = call();
        self.thread.store(0, Ordering::SeqCst);
        result
    }

    /// Whether the thread is in an uninterruptible sleep. True also if `/proc` does not show it.
    pub fn is_asleep(&self) -> bool {
        let thread = self.thread.load(Ordering::SeqCst);
        if thread == 0 {
            return self.queued_at.elapsed() > QUEUED_MAX;
        }
        let Ok(stat) = std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")) else { return true };
        stat.rsplit_once(") ").is_none_or(|(_, fields)| fields.starts_with('D'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_queued_nor_a_running_notification_is_asleep() {
        let sleeper = Sleeper { queued_at: Instant::now() + Duration::from_secs(3600), ..Sleeper::default() };
        assert!(!sleeper.is_asleep());
        assert!(!sleeper.during(|| sleeper.is_asleep()));
    }
}
