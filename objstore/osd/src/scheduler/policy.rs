//! Decides which transfer a device gets next. Pure: no clock, no I/O and no tasks.
//!
//! Small requests have one window. Bulk and background requests share another, so neither side can starve the other.

use holdfast_objstore_base::fair::{FairQueue, Position};
use holdfast_objstore_base::units::BLOCK;
use std::collections::BTreeMap;

/// While both classes wait, bulk work gets this many bytes for each byte of background work.
pub(super) const BULK_WEIGHT: i64 = 3;
/// With three pieces in a window, the device stays busy when a completion is handled late.
const PIECES: u64 = 3;
/// Cloud volumes count a request of up to this size as one.
const NARROW_PIECE_BYTES_MIN: u64 = 256 << 10;
/// On a hard disk, a change of direction costs a seek, which is 4 % of such a run.
pub(super) const RUN_BYTES: u64 = 32 << 20;

holdfast_objstore_base::timed_operations! {
    /// The priority of a transfer.
    pub enum Class { Small = "small", Bulk = "bulk", Background = "background" }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    Read,
    Write,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    pub class: Class,
    pub direction: Direction,
    pub bucket: u32,
    pub client: u64,
    /// Whole blocks. A flush has none.
    pub bytes: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub window_bytes: u64,
    /// A lower limit for large transfers, while they delay small requests.
    pub narrow_bytes: Option<u64>,
    /// The device serves the nearest request first. Transfers then stay whole, and reads and writes take turns in runs.
    pub seeks: bool,
}

impl Limits {
    /// The window of large transfers on a device that does not seek. It has at least one piece.
    fn large_bytes(self) -> u64 {
        self.narrow_bytes.map_or(self.window_bytes, |narrow| narrow.max(NARROW_PIECE_BYTES_MIN).min(self.window_bytes))
    }

    /// The bytes of [`PIECES`] pieces. A narrow window has fewer pieces instead of tiny ones.
    fn pieces_bytes(self) -> u64 {
        self.large_bytes().max(PIECES * NARROW_PIECE_BYTES_MIN).min(self.window_bytes)
    }

    fn piece_bytes(self) -> u64 {
        (self.pieces_bytes() / PIECES).next_multiple_of(BLOCK as u64)
    }

    /// How much of a large transfer starts at once. No piece is tiny, because a volume may charge for each request.
    fn next_bytes(self, left: u64) -> u64 {
        if self.seeks || left <= self.pieces_bytes() / 2 { left } else { self.piece_bytes() }
    }
}

/// The request `number` may transfer its next `bytes`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Grant {
    pub number: u64,
    pub bytes: u64,
}

struct Entry {
    request: Request,
    /// The index in `Policy::queues`, while the request waits.
    queued: Option<(usize, Position)>,
    ungranted_bytes: u64,
    /// The granted bytes that take up a window.
    charged_bytes: u64,
    /// Its key in `Policy::overtaken`.
    began_at: Option<u64>,
}

const SMALL_QUEUE: usize = 4;

#[derive(Default)]
pub(super) struct Policy {
    entries: BTreeMap<u64, Entry>,
    /// Bulk and background for each of two runs, and then small. A device that does not seek uses only the first run.
    queues: [FairQueue<(u64, Direction)>; 5],
    /// The request whose remaining pieces go first.
    cut: Option<u64>,
    small_bytes: u64,
    large_bytes: u64,
    /// For each run: background work is due while this is positive.
    owed_to_background: [i64; 2],
    run: usize,
    run_bytes: u64,
    /// The total of all large grants.
    granted_bytes: u64,
    /// The number of small requests at a device that seeks, by the value of `granted_bytes` when they began.
    overtaken: BTreeMap<u64, usize>,
}

impl Policy {
    /// Returns the first grant, if the request need not wait. Numbers must ascend.
    pub fn submit(&mut self, number: u64, request: Request, limits: Limits) -> Option<Grant> {
        let mut entry = Entry { request, queued: None, ungranted_bytes: request.bytes, charged_bytes: 0, began_at: None };
        let run = if limits.seeks { request.direction as usize } else { 0 };
        let (queue, may_start) = match request.class {
            Class::Small => (SMALL_QUEUE, request.bytes == 0 || self.queues[SMALL_QUEUE].is_empty() && self.admits_small(limits)),
            class => {
                let is_next = self.cut.is_none() && !self.has_waiting(0) && !self.has_waiting(1);
                (2 * run + usize::from(class == Class::Background), is_next && self.admits_large(limits))
            }
        };
        if !may_start {
            entry.queued =
                Some((queue, self.queues[queue].push(number, request.bucket, (request.client, request.direction), request.bytes)));
        } else if request.class != Class::Small {
            self.enter_run(run);
        }
        self.entries.insert(number, entry);
        may_start.then(|| self.grant(number, limits))
    }

