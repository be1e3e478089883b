//! The id of the FUSE or S3 request that the running code works for. Calls to other hosts carry it.
//!
//! The id is a thread-local value, set while the request's future is polled. That allocates nothing. A `tracing` span with the id is
//! entered for the same time, but only if the log level includes `debug`.

use std::cell::Cell;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;
use std::pin::Pin;
use std::task::{Context, Poll};

thread_local! {
    static CURRENT: Cell<Option<RequestId>> = const { Cell::new(None) };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestId(NonZeroU64);

impl RequestId {
    pub const BITS: u32 = 48;

    /// From the low bits of `number`. Zero is no id.
    #[inline]
    pub fn new(number: u64) -> Option<Self> {
        NonZeroU64::new(number & ((1 << Self::BITS) - 1)).map(Self)
    }

    /// The inverse of [`Self::new`].
    #[inline]
    pub fn number(id: Option<Self>) -> u64 {
        id.map_or(0, |id| id.0.get())
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012X}", self.0)
    }
}

/// Turns the serial numbers of a frontend's requests into ids. A random start keeps those of different processes apart.
#[derive(Debug, Clone, Copy)]
pub struct RequestIds(u64);

impl RequestIds {
    pub fn random() -> Self {
        Self(RandomState::new().hash_one(0))
    }

    #[inline]
    pub fn of(self, serial: u64) -> Option<RequestId> {
        RequestId::new(self.0.wrapping_add(serial))
    }
}

#[inline]
pub fn current() -> Option<RequestId> {
    CURRENT.get()
}

/// Runs `work` for the request `id`.
#[inline]
pub fn within<T>(id: Option<RequestId>, work: impl FnOnce() -> T) -> T {
    struct Restore(Option<RequestId>);
    impl Drop for Restore {
        #[inline]
        fn drop(&mut self) {
            CURRENT.set(self.0);
        }
    }
    let entered = id.filter(|_| crate::latency::is_enabled());
    let previous = Restore(CURRENT.replace(entered));
    let _span = entered.filter(|_| entered != previous.0).map(|id| tracing::debug_span!("request", %id).entered());
    work()
}

/// Polls `work` for the request `id`.
pub fn scope<F: Future>(id: Option<RequestId>, work: F) -> Scope<F> {
    Scope { id, work }
}

/// Keeps the current request for a future that another task polls.
pub fn inherit<F: Future>(work: F) -> Scope<F> {
    scope(current(), work)
}

/// See [`scope`].
pub struct Scope<F> {
    id: Option<RequestId>,
    work: F,
}

impl<F: Future> Future for Scope<F> {
    type Output = F::Output;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let id = self.id;
        // SAFETY: `work` is private and never moved out, and `Scope` has no destructor and no `Unpin` of its own.
        let work = unsafe { self.map_unchecked_mut(|scope| &mut scope.work) };
        within(id, || work.poll(cx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::detach::Detach;
    use tokio::runtime::Handle;
    use tokio::task::yield_now;

    #[tokio::test]
    async fn each_future_keeps_its_own_request_across_waits_and_tasks() {
        let request = |number| {
            scope(RequestId::new(number), async {
                yield_now().await;
                let (tell, told) = tokio::sync::oneshot::channel();
                drop(Detach::new(&Handle::current(), async { tell.send(current()) }));
                let (inherited, plain) = (tokio::spawn(inherit(async { current() })), tokio::spawn(async { current() }));
                [current(), told.await.unwrap(), inherited.await.unwrap(), plain.await.unwrap()].map(RequestId::number)
            })
        };
        assert_eq!((futures::join!(request(1), request(2)), current()), (([1, 1, 1, 0], [2, 2, 2, 0]), None));
        assert_eq!(RequestId::new(0xffff_0000_0000_00ab).unwrap().to_string(), "0000000000AB");
    }
}
