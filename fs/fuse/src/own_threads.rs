//! Threads that make system calls on the process's own mount.
//!
//! Each has a descriptor table of its own. A thread that waits for a FUSE reply cannot be killed, and with the shared table it
//! would keep /dev/fuse open after the death of the process, and so wait for ever.
//! Waking a task writes to a descriptor of the shared table, so one further thread reports the results.

use holdfast_objstore_base::BoxFuture;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use tokio::sync::oneshot;

/// Starting a thread costs several times as much as its usual work. Further threads end after one job.
const IDLE_MAX: usize = 4;

type Report = Box<dyn FnOnce() + Send>;
/// Its argument says whether the thread has its own table.
type Job = Box<dyn FnOnce(bool) -> Report + Send>;

/// The threads end when all clones are dropped.
#[derive(Clone, Default)]
pub(crate) struct OwnThreads(Arc<Mutex<Idle>>);

#[derive(Default)]
struct Idle {
    workers: Vec<Sender<Job>>,
    reporter: Option<Sender<Report>>,
}

pub(crate) enum Failure {
    NoThread,
    /// The kernel is older than Linux 5.9.
    NoTable,
}

pub(crate) fn builder() -> std::thread::Builder {
    std::thread::Builder::new().name("fuse-refresh".into())
}

/// Only a new thread may call it.
pub(crate) fn unshare_descriptors() -> bool {
    // SAFETY: this closes descriptors only in a new table of the calling thread, which owns none and uses no other thread's.
    unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) == 0 }
}

impl OwnThreads {
    /// `work` must not log or wake a task. It never waits for other work.
    pub fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> BoxFuture<'static, Result<T, Failure>> {
        let (sender, receiver) = oneshot::channel();
        match self.worker() {
            Ok(worker) => {
                let threads = self.clone();
                let returned = worker.clone();
                let _ = worker.send(Box::new(move |has_table| {
                    let result = if has_table { Ok(work()) } else { Err(Failure::NoTable) };
                    let mut idle = threads.0.lock();
                    if idle.workers.len() < IDLE_MAX {
                        idle.workers.push(returned);
                    }
                    Box::new(move || _ = sender.send(result))
                }));
            }
            Err(error) => tracing::warn!(%error, "cannot start a thread to ask the kernel for attributes"),
        }
        Box::pin(async move { receiver.await.unwrap_or(Err(Failure::NoThread)) })
    }

    fn worker(&self) -> io::Result<Sender<Job>> {
        let mut idle = self.0.lock();
        if let Some(worker) = idle.workers.pop() {
            return Ok(worker);
        }
        let reporter = match idle.reporter.clone() {
            Some(reporter) => reporter,
            None => {
                let (reporter, reports) = mpsc::channel::<Report>();
                builder().spawn(move || reports.into_iter().for_each(|report| report()))?;
                idle.reporter.insert(reporter).clone()
            }
        };
        let (worker, jobs) = mpsc::channel::<Job>();
        builder().spawn(move || {
            let has_table = unshare_descriptors();
            jobs.into_iter().for_each(|job| _ = reporter.send(job(has_table)));
        })?;
        Ok(worker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_thread_is_used_again_and_blocked_work_delays_no_other() {
        let threads = OwnThreads::default();
        let thread = || threads.run(|| std::thread::current().id());
        let first = thread().await.ok();
        assert!(first.is_some() && thread().await.ok() == first);
        let (release, released) = mpsc::channel::<()>();
        let blocked = threads.run(move || released.recv().is_err());
        assert_ne!(thread().await.ok(), first);
        drop(release);
        assert_eq!(blocked.await.ok(), Some(true));
    }
}
