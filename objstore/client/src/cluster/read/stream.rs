//! Read-ahead in whole shards, for sequential readers of hard disks and other slow devices.
//!
//! A shard is fetched with one device read. The window covers every device, and the active streams of a process divide the read cache.
//! When a stream's share is small, so are its fetches. The caller decides what a stream is, and supplies the file's map.

use super::cache::UNIT;
use crate::cluster::Cluster;
use holdfast_objstore_base::drain::Drain;
use holdfast_objstore_ec::layout::pieces;
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::stripe::FULL_SHARD_BYTES;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// One shard is being read, and the next two can follow it without a seek.
const BYTES_PER_DEVICE: u64 = 3 * FULL_SHARD_BYTES as u64;
/// A new stream may stop at once, so its window starts here and grows with what it has read.
const FIRST_WINDOW_BYTES: u64 = 48 << 20;
const GROWTH: u64 = 4;
/// A stream that has not read for this long leaves its share to the others.
const IDLE_AFTER: Duration = Duration::from_secs(3);

/// All streams together ask for what the devices deliver in this time. Shards lie on random devices, so less would leave some idle.
const AHEAD_TIME: Duration = Duration::from_secs(1);
const ASSUMED_BYTES_PER_SECOND: u64 = 256 << 20;

/// The rate at which read-ahead arrives.
pub(crate) struct FetchRate(Arc<Mutex<Drain>>);

impl Default for FetchRate {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Drain::new(AHEAD_TIME, ASSUMED_BYTES_PER_SECOND))))
    }
}

impl FetchRate {
    pub fn begin(&self, bytes: u64) -> Fetching {
        self.0.lock().begin(Instant::now(), bytes);
        Fetching { drain: self.0.clone(), bytes }
    }
}

/// Counts a fetch until it is dropped.
pub(crate) struct Fetching {
    drain: Arc<Mutex<Drain>>,
    bytes: u64,
}

impl Drop for Fetching {
    fn drop(&mut self) {
        self.drain.lock().end(Instant::now(), self.bytes);
    }
}

#[derive(Default)]
pub(crate) struct Streams(Mutex<Active>);

#[derive(Default)]
struct Active {
    last_number: u64,
    /// When each stream has last read, and how far it had requested ahead of that.
    streams: BTreeMap<u64, (Instant, u64)>,
    ahead_bytes: u64,
    swept_at: Option<Instant>,
}

impl Active {
    fn remove(&mut self, number: u64) {
        self.ahead_bytes -= self.streams.remove(&number).map_or(0, |(_, ahead)| ahead);
    }

    fn note_read(&mut self, number: u64, ahead: u64) {
        let now = Instant::now();
        self.remove(number);
        self.streams.insert(number, (now, ahead));
        self.ahead_bytes += ahead;
        if self.swept_at.is_none_or(|at| now >= at + IDLE_AFTER) {
            self.ahead_bytes -= self.streams.extract_if(.., |_, (at, _)| now >= *at + IDLE_AFTER).map(|(_, (_, ahead))| ahead).sum::<u64>();
            self.swept_at = Some(now);
        }
    }

    /// A stream gets as much as all streams together leave unused. One that starts later then finds room, and evicts nothing unread.
    fn share(&self, bytes: u64) -> u64 {
        let even = bytes / self.streams.len() as u64;
        bytes.saturating_sub(self.ahead_bytes).clamp(even.min(2 * u64::from(FULL_SHARD_BYTES)), even)
    }
}

/// The read-ahead of one reader. Offsets are those of its file.
pub struct Stream {
    cluster: Arc<Cluster>,
    number: u64,
    start: Option<u64>,
    /// Everything before this was requested.
    requested: u64,
    window: Range<u64>,
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Stream({:?})", self.window)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.cluster.streams.0.lock().remove(self.number);
    }
}

impl Cluster {
    pub(crate) fn begin_stream(&self) -> Option<Stream> {
        let cluster = self.me.upgrade().filter(|_| self.external().is_none() && self.cache.limit() > 0)?;
        let mut active = self.streams.0.lock();
        active.last_number += 1;
        Some(Stream { cluster, number: active.last_number, start: None, requested: 0, window: 0..0 })
    }

    /// The parts of `range` that may have to be decoded.
    fn lost_runs(&self, stripe: &StripeMeta, range: Range<u32>) -> Vec<Range<u32>> {
        let is_lost = |shard: usize| {
            stripe.missing >> shard & 1 == 1
                || self.slot(stripe.osds[shard]).is_none_or(|slot| slot.failure().is_some() || slot.may_lack_shards())
        };
        let lost = pieces(stripe, range).into_iter().filter(|piece| stripe.code.k > 1 && is_lost(piece.shard));
        lost.map(|piece| (piece.shard as u32 * stripe.shard_bytes() + piece.offset, piece.len))
            .map(|(start, len)| start..start + len)
            .collect()
    }
}

