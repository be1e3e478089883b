//! Reading through the disk cache, and queueing what was missed.

use super::format::{self, PAGE_BYTES, SEGMENT_BYTES};
use super::index::{Location, Reason};
use super::{DISK_TIMEOUT, DiskCache, Health, PROBLEM_SHOWN_FOR, Queued, queue_key};
use crate::{Error, Result};
use bytes::Bytes;
use futures::future::join_all;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{DiskError, File};
use holdfast_objstore_base::{BoxFuture, exec};
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use smallvec::SmallVec;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

/// A disk that has kept readers waiting for this long is reported as slow.
const LIMITING_AFTER: Duration = Duration::from_secs(30);

/// Reads a range of the stripe from the OSDs or the store.
type Fetch<'a> = dyn Fn(Range<u32>) -> BoxFuture<'a, Result<Vec<Bytes>>> + Sync + 'a;

enum Source {
    Disk(Arc<dyn File>, Location),
    Queue(Arc<Queued>),
    /// With a reason if the blocks should enter the cache.
    Missing(Option<Reason>),
}

/// The bytes `range` of pieces that begin at `start`, without a copy.
fn slice(pieces: &[Bytes], mut start: u32, range: &Range<u32>) -> Vec<Bytes> {
    let mut parts = Vec::new();
    for piece in pieces {
        let end = start + piece.len() as u32;
        let (from, to) = (range.start.max(start), range.end.min(end));
        parts.extend((from < to).then(|| piece.slice((from - start) as usize..(to - start) as usize)));
        start = end;
    }
    parts
}

impl DiskCache {
    /// The bytes of a non-empty range. Only `fetch` can fail it.
    pub(crate) async fn read(&self, stripe: &Arc<StripeMeta>, range: Range<u32>, fetch: &Fetch<'_>) -> Result<Vec<Bytes>> {
        let mut sources = self.sources(stripe, range);
        if sources.len() == 1 {
            let (range, source) = sources.remove(0);
            return self.read_part(stripe, range, source, fetch).await;
        }
        let parts = join_all(sources.into_iter().map(|(range, source)| self.read_part(stripe, range, source, fetch)));
        Ok(exec::side_by_side(parts).await.into_iter().collect::<Result<Vec<_>>>()?.concat())
    }

    fn sources(&self, stripe: &StripeMeta, range: Range<u32>) -> SmallVec<(Range<u32>, Source), 2> {
        let (key, mut state) = (format::key_of(stripe), self.state.lock());
        let is_warming = state.is_warming();
        let Some(contents) = state.usable() else {
            self.metrics.skipped_bytes.inc_by(range.len() as u64);
            return SmallVec::from([(range, Source::Missing(None))]);
        };

        let runs = contents.index.runs(key, format::blocks_of(&range));
        let source_of = |(blocks, location): (Range<u16>, Option<Location>)| {
            let bytes = format::bytes_of(&blocks, range.end);
            let source = match location {
                None => Source::Missing(contents.index.miss(key, blocks, is_warming)),
                Some(location) => {
                    contents.index.hit(&location, blocks.len(), is_warming);
                    match contents.queue.get(&queue_key(&location)) {
                        None => Source::Disk(contents.data.clone(), location),
                        Some(queued) if is_same(&queued.stripe, stripe) => Source::Queue(queued.clone()),
                        // Two stripes have the same key.
                        Some(_) => Source::Missing(None),
                    }
                }
            };
            (bytes.start.max(range.start)..bytes.end, source)
        };

        runs.into_iter().map(source_of).collect()
    }

    async fn read_part(&self, stripe: &Arc<StripeMeta>, range: Range<u32>, source: Source, fetch: &Fetch<'_>) -> Result<Vec<Bytes>> {
        let (found, reason) = match source {
            Source::Disk(file, location) => (self.read_disk(&*file, &location, stripe, range.clone()).await, Some(Reason::FirstRead)),
            Source::Queue(queued) => {
                let start = format::bytes_of(&queued.location.record.blocks(), stripe.len).start;
                (Some(slice(&queued.data, start, &range)), None)
            }
            Source::Missing(reason) => (None, reason),
        };

        if let Some(data) = found {
            self.metrics.hits.inc();
            self.metrics.hit_bytes.inc_by(range.len() as u64);
            return Ok(data);
        }

        self.state.lock().missed_at = Some(Instant::now());
        self.metrics.misses.inc();
        self.metrics.miss_bytes.inc_by(range.len() as u64);
        let Some(reason) = reason else { return fetch(range).await };

        let whole_blocks = format::bytes_of(&format::blocks_of(&range), stripe.len);
        match fetch(whole_blocks.clone()).await {
            Ok(data) => {
                // The smallest queue holds no more than this.
                for start in whole_blocks.clone().step_by(STRIPE_BYTES_MAX as usize) {
                    let part = start..whole_blocks.end.min(start + STRIPE_BYTES_MAX);
                    self.enqueue(stripe, part.clone(), &slice(&data, whole_blocks.start, &part), reason).await;
                }
                Ok(slice(&data, whole_blocks.start, &range))
            }
            // The damage may lie outside the bytes that were asked for.
            Err(Error::Lost { .. }) if whole_blocks != range => fetch(range).await,
            Err(error) => Err(error),
        }
    }

