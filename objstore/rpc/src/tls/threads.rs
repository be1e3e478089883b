//! Threads that take connections with file data off the calling runtime, so that TLS, checksums and disk calls use every core.
//!
//! A connection stays on one thread together with the requests that it receives. Serving a request therefore needs no hand-off.

use holdfast_objstore_base::real;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The threads end when this is dropped.
pub(super) struct Threads {
    runtimes: Vec<(Handle, oneshot::Sender<()>)>,
    incoming: AtomicUsize,
}

impl Threads {
    pub async fn start(name: &str, count: usize) -> io::Result<Self> {
        let mut runtimes = Vec::with_capacity(count);
        for _ in 0..count {
            let ((stop, stopped), (report, runtime)) = (oneshot::channel(), oneshot::channel());
            real::runtime::spawn_thread(name, move || async move {
                let _ = report.send(Handle::current());
                let _ = stopped.await;
            })?;
            runtimes.push((runtime.await.map_err(|_| io::Error::other("a thread for connections did not start"))?, stop));
        }
        Ok(Self { runtimes, incoming: AtomicUsize::new(0) })
    }

    pub fn runtimes(&self) -> Vec<Handle> {
        self.runtimes.iter().map(|(runtime, _)| runtime.clone()).collect()
    }

    pub fn next(&self) -> Option<Handle> {
        let turn = self.incoming.fetch_add(1, Ordering::Relaxed).checked_rem(self.runtimes.len())?;
        Some(self.runtimes[turn].0.clone())
    }

    /// The thread for an accepted connection. `None`: it is the turn of the service's own thread.
    pub fn for_incoming(&self) -> Option<Handle> {
        let turn = self.incoming.fetch_add(1, Ordering::Relaxed) % (self.runtimes.len() + 1);
        self.runtimes.get(turn).map(|(runtime, _)| runtime.clone())
    }
}
