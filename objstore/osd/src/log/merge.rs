//! Sends large records to the device in order, and merges those that have to wait.
//!
//! Kernel workers submit concurrent writes in any order, which makes a hard disk seek. A log therefore has few large writes in flight.
//! The records that arrive meanwhile lie next to each other, so the first of them writes them all with one call.

use super::segment::Segment;
use bytes::Bytes;
use holdfast_objstore_base::disk;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The second keeps the device busy while the next one is submitted.
const WRITES_MAX: usize = 2;
/// A smaller record is written at once, unless others wait before it.
const LARGE_BYTES: u64 = 128 << 10;
/// A write stops growing at this size, because reads and flushes wait behind it.
const MERGED_BYTES: u64 = 2 << 20;

#[derive(Default)]
pub(super) struct Merger(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    writes: usize,
    /// By life and offset, which is the order of the log.
    waiting: BTreeMap<(u32, u64), Waiter>,
}

struct Waiter {
    parts: Vec<Bytes>,
    /// Dropped if the merged write fails. The waiter then writes alone, and gets its own error.
    order: oneshot::Sender<Order>,
}

enum Order {
    /// Write the own record, and these that follow it.
    Write(Turn, Vec<Waiter>),
    Written,
}

/// One of the writes in flight. Dropping it starts the next.
struct Turn(Arc<Mutex<Queue>>);

fn bytes_of(parts: &[Bytes]) -> u64 {
    parts.iter().map(|part| part.len() as u64).sum()
}

impl Merger {
    pub async fn write(&self, segment: &Segment, offset: u64, parts: &[Bytes]) -> disk::Result<()> {
        let (mut turn, mut followers) = (None, Vec::new());
        let waits = {
            let mut queue = self.0.lock();
            if queue.waiting.is_empty() && bytes_of(parts) < LARGE_BYTES {
                None
            } else if queue.writes < WRITES_MAX {
                queue.writes += 1;
                turn = Some(Turn(self.0.clone()));
                None
            } else {
                let (order, ordered) = oneshot::channel();
                queue.waiting.insert((segment.life(), offset), Waiter { parts: parts.to_vec(), order });
                Some(ordered)
            }
        };
        if let Some(ordered) = waits {
            match ordered.await {
                Ok(Order::Written) => return Ok(()),
                Ok(Order::Write(own, others)) => (turn, followers) = (Some(own), others),
                Err(_) => {}
            }
        }
        let merged = parts.iter().chain(followers.iter().flat_map(|follower| &follower.parts)).cloned().collect();
        let written = segment.file.write_at(offset, merged).await;
        if written.is_err() {
            // A failing disk can take long for each write, so the others do not wait for their turns.
            self.0.lock().waiting.clear();
        }
        drop(turn);
        for follower in followers.into_iter().filter(|_| written.is_ok()) {
            let _ = follower.order.send(Order::Written);
        }
        written
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        let Some(((life, start), first)) = queue.waiting.pop_first() else {
            queue.writes -= 1;
            return;
        };
        let (mut end, mut followers) = (start + bytes_of(&first.parts), Vec::new());
        while end - start < MERGED_BYTES
            && let Some(follower) = queue.waiting.remove(&(life, end))
        {
            end += bytes_of(&follower.parts);
            followers.push(follower);
        }
        drop(queue);
        let _ = first.order.send(Order::Write(Turn(self.0.clone()), followers));
    }
}