    /// Call it until it returns `None`, after every other call.
    pub fn next(&mut self, limits: Limits) -> Option<Grant> {
        if self.admits_small(limits)
            && let Some(number) = self.queues[SMALL_QUEUE].pop()
        {
            return Some(self.grant(number, limits));
        }
        if !self.admits_large(limits) {
            return None;
        }
        let number = self.cut.or_else(|| self.pop_large())?;
        Some(self.grant(number, limits))
    }

    /// The device has completed a piece.
    pub fn complete(&mut self, number: u64, bytes: u64) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        let bytes = bytes.min(entry.charged_bytes);
        entry.charged_bytes -= bytes;
        let class = entry.request.class;
        *self.window_of(class) -= bytes;
    }

    /// The request has ended, or its caller has left.
    pub fn remove(&mut self, number: u64) {
        let Some(entry) = self.entries.remove(&number) else { return };
        *self.window_of(entry.request.class) -= entry.charged_bytes;
        self.cut.take_if(|cut| *cut == number);
        if let Some((queue, position)) = entry.queued {
            self.queues[queue].remove(position);
        }
        if let Some(began_at) = entry.began_at
            && let Some(count @ 2..) = self.overtaken.remove(&began_at)
        {
            self.overtaken.insert(began_at, count - 1);
        }
    }

    /// A started request no longer holds up others. Returns the grant of its remaining bytes.
    pub fn write_off(&mut self, number: u64) -> Option<Grant> {
        let bytes = self.entries.get(&number)?.ungranted_bytes;
        self.remove(number);
        (bytes > 0).then_some(Grant { number, bytes })
    }

    fn window_of(&mut self, class: Class) -> &mut u64 {
        if class == Class::Small { &mut self.small_bytes } else { &mut self.large_bytes }
    }

    fn admits_small(&self, limits: Limits) -> bool {
        self.small_bytes < limits.window_bytes
    }

    fn admits_large(&self, limits: Limits) -> bool {
        if !limits.seeks {
            return self.large_bytes + limits.piece_bytes() / 2 < limits.large_bytes();
        }
        // The drive would prefer a stream of appends to a distant request for as long as the stream lasts.
        let overtaking = self.overtaken.first_key_value().map_or(0, |(began_at, _)| self.granted_bytes - began_at);
        self.large_bytes < limits.window_bytes && overtaking < limits.window_bytes / 2
    }

    fn has_waiting(&self, run: usize) -> bool {
        !self.queues[2 * run].is_empty() || !self.queues[2 * run + 1].is_empty()
    }

    fn enter_run(&mut self, run: usize) {
        if self.run != run {
            self.run = run;
            self.run_bytes = 0;
        }
    }

    fn pop_large(&mut self) -> Option<u64> {
        if (self.run_bytes >= RUN_BYTES || !self.has_waiting(self.run)) && self.has_waiting(1 - self.run) {
            self.enter_run(1 - self.run);
        }
        let [bulk, background] = self.queues.get_disjoint_mut([2 * self.run, 2 * self.run + 1]).expect("each run has two queues");
        let owed = &mut self.owed_to_background[self.run];
        if bulk.is_empty() {
            return background.pop();
        }
        if *owed > 0
            && let Some(number) = background.pop()
        {
            *owed -= BULK_WEIGHT * self.entries[&number].request.bytes as i64;
            return Some(number);
        }
        let number = bulk.pop()?;
        // Background work saves up nothing while it is absent.
        *owed = (*owed).min(0) + self.entries[&number].request.bytes as i64;
        Some(number)
    }

    fn grant(&mut self, number: u64, limits: Limits) -> Grant {
        let entry = self.entries.get_mut(&number).expect("a removed request has left its queue");
        let is_small = entry.request.class == Class::Small;
        let bytes = if is_small { entry.ungranted_bytes } else { limits.next_bytes(entry.ungranted_bytes) };
        entry.queued = None;
        entry.ungranted_bytes -= bytes;
        entry.charged_bytes += bytes;
        if is_small {
            self.small_bytes += bytes;
            if limits.seeks {
                entry.began_at = Some(self.granted_bytes);
                *self.overtaken.entry(self.granted_bytes).or_default() += 1;
            }
        } else {
            self.cut = (entry.ungranted_bytes > 0).then_some(number);
            self.large_bytes += bytes;
            self.run_bytes += bytes;
            self.granted_bytes += bytes;
        }
        Grant { number, bytes }
    }
}
