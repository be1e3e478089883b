//! Where each cached block is, and which segment makes way for new ones. Pure: no I/O.
//!
//! The records of a stripe never overlap. Segments are evicted whole. A segment is *proven* once its data has been read again, and is
//! on probation before that. Time is counted in blocks read. When the cache is full:
//!
//! | A missing block | Replaces |
//! |---|---|
//! | is read for the first time | The oldest segment on probation, so a scan leaves the proven ones alone |
//! | was last read `d` ago | Only a segment that has been idle for more than `2 d`, so a loop keeps the part that it has |
//! | is being warmed | The oldest segment on probation, or else the least recently used one |

use super::format::{self, GENERATION_MAX, Record, SEGMENT_PAGES, SEGMENT_RECORDS_MAX};
use super::history::History;
use super::limits::Limits;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// Reads that are closer than this (8 MiB) belong to one pass: several small files share a block, for example.
const SAME_PASS_BLOCKS: u64 = 128;
/// Probation keeps at least one of this many segments, so that new data always has a way in.
const PROBATION_PARTS: usize = 16;
/// With a factor of 1, epochs in shuffled order would replace blocks that they have yet to read.
const IDLE_FACTOR: u64 = 2;

/// Why missing blocks should enter the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    FirstRead,
    ReadAgain { after: u64 },
    Warming,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    pub segment: u32,
    /// Tells this use of the segment from earlier and later ones.
    pub generation: u64,
    pub record: Record,
}

/// A run of blocks, with its location if it is cached.
pub type Run = (Range<u16>, Option<Location>);

#[derive(Default)]
struct Segment {
    /// 0 while it is free.
    generation: u64,
    records: Vec<Record>,
    filled_at: u64,
    used_at: u64,
    /// Pages that were admitted because they were read again.
    reread_pages: u16,
    is_proven: bool,
}

impl Segment {
    fn next_page(&self) -> u16 {
        self.records.last().map_or(0, Record::end_page)
    }
}

pub struct Index {
    limits: Limits,
    /// At most `limits.segments`, and fewer while the filesystem is short of space.
    segments_allowed: usize,
    segments: Vec<Segment>,
    free: VecDeque<u32>,
    /// The segment that takes new records.
    open: Option<u32>,
    /// From a key and a first block to a segment and a position in its records.
    records: BTreeMap<(u64, u16), (u32, u8)>,
    /// The segments by their last use.
    probation: BTreeSet<(u64, u32)>,
    proven: BTreeSet<(u64, u32)>,
    history: History,
    now: u64,
    newest_generation: u64,
    bytes: u64,
    evicted_bytes: u64,
    /// When the oldest running warming began.
    warming_since: Option<u64>,
    lost_warm_segments: u64,
}

impl Index {
    pub fn new(limits: Limits) -> Index {
        Index {
            limits,
            segments_allowed: limits.segments,
            segments: Vec::new(),
            free: VecDeque::new(),
            open: None,
            records: BTreeMap::new(),
            probation: BTreeSet::new(),
            proven: BTreeSet::new(),
            history: History::new(limits.history_slots),
            // Restored segments have their generation as their time, so they keep their order and count as long idle.
            now: 2 * GENERATION_MAX,
            newest_generation: 0,
            bytes: 0,
            evicted_bytes: 0,
            warming_since: None,
            lost_warm_segments: 0,
        }
    }

    /// Adds a segment of an earlier run. Numbers must ascend. What that run had proven is unknown, so all of it is protected from scans.
    pub fn restore(&mut self, number: u32, generation: u64, records: Vec<Record>) {
        if generation == 0 || self.records.len() + records.len() > self.limits.records {
            return;
        }
        self.free.extend(self.segments.len() as u32..number);
        self.segments.resize_with(number as usize, Segment::default);
        self.segments.push(Segment { generation, records: Vec::with_capacity(records.len()), ..Segment::default() });
        self.newest_generation = self.newest_generation.max(generation);
        self.rank(number, generation, true);
        for record in records {
            if self.runs(record.key, record.blocks()).iter().all(|(_, location)| location.is_none()) {
                self.append(number, record);
            }
        }
    }

