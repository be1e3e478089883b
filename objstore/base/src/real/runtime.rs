//! Current-thread runtimes with a ring: what data threads and connection threads are made of.
//!
//! What always holds: everything the future spawns runs on that one thread; the ring is drained before `block_on` returns. A device that hangs
//! keeps a thread for as long: [`part`] leaves it behind.

use super::{pool, ring};
use std::io;
use std::pin::{Pin, pin};
use std::sync::OnceLock;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long a thread whose work is over may take to get back what it has in the kernel.
const PARTING: Duration = Duration::from_secs(5);
/// Each thread has its own connections, so more threads need `--threads`.
const CORES_DEFAULT_MAX: usize = 32;

/// Runs `future` to its end on this thread, in a runtime of its own with a ring. Without io_uring it runs too, and says so.
pub fn block_on<F: Future>(future: F) -> io::Result<F::Output> {
    let mut output = None;
    run_to_end(pin!(async { output = Some(future.await) }))?;
    Ok(output.expect("the future has ended"))
}

/// Not generic, so that the scheduler is compiled once, and optimised.
fn run_to_end(future: Pin<&mut dyn Future<Output = ()>>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let work = async move {
        if let Err(e) = ring::install() {
            tracing::info!(error = %e, "io_uring is unavailable; disk I/O uses worker threads");
        }
        future.await
    };
    pool::scope(move || runtime.block_on(work));
    Ok(())
}

static CORES: OnceLock<usize> = OnceLock::new();

/// Applies `--threads`. Call it before any thread starts.
pub fn assume_cores(count: usize) {
    CORES.get_or_init(|| count.max(1));
}

/// The number of cores by which the process sizes its sets of threads and its windows.
pub fn cores() -> usize {
    *CORES.get_or_init(|| std::thread::available_parallelism().map_or(1, usize::from).min(CORES_DEFAULT_MAX))
}

/// The cores beside the one that the calling thread needs.
pub fn other_cores() -> usize {
    cores() - 1
}

/// The I/O engine of the calling runtime thread: `io_uring` or `threads`.
pub fn io_engine() -> &'static str {
    if ring::current().is_some() { "io_uring" } else { "threads" }
}

/// Starts a named thread (at most 15 bytes of the name are shown by the system) that runs the future `make` returns, as [`block_on`] does.
pub fn spawn_thread<F, Fut>(name: &str, make: F) -> io::Result<JoinHandle<io::Result<Fut::Output>>>
where
    F: FnOnce() -> Fut + Send + 'static,
    Fut: Future + 'static,
    Fut::Output: Send + 'static,
{
    std::thread::Builder::new().name(name.to_string()).spawn(move || block_on(make()))
}

/// Waits for the end of a thread whose future is over. `None`: it still waits for a device, and is left behind.
pub async fn part<T>(thread: JoinHandle<T>) -> Option<std::thread::Result<T>> {
    let end = Instant::now() + PARTING;
    while !thread.is_finished() {
        if Instant::now() > end {
            tracing::warn!("{} still waits for a device that hangs, and is left behind", thread.thread().name().unwrap_or("a thread"));
            return None;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Some(thread.join())
}