    async fn read_disk(&self, file: &dyn File, location: &Location, stripe: &StripeMeta, range: Range<u32>) -> Option<Vec<Bytes>> {
        let blocks = format::blocks_of(&range);
        let start = location.record.offset_of(blocks.start);
        let end = start + format::stored_bytes(format::bytes_of(&blocks, stripe.len).len() as u32);
        let pages = start / PAGE_BYTES * PAGE_BYTES..end.next_multiple_of(PAGE_BYTES);

        let read = file.read_at(u64::from(location.segment) * SEGMENT_BYTES + pages.start as u64, AlignedBuf::for_overwrite(pages.len()));
        let (count, problem) = match timeout(DISK_TIMEOUT, read).await {
            Ok(Ok(buffer)) => match self.format.decode_blocks(stripe, range, buffer, start - pages.start) {
                Some(data) => return Some(data),
                None => (&self.metrics.damaged_reads, Health::Damaged.because("a block failed verification and was fetched again")),
            },
            Ok(Err(DiskError::Short { .. })) => (&self.metrics.damaged_reads, Health::Damaged.because("its data file was truncated")),
            Ok(Err(error)) => (&self.metrics.errors, super::keeper::failure(error)),
            Err(_) => {
                self.report_stall();
                return None;
            }
        };

        // A segment that was evicted and rewritten during the read is not damaged.
        if self.state.lock().contents.as_mut().is_ok_and(|contents| contents.index.discard(location)) {
            count.inc();
            self.report(problem);
        }
        None
    }

    async fn enqueue(&self, stripe: &Arc<StripeMeta>, range: Range<u32>, data: &[Bytes], reason: Reason) {
        let space = self.queue_space(range.len() as u32, reason).await.map(Arc::new);
        let mut state = self.state.lock();
        let Some((space, contents)) = space.zip(state.usable()) else {
            self.metrics.skipped_bytes.inc_by(range.len() as u64);
            return;
        };
        for location in contents.index.insert(format::key_of(stripe), range.clone(), reason) {
            let data = slice(data, range.start, &format::bytes_of(&location.record.blocks(), stripe.len));
            contents.queue.insert(queue_key(&location), Arc::new(Queued { stripe: stripe.clone(), location, data, _space: space.clone() }));
        }
        self.metrics.evicted_bytes.inc_by(contents.index.take_evicted_bytes());
        drop(state);
        self.queued.notify_one();
    }

    /// Returns how long readers have been waiting for the queue again and again.
    fn note_wait(&self) -> Duration {
        let (now, waits) = (Instant::now(), &mut self.state.lock().waits);
        let first = waits.filter(|(_, latest)| now - *latest < DISK_TIMEOUT).map_or(now, |(first, _)| first);
        *waits = Some((first, now));
        now - first
    }

    /// A reader waits for a disk that is briefly behind, so that a second read finds everything. Only warming waits for a slow one.
    async fn queue_space(&self, bytes: u32, reason: Reason) -> Option<OwnedSemaphorePermit> {
        if let Ok(space) = self.queue_space.clone().try_acquire_many_owned(bytes) {
            return Some(space);
        }

        let is_skipping = {
            let mut state = self.state.lock();
            state.usable()?;
            state.skips_until.is_some_and(|end| Instant::now() < end)
        };
        if is_skipping && reason != Reason::Warming {
            return None;
        }
        if reason != Reason::Warming && self.note_wait() >= LIMITING_AFTER {
            self.report(Health::Slow.because("its disk is slower than the cluster, and limits first reads to its own rate"));
        }

        let mut space = pin!(self.queue_space.clone().acquire_many_owned(bytes));
        loop {
            let progress = self.progress.get();
            if let Ok(space) = timeout(DISK_TIMEOUT, &mut space).await {
                return space.ok();
            }
            if self.progress.get() == progress {
                self.report_stall();
                return None;
            }
            if reason != Reason::Warming {
                self.state.lock().skips_until = Some(Instant::now() + PROBLEM_SHOWN_FOR);
                self.report(Health::Slow.because("its disk cannot keep up with the reads, so some data is not cached"));
                return None;
            }
        }
    }
}

fn is_same(a: &StripeMeta, b: &StripeMeta) -> bool {
    (a.id, a.digest, a.len) == (b.id, b.digest, b.len)
}
