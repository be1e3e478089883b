//! Decides which cached pages a change of a file's bytes leaves stale. Pure: no I/O.
//!
//! A *fill* is a read into the page cache. It brings old bytes if the mount answers it before the change takes effect.
//! The kernel does its part of a change before it sends the request, so the order of arrival does not show which came first.
//!
//! | [`Route`] of the change | A page may be stale if |
//! |---|---|
//! | `Cached` | It was filled since the previous cached write, and after the kernel may have dropped pages |
//! | `Bypassing` | It was filled since the mount last invalidated it |
//! | `Unknown` | The file has had any page |

use crate::kernel::range_set::{RangeSet, hull, overlap};
use bytes::Bytes;
use smallvec::SmallVec;
use std::ops::Range;

/// What the kernel does with its pages before it sends a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// It puts the new bytes into them. It sends one such write of a file at a time.
    Cached,
    /// It drops them.
    Bypassing,
    /// It leaves them alone, or treats other pages than those that change.
    Unknown,
}

/// A change that the mount has not answered yet.
pub(super) struct Change {
    pub id: u64,
    pub route: Route,
    /// For an append, it is empty until the mount has chosen the offset.
    pub range: Range<u64>,
    pub may_extend: bool,
    /// The file's size without this change, if the change extends it under the present delegation.
    pub size_before: Option<u64>,
    /// The bytes of a cached write, until it has taken effect or failed.
    pub pending: Option<Bytes>,
    /// A write-back has left out bytes of this change.
    has_masked: bool,
}

/// What a write-back stores, as offsets and bytes.
pub(crate) type Parts = SmallVec<(u64, Bytes), 1>;

/// The bytes at `range`, of `data` that starts at `offset`.
fn part_of(data: &Bytes, offset: u64, range: &Range<u64>) -> (u64, Bytes) {
    (range.start, data.slice((range.start - offset) as usize..(range.end - offset) as usize))
}

/// A fill or a write-back that the mount has not answered yet.
struct Transfer {
    id: u64,
    range: Range<u64>,
    is_write_back: bool,
    /// It is a fill whose locked pages have no bytes, because no fill of them has begun to read.
    is_blank: bool,
}

/// An unfinished invalidation, with what it has taken from the two sets.
struct Invalidation {
    id: u64,
    filled: Option<Range<u64>>,
    refilled: Option<Range<u64>>,
}

#[derive(Default)]
pub(super) struct Pages {
    /// A read or write has gone through the page cache.
    pub has_had_any: bool,
    /// Unlike `filled`, this outlasts an invalidation.
    pub has_had_fills: bool,
    /// The kernel may have pages or names from the mount's previous process.
    pub is_inherited: bool,
    /// The kernel may drop pages without a request, because of the way in which the file was opened.
    pub drops_by_itself: bool,
    /// An invalidation has run since the previous cached write.
    was_invalidated: bool,
    filled: RangeSet,
    /// The fills that may have replaced a page of the next cached write.
    refilled: RangeSet,
    last_id: u64,
    pub changes: SmallVec<Change, 1>,
    transfers: SmallVec<Transfer, 1>,
    invalidations: Vec<Invalidation>,
}

impl Pages {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn may_exist(&self) -> bool {
        self.has_had_any || self.is_inherited
    }

    pub fn has_fills(&self) -> bool {
        !self.filled.is_empty()
    }

    pub fn has_filled(&self, range: &Range<u64>) -> bool {
        self.filled.hull_within(range).is_some()
    }

    pub fn unfilled(&self, range: &Range<u64>, skipped_min: u64) -> Vec<Range<u64>> {
        self.filled.gaps_within(range, skipped_min)
    }

    /// The ascending ranges from `offset` on that the kernel may have read into pages. A mapping can store to a hole only there.
    pub fn filled_from(&self, offset: u64) -> Vec<Range<u64>> {
        let rest = offset..u64::MAX;
        if self.is_inherited {
            return vec![rest];
        }

        let leaving = self.invalidations.iter().filter_map(|taken| taken.filled.as_ref());
        let mut ranges = Vec::from_iter(self.filled.ranges().iter().chain(leaving).filter_map(|range| overlap(range, &rest)));
        ranges.sort_by_key(|range| range.start);
        ranges
    }

    /// The part of `range` that may be stale after a change of it.
    pub fn stale(&self, route: Route, range: &Range<u64>) -> Option<Range<u64>> {
        if route == Route::Unknown || self.is_inherited {
            return Some(range.clone()).filter(|range| self.may_exist() && !range.is_empty());
        }
        let is_cached = route == Route::Cached;
        let set = if is_cached { &self.refilled } else { &self.filled };
        let leaving = self.invalidations.iter().filter_map(|taken| if is_cached { taken.refilled.as_ref() } else { taken.filled.as_ref() });
        leaving.filter_map(|leaving| overlap(leaving, range)).chain(set.hull_within(range)).reduce(hull)
    }

