//! A session as the service knows it, and the numbering that makes its commands exactly-once.
//!
//! What always holds: a number is used once; what is told as acknowledged was answered to this process; no more than
//! [`WINDOW`] numbers lie between the oldest unanswered command and the newest.
//! What it leaves out: grants (`grants`) and open files (`opens`).

use super::losses::RecentWrites;
use crate::service::remote::Lease;
use holdfast_meta_client::SessionEvents;
use holdfast_objstore_proto::caller::Origin;
use holdfast_objstore_proto::meta::CacheScope;
use holdfast_objstore_proto::scope::Scope;
use holdfast_objstore_proto::{InodeId, SessionEpoch, SessionId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Commands of one session between its oldest unanswered and its newest; the state keeps replies for twice as many.
const WINDOW: u64 = holdfast_meta_core::limits::REPLIES_MAX / 2;

pub(crate) struct Session {
    pub id: SessionId,
    pub epoch: SessionEpoch,
    pub client: String,
    pub caching: bool,
    pub events: Arc<dyn SessionEvents>,
    /// Present for a remote session.
    pub lease: Option<Arc<Lease>>,
    pub writes: RecentWrites,
    /// Its host and token, once [`Core::origin_of`](crate::service::core::Core::origin_of) has found them.
    pub origin: OnceLock<Origin>,
    /// Evicted or closed.
    over: AtomicBool,
    ending: Notify,
    tickets: AtomicU64,
    calls: AtomicU64,
    numbers: Mutex<Numbers>,
    /// Recalls under way, by inode and stamp.
    recalls: Mutex<BTreeMap<(InodeId, u64), OpenRecall>>,
}

struct OpenRecall {
    sent: Instant,
    /// When the session was last seen to do something about it.
    moved: Instant,
}

#[derive(Default)]
struct Numbers {
    last: u64,
    open: BTreeSet<u64>,
    waiting: Vec<oneshot::Sender<()>>,
}

/// What a command carries: its number, and up to where answers have arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Number {
    pub seq: u64,
    pub acked: u64,
}

impl Session {
    pub(crate) fn new(id: SessionId, epoch: SessionEpoch, client: &str, caching: bool, events: Arc<dyn SessionEvents>) -> Self {
        Self {
            id,
            epoch,
            client: client.to_owned(),
            caching,
            events,
            lease: None,
            writes: RecentWrites::default(),
            origin: OnceLock::new(),
            over: AtomicBool::new(false),
            ending: Notify::new(),
            tickets: AtomicU64::new(1),
            calls: AtomicU64::new(0),
            numbers: Mutex::default(),
            recalls: Mutex::default(),
        }
    }

    /// `None` for a session without limits.
    pub(crate) fn scope(&self) -> Option<Arc<Scope>> {
        self.lease.as_ref()?.scope.lock().clone()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Ends it; whether this call did.
    pub(crate) fn end(&self) -> bool {
        let is_first = !self.over.swap(true, Ordering::AcqRel);
        self.ending.notify_waiters();
        is_first
    }

    /// Completes when the session is over, which is before its end is committed.
    pub(crate) async fn ended(&self) {
        let ending = self.ending.notified();
        if !self.is_over() {
            ending.await;
        }
    }

    /// The buckets in which it can cache and buffer.
    pub(crate) fn cache_scope(&self) -> CacheScope {
        match &self.lease {
            Some(lease) => lease.cache_scope(),
            None if self.caching => CacheScope::AllBuckets,
            None => CacheScope::Nothing,
        }
    }

    /// Numbers a callback that concerns no delegation.
    pub(crate) fn next_ticket(&self) -> u64 {
        self.tickets.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn recall_begins(&self, ino: InodeId, stamp: u64) {
        let now = Instant::now();
        self.recalls.lock().insert((ino, stamp), OpenRecall { sent: now, moved: now });
    }

    /// The inode of each recall under way, and when it was sent.
    pub(crate) fn open_recalls(&self) -> Vec<(InodeId, Instant)> {
        self.recalls.lock().iter().map(|((ino, _), recall)| (*ino, recall.sent)).collect()
    }

    pub(crate) fn count_call(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    pub(crate) fn recall_ends(&self, ino: InodeId, stamp: u64) {
        self.recalls.lock().remove(&(ino, stamp));
    }

    /// When it was last seen to do something about a recall; `None` when that is not under way.
    pub(crate) fn last_move(&self, ino: InodeId, stamp: u64) -> Option<Instant> {
        self.recalls.lock().get(&(ino, stamp)).map(|recall| recall.moved)
    }

    /// It does something about these inodes.
    pub(crate) fn moved(&self, inos: &[InodeId]) {
        let mut recalls = self.recalls.lock();
        if recalls.is_empty() {
            return;
        }
        let now = Instant::now();
        for ino in inos {
            recalls.range_mut((*ino, 0)..=(*ino, u64::MAX)).for_each(|(_, recall)| recall.moved = now);
        }
    }

    /// It asks for what any flush may need.
    pub(crate) fn moved_all(&self) {
        let now = Instant::now();
        self.recalls.lock().values_mut().for_each(|recall| recall.moved = now);
    }

    /// The next number, or a wait until the window has room.
    pub(crate) fn number(&self) -> Result<Number, oneshot::Receiver<()>> {
        let mut n = self.numbers.lock();
        let oldest = n.open.first().copied().unwrap_or(n.last + 1);
        if n.last + 1 - oldest >= WINDOW {
            let (wake, waiting) = oneshot::channel();
            n.waiting.push(wake);
            return Err(waiting);
        }
        n.last += 1;
        let seq = n.last;
        n.open.insert(seq);
        Ok(Number { seq, acked: oldest - 1 })
    }

    pub(crate) async fn next_number(&self) -> Number {
        loop {
            match self.number() {
                Ok(number) => return number,
                Err(waiting) => drop(waiting.await),
            }
        }
    }

    /// The answer to a number has arrived.
    pub(crate) fn answered(&self, seq: u64) {
        let mut n = self.numbers.lock();
        let was_oldest = n.open.first() == Some(&seq);
        n.open.remove(&seq);
        if was_oldest {
            for w in n.waiting.drain(..) {
                let _ = w.send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_meta_client::NoEvents;

    #[test]
    fn a_number_acknowledges_all_before_the_oldest_unanswered() {
        let s = Session::new(SessionId(1), SessionEpoch(1), "test", false, Arc::new(NoEvents));
        for seq in 1..=3 {
            assert_eq!(s.number().ok(), Some(Number { seq, acked: 0 }));
        }
        s.answered(2);
        assert_eq!(s.number().ok(), Some(Number { seq: 4, acked: 0 }));
        s.answered(1);
        assert_eq!(s.number().ok(), Some(Number { seq: 5, acked: 2 }));
        while s.number().is_ok() {}
        let mut waiting = s.number().expect_err("the window is full");
        s.answered(3);
        assert!(waiting.try_recv().is_ok() && s.number().is_ok());
    }
}
