//! A named thread that runs the tasks of one role.

use anyhow::Context;
use holdfast_objstore_base::exec::{Load, SPREAD_CORES_MIN};
use holdfast_objstore_base::real;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The size of a set of threads that is only worth its hand-offs on a machine with several cores.
pub fn spare_cores() -> usize {
    Some(real::runtime::cores()).filter(|cores| *cores >= SPREAD_CORES_MIN).map_or(0, |cores| cores / 2)
}

/// The thread and its tasks end when this is dropped.
pub struct Thread {
    pub handle: Handle,
    stop: oneshot::Sender<()>,
    thread: std::thread::JoinHandle<std::io::Result<()>>,
}

impl Thread {
    pub async fn start(name: &str) -> anyhow::Result<Thread> {
        let ((stop, stopped), (send_handle, handle)) = (oneshot::channel(), oneshot::channel());
        let thread = real::runtime::spawn_thread(name, move || async move {
            let _ = send_handle.send(Handle::current());
            let _ = stopped.await;
        })?;
        Ok(Thread { handle: handle.await.with_context(|| format!("the {name} thread did not start"))?, stop, thread })
    }

    /// A thread that serves mounts, as one of those that share `load`.
    pub async fn serving(name: &str, load: Load) -> anyhow::Result<Thread> {
        let thread = Self::start(name).await?;
        thread.handle.spawn(async { load.help_here() }).await?;
        Ok(thread)
    }

    /// Also waits until the tasks are dropped and their disk calls have ended.
    pub async fn stop(self) {
        drop(self.stop);
        real::runtime::part(self.thread).await;
    }
}

/// The threads that help the data thread to serve the mounts of a process. They start on demand and end with this.
#[derive(Default)]
pub struct Helpers {
    /// The data thread shares it.
    pub load: Load,
    threads: tokio::sync::Mutex<Vec<Thread>>,
}

impl Helpers {
    pub async fn first(&self, count: usize) -> anyhow::Result<Vec<Handle>> {
        let mut threads = self.threads.lock().await;
        while threads.len() < count {
            let name = format!("data-{}", threads.len() + 2);
            threads.push(Thread::serving(&name, self.load.clone()).await?);
        }
        Ok(threads[..count].iter().map(|thread| thread.handle.clone()).collect())
    }
}
