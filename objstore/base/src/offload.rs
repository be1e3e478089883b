//! Moves coding, checksums and copies of large buffers from a busy thread to other cores.
//!
//! A lone request stays on its thread, because the handover would only add latency. So does work for which no core is left.
//! Threads that never call [`enable`], such as the simulator's, do all work in place.

use crate::exec;
use std::cell::OnceCell;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Below this size, the work takes less time than waking a thread.
const BYTES_MIN: usize = 512 << 10;

thread_local! {
    static CORES: OnceCell<Arc<Semaphore>> = const { OnceCell::new() };
}

/// Lets this runtime thread keep up to `cores` other threads busy.
pub fn enable(cores: usize) {
    CORES.with(|slot| drop(slot.set(Arc::new(Semaphore::new(cores)))));
}

/// The cores beside the one that the calling thread needs.
pub fn other_cores() -> usize {
    std::thread::available_parallelism().map_or(0, |cores| cores.get() - 1)
}

fn spare_core(bytes: usize) -> Option<OwnedSemaphorePermit> {
    let is_worth_it = bytes >= BYTES_MIN && exec::in_hand() != 1;
    is_worth_it.then(|| CORES.with(|cores| cores.get()?.clone().try_acquire_owned().ok())).flatten()
}

/// Like [`run`], for work whose end nobody waits for.
pub fn start(bytes: usize, work: impl FnOnce() + Send + 'static) {
    let Some(core) = spare_core(bytes) else { return work() };
    drop(tokio::task::spawn_blocking(move || {
        let _core = core;
        work()
    }));
}

/// Runs `work`, which processes `bytes` and never blocks.
pub async fn run<T: Send + 'static>(bytes: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
    let Some(core) = spare_core(bytes) else { return work() };
    let task = tokio::task::spawn_blocking(move || {
        let _core = core;
        work()
    });
    match task.await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down and will drop this task.
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exec::InHand;
    use std::thread::current;

    #[tokio::test]
    async fn only_large_work_under_parallel_load_leaves_the_thread() {
        let moves = async |bytes| run(bytes, || current().id()).await != current().id();
        assert!(!moves(BYTES_MIN).await, "not enabled");
        enable(1);
        let _first = InHand::new();
        assert!(!moves(BYTES_MIN).await, "a lone request");
        let _second = InHand::new();
        assert!(!moves(BYTES_MIN - 1).await);
        assert!(moves(BYTES_MIN).await);

        let (release, released) = std::sync::mpsc::channel();
        let beside = async { release.send(moves(BYTES_MIN).await).unwrap() };
        let (moved, ()) = futures::future::join(run(BYTES_MIN, move || released.recv().unwrap()), beside).await;
        assert!(!moved, "the only spare core was busy");
    }
}
