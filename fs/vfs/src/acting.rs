//! The user for whom the running operation works. The metadata records that uid with the operation's changes.
//!
//! A change can be committed by another task, or during another user's operation. So a queued step keeps its uid, and so do a handle
//! and a file's dirty data.

use holdfast_objstore_proto::caller::{Actor, Actors};
use std::sync::atomic::{AtomicU32, Ordering};

/// The kernel gives no user this uid.
const NOBODY: u32 = u32::MAX;

tokio::task_local! {
    static USER: u32;
}

/// Runs an operation of [`Vfs`](crate::Vfs) for `uid`. Changes outside such a scope have no caller.
pub fn acting_as<F: Future>(uid: u32, operation: F) -> impl Future<Output = F::Output> {
    USER.scope(uid, operation)
}

pub(crate) fn user() -> Option<u32> {
    USER.try_with(|uid| *uid).ok()
}

/// From the uid of each step of a command.
pub(crate) fn actors(uids: &[Option<u32>]) -> Actors {
    uids.iter().map(|uid| uid.map(Actor::User)).collect()
}

/// Who has last changed a file's data on this mount.
pub(crate) struct LastWriter(AtomicU32);

impl Default for LastWriter {
    fn default() -> Self {
        Self(AtomicU32::new(NOBODY))
    }
}

impl LastWriter {
    pub fn set(&self, uid: Option<u32>) {
        self.0.store(uid.unwrap_or(NOBODY), Ordering::Relaxed);
    }

    pub fn get(&self) -> Option<u32> {
        Some(self.0.load(Ordering::Relaxed)).filter(|uid| *uid != NOBODY)
    }
}