    // ---- changes ----

    pub fn begin_change(&mut self, route: Route, range: Range<u64>, may_extend: bool) -> u64 {
        let id = self.next_id();
        self.changes.push(Change { id, route, range, may_extend, size_before: None, pending: None, has_masked: false });
        id
    }

    pub fn change(&mut self, id: u64) -> &mut Change {
        self.changes.iter_mut().find(|change| change.id == id).expect("a change stays listed until it ends")
    }

    /// Whether a write-back of `range` that arrived before the change `id` is unanswered. It must take effect first.
    pub fn has_write_back_before(&self, id: u64, range: &Range<u64>) -> bool {
        self.transfers.iter().any(|transfer| transfer.is_write_back && transfer.id < id && overlap(&transfer.range, range).is_some())
    }

    /// Lets write-backs store the bytes of the change again. Returns whether any had left them out.
    pub fn unmask(&mut self, id: u64) -> bool {
        let change = self.change(id);
        change.range = 0..0;
        change.has_masked
    }

    pub fn end_change(&mut self, id: u64, was_cached: bool) {
        self.changes.retain(|change| change.id != id);
        if was_cached {
            self.refilled.clear();
            self.was_invalidated = !self.invalidations.is_empty();
        }
    }

    // ---- fills and write-backs ----

    /// On a shared mount, any reply with attributes can make the kernel drop pages.
    pub fn begin_fill(&mut self, range: Range<u64>, is_shared: bool) -> u64 {
        self.has_had_any = true;
        self.has_had_fills = true;
        self.filled.insert(range.clone());
        if is_shared || self.drops_by_itself || self.was_invalidated {
            self.refilled.insert(range.clone());
        }
        let id = self.next_id();
        self.transfers.push(Transfer { id, range, is_write_back: false, is_blank: true });
        id
    }

    /// A fill of `range` begins to read. An overlapping fill may be one that the kernel no longer waits for.
    pub fn admit_fill(&mut self, range: &Range<u64>) {
        let overlapping = self.transfers.iter_mut().filter(|transfer| overlap(&transfer.range, range).is_some());
        overlapping.for_each(|transfer| transfer.is_blank = false);
    }

    /// What remains of `range` without the pages of fills that have not begun to read.
    pub fn without_blank_pages(&self, range: Range<u64>, page_bytes: u64) -> Vec<Range<u64>> {
        let mut parts = vec![range];
        for fill in self.transfers.iter().filter(|transfer| transfer.is_blank) {
            let blank = fill.range.start.next_multiple_of(page_bytes)..fill.range.end - fill.range.end % page_bytes;
            if !blank.is_empty() {
                let around = |part: Range<u64>| [part.start..part.end.min(blank.start), part.start.max(blank.end)..part.end];
                parts = parts.into_iter().flat_map(around).filter(|part| !part.is_empty()).collect();
            }
        }
        parts
    }

    /// Also returns the parts to store. The kernel sends whole pages, and the old bytes of a stale one would undo a change.
    ///
    /// A pending cached write supplies its own bytes instead. It may have overwritten a store in a dirty page, and without them a reader
    /// would see what preceded that store. Before any other change, the kernel writes dirty pages back.
    pub fn begin_write_back(&mut self, offset: u64, data: &Bytes) -> (u64, Parts) {
        let range = offset..offset.saturating_add(data.len() as u64);
        let mut stored = Parts::new();
        let mut parts: SmallVec<Range<u64>, 1> = SmallVec::from([range.clone()]);
        for at in 0..self.changes.len() {
            let change = &self.changes[at];
            let Some(stale) = overlap(&change.range, &range).and_then(|both| self.stale(change.route, &both)) else { continue };
            stored.extend(change.pending.iter().map(|pending| part_of(pending, change.range.start, &stale)));
            self.changes[at].has_masked = true;
            let around = |part: Range<u64>| [part.start..part.end.min(stale.start), part.start.max(stale.end)..part.end];
            parts = parts.into_iter().flat_map(around).filter(|part| !part.is_empty()).collect();
        }
        let id = self.next_id();
        self.transfers.push(Transfer { id, range, is_write_back: true, is_blank: false });
        stored.extend(parts.iter().map(|part| part_of(data, offset, part)));
        (id, stored)
    }

    pub fn end_transfer(&mut self, id: u64) {
        self.transfers.retain(|transfer| transfer.id != id);
    }