impl Stream {
    /// Whether consecutive shards can be read in parallel at all.
    pub fn spans_devices(&self) -> bool {
        !self.cluster.one_domain()
    }

    /// The reader is about to read at `position`. Returns the range whose map [`Stream::fetch`] needs, which may be empty.
    pub fn advance(&mut self, position: u64) -> Range<u64> {
        let cluster = &self.cluster;
        let timely = cluster.fetch_rate.0.lock().window(AHEAD_TIME);
        // A hard disk's stream keeps a stripe of 4+2 beside the shard that it has begun.
        let shards_min = if cluster.profile().is_hard_disk { 5 } else { 2 };
        let share = {
            let mut active = cluster.streams.0.lock();
            active.note_read(self.number, self.requested.saturating_sub(position));
            let timely = (timely / active.streams.len() as u64).max(shards_min * u64::from(FULL_SHARD_BYTES));
            // The rest of the cache holds the shards that the readers have begun.
            active.share(cluster.cache.limit() / 8 * 7).min(timely)
        };
        let devices = if self.spans_devices() { cluster.slots().list.len() as u64 } else { 2 };
        let earned = FIRST_WINDOW_BYTES + GROWTH * position.saturating_sub(*self.start.get_or_insert(position));
        self.window = position..position.saturating_add(share.min(devices * BYTES_PER_DEVICE).min(earned));
        self.requested = self.requested.max(position);
        if self.requested >= self.window.end {
            return self.requested..self.requested;
        }
        // One more byte shows whether the window ends within a shard.
        self.requested..self.window.end.saturating_add(1)
    }

    /// Begins to fetch the whole shards within the window. `map` has the stored bytes of `mapped` in order, each range with its offset in
    /// the file. Never waits. Returns the bytes requested.
    pub fn fetch<'a>(&mut self, mapped: Range<u64>, map: impl IntoIterator<Item = (u64, &'a Arc<StripeMeta>, Range<u32>)>) -> u64 {
        if mapped.is_empty() || mapped.start > self.requested {
            return 0;
        }

        let mut joined: Vec<(u64, &Arc<StripeMeta>, Range<u32>)> = Vec::new();
        for (offset, stripe, range) in map {
            match joined.last_mut() {
                Some((at, last, run)) if last.id == stripe.id && run.end == range.start && *at + run.len() as u64 == offset => {
                    run.end = range.end
                }
                _ => joined.push((offset, stripe, range)),
            }
        }

        let (limit, mut bytes) = (self.window.end.min(mapped.end.saturating_sub(1)), 0);
        for (offset, stripe, range) in joined.into_iter().filter(|(_, stripe, _)| !stripe.is_bare()) {
            let end = offset + range.len() as u64;
            self.requested = self.requested.max(offset.min(limit));
            while self.requested < end {
                let rest = range.start + self.requested.saturating_sub(offset) as u32..range.end;
                let Some(len) = self.fetch_unit(stripe, rest, limit.saturating_sub(self.requested)) else { return bytes };
                self.requested += len;
                self.cluster.streams.0.lock().note_read(self.number, self.requested.saturating_sub(self.window.start));
                bytes += len;
            }
        }

        self.requested = self.requested.max(limit);
        bytes
    }

    /// Fetches the start of `rest` and returns its length, unless that exceeds `room` or the cache is full.
    fn fetch_unit(&self, stripe: &Arc<StripeMeta>, rest: Range<u32>, room: u64) -> Option<u64> {
        let (cluster, shard, window) = (&self.cluster, stripe.shard_bytes(), self.window.end - self.window.start);
        // Short shards are fetched several at a time.
        let whole_shards = shard * (cluster.config.fetch_bytes_max / shard).max(1);
        let run = u64::from(whole_shards).min(1 << (window / 2).max(UNIT.into()).ilog2()) as u32;
        let lost =
            if run == shard && cluster.disk_cache().is_none() { cluster.lost_runs(stripe, rest.start..stripe.len) } else { Vec::new() };
        let takes_stripe = !lost.is_empty() && u64::from(stripe.len) <= window;
        let unit = if takes_stripe { rest } else { rest.start..rest.end.min((rest.start / run + 1) * run) };
        if unit.len() as u64 > room {
            return None;
        }
        let (mut begun, has_room) = cluster.reserve_fetches(stripe, unit.clone(), run);
        if takes_stripe {
            cluster.fetch_together(stripe, begun);
        } else if !begun.is_empty() && lost.first() == Some(&unit) {
            // The same K reads give the stripe's other lost shards.
            begun.extend(lost.into_iter().skip(1).flat_map(|later| cluster.reserve_fetches(stripe, later, run).0));
            cluster.fetch_together(stripe, begun);
        } else {
            cluster.fetch_each(stripe, begun);
        }
        has_room.then_some(unit.len() as u64)
    }
}
