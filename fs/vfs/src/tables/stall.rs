//! A stall is the time in which a session's accepted data waits for space.
//!
//! Only that data and its syncs wait. Any other call that would wait behind it fails with ENOSPC instead.
//! Such a call holds kernel locks, and would block the deletion that frees the space.

use crate::types::{Error, Result};
use holdfast_objstore_base::told::Told;
use std::pin::Pin;

#[derive(Default)]
pub struct Stall {
    /// The writes and flushes that wait for space.
    waiters: Told<usize>,
    /// How many stalls have begun.
    begun: Told<u64>,
}

/// Keeps the stall going until it is dropped.
pub(crate) struct Waiter<'a>(&'a Stall);

impl Stall {
    pub fn is_active(&self) -> bool {
        self.waiters.get() > 0
    }

    pub fn count(&self) -> u64 {
        self.begun.get()
    }

    pub(crate) fn join(&self) -> Waiter<'_> {
        self.waiters.tell(|waiters| {
            if *waiters == 0 {
                tracing::warn!("accepted writes wait for space, and new ones are refused; delete data or add disks");
                self.begun.tell(|begun| *begun += 1);
            }
            *waiters += 1;
        });
        Waiter(self)
    }

    /// `NoSpace` during a stall.
    pub(crate) fn check(&self) -> Result<()> {
        if self.is_active() { Err(Error::NoSpace) } else { Ok(()) }
    }

    /// Returns `NoSpace` if `work` would wait during a stall. The work must be cancel-safe.
    pub(crate) async fn cancels<T>(&self, work: Pin<&mut impl Future<Output = T>>) -> Result<T> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = self.waiters.until(|waiters| (*waiters > 0).then_some(())) => Err(Error::NoSpace),
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiters.tell(|waiters| {
            *waiters -= 1;
            if *waiters == 0 {
                tracing::info!("no accepted write waits for space any more");
            }
        });
    }
}
