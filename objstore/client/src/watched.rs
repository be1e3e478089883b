//! An OSD whose calls are watched, so that one that hangs leaves service instead of holding up whoever asked it.
//!
//! What always holds: a call that is answered at once costs two loads; once the OSD is given up, every call fails with `Down`, those under
//! way too, and it stays so: what it may still do is garbage to the cluster. Whoever looks ([`Watched::look`]) runs on another thread.
//! What it leaves out: calls that block their thread; with several devices they go through a ring.

use futures::FutureExt;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::DiskError;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::queue::QueueSample;
use holdfast_objstore_proto::scan::HeldSpan;
use holdfast_objstore_proto::scrub::{ScrubStep, Scrubbed};
use holdfast_objstore_proto::shard::OsdProfile;
use holdfast_objstore_proto::shard::{
    Error, FlushToken, OsdRun, OsdSpace, Result, ShardBlocks, ShardHead, ShardKey, ShardPut, ShardRead, ShardService, Stamp,
};
use holdfast_objstore_proto::{DeviceId, OsdId, StripeId, StripeRange};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// So long writers wait for cleaning that makes no step; then they go round the OSD as round one that does not answer.
const STANDS: Duration = Duration::from_secs(5);

/// Nobody acts on a shorter wait, so its cause is not worth a search.
const NOTABLE: Duration = Duration::from_millis(500);

pub struct Watched {
    inner: Arc<dyn ShardService>,
    patience: Duration,
    given_up: OnceLock<String>,
    /// It was given up for an unanswered call.
    hung: AtomicBool,
    /// Told when it is given up, and when writers are to go round it.
    told: Notify,
    calls: Mutex<Calls>,
    pacing: Mutex<Pacing>,
}

/// Writes that wait for cleaning. That takes as long as it takes, but it gets on.
#[derive(Default)]
struct Pacing {
    waiting: usize,
    /// How many steps it had made, and since when no more.
    last: Option<(u64, Instant)>,
    /// That was so long ago that nobody waits until it makes one.
    stands: bool,
}

/// Calls that were not answered at once, in the order in which they began.
#[derive(Default)]
struct Calls {
    next: u64,
    begun: BTreeMap<u64, Instant>,
    /// Those that write may wait inside the OSD until its cleaning has made room: they count from its last step.
    writing: BTreeMap<u64, Instant>,
    /// The steps that it had made then.
    steps: u64,
}

impl Calls {
    /// Takes note of the steps of cleaning.
    fn step(&mut self, steps: u64) {
        if std::mem::replace(&mut self.steps, steps) != steps {
            let now = Instant::now();
            self.writing.values_mut().for_each(|since| *since = now);
        }
    }
}

struct Paced<'a>(&'a Watched);

impl Drop for Paced<'_> {
    fn drop(&mut self) {
        let mut pacing = self.0.pacing.lock();
        pacing.waiting -= 1;
        if pacing.waiting == 0 && !pacing.stands {
            pacing.last = None;
        }
    }
}

/// One call under way.
struct Call<'a>(&'a Watched, u64);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let mut calls = self.0.calls.lock();
        if calls.begun.remove(&self.1).is_none() {
            calls.writing.remove(&self.1);
        }
    }
}

impl Watched {
    /// `patience`: how long one call may take before the OSD is given up.
    pub fn new(inner: Arc<dyn ShardService>, patience: Duration) -> Arc<Watched> {
        Arc::new(Watched {
            inner,
            patience,
            given_up: OnceLock::new(),
            hung: AtomicBool::new(false),
            told: Notify::new(),
            calls: Mutex::default(),
            pacing: Mutex::default(),
        })
    }

    /// How long the oldest call under way has taken, or cleaning that somebody waits for has made no step.
    pub fn slowest(&self) -> Duration {
        self.waits().max(self.standing())
    }

