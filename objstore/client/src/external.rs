//! The interface to a store that keeps stripes in place of OSDs and provides its own redundancy.
//!
//! A stripe's record names [`OsdId::EXTERNAL`], and its digest field is a [`Locator`]. docs/dev/formats/backends.md has the layout.

use crate::{Result, StripeWrite};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::{Code, Codec, OsdId, StripeId, StripeMeta};
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The stripes of one object have ids in one aligned block of this size. The metadata grants and closes ids in the same blocks.
pub const BLOCK_IDS: u64 = 512;
pub const TAG_MAX: u32 = (1 << 31) - 1;
const OFFSET_BITS: u32 = 23;

/// Names an immutable object. No name is used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectId {
    /// The first stripe in the object.
    pub first: StripeId,
    /// Random for each process, so that even rolled-back metadata cannot cause an overwrite.
    pub tag: u32,
    /// The object may hold more than one stripe.
    pub shared: bool,
}

/// The id at `index` in the block of `id`.
pub fn in_block(id: StripeId, index: u64) -> StripeId {
    StripeId { counter: id.counter / BLOCK_IDS * BLOCK_IDS + index, ..id }
}

/// Where a stripe starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Locator {
    pub object: ObjectId,
    /// Bytes after the object's header.
    pub offset: u32,
}

impl Locator {
    pub fn of(stripe: &StripeMeta) -> Locator {
        let (high, low) = ((stripe.digest >> 32) as u32, stripe.digest as u32);
        let object = ObjectId { first: in_block(stripe.id, (low >> OFFSET_BITS).into()), tag: high & TAG_MAX, shared: high > TAG_MAX };
        Locator { object, offset: low & ((1 << OFFSET_BITS) - 1) }
    }

    /// The record of a stripe that is stored here.
    pub fn record(self, id: StripeId, len: u32) -> StripeMeta {
        let ObjectId { first, tag, shared } = self.object;
        let digest = u64::from(shared) << 63 | u64::from(tag) << 32 | (first.counter % BLOCK_IDS) << OFFSET_BITS | u64::from(self.offset);
        StripeMeta { id, codec: Codec::Replica, code: Code::new(1, 0), len, digest, osds: [OsdId::EXTERNAL][..].into(), missing: 0 }
    }
}

/// What an object's header lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contents {
    pub stripes: Vec<StripeId>,
    /// The data bytes of all stripes.
    pub bytes: u32,
}

pub struct Listing {
    pub objects: Vec<ObjectId>,
    /// Continues the listing. `None` at its end.
    pub next: Option<String>,
}

/// All calls are cancel-safe. During an outage they wait up to the store's timeout, then fail with `Unavailable`.
pub trait External: Debug + Send + Sync + 'static {
    /// Takes a stripe into a bounded upload buffer. This process can read it at once.
    fn write(&self, write: StripeWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>>>;
    /// Returns when the store has acknowledged these stripes, which this process wrote.
    fn flush<'a>(&'a self, stripes: &'a [Arc<StripeMeta>]) -> BoxFuture<'a, Result<()>>;
    /// Verified bytes of a non-empty range. `Gone` if the object is missing, `Lost` if it is damaged.
    fn read<'a>(&'a self, stripe: &'a Arc<StripeMeta>, range: Range<u32>) -> BoxFuture<'a, Result<Vec<Bytes>>>;
    /// Fails like `read`. Also `Lost` if the store works but refuses this object.
    fn contents(&self, object: ObjectId) -> BoxFuture<'_, Result<Contents>>;
    /// One page of the objects from `from` on, in id order.
    fn list(&self, from: StripeId, next: Option<String>) -> BoxFuture<'_, Result<Listing>>;
    /// The caller must have seen committed metadata in which no stripe of the object is referenced or can still be published.
    /// `Lost` if the store works but refuses this object.
    fn delete(&self, object: ObjectId) -> BoxFuture<'_, Result<()>>;
    /// The last content of [`External::store_history`]. Both calls give up after a few seconds, with the reason.
    fn history(&self) -> BoxFuture<'_, std::result::Result<Option<Vec<u8>>, String>>;
    /// Replaces the record of how far the metadata has come.
    fn store_history(&self, history: Bytes) -> BoxFuture<'_, std::result::Result<(), String>>;
    /// The referenced bytes, which the leader copies from the metadata.
    fn used(&self) -> &AtomicU64;
}
