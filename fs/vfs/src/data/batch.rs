//! Group commit for small direct writes: concurrent writes to one file share one stripe, and so one device write per OSD.
//!
//! The first write opens a batch and leads it. Others join until the leader gets one of the file's device slots. A lone write finds
//! a free slot. Every write returns only when the devices have the whole stripe.
//!
//! A short stripe is stored as copies. While compaction sweeps the file, each stored byte causes further copying, so a batch then waits
//! briefly until it is long enough to be coded. It stops trying if the program has too few writes in flight.
//!
//! Only copies go to a bucket's fast class. While that takes them, a batch ends before it would be coded, and needs no slot.
//!
//! The stripe is immutable like any other, so fencing, repair and scrub treat it no differently. A batch never spans files,
//! because one Publish must bring all extents of a stripe.

use crate::data::Writer;
use crate::data::writeback::Departed;
use crate::inode::Inode;
use crate::tables::session::Session;
use crate::types::{Error, Result};
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_base::exec;
use holdfast_objstore_proto::stripe::COPIES_BYTES_MAX;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

/// Larger writes get a stripe of their own, which needs no copy.
pub(crate) const BATCHED_WRITE_BYTES_MAX: usize = 64 << 10;
const BATCH_BYTES_MAX: usize = 1 << 20;
const BATCH_WRITES_MAX: usize = 256;
/// Batches of one file at the devices. Two keep a device busy; more would only make batches smaller.
const SLOTS: usize = 2;
/// Requests that the kernel is still delivering can join until none has come for this many scheduler turns.
const LINGER_TURNS: usize = 3;
/// From this length, record headers add at most an eighth at 4+2, and further writes do not extend the wait.
const LINGER_BYTES_MAX: usize = 128 << 10;
const FILL_WAIT: Duration = Duration::from_millis(3);
/// Each wait in vain doubles the number of batches that do not wait, up to this many.
const SKIPS_MAX: u32 = 4096;

/// One file's batching state.
pub(crate) struct Batcher {
    open: Mutex<Weak<Mutex<Batch>>>,
    slots: Semaphore,
    filling: Mutex<Filling>,
}

#[derive(Default)]
struct Filling {
    skips: u32,
    skips_left: u32,
}

impl Default for Batcher {
    fn default() -> Self {
        Self { open: Mutex::default(), slots: Semaphore::new(SLOTS), filling: Mutex::default() }
    }
}

#[derive(Default)]
struct Batch {
    /// The session that all members belong to.
    generation: u64,
    bytes: usize,
    kill_suidgid: bool,
    /// Empty once the leader has taken the batch.
    writes: Vec<Departed>,
    followers: Vec<oneshot::Sender<Result<()>>>,
    /// Tells a waiting leader that the batch is long enough to be coded.
    filled: Option<oneshot::Sender<()>>,
    /// It ended early, to stay on the fast class.
    is_cut: bool,
    /// Tells that to a leader which waits for a slot.
    cut: Option<oneshot::Sender<()>>,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.is_cut || self.bytes > COPIES_BYTES_MAX as usize
    }

    fn wake_leader(&mut self) {
        let (is_cut, is_full) = (self.is_cut, self.is_full());
        for leader in [self.cut.take_if(|_| is_cut), self.filled.take_if(|_| is_full)].into_iter().flatten() {
            let _ = leader.send(());
        }
    }
}

enum Role {
    Leader(Arc<Mutex<Batch>>),
    Follower(oneshot::Receiver<Result<()>>),
}

impl Batcher {
    fn join(&self, generation: u64, write: Departed, kill_suidgid: bool, is_on_flash: impl FnOnce() -> bool) -> Role {
        let bytes = write.bytes();

        let mut open = self.open.lock();
        if let Some(batch) = open.upgrade() {
            let mut batch = batch.lock();
            let fits = (1..BATCH_WRITES_MAX).contains(&batch.writes.len()) && batch.bytes + bytes <= BATCH_BYTES_MAX;
            let would_be_coded = !batch.is_full() && batch.bytes + bytes > COPIES_BYTES_MAX as usize;

            if fits && would_be_coded && is_on_flash() {
                batch.is_cut = true;
                batch.wake_leader();
            } else if fits && batch.generation == generation {
                let (sender, receiver) = oneshot::channel();
                batch.bytes += bytes;
                batch.kill_suidgid |= kill_suidgid;
                batch.writes.push(write);
                batch.followers.push(sender);
                batch.wake_leader();
                return Role::Follower(receiver);
            }
        }

        let batch = Arc::new(Mutex::new(Batch { generation, bytes, kill_suidgid, writes: vec![write], ..Batch::default() }));
        *open = Arc::downgrade(&batch);
        Role::Leader(batch)
    }

