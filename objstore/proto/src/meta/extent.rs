//! Extent maps: runs of a file on runs of stripes.

use crate::{BucketId, StripeId, StripeMeta};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Bytes of a chunk: the piece of a file's address space one map record covers. No extent crosses a chunk's border.
pub const CHUNK_BYTES: u64 = 4 << 20;

/// A run of a file on a run of a stripe, as a Publish names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// Byte offset in the file.
    pub offset: u64,
    pub len: u32,
    pub stripe: StripeId,
    /// Byte offset in the stripe's data.
    pub stripe_offset: u32,
}

/// The same, as a reader sees it. Ranges no extent covers read as zeroes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MappedExtent {
    pub offset: u64,
    pub len: u32,
    /// What to read: the stripe itself, or the pack that holds it.
    pub stripe: Arc<StripeMeta>,
    /// Byte offset in `stripe`'s data.
    pub stripe_offset: u32,
    /// All bytes of the stripe while the metadata service keeps them; then no OSD has them.
    pub inline: Option<Bytes>,
}

/// A small stripe that travels in the command that names it. Its bytes stay in the log and in the service's memory until they are packed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inline {
    /// From the session's ranges, like any new stripe.
    pub stripe: StripeId,
    /// All its bytes.
    pub data: Bytes,
}

/// Where the bytes of a stripe are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Home {
    /// In shards of its own.
    Shards,
    /// In the log entry of this index.
    Staged { index: u64 },
    /// From byte `at` of another stripe's data.
    Packed { pack: StripeId, at: u32 },
    /// In consecutive stripes from `first` on, each a pack with only this member. All but the last have `part_bytes`. Format level 5.
    Split { first: StripeId, part_bytes: u32 },
}

impl Home {
    /// The packs that hold a stripe of `len` bytes, in order, each with the range that it takes there.
    pub fn packs(self, len: u32) -> impl Iterator<Item = (StripeId, std::ops::Range<u32>)> {
        let (first, at, step, len) = match self {
            Home::Packed { pack, at } => (pack, at, len, len),
            Home::Split { first, part_bytes } => (first, 0, part_bytes, len),
            Home::Shards | Home::Staged { .. } => (StripeId::default(), 0, 0, 0),
        };
        let starts = (0..len).step_by(step.max(1) as usize).take(SPLIT_PARTS_MAX);
        (0..).zip(starts).map(move |(n, start)| {
            (StripeId { counter: first.counter.wrapping_add(n), ..first }, at..at.saturating_add(step.min(len - start)))
        })
    }
}

/// The largest stripe in parts that every code accepts.
pub const SPLIT_PARTS_MAX: usize = 16;

/// A step of repacking, or an operator's choice about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepackChange {
    /// Moves a stripe that is too long for its bucket's code into `parts`, if it is still at `from`. Replies `Packed`.
    Split { bucket: BucketId, stripe: StripeId, from: Home, parts: Vec<Arc<StripeMeta>> },
    /// Examines the next page of existing stripes, and lists those of an unsuitable size. Without a pass, it begins one. Replies `Done`.
    List,
    /// Takes stripes off that list, because the devices gain nothing from larger ones. Replies `Done`.
    Unlist { bucket: BucketId, stripes: Vec<StripeId> },
    /// Replies `Done`.
    SetPaused(bool),
}

/// Stripes that were copied into a new one, a pack, and shall be found there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pack {
    /// Whose stripes these are.
    pub bucket: BucketId,
    /// The pack's record, durable on its write quorum; its id is from the session's ranges.
    pub stripe: Arc<StripeMeta>,
    /// In order of `at`, without overlap.
    pub members: Vec<PackMember>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackMember {
    pub stripe: StripeId,
    /// Data bytes.
    pub len: u32,
    /// Byte offset in the pack.
    pub at: u32,
    /// Where it was copied from. One that is elsewhere by now, or gone, is passed over.
    pub from: Home,
}
