//! Keeps the requests of a direct stream as dirty runs, in the buffers in which they arrived.
//!
//! K adjacent buffers of equal length are the data shards of one stripe, so nothing is copied. Until then they are read, synced and
//! recalled like any other run. A write into one copies it first.

use super::{Frozen, Pages, Run, chunk_end};
use bytes::Bytes;
use holdfast_objstore_base::buf::AlignedBuf;
use std::ops::Deref;

/// Writes arrive slightly out of order, so a file may hold the buffers of this many unfinished stripes.
const UNFINISHED_MAX: usize = 2;

pub(super) enum Buffer {
    Own(AlignedBuf),
    /// Whole blocks.
    Held(Bytes),
}

impl Buffer {
    pub fn capacity(&self) -> usize {
        match self {
            Buffer::Own(buf) => buf.capacity(),
            Buffer::Held(data) => data.len(),
        }
    }

    /// The capacity stays the same.
    pub fn to_mut(&mut self) -> &mut AlignedBuf {
        if let Buffer::Held(data) = self {
            *self = Buffer::Own(AlignedBuf::copy_of(data));
        }
        match self {
            Buffer::Own(buf) => buf,
            Buffer::Held(_) => unreachable!("it was copied above"),
        }
    }

    pub fn freeze(self) -> Bytes {
        match self {
            Buffer::Own(buf) => buf.freeze(),
            Buffer::Held(data) => data,
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Buffer::Own(buf) => buf,
            Buffer::Held(data) => data,
        }
    }
}

/// What leaves when a buffer is held.
pub struct Leaving {
    /// Runs that will not become part of a full stripe.
    pub others: Vec<Frozen>,
    /// Empty, or all data shards of one stripe.
    pub stripe: Vec<Frozen>,
}

impl Pages {
    /// Adds a buffer of whole blocks that lies within a chunk, and overlaps no run. A stripe has `shards` of them.
    pub fn hold(&mut self, Frozen { offset, data, charge, space }: Frozen, shards: usize) -> Leaving {
        let len = data.len() as u64;
        debug_assert!(offset + len <= chunk_end(offset) && self.overlaps(offset..offset + len).next().is_none());

        let is_alike = |run: &Run| matches!(&run.buf, Buffer::Held(held) if held.len() == data.len());
        let fits = self.runs.len() < UNFINISHED_MAX * shards && self.runs.values().all(is_alike);
        let mut others = if fits { Vec::new() } else { self.take_all() };

        self.bytes += len;
        self.runs.insert(offset, Run { buf: Buffer::Held(data), charge, space });

        let is_full = |start: &u64| (0..shards as u64).all(|shard| self.runs.contains_key(&(start + shard * len)));
        let Some(start) = self.runs.keys().copied().find(is_full) else { return Leaving { others, stripe: Vec::new() } };

        // A run that stayed behind would leave a hole below the published size.
        others.extend(self.take_overlapping(0..start));
        self.filled_to = start + shards as u64 * len;
        Leaving { others, stripe: self.take_overlapping(start..self.filled_to) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: u64 = 8192;

    /// The numbers of the other runs and of the shards that leave.
    fn hold(pages: &mut Pages, number: u64) -> [Vec<u64>; 2] {
        let run = Frozen { offset: number * LEN, data: vec![number as u8; LEN as usize].into(), charge: None, space: Default::default() };
        let Leaving { others, stripe } = pages.hold(run, 3);
        [others, stripe].map(|runs| runs.iter().map(|run| run.offset / LEN).collect())
    }

    #[test]
    fn adjacent_buffers_leave_together_in_any_order_and_take_earlier_ones_along() {
        let mut pages = Pages::default();
        assert!([2, 0, 3].iter().all(|number| hold(&mut pages, *number).concat().is_empty()));
        assert_eq!(hold(&mut pages, 1), [vec![], vec![0, 1, 2]]);

        assert!([5, 7].iter().all(|number| hold(&mut pages, *number).concat().is_empty()));
        assert_eq!(hold(&mut pages, 6), [vec![3], vec![5, 6, 7]]);
        assert_eq!(pages.bytes(), 0);
    }

    #[test]
    fn buffers_that_fill_no_stripe_do_not_accumulate() {
        let mut pages = Pages::default();
        let left: usize = (0..100).map(|number| hold(&mut pages, 2 * number)[0].len()).sum();
        assert_eq!((left, pages.bytes()), (96, 4 * LEN));
    }

    #[test]
    fn a_held_buffer_can_be_overwritten_extended_and_cut() {
        let mut pages = Pages::default();
        [1, 3, 5].into_iter().for_each(|number| drop(hold(&mut pages, number)));
        for offset in [LEN + 1, 4 * LEN] {
            let plan = pages.plan(offset, 2);
            pages.apply(plan, &[9, 9], None);
        }
        pages.truncate(5 * LEN + 1);

        let seen = |start: u64| pages.overlaps(start..start + 4).flat_map(|(_, bytes)| bytes.to_vec()).collect::<Vec<u8>>();
        assert_eq!([seen(LEN), seen(4 * LEN - 1), seen(5 * LEN)], [vec![1, 9, 9, 1], vec![3, 9, 9], vec![5]]);
        assert_eq!(hold(&mut pages, 8), [vec![1, 3, 5], vec![]]);
        assert_eq!(pages.bytes(), LEN);
    }
}
