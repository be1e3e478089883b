//! A named thread that runs the tasks of one role.

use anyhow::Context;
use holdfast_objstore_base::{offload, real};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The thread and its tasks end when this is dropped.
pub struct Worker {
    pub handle: Handle,
    stop: oneshot::Sender<()>,
    thread: std::thread::JoinHandle<std::io::Result<()>>,
}

impl Worker {
    pub async fn start(name: &str) -> anyhow::Result<Worker> {
        Self::with_helpers(name, offload::other_cores()).await
    }

    /// A role that already has a thread per core needs no helpers.
    pub async fn with_helpers(name: &str, helpers: usize) -> anyhow::Result<Worker> {
        let ((stop, stopped), (send_handle, handle)) = (oneshot::channel(), oneshot::channel());
        let thread = real::runtime::spawn_thread(name, move || async move {
            offload::enable(helpers);
            let _ = send_handle.send(Handle::current());
            let _ = stopped.await;
        })?;
        Ok(Worker { handle: handle.await.with_context(|| format!("the {name} thread did not start"))?, stop, thread })
    }

    /// Also waits until the tasks are dropped and their disk calls have ended.
    pub async fn stop(self) {
        drop(self.stop);
        real::runtime::part(self.thread).await;
    }
}