    fn standing(&self) -> Duration {
        let mut pacing = self.pacing.lock();
        if pacing.waiting == 0 && !pacing.stands {
            return Duration::ZERO;
        }
        let steps = self.inner.steps();
        match pacing.last {
            Some((was, since)) if was == steps => since.elapsed(),
            _ => {
                (pacing.last, pacing.stands) = (Some((steps, Instant::now())), false);
                Duration::ZERO
            }
        }
    }

    /// Whether a call has taken longer than one may.
    pub fn is_overdue(&self) -> bool {
        self.given_up.get().is_none() && self.slowest() >= self.patience
    }

    /// Gives the OSD up when a call has taken too long, and has writers go round it when its cleaning stands still. To be called now and then.
    /// `others`: there are enough of them to go on without this one. Otherwise it stays, because giving it up would lose its unflushed shards.
    pub fn look(&self, others: bool) {
        if self.standing() >= STANDS && !std::mem::replace(&mut self.pacing.lock().stands, true) {
            failpoint::reached("client.cleaning_stands");
            self.told.notify_waiters();
        }
        let slowest = self.slowest();
        if others && slowest >= self.patience {
            self.hung.store(true, Ordering::Relaxed);
            self.give_up(format!("a call was not answered for {} s; it is taken back when it answers", slowest.as_secs()));
        }
    }

    /// Every call fails from now on, those under way too. `why`: one sentence.
    pub fn give_up(&self, why: String) {
        if self.given_up.set(why).is_ok() {
            failpoint::reached("client.osd_given_up");
            self.told.notify_waiters();
        }
    }

    fn down(&self) -> Option<Error> {
        self.given_up.get().map(|why| Error::Down { osd: self.inner.osd(), why: why.clone() })
    }

    fn begin(&self, writes: bool) -> Call<'_> {
        let mut calls = self.calls.lock();
        calls.step(self.inner.steps());
        calls.next += 1;
        let number = calls.next;
        let of = if writes { &mut calls.writing } else { &mut calls.begun };
        of.insert(number, Instant::now());
        Call(self, number)
    }

    fn watch<'a, T: Send + 'a>(&'a self, call: BoxFuture<'a, Result<T>>) -> BoxFuture<'a, Result<T>> {
        self.watch_one(call, false)
    }

    /// One that may have to wait for room.
    fn watch_write<'a, T: Send + 'a>(&'a self, call: BoxFuture<'a, Result<T>>) -> BoxFuture<'a, Result<T>> {
        self.watch_one(call, true)
    }

    fn watch_one<'a, T: Send + 'a>(&'a self, mut call: BoxFuture<'a, Result<T>>, writes: bool) -> BoxFuture<'a, Result<T>> {
        Box::pin(async move {
            if let Some(down) = self.down() {
                return Err(down);
            }
            if let Some(answer) = (&mut call).now_or_never() {
                return answer;
            }
            let _under_way = self.begin(writes);
            loop {
                let told = self.told.notified();
                // It may have been given up since it was asked.
                if let Some(down) = self.down() {
                    return Err(down);
                }
                tokio::select! {
                    biased;
                    answer = &mut call => return answer,
                    () = told => {}
                }
            }
        })
    }
}

