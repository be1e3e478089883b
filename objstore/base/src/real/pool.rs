//! Worker threads that make disk calls where io_uring is unavailable, as under Docker's default seccomp profile.
//!
//! Each device has its own queue and workers, so a hung device blocks neither the runtime's thread nor another device.
//! A job owns its buffers and runs to its end even if its future is dropped.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Concurrent calls per device.
const WORKERS_MAX: usize = 32;
/// A worker exits after this long without a job.
const WORKER_IDLE: Duration = Duration::from_secs(10);

thread_local! {
    static POOL: RefCell<Option<Arc<Pool>>> = const { RefCell::new(None) };
}

/// The workers of one runtime thread. They start on demand.
#[derive(Default)]
pub(super) struct Pool {
    devices: Mutex<HashMap<u64, Arc<Device>>>,
    outstanding: Mutex<usize>,
    drained: Condvar,
}

#[derive(Default)]
struct Device {
    queue: Mutex<Queue>,
    arrived: Condvar,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Box<dyn FnOnce() + Send>>,
    workers: usize,
}

/// Runs `work` with a pool installed on this thread, then waits for the pool's remaining jobs.
pub(super) fn scope<T>(work: impl FnOnce() -> T) -> T {
    let pool = Arc::new(Pool::default());
    let outer = POOL.replace(Some(pool.clone()));
    let result = work();
    POOL.set(outer);
    pool.drained.wait_while(&mut pool.outstanding.lock(), |jobs| *jobs > 0);
    result
}

pub(super) fn current() -> Option<Arc<Pool>> {
    POOL.with_borrow(Clone::clone)
}

impl Pool {
    pub fn idle(&self) -> bool {
        *self.outstanding.lock() == 0
    }

    /// Queues `call` at once. The future only waits for its result.
    pub fn run<T, F>(self: Arc<Self>, device: u64, call: F) -> impl Future<Output = T>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        let device = self.devices.lock().entry(device).or_default().clone();
        *self.outstanding.lock() += 1;
        device.submit(Box::new(move || {
            let value = call();
            *self.outstanding.lock() -= 1;
            self.drained.notify_all();
            drop(sender.send(value));
        }));
        async { result.await.expect("every queued job runs") }
    }
}

impl Device {
    fn submit(self: Arc<Self>, job: Box<dyn FnOnce() + Send>) {
        let mut queue = self.queue.lock();
        if !self.arrived.notify_one() && queue.workers < WORKERS_MAX {
            let device = self.clone();
            match std::thread::Builder::new().name("disk".into()).spawn(move || device.work()) {
                Ok(_) => queue.workers += 1,
                // At the process's thread limit, blocking is better than failing the call.
                Err(_) if queue.workers == 0 => return MutexGuard::unlocked(&mut queue, job),
                Err(_) => {}
            }
        }
        queue.jobs.push_back(job);
    }

    fn work(&self) {
        let mut queue = self.queue.lock();
        loop {
            if let Some(job) = queue.jobs.pop_front() {
                MutexGuard::unlocked(&mut queue, job);
            } else if self.arrived.wait_for(&mut queue, WORKER_IDLE).timed_out() && queue.jobs.is_empty() {
                queue.workers -= 1;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn a_hung_device_blocks_no_other_and_abandoned_jobs_still_run() {
        let (gate, done) = (Arc::new(Mutex::new(())), Arc::new(AtomicUsize::new(0)));
        scope(|| {
            let _hung = gate.lock();
            for _ in 0..2 * WORKERS_MAX {
                let (gate, done) = (gate.clone(), done.clone());
                drop(current().unwrap().run(1, move || {
                    let _passed = gate.lock();
                    done.fetch_add(1, Ordering::Relaxed);
                }));
            }
            assert_eq!(futures::executor::block_on(current().unwrap().run(2, || 7)), 7);
            assert_eq!(done.load(Ordering::Relaxed), 0);
        });
        assert_eq!(done.load(Ordering::Relaxed), 2 * WORKERS_MAX);
    }
}
