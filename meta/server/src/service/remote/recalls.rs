//! The recalls that a remote session has not answered. The session fetches them by long poll, and a lost reply is fetched again.

use holdfast_meta_client::Wanted;
use holdfast_meta_client::losses::FILES_MAX;
use holdfast_meta_client::remote::wire::{BATCH_MAX, Callback, Recalls};
use holdfast_meta_client::{Glimpsed, Hint, Recall, SessionEvents};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::TimeNs;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot;

/// Hints that wait for a session's poll. Each takes up to 8 KiB, and further ones are dropped.
const HINTS_MAX: usize = 4;
/// The same for access times, of 16 bytes each.
const READ_TIMES_MAX: usize = 32_768;

#[derive(Default)]
pub(crate) struct RecallQueue {
    queue: Told<Queue>,
    /// For the next renewal.
    received_losses: Mutex<Vec<InodeId>>,
    /// As of the last update.
    pub awaits_space: AtomicBool,
}

#[derive(Default)]
struct Queue {
    last: u64,
    /// Dropping the sender completes the recall.
    by_number: BTreeMap<u64, (Callback, oneshot::Sender<Glimpsed>)>,
    by_grant: BTreeMap<(InodeId, u64), u64>,
    /// They are numbered with the recalls, and end with the poll that shows their receipt.
    hints: VecDeque<(u64, Hint)>,
    /// Likewise.
    read_times: VecDeque<(u64, Vec<(InodeId, TimeNs)>)>,
}

impl RecallQueue {
    /// Waits for recalls with numbers above `after`.
    pub async fn after(&self, after: u64) -> Recalls {
        self.queue.tell(|queue| {
            queue.hints.retain(|(number, _)| *number > after);
            queue.read_times.retain(|(number, _)| *number > after);
        });

        let newer = |queue: &Queue| {
            let recalls = queue.by_number.range(after.saturating_add(1)..).take(BATCH_MAX);
            let mut all = Recalls::from_iter(recalls.map(|(number, (recall, _))| (*number, recall.clone())));
            let hints = queue.hints.iter().filter(|(number, _)| *number > after);
            all.extend(hints.map(|(number, hint)| (*number, Callback::Hint(hint.clone()))));
            let read_times = queue.read_times.iter().filter(|(number, _)| *number > after);
            all.extend(read_times.map(|(number, times)| (*number, Callback::FilesRead(times.clone()))));
            all.sort_by_key(|(number, _)| *number);
            all.truncate(BATCH_MAX);
            Some(all).filter(|all| !all.is_empty())
        };
        self.queue.until(newer).await
    }

    /// The number of the newest unanswered recall, or 0.
    pub fn newest(&self) -> u64 {
        self.queue.tell(|queue| queue.by_number.last_key_value().map_or(0, |(number, _)| *number))
    }

    pub fn take_received_losses(&self) -> Vec<InodeId> {
        std::mem::take(&mut self.received_losses.lock())
    }

    pub fn answered(&self, ino: InodeId, stamp: u64, answer: Glimpsed) {
        if let Some((_, waiter)) =
            self.queue.tell(|queue| queue.by_grant.remove(&(ino, stamp)).and_then(|number| queue.by_number.remove(&number)))
        {
            let _ = waiter.send(answer);
        }
    }

    /// A delegation has at most one unanswered callback.
    pub fn push(&self, grant: (InodeId, u64), callback: Callback) -> oneshot::Receiver<Glimpsed> {
        let (pending, answered) = oneshot::channel();
        self.queue.tell(|queue| {
            queue.last += 1;
            queue.by_grant.insert(grant, queue.last);
            queue.by_number.insert(queue.last, (callback, pending));
        });
        answered
    }

    /// Only once the session's end is committed.
    pub fn clear(&self) {
        self.queue.tell(std::mem::take);
    }
}

impl SessionEvents for RecallQueue {
    fn recall(&self, recall: Recall) -> BoxFuture<'static, ()> {
        let answered = self.push((recall.ino, recall.stamp), Callback::Recall(recall));
        Box::pin(async { _ = answered.await })
    }

    fn glimpse(&self, ino: InodeId, stamp: u64) -> BoxFuture<'static, Glimpsed> {
        let answered = self.push((ino, stamp), Callback::Glimpse { ino, stamp });
        Box::pin(async { answered.await.unwrap_or(Glimpsed::Returned) })
    }

    fn peek(&self, ino: InodeId, stamp: u64, wanted: Wanted) -> BoxFuture<'static, Glimpsed> {
        let answered = self.push((ino, stamp), Callback::Peek { ino, stamp, wanted });
        Box::pin(async { answered.await.unwrap_or(Glimpsed::Returned) })
    }

    fn hint(&self, hint: Hint) {
        self.queue.tell(|queue| {
            if queue.hints.len() < HINTS_MAX {
                queue.last += 1;
                queue.hints.push_back((queue.last, hint));
            }
        });
    }

    fn files_read(&self, times: Vec<(InodeId, TimeNs)>) {
        self.queue.tell(|queue| {
            if queue.read_times.iter().map(|(_, waiting)| waiting.len()).sum::<usize>() < READ_TIMES_MAX {
                queue.last += 1;
                queue.read_times.push_back((queue.last, times));
            }
        });
    }

    fn losses_received(&self, files: &[InodeId]) {
        let mut received = self.received_losses.lock();
        let room = FILES_MAX - received.len();
        received.extend(files.iter().take(room));
    }

    fn awaits_space(&self) -> bool {
        self.awaits_space.load(Ordering::Relaxed)
    }

    /// The session learns of its eviction from its next request.
    fn evicted(&self) {}
}
