//! The inodes that may have become orphans which nobody has open. Quotas and waiting writers read the length of this queue.

use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;

/// Inodes in the queue; past it all orphans are looked at.
const QUEUE_MAX: usize = 16_384;

/// What may be free to go.
#[derive(Default)]
pub(crate) struct Orphans {
    queue: Mutex<Queue>,
    signal: Notify,
    /// Taken from the queue and waiting out their grace, or their turn. An unfinished look at all counts as one.
    pub in_hand: AtomicUsize,
}

#[derive(Default)]
struct Queue {
    inos: VecDeque<InodeId>,
    known: HashSet<InodeId>,
    all: bool,
}

impl Orphans {
    /// These may have become orphans that nobody has open.
    pub(crate) fn look_at(&self, inos: impl IntoIterator<Item = InodeId>) {
        let mut q = self.queue.lock();
        for ino in inos {
            if q.inos.len() >= QUEUE_MAX {
                q.all = true;
                break;
            }
            if q.known.insert(ino) {
                q.inos.push_back(ino);
            }
        }
        drop(q);
        self.signal.notify_one();
    }

    /// Anything may have.
    pub(crate) fn look_at_all(&self) {
        self.queue.lock().all = true;
        self.signal.notify_one();
    }

    pub(crate) async fn changed(&self) {
        self.signal.notified().await;
    }

    /// What waits to be freed as far as is known: not what somebody has open.
    pub(crate) fn queued(&self) -> usize {
        let q = self.queue.lock();
        q.inos.len() + q.all as usize + self.in_hand.load(Ordering::Acquire)
    }

    /// Returns the queued inodes, and whether a look at all begins. Both count as work in hand from the same moment, as does a running look.
    pub(crate) fn take(&self, is_sweeping: bool) -> (VecDeque<InodeId>, bool) {
        let mut q = self.queue.lock();
        let begins_sweep = !is_sweeping && std::mem::take(&mut q.all);
        self.in_hand.store(q.inos.len() + usize::from(is_sweeping || begins_sweep), Ordering::Release);

        q.known.clear();
        (std::mem::take(&mut q.inos), begins_sweep)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_still_counts_when_the_reaper_has_taken_it() {
        let orphans = Orphans::default();
        orphans.look_at([InodeId(7)]);
        assert_eq!((orphans.take(false), orphans.queued()), (([InodeId(7)].into(), false), 1));

        orphans.look_at_all();
        assert_eq!((orphans.take(false).1, orphans.queued()), (true, 1));
        assert_eq!((orphans.take(true).1, orphans.queued()), (false, 1));
        assert_eq!((orphans.take(false).1, orphans.queued()), (false, 0));
    }
}
