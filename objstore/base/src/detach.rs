//! An operation that must be carried to its end whoever stops waiting for it.
//!
//! What always holds: dropped half way, it goes on in the runtime it was given, not in the one of whoever dropped it: that one may be ending.
//! What it leaves out: a runtime that ends itself; what the operation holds must see to that when it is dropped.

use crate::{BoxFuture, request};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use tokio::runtime::Handle;

/// Runs where it is polled; dropped half way, it goes on in a task of its own.
pub struct Detach<T: Send + 'static> {
    work: Option<BoxFuture<'static, T>>,
    runtime: Handle,
}

impl<T: Send + 'static> Detach<T> {
    pub fn new(runtime: &Handle, work: impl Future<Output = T> + Send + 'static) -> Self {
        Self { work: Some(Box::pin(request::inherit(work))), runtime: runtime.clone() }
    }

    /// The same, begun at once: what `work` does before its first wait is done in the order of these calls.
    pub fn begin(runtime: &Handle, work: impl Future<Output = T> + Send + 'static) -> Self {
        let mut this = Self::new(runtime, work);
        if let Poll::Ready(answer) = Pin::new(&mut this).poll(&mut Context::from_waker(Waker::noop())) {
            this.work = Some(Box::pin(std::future::ready(answer)));
        }
        this
    }
}

impl<T: Send + 'static> Future for Detach<T> {
    type Output = T;
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let work = self.work.as_mut().expect("a future is not polled after its end");
        let answer = std::task::ready!(work.as_mut().poll(cx));
        self.work = None;
        Poll::Ready(answer)
    }
}

impl<T: Send + 'static> Drop for Detach<T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn work_goes_on_when_its_caller_lets_go() {
        let (go, gone) = oneshot::channel::<()>();
        let (tell, told) = oneshot::channel();
        let work = Detach::begin(&Handle::current(), async move {
            let _ = gone.await;
            let _ = tell.send(7);
        });
        drop(work);
        go.send(()).expect("waited for");
        assert_eq!(told.await, Ok(7));
        assert_eq!(Detach::begin(&Handle::current(), async { 8 }).await, 8);
    }
}
