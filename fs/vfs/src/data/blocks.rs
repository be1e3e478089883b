//! Keeps the small reads of descriptors that bypass the page cache although their caller did not ask for that.
//!
//! A block is named by its stripe. Stripes never change, so nothing here is ever invalidated: a write, a recall or a loss changes the
//! file's map, which then leads to other blocks.

use crate::data::read::{Source, Sources, zeroes};
use bytes::{Bytes, BytesMut};
use holdfast_objstore_base::budget::{Budget, Charge};
use holdfast_objstore_client::{self as objects, Objects};
use holdfast_objstore_proto::gather::slice;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use quick_cache::UnitWeighter;
use quick_cache::sync::Cache;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::sync::Arc;

/// OSDs read whole blocks of this size anyway.
const BLOCK_BYTES: u32 = 4096;
/// A block with its entry. The budget counts whole pages, so only the block is charged.
const ENTRY_BYTES: u64 = BLOCK_BYTES as u64 + 256;
/// Twice the largest page of SQLite. A longer read is part of a scan, and copying it would cost more than it saves.
pub(super) const READ_BYTES_MAX: u64 = 128 << 10;
/// Dirty data may take half of the budget, so this leaves a quarter to read-ahead.
const BUDGET_PARTS: u64 = 4;

#[derive(Clone)]
struct Block {
    data: Bytes,
    _charge: Arc<Charge>,
}

pub(crate) struct Blocks {
    /// By stripe and offset. Its hashing is fixed, so that a simulation repeats exactly.
    cache: Cache<(StripeId, u32), Block, UnitWeighter, BuildHasherDefault<DefaultHasher>>,
    budget: Budget,
}

fn block_starts(range: &Range<u32>) -> impl Iterator<Item = u32> + use<> {
    (range.start / BLOCK_BYTES * BLOCK_BYTES..range.end).step_by(BLOCK_BYTES as usize)
}

impl Blocks {
    pub fn new(budget: Budget) -> Self {
        let capacity = (budget.bytes_max() / BUDGET_PARTS / ENTRY_BYTES).max(1);
        Self { cache: Cache::with(capacity as usize, capacity, UnitWeighter, Default::default(), Default::default()), budget }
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
        for start in block_starts(&range) {
            let Some(charge) = self.budget.try_charge(BLOCK_BYTES.into()) else { break };
            // A copy, because a piece may be part of a much larger buffer.
            let mut data = BytesMut::with_capacity(BLOCK_BYTES as usize);
            slice(&read, (start - first) as usize, BLOCK_BYTES as usize).iter().for_each(|piece| data.extend_from_slice(piece));
            self.cache.insert((stripe.id, start), Block { data: data.freeze(), _charge: Arc::new(charge) });
        }
        Ok(slice(&read, (range.start - first) as usize, range.len()))
    }
}
