//! The policy by which a thread waits for its disk calls, and the threads to which it gives work.
//!
//! A thread's owner sets both. A frontend holds an [`InHand`] for each request that it has not answered, and gives all of its threads one
//! [`Load`]. A request is therefore alone only if no other thread of its frontend has one. Real disks follow the resulting [`Policy`].
//! Threads without an owner, such as the simulator's, count their own requests and keep all work.

mod steps;
mod threads;

pub use steps::{STEP_BYTES, bulk_step, note_small_request};
pub use threads::{SPREAD_CORES_MIN, ThreadSet};

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll};
use tokio::runtime::Handle;

thread_local! {
    static LOAD: RefCell<Load> = RefCell::default();
    static BACKGROUND: Cell<bool> = const { Cell::new(false) };
    static BESIDE: Cell<bool> = const { Cell::new(false) };
    static DEDICATED: Cell<bool> = const { Cell::new(false) };
    static SETTLE: Cell<Option<Settle>> = const { Cell::new(None) };
    static SERVING: RefCell<Option<Handle>> = const { RefCell::new(None) };
    static MAINTENANCE: RefCell<Option<Handle>> = const { RefCell::new(None) };
}

/// How the running code may wait for a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// No request waits. Only short calls may block, so that the next request finds the thread free.
    Idle,
    /// One request waits, and nothing else needs the thread. It may poll for a completion, or block.
    Alone,
    /// Other requests need the thread. Every call goes through the ring.
    Busy,
}

pub fn policy() -> Policy {
    match LOAD.with_borrow(|load| load.0.requests.load(Ordering::Relaxed)) {
        _ if BACKGROUND.get() => Policy::Busy,
        0 => Policy::Idle,
        1 => Policy::Alone,
        _ => Policy::Busy,
    }
}

/// The unanswered requests of a set of threads.
#[derive(Clone, Default)]
pub struct Load(Arc<Frontend>);

#[derive(Default)]
struct Frontend {
    requests: AtomicU32,
    helpers: ThreadSet,
}

impl Load {
    /// Makes the calling runtime thread one of the set. The thread must outlive every mount that it serves, because it keeps the tasks
    /// that continue its requests.
    pub fn serve_here(self) {
        LOAD.set(self);
        SERVING.set(Some(Handle::current()));
    }

    /// The same for a thread that also takes the tasks of [`spawn_spread`].
    pub fn help_here(self) {
        self.0.helpers.extend([Handle::current()]);
        self.serve_here();
    }
}

/// One request that has been accepted and not yet answered.
pub struct InHand(Load);

impl InHand {
    #[expect(clippy::new_without_default, reason = "taking a request in hand is an act, not a default")]
    pub fn new() -> Self {
        let load = LOAD.with_borrow(Load::clone);
        load.0.requests.fetch_add(1, Ordering::Relaxed);
        Self(load)
    }
}

