//! Keeps the small reads and writes of descriptors that bypass the page cache although their caller did not ask for that.
//!
//! A block is named by its stripe. Stripes never change, so nothing here is ever invalidated: a write, a recall or a loss changes the
//! file's map, which then leads to other blocks.

use crate::data::read::{Source, Sources, zeroes};
use bytes::{Bytes, BytesMut};
use holdfast_objstore_base::budget::{Budget, Charge};
use holdfast_objstore_client::{self as objects, Objects};
use holdfast_objstore_proto::gather::slice;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use quick_cache::sync::Cache;
use quick_cache::{OptionsBuilder, UnitWeighter};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// OSDs read whole blocks of this size anyway.
const BLOCK_BYTES: u32 = 4096;
/// A block with its entry. The budget counts whole pages, so only the block is charged.
const ENTRY_BYTES: u64 = BLOCK_BYTES as u64 + 256;
/// Twice the largest page of SQLite. A longer read is part of a scan, and copying it would cost more than it saves.
pub(super) const READ_BYTES_MAX: u64 = 128 << 10;
/// Dirty data may take half of the budget, so this leaves a quarter to read-ahead.
const BUDGET_PARTS: u64 = 4;
/// The part for blocks that were used again. New blocks wait in the rest, and a written one may wait long for its first read.
const HOT_SHARE: f64 = 0.5;
/// A byte that is read pays for keeping this many written bytes. A program that only writes therefore causes no copies.
const WRITTEN_PER_READ: u64 = 16;

#[derive(Clone)]
struct Block {
    data: Bytes,
    _charge: Arc<Charge>,
}

pub(crate) struct Blocks {
    /// By stripe and offset. Its hashing is fixed, so that a simulation repeats exactly.
    cache: Cache<(StripeId, u32), Block, UnitWeighter, BuildHasherDefault<DefaultHasher>>,
    budget: Budget,
    /// Written bytes that may still be kept.
    credit: AtomicU64,
}

fn block_starts(range: &Range<u32>) -> impl Iterator<Item = u32> + use<> {
    (range.start / BLOCK_BYTES * BLOCK_BYTES..range.end).step_by(BLOCK_BYTES as usize)
}

impl Blocks {
    pub fn new(budget: Budget) -> Self {
        let capacity = (budget.bytes_max() / BUDGET_PARTS / ENTRY_BYTES).max(1);
        let options =
            OptionsBuilder::new().estimated_items_capacity(capacity as usize).weight_capacity(capacity).hot_allocation(HOT_SHARE).build();
        let cache = Cache::with_options(options.expect("both capacities are set"), UnitWeighter, Default::default(), Default::default());
        Self { cache, budget, credit: AtomicU64::new(0) }
    }

    pub(super) fn note_read(&self, bytes: u64) {
        let credit_max = self.budget.bytes_max() / BUDGET_PARTS;
        if self.credit.load(Relaxed) < credit_max {
            self.credit.fetch_add(bytes * WRITTEN_PER_READ, Relaxed);
        }
    }

    pub(super) fn wants_written(&self) -> bool {
        self.credit.load(Relaxed) > 0
    }

    /// `data` has all bytes of the stripe.
    pub(super) fn keep_written(&self, stripe: &StripeMeta, data: &[Bytes]) {
        if self.credit.try_update(Relaxed, Relaxed, |credit| (credit > 0).then(|| credit.saturating_sub(stripe.len.into()))).is_ok() {
            self.keep(stripe.id, 0, data);
        }
    }

    /// `pieces` begin with the block at `start`. They end with a block, or with the stripe.
    fn keep(&self, stripe: StripeId, start: u32, pieces: &[Bytes]) {
        let end = start + pieces.iter().map(Bytes::len).sum::<usize>() as u32;
        let (mut pieces, mut piece) = (pieces.iter(), &b""[..]);
        for start in block_starts(&(start..end)) {
            let Some(charge) = self.budget.try_charge(BLOCK_BYTES.into()) else { return };
            // A copy, because a piece may be part of a much larger buffer.
            let len = BLOCK_BYTES.min(end - start) as usize;
            let mut data = BytesMut::with_capacity(len);
            while data.len() < len {
                if piece.is_empty() {
                    piece = &pieces.next().expect("the pieces reach the end")[..];
                }
                let (taken, rest) = piece.split_at(piece.len().min(len - data.len()));
                data.extend_from_slice(taken);
                piece = rest;
            }
            self.cache.insert((stripe, start), Block { data: data.freeze(), _charge: Arc::new(charge) });
        }
    }

    pub fn clear(&self) {
        self.cache.clear();
    }

    /// The bytes of all `sources`, if none has to be read.
    pub(super) fn get(&self, sources: &Sources) -> Option<Vec<Bytes>> {
        let mut pieces = Vec::new();
        for source in sources {
            match source {
                Source::Memory(data) => pieces.push(data.clone()),
                Source::Hole(len) => zeroes(*len, &mut pieces),
                Source::Stripe(stripe, range) => self.append(stripe.id, range, &mut pieces)?,
            }
        }
        Some(pieces)
    }

    fn append(&self, stripe: StripeId, range: &Range<u32>, pieces: &mut Vec<Bytes>) -> Option<()> {
        for start in block_starts(range) {
            let data = self.cache.get(&(stripe, start))?.data;
            pieces.push(data.slice(range.start.saturating_sub(start) as usize..(range.end - start).min(BLOCK_BYTES) as usize));
        }
        Some(())
    }

    /// Like [`Objects::read`]. It reads whole blocks, and keeps them.
    pub(super) async fn read(&self, objects: &dyn Objects, stripe: &Arc<StripeMeta>, range: Range<u32>) -> objects::Result<Vec<Bytes>> {
        let mut pieces = Vec::new();
        if self.append(stripe.id, &range, &mut pieces).is_some() {
            return Ok(pieces);
        }
        let first = range.start / BLOCK_BYTES * BLOCK_BYTES;
        let read = objects.read(stripe, first..range.end.next_multiple_of(BLOCK_BYTES).min(stripe.len)).await?;
        self.keep(stripe.id, first, &read);
        Ok(slice(&read, (range.start - first) as usize, range.len()))
    }
}