    /// The data bytes in the cache.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The data bytes evicted since the last call.
    pub fn take_evicted_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.evicted_bytes)
    }

    pub fn begin_warming(&mut self) {
        self.warming_since = Some(self.now);
    }

    pub fn end_warming(&mut self) {
        self.warming_since = None;
    }

    /// How many segments were given up during a warming that had used them.
    pub fn lost_warm_segments(&self) -> u64 {
        self.lost_warm_segments
    }

    /// Segments that are in use stay so.
    pub fn allow_segments(&mut self, count: usize) {
        self.segments_allowed = count.min(self.limits.segments);
    }

    /// Whether the filesystem keeps the cache below its size.
    pub fn lacks_space(&self) -> bool {
        (self.segments_allowed..self.limits.segments).contains(&self.segments.len())
    }

    /// Whether the memory for records keeps the cache below its size.
    pub fn lacks_memory(&self) -> bool {
        !self.has_memory_for_segment() && self.has_unused_segment()
    }

    /// Cuts `blocks` by where they are, in order.
    pub fn runs(&self, key: u64, blocks: Range<u16>) -> SmallVec<Run, 2> {
        let (mut runs, mut at) = (SmallVec::new(), blocks.start);
        let first = self.records.range((key, 0)..=(key, at)).next_back().map_or(at, |((_, first), _)| *first);
        for (_, &(segment, position)) in self.records.range((key, first)..(key, blocks.end)) {
            let Segment { generation, records, .. } = &self.segments[segment as usize];
            let record = records[usize::from(position)];
            let run = record.first_block.max(at)..record.blocks().end.min(blocks.end);
            if !run.is_empty() {
                runs.extend((at < run.start).then_some((at..run.start, None)));
                at = run.end;
                runs.push((run, Some(Location { segment, generation: *generation, record })));
            }
        }
        runs.extend((at < blocks.end).then_some((at..blocks.end, None)));
        runs
    }

    /// Notes a read of `blocks` cached blocks.
    pub fn hit(&mut self, location: &Location, blocks: usize, is_warming: bool) {
        self.now += blocks as u64;
        let segment = &self.segments[location.segment as usize];
        let is_proven = segment.is_proven || is_warming || self.now - segment.filled_at >= SAME_PASS_BLOCKS;
        self.rank(location.segment, self.now, is_proven);
    }

    /// Notes a read of missing blocks. `None` if they should stay out.
    pub fn miss(&mut self, key: u64, blocks: Range<u16>, is_warming: bool) -> Option<Reason> {
        self.now += blocks.len() as u64;
        let reason = match self.history.last_read(key, blocks.clone()).map(|time| self.now.saturating_sub(time)) {
            _ if is_warming => Reason::Warming,
            None => Reason::FirstRead,
            Some(..SAME_PASS_BLOCKS) => return self.has_room().then_some(Reason::FirstRead),
            Some(after) => Reason::ReadAgain { after },
        };
        if self.has_room() || self.victim(reason).is_some() {
            return Some(reason);
        }
        self.history.record(key, blocks, self.now);
        None
    }

    /// Finds places for the bytes of a stripe that are still missing, as far as `reason` allows. `bytes` are whole blocks.
    pub fn insert(&mut self, key: u64, bytes: Range<u32>, reason: Reason) -> Vec<Location> {
        let mut placed = Vec::new();
        for (gap, _) in self.runs(key, format::blocks_of(&bytes)).into_iter().filter(|(_, location)| location.is_none()) {
            let mut rest = format::bytes_of(&gap, bytes.end);
            while !rest.is_empty() {
                let Some(number) = self.segment_for(rest.len() as u32, reason) else { return placed };
                let segment = &mut self.segments[number as usize];
                let (page, first_block) = (segment.next_page(), format::blocks_of(&rest).start);
                let record = Record { key, bytes: format::fitting(rest.len() as u32, SEGMENT_PAGES - page), page, first_block };
                segment.filled_at = self.now;
                segment.reread_pages += if matches!(reason, Reason::ReadAgain { .. }) { record.end_page() - page } else { 0 };
                let is_proven = segment.is_proven || reason == Reason::Warming || segment.reread_pages > SEGMENT_PAGES / 2;
                placed.push(Location { segment: number, generation: segment.generation, record });
                self.append(number, record);
                self.rank(number, self.now, is_proven);
                rest.start += record.bytes;
            }
        }
        placed
    }

    /// The records of a segment up to this one. `None` if the segment has been given up.
    pub fn records_through(&self, location: &Location) -> Option<&[Record]> {
        let segment = self.segments.get(location.segment as usize).filter(|segment| segment.generation == location.generation)?;
        Some(&segment.records[..segment.records.partition_point(|record| record.page <= location.record.page)])
    }

    /// Gives up the segment of a damaged record. Returns whether it was still in use.
    pub fn discard(&mut self, location: &Location) -> bool {
        let is_current = self.records_through(location).is_some();
        if is_current {
            self.release(location.segment);
        }
        is_current
    }

    fn has_unused_segment(&self) -> bool {
        !self.free.is_empty() || self.segments.len() < self.segments_allowed
    }

    fn has_memory_for_segment(&self) -> bool {
        self.records.len() + SEGMENT_RECORDS_MAX <= self.limits.records
    }

    fn has_room(&self) -> bool {
        self.has_unused_segment() && self.has_memory_for_segment()
    }

    fn victim(&self, reason: Reason) -> Option<u32> {
        let (on_probation, proven) = (self.probation.first(), self.proven.first());
        let is_probation_short = self.probation.len() < (self.probation.len() + self.proven.len()) / PROBATION_PARTS;
        let victim = match reason {
            Reason::FirstRead if is_probation_short => proven,
            Reason::FirstRead | Reason::Warming => on_probation.or(proven),
            Reason::ReadAgain { after } => {
                on_probation.into_iter().chain(proven).find(|(used_at, _)| self.now - used_at > IDLE_FACTOR * after)
            }
        };
        victim.map(|(_, number)| *number)
    }

    /// A segment with space for at least the first block of `bytes`.
    fn segment_for(&mut self, bytes: u32, reason: Reason) -> Option<u32> {
        if let Some(number) = self.open {
            let segment = &mut self.segments[number as usize];
            if segment.records.len() < SEGMENT_RECORDS_MAX && format::fitting(bytes, SEGMENT_PAGES - segment.next_page()) > 0 {
                return Some(number);
            }
            segment.records.shrink_to_fit();
            self.open = None;
        }

        while !self.has_room() {
            let evicted = self.release(self.victim(reason)?);
            for record in evicted.records {
                self.history.record(record.key, record.blocks(), evicted.used_at);
                self.evicted_bytes += u64::from(record.bytes);
            }
        }

        let number = self.free.pop_front().unwrap_or_else(|| {
            self.segments.push(Segment::default());
            self.segments.len() as u32 - 1
        });

        self.newest_generation += 1;
        self.segments[number as usize].generation = self.newest_generation;
        self.open = Some(number);
        self.open
    }

    fn append(&mut self, number: u32, record: Record) {
        let records = &mut self.segments[number as usize].records;
        let replaced = self.records.insert((record.key, record.first_block), (number, records.len() as u8));
        assert!(replaced.is_none(), "records do not overlap");
        records.push(record);
        self.bytes += u64::from(record.bytes);
    }

    fn order(&mut self, is_proven: bool) -> &mut BTreeSet<(u64, u32)> {
        if is_proven { &mut self.proven } else { &mut self.probation }
    }

    fn rank(&mut self, number: u32, used_at: u64, is_proven: bool) {
        let segment = &mut self.segments[number as usize];
        let (was_used_at, was_proven) = (segment.used_at, segment.is_proven);
        (segment.used_at, segment.is_proven) = (used_at, is_proven);
        self.order(was_proven).remove(&(was_used_at, number));
        self.order(is_proven).insert((used_at, number));
    }

    fn release(&mut self, number: u32) -> Segment {
        let segment = std::mem::take(&mut self.segments[number as usize]);
        self.order(segment.is_proven).remove(&(segment.used_at, number));
        self.lost_warm_segments += u64::from(self.warming_since.is_some_and(|since| segment.used_at > since));
        for record in &segment.records {
            self.records.remove(&(record.key, record.first_block));
            self.bytes -= u64::from(record.bytes);
        }
        self.open.take_if(|open| *open == number);
        self.free.push_back(number);
        segment
    }
}

#[cfg(test)]
mod tests;