    /// Whether a page in `range` waits for the mount.
    pub fn is_in_transfer(&self, range: &Range<u64>) -> bool {
        self.transfers.iter().any(|transfer| overlap(&transfer.range, range).is_some())
    }

    // ---- invalidations ----

    /// `pages` consists of whole pages.
    pub fn begin_invalidation(&mut self, pages: &Range<u64>) -> u64 {
        let id = self.next_id();
        self.was_invalidated = true;
        self.invalidations.push(Invalidation { id, filled: self.filled.take(pages), refilled: self.refilled.take(pages) });
        id
    }

    /// Without `is_done`, the pages may still be there.
    pub fn end_invalidation(&mut self, id: u64, is_done: bool) {
        let Some(at) = self.invalidations.iter().position(|invalidation| invalidation.id == id) else { return };
        let Invalidation { filled, refilled, .. } = self.invalidations.swap_remove(at);
        if !is_done {
            self.filled.insert(filled.unwrap_or_default());
            self.refilled.insert(refilled.unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: Range<u64> = 4096..8192;
    const WRITE: Range<u64> = 5000..6000;

    fn filled() -> Pages {
        let mut pages = Pages::default();
        fill(&mut pages);
        pages
    }

    fn old(len: usize) -> Bytes {
        vec![1; len].into()
    }

    fn fill(pages: &mut Pages) {
        let fill = pages.begin_fill(PAGE, false);
        pages.end_transfer(fill);
    }

    #[test]
    fn a_page_is_stale_for_a_bypassing_write_until_its_invalidation_is_done() {
        for is_done in [true, false] {
            let mut pages = filled();
            assert_eq!(pages.stale(Route::Bypassing, &(0..100)), None);
            let invalidation = pages.begin_invalidation(&PAGE);
            assert_eq!(pages.stale(Route::Bypassing, &WRITE), Some(WRITE));
            pages.end_invalidation(invalidation, is_done);
            assert_eq!(pages.stale(Route::Bypassing, &WRITE).is_none(), is_done);
        }
    }

    #[test]
    fn a_page_is_blank_until_any_fill_of_it_reads() {
        let (mut pages, all) = (Pages::default(), 0..16_384);
        pages.begin_fill(PAGE, true);
        assert_eq!(pages.without_blank_pages(all.clone(), 4096), [0..4096, 8192..16_384]);
        assert_eq!(pages.without_blank_pages(all.clone(), 16_384), std::slice::from_ref(&all));

        let later = pages.begin_fill(0..8192, true);
        pages.admit_fill(&(0..8192));
        pages.end_transfer(later);
        assert_eq!(pages.without_blank_pages(all.clone(), 4096), [all]);
    }

    #[test]
    fn a_cached_write_distrusts_only_a_fill_that_followed_an_invalidation() {
        let mut pages = filled();
        assert_eq!(pages.stale(Route::Cached, &WRITE), None);
        let invalidation = pages.begin_invalidation(&(0..u64::MAX));
        pages.end_invalidation(invalidation, true);
        fill(&mut pages);
        let write = pages.begin_change(Route::Cached, WRITE, false);
        assert_eq!(pages.stale(Route::Cached, &WRITE), Some(WRITE));
        pages.end_change(write, true);
        fill(&mut pages);
        assert_eq!(pages.stale(Route::Cached, &WRITE), None);
    }

    #[test]
    fn a_write_back_precedes_a_change_or_leaves_out_its_bytes() {
        let mut pages = filled();
        let (earlier, parts) = pages.begin_write_back(4096, &old(4096));
        assert_eq!(parts[..], [(4096, old(4096))]);
        let write = pages.begin_change(Route::Bypassing, WRITE, false);
        assert_eq!(pages.begin_write_back(4096, &old(4096)).1[..], [(4096, old(904)), (6000, old(2192))]);
        assert!(pages.has_write_back_before(write, &WRITE));
        pages.end_transfer(earlier);
        assert!(!pages.has_write_back_before(write, &WRITE));
        assert!(pages.unmask(write));
        assert_eq!(pages.begin_write_back(4096, &old(4096)).1[..], [(4096, old(4096))]);
    }

    #[test]
    fn a_write_back_takes_the_bytes_of_a_pending_cached_write() {
        let mut pages = Pages { drops_by_itself: true, ..Pages::default() };
        fill(&mut pages);
        let write = pages.begin_change(Route::Cached, 4094..4099, false);
        pages.change(write).pending = Some("abcde".into());
        assert_eq!(pages.begin_write_back(4096, &old(4096)).1[..], [(4096, Bytes::from("cde")), (4099, old(4093))]);
    }
}
