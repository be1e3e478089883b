//! Tells whether the link limits what a client sends to the OSDs: a socket has unsent bytes, and the sockets' threads have time to spare.

use holdfast_objstore_base::real::tcp::waits_for_link;
use parking_lot::Mutex;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Uplink(Mutex<Vec<Watched>>);

struct Watched {
    socket: Weak<OwnedFd>,
    thread: RuntimeMetrics,
    sampled_at: Instant,
    /// The thread's total at that time. It includes the time for which the thread was preempted.
    busy: Duration,
}

impl Watched {
    /// Whether the thread has slept for most of the time since the last sample.
    fn was_idle(&mut self, now: Instant) -> bool {
        let busy = self.thread.worker_total_busy_duration(0);
        let was_idle = 2 * busy.saturating_sub(self.busy) < now - self.sampled_at;
        (self.sampled_at, self.busy) = (now, busy);
        was_idle
    }
}

impl Uplink {
    /// Call it on the socket's thread. The socket stays open and watched until the result is dropped.
    pub fn watch(&self, socket: &impl AsFd) -> Option<Arc<OwnedFd>> {
        let (socket, thread) = (Arc::new(socket.as_fd().try_clone_to_owned().ok()?), Handle::current().metrics());
        let busy = thread.worker_total_busy_duration(0);

        let mut all = self.0.lock();
        all.retain(|watched| watched.socket.strong_count() > 0);
        all.push(Watched { socket: Arc::downgrade(&socket), thread, sampled_at: Instant::now(), busy });
        Some(socket)
    }

    pub fn is_full(&self) -> bool {
        let (mut all, now) = (self.0.lock(), Instant::now());
        let busy_threads = all.iter_mut().map(|watched| watched.was_idle(now)).filter(|was_idle| !was_idle).count();
        busy_threads == 0 && all.iter().filter_map(|watched| watched.socket.upgrade()).any(|socket| waits_for_link(&socket))
    }
}