    /// `None` for a batch that was cut. It cannot grow, so it would gain nothing by waiting.
    async fn slot(&self, batch: &Mutex<Batch>) -> Option<SemaphorePermit<'_>> {
        if let Ok(slot) = self.slots.try_acquire() {
            return Some(slot);
        }

        let (sender, cut) = oneshot::channel();
        {
            let mut batch = batch.lock();
            batch.cut = Some(sender);
            batch.wake_leader();
        }
        tokio::select! {
            biased;
            slot = self.slots.acquire() => slot.ok(),
            _ = cut => None,
        }
    }

    async fn fill(&self, batch: &Mutex<Batch>) {
        let filled = {
            let (mut batch, mut filling) = (batch.lock(), self.filling.lock());
            if batch.is_full() || filling.skips_left > 0 {
                filling.skips_left = filling.skips_left.saturating_sub(1);
                return;
            }
            let (sender, receiver) = oneshot::channel();
            batch.filled = Some(sender);
            receiver
        };
        let is_filled = tokio::time::timeout(FILL_WAIT, filled).await.is_ok();
        let mut filling = self.filling.lock();
        filling.skips = if is_filled { 0 } else { SKIPS_MAX.min(2 * filling.skips + 1) };
        filling.skips_left = filling.skips;
    }
}

async fn linger(batch: &Mutex<Batch>) {
    let mut quiet_turns = 0;
    while quiet_turns < LINGER_TURNS {
        let before = batch.lock().bytes;
        tokio::task::yield_now().await;
        quiet_turns = if (before + 1..LINGER_BYTES_MAX).contains(&batch.lock().bytes) { 0 } else { quiet_turns + 1 };
    }
}

impl Writer {
    /// Writes `write` to the devices together with its concurrent neighbours. The batch completes even if this future is dropped.
    pub(super) async fn write_batched(&self, s: &Arc<Session>, inode: &Arc<Inode>, write: Departed, kill_suidgid: bool) -> Result<()> {
        let is_on_flash = || self.tables.objects.puts_copies_on_flash(self.tables.bucket.id, self.tables.code());
        match inode.batcher.join(s.generation, write, kill_suidgid, is_on_flash) {
            Role::Follower(result) => {
                self.tables.metrics().vfs_writes_batched.inc();
                result.await.unwrap_or(Err(Error::Io))
            }
            Role::Leader(batch) => {
                let (me, s, inode) = (self.me.upgrade().ok_or(Error::Io)?, s.clone(), inode.clone());
                Detach::new(&self.tables.runtime, async move { me.lead(&s, &inode, &batch).await }).await
            }
        }
    }

    async fn lead(&self, s: &Session, inode: &Inode, batch: &Mutex<Batch>) -> Result<()> {
        let _slot = inode.batcher.slot(batch).await;
        if s.meta.write_rate_limit(inode.ino, COPIES_BYTES_MAX).is_some() {
            inode.batcher.fill(batch).await;
        }
        if exec::policy() == exec::Policy::Busy {
            linger(batch).await;
        }
        let (mut writes, followers, kill_suidgid) = {
            let mut batch = batch.lock();
            (std::mem::take(&mut batch.writes), std::mem::take(&mut batch.followers), batch.kill_suidgid)
        };
        let result = self.fly(s, &mut writes, |st, end| st.wrote(end.unwrap_or(0), self.tables.now(), kill_suidgid)).await;
        // Failed writes must stop being readable before their callers see the error.
        drop(writes);
        for follower in followers {
            let _ = follower.send(result);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_lone_writer_soon_stops_waiting_for_company() {
        let batch = Mutex::new(Batch { bytes: 4096, ..Batch::default() });
        let (batcher, mut waits) = (Batcher::default(), 0);
        for _ in 0..10_000 {
            let began = Instant::now();
            batcher.fill(&batch).await;
            waits += u32::from(began.elapsed() >= FILL_WAIT);
        }
        assert_eq!(waits, 13);
    }
}
