//! Wakes the tasks that wait for a change of an event log. A commit never waits for them.

use holdfast_objstore_proto::BucketId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct EventLogs {
    watched: Mutex<BTreeMap<BucketId, Weak<Notify>>>,
    /// Has one waiter, and remembers a change until that asks.
    pub any_changed: Notify,
}

impl EventLogs {
    /// Call `notified` on the result before reading the log.
    pub fn watch(&self, bucket: BucketId) -> Arc<Notify> {
        let mut watched = self.watched.lock();
        if let Some(known) = watched.get(&bucket).and_then(Weak::upgrade) {
            return known;
        }
        let new = Arc::new(Notify::new());
        if watched.insert(bucket, Arc::downgrade(&new)).is_none() {
            watched.retain(|_, watch| watch.strong_count() > 0);
        }
        new
    }

    pub(super) fn changed(&self, buckets: &BTreeSet<BucketId>) {
        for bucket in buckets {
            self.any_changed.notify_one();
            if let Some(watch) = self.watched.lock().get(bucket).and_then(Weak::upgrade) {
                watch.notify_waiters();
            }
        }
    }
}
