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
    /// Taken from the queue and waiting out their grace, or their turn.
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
        q.inos.len() + q.all as usize + self.in_hand.load(Ordering::Relaxed)
    }

    pub(crate) fn take(&self) -> VecDeque<InodeId> {
        let mut q = self.queue.lock();
        q.known.clear();
        std::mem::take(&mut q.inos)
    }

    pub(crate) fn take_all(&self) -> bool {
        std::mem::take(&mut self.queue.lock().all)
    }
}