impl ShardService for Watched {
    fn osd(&self) -> OsdId {
        self.inner.osd()
    }
    fn put(&self, put: ShardPut) -> BoxFuture<'_, Result<()>> {
        self.watch_write(self.inner.put(put))
    }
    fn put_and_flush(&self, put: ShardPut) -> BoxFuture<'_, Result<bool>> {
        self.watch_write(self.inner.put_and_flush(put))
    }
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        self.watch(self.inner.flush())
    }
    fn flush_shards(&self, tokens: Vec<FlushToken>) -> BoxFuture<'_, Result<Vec<ShardKey>>> {
        self.watch(self.inner.flush_shards(tokens))
    }
    fn run(&self) -> Option<OsdRun> {
        self.inner.run()
    }
    fn claim(&self, term: Term) -> BoxFuture<'_, Result<OsdRun>> {
        self.watch_write(self.inner.claim(term))
    }
    fn get(&self, key: ShardKey, offset: u32, len: u32) -> BoxFuture<'_, Result<ShardRead>> {
        self.watch(self.inner.get(key, offset, len))
    }
    fn get_blocks(&self, key: ShardKey, offset: u32, len: u32) -> BoxFuture<'_, Result<ShardBlocks>> {
        self.watch(self.inner.get_blocks(key, offset, len))
    }
    fn head(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        self.watch(self.inner.head(key))
    }
    fn delete(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Result<()>> {
        self.watch_write(self.inner.delete(stripes))
    }
    fn drop_shards(&self, keys: Vec<ShardKey>) -> BoxFuture<'_, Result<()>> {
        self.watch_write(self.inner.drop_shards(keys))
    }
    fn look(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        self.watch(self.inner.look(key))
    }
    fn scrub(&self, step: ScrubStep) -> BoxFuture<'_, Result<Scrubbed>> {
        self.watch(self.inner.scrub(step))
    }
    fn probe(&self) -> BoxFuture<'_, Result<Option<DiskError>>> {
        self.watch(self.inner.probe())
    }
    fn verify(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        self.watch(self.inner.verify(key))
    }
    fn fence(&self, ranges: Vec<StripeRange>) -> BoxFuture<'_, Result<()>> {
        self.watch_write(self.inner.fence(ranges))
    }
    fn retire(&self, range: StripeRange, live: Vec<StripeId>, stamp: Stamp) -> BoxFuture<'_, Result<u64>> {
        self.watch_write(self.inner.retire(range, live, stamp))
    }
    fn pace(&self, bytes: u64) -> BoxFuture<'_, ()> {
        // Waiting for cleaning that gets on is no sign of a sick device; a write does not wait for one that was given up.
        Box::pin(async move {
            let mut pace = self.inner.pace(bytes);
            if (&mut pace).now_or_never().is_some() {
                return;
            }
            let told = self.told.notified();
            {
                let mut pacing = self.pacing.lock();
                if pacing.stands || self.given_up.get().is_some() {
                    return;
                }
                pacing.waiting += 1;
            }
            let _waits = Paced(self);
            tokio::select! {
                biased;
                () = pace => {}
                () = told => {}
            }
        })
    }
    fn steps(&self) -> u64 {
        self.inner.steps()
    }
    fn segments(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Result<Vec<Option<u32>>>> {
        self.watch(self.inner.segments(stripes))
    }
    fn list(&self, after: Option<ShardKey>, limit: usize) -> BoxFuture<'_, Result<Vec<ShardKey>>> {
        self.watch(self.inner.list(after, limit))
    }
    fn spans(&self, from: StripeId, limit: usize) -> BoxFuture<'_, Result<Option<Vec<HeldSpan>>>> {
        self.watch(self.inner.spans(from, limit))
    }
    fn space(&self) -> OsdSpace {
        self.inner.space()
    }
    fn waits(&self) -> Duration {
        let mut calls = self.calls.lock();
        calls.step(self.inner.steps());
        // The first of each began first.
        let oldest =
            [&calls.begun, &calls.writing].iter().filter_map(|of| of.values().next()).map(Instant::elapsed).max().unwrap_or_default();
        drop(calls);
        if oldest < NOTABLE { oldest } else { oldest.min(self.inner.device_wait_max()) }
    }
    fn queue(&self) -> Option<QueueSample> {
        self.inner.queue()
    }
    fn may_return(&self) -> bool {
        self.hung.load(Ordering::Relaxed)
    }
    fn is_written_off(&self) -> bool {
        self.inner.is_written_off()
    }
    fn failure(&self) -> Option<String> {
        self.given_up.get().cloned().or_else(|| self.inner.failure())
    }
    fn domain(&self) -> u64 {
        self.inner.domain()
    }
    fn profile(&self) -> OsdProfile {
        self.inner.profile()
    }

    fn device(&self) -> DeviceId {
        self.inner.device()
    }
}
