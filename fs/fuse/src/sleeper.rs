//! Shows whether a notification sleeps in the kernel. That tells a locked page from a thread that is only slow.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

/// The thread that is writing one notification, or 0. Clones share it.
#[derive(Clone, Default)]
pub struct Sleeper(Arc<AtomicI32>);

impl Sleeper {
    pub(crate) fn during<T>(&self, call: impl FnOnce() -> T) -> T {
        self.0.store(nix::unistd::gettid().as_raw(), Ordering::SeqCst);
        let result = call();
        self.0.store(0, Ordering::SeqCst);
        result
    }

    /// Whether the thread is in an uninterruptible sleep. True also if `/proc` does not show it.
    pub fn is_asleep(&self) -> bool {
        let thread = self.0.load(Ordering::SeqCst);
        if thread == 0 {
            return false;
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
        let sleeper = Sleeper::default();
        assert!(!sleeper.is_asleep());
        assert!(!sleeper.during(|| sleeper.is_asleep()));
    }
}
