//! Lets clients that read the same blocks share one transfer, and keeps such blocks for the clients that follow.
//!
//! Only verified blocks are shared. They are found by their position in the log, which is never used twice, so nothing invalidates them.
//! Blocks that a single client reads are not kept, because that client has caches of its own.

use crate::log::format::Position;
use crate::log::format::head::Head;
use bytes::Bytes;
use holdfast_objstore_base::units::BLOCK;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Long enough for a job that starts on many machines. After that, a read shows again whether the device still has the blocks.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// The slots that remember who has read what. A collision only delays the sharing by one read.
const READERS_REMEMBERED: usize = 1024;
/// A lookup examines this many ranges of a record, so that its cost does not grow with their number.
const CANDIDATES_MAX: usize = 4;
/// A read of this size is bulk on every device. A shorter one does not wait for a longer transfer, which may be in a slower class.
const BULK_BYTES_MIN: u32 = 768 << 10;
/// The bookkeeping of a kept range, and the header that may share its buffer.
const OVERHEAD_BYTES: u64 = 2 * BLOCK as u64;

/// Whole blocks of one record's shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Span {
    record: Position,
    start: u32,
    end: u32,
}

impl Span {
    /// The blocks that hold these bytes.
    pub fn around(record: Position, offset: u32, len: u32) -> Span {
        let block = BLOCK as u32;
        Span { record, start: offset / block * block, end: (offset + len).next_multiple_of(block) }
    }

    pub fn first_block(self) -> u32 {
        self.start / BLOCK as u32
    }

    pub fn bytes(self) -> std::ops::Range<usize> {
        self.start as usize..self.end as usize
    }

    fn cost(self) -> u64 {
        u64::from(self.end - self.start) + OVERHEAD_BYTES
    }

    /// A key of `spans` that includes this span.
    fn within<T>(self, spans: &BTreeMap<Span, T>) -> Option<Span> {
        let candidates = spans.range(Span { start: 0, end: 0, ..self }..=Span { end: u32::MAX, ..self });
        candidates.rev().take(CANDIDATES_MAX).map(|(span, _)| *span).find(|span| span.end >= self.end)
    }

    fn slot(self) -> usize {
        let place = (u64::from(self.record.life) << 32) + u64::from(self.record.block) + u64::from(self.first_block());
        (place.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize % READERS_REMEMBERED
    }
}

#[derive(Clone)]
pub(super) struct Blocks {
    pub span: Span,
    pub head: Arc<Head>,
    pub data: Bytes,
}

impl Blocks {
    /// The offset is that in the shard.
    pub fn slice(&self, offset: u32, len: u32) -> Bytes {
        let from = (offset - self.span.start) as usize;
        self.data.slice(from..from + len as usize)
    }
}

struct Flight {
    clients: SmallVec<u64, 1>,
    followers: Vec<oneshot::Sender<Blocks>>,
    /// More than one client has asked for these blocks.
    is_wanted: bool,
}

struct State {
    flights: BTreeMap<Span, Flight>,
    kept: BTreeMap<Span, Blocks>,
    /// The keys of `kept`, oldest first.
    order: VecDeque<(Instant, Span)>,
    bytes: u64,
    bytes_max: u64,
    readers: Vec<Option<(Span, u64)>>,
}

impl State {
    fn evict(&mut self) {
        let is_due = |state: &State| state.order.front().is_some_and(|(at, _)| state.bytes > state.bytes_max || at.elapsed() >= KEPT_FOR);
        while is_due(self) {
            let (_, span) = self.order.pop_front().expect("an entry is due");
            self.kept.remove(&span);
            self.bytes -= span.cost();
        }
    }
}

pub(super) struct SharedReads(Mutex<State>);

/// Where a read gets its blocks.
pub(super) enum Source<'a> {
    Kept(Blocks),
    /// Another client's transfer. If that one fails or is abandoned, the reader must use the device.
    Flight(oneshot::Receiver<Blocks>),
    /// With a lead, others may wait for this transfer.
    Device(Option<Lead<'a>>),
}

impl SharedReads {
    pub fn new(bytes_max: u64) -> Self {
        let readers = vec![None; READERS_REMEMBERED];
        Self(Mutex::new(State { flights: BTreeMap::new(), kept: BTreeMap::new(), order: VecDeque::new(), bytes: 0, bytes_max, readers }))
    }

    /// Returns the bytes that are kept afterwards.
    pub fn limit(&self, bytes_max: u64) -> u64 {
        let mut state = self.0.lock();
        state.bytes_max = bytes_max;
        state.evict();
        state.bytes
    }

    pub fn source(&self, span: Span, client: u64) -> Source<'_> {
        let state = &mut *self.0.lock();
        state.evict();
        if let Some(kept) = span.within(&state.kept) {
            return Source::Kept(state.kept[&kept].clone());
        }

        let flying = if span.end - span.start >= BULK_BYTES_MIN { span.within(&state.flights).unwrap_or(span) } else { span };
        if let Some(flight) = state.flights.get_mut(&flying) {
            // A client repeats its read when the transfer is stuck, and must not wait for it again.
            if flight.clients.contains(&client) {
                return Source::Device(None);
            }

            let (follower, blocks) = oneshot::channel();
            flight.clients.push(client);
            flight.followers.push(follower);
            flight.is_wanted = true;
            return Source::Flight(blocks);
        }

        let earlier = state.readers[span.slot()].replace((span, client));
        let is_wanted = earlier.is_some_and(|(read, reader)| (read.record, read.start) == (span.record, span.start) && reader != client);
        state.flights.insert(span, Flight { clients: SmallVec::from([client]), followers: Vec::new(), is_wanted });
        Source::Device(Some(Lead { reads: self, span }))
    }
}

/// The duty to make a transfer that others may wait for. Dropping it sends those who got no blocks to the device.
pub(super) struct Lead<'a> {
    reads: &'a SharedReads,
    span: Span,
}

impl Lead<'_> {
    pub fn is_wanted(&self) -> bool {
        self.reads.0.lock().flights[&self.span].is_wanted
    }

    /// The blocks must be verified.
    pub fn share(self, blocks: &Blocks) {
        let state = &mut *self.reads.0.lock();
        let flight = state.flights.get_mut(&self.span).expect("a flight ends with its lead");
        for follower in flight.followers.drain(..) {
            let _ = follower.send(blocks.clone());
        }

        if self.span.cost() <= state.bytes_max && state.kept.insert(self.span, blocks.clone()).is_none() {
            state.order.push_back((Instant::now(), self.span));
            state.bytes += self.span.cost();
            state.evict();
        }
    }
}

impl Drop for Lead<'_> {
    fn drop(&mut self) {
        self.reads.0.lock().flights.remove(&self.span);
    }
}