impl Drop for InHand {
    fn drop(&mut self) {
        self.0.0.requests.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Spawns a task that continues a request, such as read-ahead. A serving thread keeps it, and any other thread gives it to `home`.
pub fn spawn_nearby(home: &Handle, task: impl Future<Output = ()> + Send + 'static) {
    SERVING.with_borrow(|here| drop(here.as_ref().unwrap_or(home).spawn(task)));
}

/// Like [`spawn_nearby`], for a task that costs much more than a wake-up. With enough cores, an idle helper thread gets it.
pub fn spawn_spread(home: &Handle, task: impl Future<Output = ()> + Send + 'static) {
    match idle_helper() {
        Some(helper) => drop(helper.spawn(task)),
        None => spawn_nearby(home, task),
    }
}

/// The thread that [`spawn_spread`] would choose.
pub fn idle_helper() -> Option<Handle> {
    LOAD.with_borrow(|load| (1 + load.0.helpers.count() >= SPREAD_CORES_MIN).then(|| load.0.helpers.next()).flatten())
}

/// Components that are started on this thread from now on run their cleaning, packing and compaction on `runtime`.
pub fn maintain_on(runtime: Handle) {
    MAINTENANCE.set(Some(runtime));
}

/// See [`maintain_on`].
pub fn maintenance_runtime() -> Option<Handle> {
    MAINTENANCE.with_borrow(Clone::clone)
}

/// Declares that this thread uses one disk, and that nothing else waits for it. Its calls then need no detour through a kernel worker.
pub fn dedicate_thread() {
    DEDICATED.set(true);
}

/// See [`dedicate_thread`].
pub(crate) fn is_dedicated() -> bool {
    DEDICATED.get()
}

/// Submits the disk calls that were gathered on this thread and polls briefly. Returns whether one of them has ended.
pub type Settle = fn() -> bool;

/// Gives this thread a way to make calls side by side; without one they are made one after the other.
pub fn settle_with(settle: Settle) {
    SETTLE.set(Some(settle));
}

/// Whether disk calls made now are to be gathered for [`Settle`].
pub fn is_side_by_side() -> bool {
    BESIDE.get()
}

/// Sets a thread-local flag while `work` runs.
fn flagged<T>(flag: &'static std::thread::LocalKey<Cell<bool>>, work: impl FnOnce() -> T) -> T {
    struct Restore(&'static std::thread::LocalKey<Cell<bool>>, bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            self.0.set(self.1);
        }
    }
    let _restore = Restore(flag, flag.replace(true));
    work()
}

/// Runs `work` with its disk calls gathered, if its request is alone. All calls that it makes before it waits share one system call, and
/// the thread polls for their completions. A call that takes longer is awaited like any other, so a hung device never blocks the thread.
pub async fn side_by_side<F: Future>(work: F) -> F::Output {
    let mut work = pin!(work);
    poll_fn(|cx| {
        let Some(settle) = SETTLE.get().filter(|_| !is_side_by_side() && policy() == Policy::Alone) else { return work.as_mut().poll(cx) };
        loop {
            let polled = flagged(&BESIDE, || work.as_mut().poll(cx));
            if !settle() || polled.is_ready() {
                return polled;
            }
        }
    })
    .await
}

/// Runs `work` under [`Policy::Busy`].
pub fn without_blocking<T>(work: impl FnOnce() -> T) -> T {
    flagged(&BACKGROUND, work)
}

/// Work that no client waits for. It is polled under [`Policy::Busy`], so the next request finds the thread free, however slow the device.
pub fn background<F: Future>(work: F) -> Background<F> {
    Background(Box::pin(work))
}

/// See [`background`].
pub struct Background<F>(Pin<Box<F>>);

impl<F: Future> Future for Background<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        without_blocking(|| self.0.as_mut().poll(cx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn background_work_counts_as_busy_only_while_it_is_polled() {
        let seen = background(async { (policy(), tokio::task::yield_now().await, policy()) }).await;
        assert_eq!((seen.0, seen.2, policy()), (Policy::Busy, Policy::Busy, Policy::Idle));
    }

    #[tokio::test]
    async fn a_request_is_alone_only_if_no_other_thread_of_its_frontend_has_one() {
        let load = Load::default();
        load.clone().serve_here();
        let _own = InHand::new();
        assert_eq!(policy(), Policy::Alone);
        let on_thread = |load: Option<Load>| {
            let request = async move {
                load.into_iter().for_each(Load::serve_here);
                InHand::new()
            };
            std::thread::spawn(|| crate::real::runtime::block_on(request).unwrap()).join().unwrap()
        };
        let _of_another_frontend = on_thread(None);
        assert_eq!(policy(), Policy::Alone);
        let second = on_thread(Some(load));
        assert_eq!(policy(), Policy::Busy);
        drop(second);
        assert_eq!(policy(), Policy::Alone);
    }
}
