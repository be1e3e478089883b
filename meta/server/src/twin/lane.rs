//! A thread that makes the calls of one device, one after the other.
//!
//! What always holds: whoever asks may stop waiting; the call goes on, and holds up nobody but those behind it here.

use holdfast_objstore_base::disk::{DiskError, Result};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

type Job = Box<dyn FnOnce() + Send>;

/// Its thread ends with it, once the call in hand is answered.
pub(super) struct Lane(Mutex<mpsc::Sender<Job>>);

/// A call under way.
pub(super) struct Pending<T>(mpsc::Receiver<Result<T>>);

/// A device that has not answered.
pub(super) fn silent(path: &Path) -> DiskError {
    DiskError::Io { call: "wait for", path: path.to_owned(), errno: libc::ETIMEDOUT }
}

pub(super) fn is_silent(e: &DiskError) -> bool {
    matches!(e, DiskError::Io { errno: libc::ETIMEDOUT, .. })
}

impl Lane {
    pub fn new() -> std::io::Result<Lane> {
        Self::with_threads(1)
    }

    /// Up to `threads` calls run at once, in any order.
    pub fn with_threads(threads: usize) -> std::io::Result<Lane> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..threads {
            let queue = queue.clone();
            let next = move || queue.lock().recv().ok();
            std::thread::Builder::new().name("state-dev".into()).spawn(move || std::iter::from_fn(next).for_each(|job| job()))?;
        }
        Ok(Lane(Mutex::new(jobs)))
    }

    pub fn call<T: Send + 'static>(&self, call: impl FnOnce() -> Result<T> + Send + 'static) -> Pending<T> {
        let (tell, told) = mpsc::sync_channel(1);
        // Nobody may wait any more. A thread that is gone is told by the receiver.
        let _ = self.0.lock().send(Box::new(move || drop(tell.send(call()))));
        Pending(told)
    }
}

impl<T> Pending<T> {
    /// The answer, or an error of `path` when there is none within `max`. Blocks.
    pub fn wait(self, path: &Path, max: Option<Duration>) -> Result<T> {
        match max {
            Some(max) => self.0.recv_timeout(max).unwrap_or_else(|_| Err(silent(path))),
            None => self.0.recv().unwrap_or_else(|_| Err(silent(path))),
        }
    }
}
