//! Fetching ahead, and reading through what was fetched.
//!
//! What always holds: `prefetch` never waits and never fails; it begins as much as limits and budget allow. A reader of bytes that are on
//! their way waits for that fetch instead of sending another, and reads for itself when it fails. A fetch that dies with its
//! runtime lets its waiters go.

use super::Faults;
use super::cache::{Begun, Fetched, Part, Room, UNIT};
use crate::Result;
use crate::cluster::Cluster;
use crate::remote::BULK_BYTES_MIN;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::exec;
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_ec::layout::pieces;
use holdfast_objstore_proto::gather::StripeSlice;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;
use tokio::runtime::Handle;

/// With less in the cache, the reader waits for each fetch, and another thread would only add two wake-ups.
const STREAM_BYTES_MIN: u64 = 12 << 20;
const FRAGMENTS_PER_TASK: usize = 64;

/// A fetch under way: what its waiters look at.
#[derive(Default)]
pub(crate) struct Fetch {
    /// `Some(None)`: it failed.
    done: Told<Option<Option<Arc<Fetched>>>>,
}

impl Fetch {
    async fn wait(&self) -> Option<Arc<Fetched>> {
        self.done.until(Option::clone).await
    }
}

/// Ends a fetch exactly once, whatever becomes of its task.
pub(crate) struct Ending {
    cluster: Arc<Cluster>,
    stripe: StripeId,
    fetch: Arc<Fetch>,
    fetched: Option<Arc<Fetched>>,
}

impl Ending {
    pub fn new(cluster: &Arc<Cluster>, stripe: StripeId, fetch: Arc<Fetch>) -> Self {
        Self { cluster: cluster.clone(), stripe, fetch, fetched: None }
    }

    pub fn succeed(&mut self, fetched: Arc<Fetched>) {
        self.fetched = Some(fetched);
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.cluster.cache.end(self.stripe, &self.fetch, self.fetched.as_ref());
        let fetched = self.fetched.take();
        self.fetch.done.tell(|d| *d = Some(fetched));
    }
}

impl Cluster {
    /// These threads take large fetches and background copies, so that one reader or one rewriter can use several cores.
    pub fn work_on(&self, runtimes: Vec<Handle>) {
        self.workers.extend(runtimes);
    }

