//! How much work this thread has in hand, which decides between a blocking call and the ring.
//!
//! At depth one a blocking disk call beats a ring round trip by 5–30 %; with more in hand the ring wins. The binding
//! (or the HTTP server) holds an [`InHand`] per request it has accepted and not yet answered; `real` disks look at
//! [`in_hand`] to choose. A count per thread, because a disk future completes on the thread that submitted it.
//! A lone small transfer on a fast device is the exception: polling a ring for it beats sleeping.
//! A lone request that has several calls to make makes them [`side_by_side`]: they take as long as the slowest, and one system call.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

thread_local! {
    static IN_HAND: Cell<u32> = const { Cell::new(0) };
    static BESIDE: Cell<bool> = const { Cell::new(false) };
    static SETTLE: Cell<Option<Settle>> = const { Cell::new(None) };
}

/// Hands over the disk calls that were gathered on this thread and blocks until they have ended; whether there were any.
pub type Settle = fn() -> bool;

/// Gives this thread a way to make calls side by side; without one they are made one after the other.
pub fn settle_with(settle: Settle) {
    SETTLE.set(Some(settle));
}

/// Whether disk calls made now are to be gathered for [`Settle`].
pub fn is_side_by_side() -> bool {
    BESIDE.get()
}

/// Runs `work` with its disk calls gathered: all that it makes before it waits go to their devices at once, and this thread waits for them in
/// place. Only while it is for the one request in hand: with more of them, or none (background work), the thread stays free. For devices that
/// cannot be told apart: one that hangs holds up the thread.
pub async fn side_by_side<F: Future>(work: F) -> F::Output {
    struct Gathering;
    impl Drop for Gathering {
        fn drop(&mut self) {
            BESIDE.set(false);
        }
    }
    let Some(settle) = SETTLE.get().filter(|_| in_hand() == 1) else { return work.await };
    let mut work = pin!(work);
    poll_fn(|cx| {
        loop {
            BESIDE.set(true);
            let gathering = Gathering;
            let polled = work.as_mut().poll(cx);
            drop(gathering);
            if !settle() || polled.is_ready() {
                return polled;
            }
        }
    })
    .await
}

/// One request this thread has accepted and not yet answered. It must be dropped on the thread that made it.
pub struct InHand(std::marker::PhantomData<*const ()>);

impl InHand {
    #[expect(clippy::new_without_default, reason = "taking a request in hand is an act, not a default")]
    pub fn new() -> Self {
        IN_HAND.with(|c| c.set(c.get() + 1));
        Self(std::marker::PhantomData)
    }
}

impl Drop for InHand {
    fn drop(&mut self) {
        IN_HAND.with(|c| c.set(c.get().saturating_sub(1)));
    }
}

// SAFETY: a current-thread runtime polls and drops its tasks on one thread; the marker only guards against sharing.
unsafe impl Send for InHand {}

/// Requests in hand on this thread.
pub fn in_hand() -> u32 {
    IN_HAND.with(Cell::get)
}

/// Work that no client waits for: while it is polled this thread counts as busy, so its disk calls go through the ring and the
/// next request finds the thread free, however small the call or sick the device.
pub fn background<F: Future>(work: F) -> Background<F> {
    Background(Box::pin(work))
}

/// See [`background`].
pub struct Background<F>(Pin<Box<F>>);

impl<F: Future> Future for Background<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let _busy = (InHand::new(), InHand::new());
        self.0.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn background_work_counts_as_busy_only_while_it_is_polled() {
        let seen = background(async { (in_hand(), tokio::task::yield_now().await, in_hand()) }).await;
        assert_eq!((seen.0, seen.2, in_hand()), (2, 2, 0));
    }
}
