//! Cuts a thread's bulk work into steps while the thread also serves small requests.
//!
//! tokio looks for I/O only after every ready task has run. If each bulk task merely yielded, a small request would wait for one step of
//! each of them, at every hop. Here a task yields once for each task that waits ahead of it, so about one step runs between two looks.
//! No task waits for another, so one that is never polled again holds up nobody.

use std::cell::Cell;
use std::sync::Arc;
use tokio::runtime::{Handle, Id};

/// Copying, coding or decrypting this much takes about 0.2 ms.
pub const STEP_BYTES: usize = 256 << 10;
/// The steps that follow a small request. A lone stream then runs uncut again, which keeps its data in the processor's cache.
const STEPS_AFTER_SMALL: u32 = 1024;
/// Bounds the polls that one step costs.
const YIELDS_MAX: usize = 24;

thread_local! {
    /// The steps that are left. They belong to one runtime, so that a simulation does not depend on the one before it.
    static LEFT: Cell<Option<(Id, u32)>> = const { Cell::new(None) };
    /// Each waiting task holds a reference.
    static WAITING: Arc<()> = Arc::default();
}

fn runtime() -> Option<Id> {
    Handle::try_current().ok().map(|runtime| runtime.id())
}

/// The calling thread serves a request whose latency matters.
pub fn note_small_request() {
    LEFT.set(runtime().map(|runtime| (runtime, STEPS_AFTER_SMALL)));
}

/// Call it before about [`STEP_BYTES`] of bulk work. It returns at once, unless the thread has lately served a small request.
pub async fn bulk_step() {
    let Some((owner, left @ 1..)) = LEFT.get().filter(|(owner, _)| Some(*owner) == runtime()) else { return };
    LEFT.set(Some((owner, left - 1)));

    let place = WAITING.with(Arc::clone);
    let waiting = Arc::strong_count(&place) - 1;
    for _ in 0..waiting.min(YIELDS_MAX) {
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    #[tokio::test]
    async fn work_is_cut_only_for_a_while_after_a_small_request() {
        let cuts = || (0..2 * STEPS_AFTER_SMALL).filter(|_| bulk_step().now_or_never().is_none()).count();
        assert_eq!(cuts(), 0);

        note_small_request();
        assert_eq!(cuts(), STEPS_AFTER_SMALL as usize);
    }

    #[tokio::test]
    async fn few_steps_run_between_two_looks_for_io_and_a_forgotten_step_stops_none() {
        note_small_request();
        let mut forgotten = Box::pin(bulk_step());
        assert!((&mut forgotten).now_or_never().is_none());

        let steps = Arc::new(AtomicUsize::new(0));
        for _ in 0..16 {
            let steps = steps.clone();
            tokio::spawn(async move {
                loop {
                    bulk_step().await;
                    steps.fetch_add(1, Relaxed);
                }
            });
        }

        while steps.load(Relaxed) < 200 {
            let before = steps.load(Relaxed);
            tokio::task::yield_now().await;
            assert!(steps.load(Relaxed) - before <= 2);
        }
    }
}