    /// Fetches short ranges at their own size. A group of them shares a task, and its device calls share a system call.
    pub(crate) fn begin_fragments(&self, fragments: &[StripeSlice<'_>]) {
        let Some(me) = self.me.upgrade().filter(|_| self.external().is_none() && Handle::try_current().is_ok()) else { return };
        for group in fragments.chunks(FRAGMENTS_PER_TASK) {
            let fetches = FuturesUnordered::new();
            for (stripe, range) in group {
                for (fetch, run, room) in self.reserve_fetches(stripe, range.clone(), self.config.fetch_bytes_max.max(UNIT)).0 {
                    let ending = Ending::new(&me, stripe.id, fetch);
                    fetches.push(fetch_run(ending, Arc::clone(stripe), run, room));
                }
            }
            if !fetches.is_empty() {
                self.spawn_fetch(fetches.len() * UNIT as usize, fetches.collect());
            }
        }
    }

    pub(crate) fn begin_fetches(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) {
        let range = range.start / UNIT * UNIT..range.end.min(stripe.len).next_multiple_of(UNIT).min(stripe.len);
        if !range.is_empty() && self.config.cache_bytes > 0 && Handle::try_current().is_ok() {
            let (begun, _) = self.reserve_fetches(stripe, range, self.config.fetch_bytes_max.max(UNIT));
            self.fetch_each(stripe, begun);
        }
    }

    /// Makes cache entries for what is absent of `range`. Also returns whether all of it found room.
    pub(crate) fn reserve_fetches(&self, stripe: &StripeMeta, range: Range<u32>, run_max: u32) -> (Vec<Begun>, bool) {
        let (begun, refused) = self.cache.begin(stripe.id, range, run_max, self.config.prefetches_max);
        self.metrics.prefetches.inc_by(begun.len() as u64);
        self.metrics.prefetches_refused.inc_by(refused);
        (begun, refused == 0)
    }

    pub(crate) fn fetch_each(&self, stripe: &Arc<StripeMeta>, begun: Vec<Begun>) {
        let Some(me) = self.me.upgrade() else { return };
        for (fetch, run, room) in begun {
            let ending = Ending::new(&me, stripe.id, fetch);
            self.spawn_fetch(run.len(), fetch_run(ending, stripe.clone(), run, room));
        }
    }

    /// Fetches runs of different shards in one read, so that they serve each other's decoding. It bypasses the disk cache.
    pub(crate) fn fetch_together(&self, stripe: &Arc<StripeMeta>, begun: Vec<Begun>) {
        let wanted: Vec<_> = begun.iter().flat_map(|(_, run, _)| pieces(stripe, run.clone())).collect();
        if wanted.len() != begun.len() || !wanted.is_sorted_by(|a, b| a.shard < b.shard) {
            return self.fetch_each(stripe, begun);
        }
        let (Some(me), stripe) = (self.me.upgrade().filter(|_| !begun.is_empty()), stripe.clone()) else { return };
        let ending = |fetch| Ending::new(&me, stripe.id, fetch);
        let entries: Vec<_> = begun.into_iter().map(|(fetch, run, room)| (ending(fetch), run, room)).collect();
        self.spawn_fetch(wanted.iter().map(|piece| piece.len as usize).sum(), async move {
            let mut faults = Faults::new();
            let read = me.read_pieces(&stripe, &wanted, &mut faults).await;
            for ((mut ending, run, room), data) in entries.into_iter().zip(me.after_faults(&stripe, faults, read).unwrap_or_default()) {
                ending.succeed(Fetched::new(run, vec![data], room));
            }
        });
    }

    pub(crate) fn spawn_fetch(&self, bytes: usize, fetch: impl Future<Output = ()> + Send + 'static) {
        // Beside a lone request, the fetch would otherwise block the thread and delay that request's reply.
        let elsewhere = (bytes >= BULK_BYTES_MIN && self.cache.bytes() >= STREAM_BYTES_MIN).then(|| self.workers.next()).flatten();
        let fetching = self.fetch_rate.begin(bytes as u64);
        let fetch = Origin::in_bucket(Origin::current().bucket).scope(fetch);
        elsewhere.unwrap_or_else(Handle::current).spawn(exec::background(fetch).map(|()| drop(fetching)));
    }

    /// Reads what the cache has from there, and the rest from OSDs.
    pub(crate) async fn read_through(&self, stripe: &Arc<StripeMeta>, range: Range<u32>) -> Result<Vec<Bytes>> {
        let mut parts = self.cache.look(stripe.id, range.clone());
        if parts.len() == 1 {
            return self.part(stripe, parts.remove(0)).await;
        }
        let parts = join_all(parts.into_iter().map(|part| self.part(stripe, part))).await;
        let mut bytes = Vec::with_capacity(parts.len());
        for part in parts {
            bytes.extend(part?);
        }
        Ok(bytes)
    }

    async fn part(&self, stripe: &Arc<StripeMeta>, part: Part) -> Result<Vec<Bytes>> {
        let (fetched, range) = match part {
            Part::Here(fetched, range) => (Some(fetched), range),
            Part::Coming(fetch, range) => (fetch.wait().await, range),
            Part::Absent(range) => (None, range),
        };
        let Some(bytes) = fetched.and_then(|fetched| fetched.slice(range.clone())) else {
            self.metrics.cache_miss_bytes.inc_by(range.len() as u64);
            return self.read_stored(stripe, range).await;
        };
        self.metrics.cache_hit_bytes.inc_by(range.len() as u64);
        Ok(bytes)
    }
}

pub(crate) async fn fetch_run(mut ending: Ending, stripe: Arc<StripeMeta>, run: Range<u32>, room: Room) {
    // What fails here is reported by the read of whoever needs the bytes.
    let read = ending.cluster.read_stored(&stripe, run.clone()).await;
    ending.fetched = read.ok().map(|pieces| Fetched::new(run, pieces, room));
}
