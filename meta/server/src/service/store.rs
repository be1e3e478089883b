//! The object store as the metadata service's background work uses it.

use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::gather::{self, Part};
use holdfast_objstore_proto::shard::{Hint, StripeBuild};
use holdfast_objstore_proto::space::Lender;
use holdfast_objstore_proto::stripe::StripeSizes;
use holdfast_objstore_proto::{BucketId, Code, OsdId, SessionEpoch, SessionId, StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;

/// How many zones, hosts and disks may fail before a stripe is unreadable.
pub type Redundancy = [u32; 3];

/// Permission for an optional copy. Its devices are charged until it is dropped.
pub type Turn = Box<dyn Send + Sync>;

/// A pack to be written.
#[derive(Debug, Clone)]
pub struct PackWrite {
    pub id: StripeId,
    pub bucket: BucketId,
    /// The bucket's code; `None`: the bucket is gone, and the cluster's own will do.
    pub code: Option<Code>,
    pub data: Vec<Bytes>,
    pub session: SessionId,
    pub epoch: SessionEpoch,
    /// More room comes back through it than it takes: it may have what is kept for that.
    pub frees: bool,
}

/// Room of the object cluster for its own code, in bytes of users.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Room {
    pub total: u64,
    pub free: u64,
    /// What the packer itself may still write: with what is kept from users.
    pub own: u64,
}

/// The object cluster, as the packer uses it.
pub trait PackStore: Send + Sync + 'static {
    /// Writes a stripe; it is stable on its write quorum on return.
    fn write(&self, write: PackWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>, String>>;
    /// The same for a copy of stored data, which does not count as client demand.
    fn write_copy(&self, write: PackWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>, String>> {
        self.write(write)
    }
    /// Data bytes of a stripe, verified, in one or more pieces.
    fn read<'a>(&'a self, stripe: &'a Arc<StripeMeta>, range: Range<u32>) -> BoxFuture<'a, Result<Vec<Bytes>, String>>;
    /// A stripe's record, as the OSDs tell of it, for when the metadata that has it is lost. `None`: too few of its shards are left.
    fn find(&self, _: StripeId) -> BoxFuture<'_, Option<StripeMeta>> {
        Box::pin(std::future::ready(None))
    }
    /// [`gather::assemble`], within the store's memory for background work.
    fn assemble<'a>(&'a self, parts: &'a [Part]) -> BoxFuture<'a, Result<Bytes, Vec<usize>>> {
        Box::pin(gather::assemble(parts, |stripe, range| self.read(stripe, range)))
    }

    /// The number of stripes that storage nodes or other threads can build at once.
    fn builders(&self) -> usize {
        0
    }

    /// Has one of them build a durable stripe. After `None`, its id must not be used again.
    fn build(&self, _: StripeBuild) -> BoxFuture<'_, Option<Arc<StripeMeta>>> {
        Box::pin(std::future::ready(None))
    }

    /// The file and the chunk for which a stripe was written.
    fn origin<'a>(&'a self, _: &'a StripeMeta) -> BoxFuture<'a, Option<Hint>> {
        Box::pin(std::future::ready(None))
    }

    /// For a bucket's code, or the cluster's. `None` without large stripes.
    fn stripe_sizes(&self, _: Option<Code>) -> Option<StripeSizes> {
        None
    }

    /// What can be written now, and in all.
    fn room(&self) -> Room;
    /// The same for stripes in the given code.
    fn room_for(&self, _: Code) -> Room {
        self.room()
    }

    /// The bytes that all live shards take on their devices. `None` unless some are compressed.
    fn compressed_footprint(&self) -> Option<u64> {
        None
    }

    /// The ledger of free space, and the cluster's own code.
    fn lender(&self) -> Option<(Arc<dyn Lender>, Code)> {
        None
    }

    /// `None` while one of the OSDs has no credit for a copy of `bytes`. Repair uses the same credit.
    fn try_turn(&self, _osds: Vec<OsdId>, _bytes: u64) -> Option<Turn> {
        Some(Box::new(()))
    }

    /// The part of the busiest device's time that background work may take. It is 1 without client load.
    fn background_share(&self) -> f64 {
        1.0
    }

    /// The members that take no new shards because they are down, out, full or drained, in order.
    fn unwritable_osds(&self) -> Vec<OsdId> {
        Vec::new()
    }

    /// Whether the lack of these OSDs can weaken a bucket's new packs. Those of another device class cannot.
    fn would_use_any(&self, _: BucketId, _: Option<Code>, osds: &[OsdId]) -> bool {
        !osds.is_empty()
    }

    /// The buckets whose fast class has a device that is over half full.
    fn buckets_with_filling_flash(&self) -> Vec<BucketId> {
        Vec::new()
    }

    /// Whether every OSD serves and stays, so that only a lack of space can make one unwritable.
    fn is_only_full(&self) -> bool {
        false
    }

    /// Whether there are unwritable OSDs, and all of them are out or drained.
    fn is_only_shrinking(&self) -> bool {
        false
    }

    /// Whether the OSDs that take shards now could spread a stripe better. Its writer may have reached fewer of them.
    fn is_crowded(&self, _: &StripeMeta) -> bool {
        false
    }

    /// That of each stripe once every OSD is back.
    fn redundancy(&self, stripes: &[&StripeMeta]) -> Vec<Redundancy> {
        vec![Redundancy::default(); stripes.len()]
    }

    /// Which stripes lie together where room is shortest: those with the same number give it back when all of them have ended.
    fn neighbours(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Vec<Option<u64>>> {
        Box::pin(std::future::ready(vec![None; stripes.len()]))
    }
}
