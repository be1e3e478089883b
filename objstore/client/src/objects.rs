//! The seam: what `fs/vfs`, `objstore/s3` and background work ask of the object cluster.

use crate::Stream;
use crate::space::{Admission, Claim};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::shard::Hint;
use holdfast_objstore_proto::stripe::StripeSizes;
use holdfast_objstore_proto::{BucketId, Code, OsdId, SessionEpoch, SessionId, StripeId, StripeMeta};
use std::ops::Range;
use std::sync::Arc;

/// A stripe to write.
#[derive(Debug, Clone)]
pub struct StripeWrite {
    /// From a range granted to `session`.
    pub id: StripeId,
    /// The bucket's code. Small stripes become whole copies, and fewer live OSDs a narrower code; the answer names it.
    pub code: Code,
    /// The data in order, from 1 byte to the larger of `STRIPE_BYTES_MAX` and [`Objects::stripe_sizes`].
    /// A shard that lies within one block-aligned piece is written without a copy.
    pub data: Vec<Bytes>,
    pub session: SessionId,
    pub epoch: SessionEpoch,
    pub hint: Hint,
    /// The writer keeps its [`Reservation`](crate::space::Reservation) until the answer.
    pub claim: Claim,
}

impl StripeWrite {
    pub fn bytes(&self) -> u64 {
        self.data.iter().map(|piece| piece.len() as u64).sum()
    }
}

/// Space over all OSDs for one code, bytes a user can write or has written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UsableSpace {
    pub total: u64,
    /// Live shards, converted to user bytes at this code.
    pub used: u64,
    pub free: u64,
    /// What background writes may still take: with what is kept for them.
    pub free_own: u64,
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// Too few OSDs are in service for any code that keeps the promise: wait, then EIO.
    #[error("{}", unavailable(*up, *need))]
    Unavailable { up: usize, need: usize },
    /// No room before the reserve.
    #[error("no space on the OSDs")]
    Full,
    /// More shards are gone or corrupt than the code can replace.
    #[error("{stripe} cannot be read: {why}")]
    Lost { stripe: StripeId, why: String },
    /// No OSD holds the stripe: it was retired. Re-read the map once.
    #[error("{stripe} is gone")]
    Gone { stripe: StripeId },
    /// The session's stripe range is retired.
    #[error("{stripe} belongs to a retired range")]
    Fenced { stripe: StripeId },
    /// The OSDs that take shards now cannot hold this large stripe. Write its data in stripes of `STRIPE_BYTES_MAX`, with new ids.
    #[error("the stripe is too long for the OSDs in service")]
    TooLong,
}

fn unavailable(up: usize, need: usize) -> String {
    match up {
        0 => "no OSD or S3 store is available; see `holdfast status`".into(),
        _ => format!("too few OSDs in service: {up} up, the code needs {need}"),
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// The object cluster. All calls may be made concurrently, from any thread's runtime. Cancel-safe: dropping a future leaves at
/// worst garbage shards. Every method may be retried with the same arguments.
pub trait Objects: Send + Sync + 'static {
    /// Encodes and appends a stripe; returns when the write quorum's devices have it (readable, not yet stable).
    /// Quorum: all n shards; past a short hedge k+1 (k when m = 0; of whole copies two, or the one there is), the
    /// missing ones named in the answer.
    fn write(&self, write: StripeWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>>>;

    /// Like [`Objects::write`], for a stripe that the caller will flush at once and alone. The OSDs may flush with their puts.
    /// The caller must still call [`Objects::flush`], which then asks only the OSDs that have not confirmed their shard.
    fn write_before_flush(&self, write: StripeWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>>> {
        self.write(write)
    }

    /// Makes stripes that were written stable: one flush per flush domain. Answers them again, in order, with what a failed flush
    /// left missing; an error when one is below its quorum.
    fn flush(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<Vec<Arc<StripeMeta>>>>;

    /// Like [`Objects::flush`], but waits out an outage of any length. For data that a program has already been told is written.
    fn flush_without_limit(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<Vec<Arc<StripeMeta>>>> {
        self.flush(stripes)
    }

    /// Waits until the OSDs confirm enough shards to read each of these flushed stripes, or show that one is lost.
    /// A flush may replace a stripe's shards. This call never does, so the caller can still publish the records that it has.
    fn await_readable(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<()>>;

    /// Whether `Unavailable` may end by itself: the data is in a store, or an OSD is away and the cluster expects it back.
    fn expects_return(&self) -> bool {
        false
    }

    /// Data bytes `range` of a stripe, verified, in one or more pieces. Reads only the shards and blocks that hold them;
    /// decodes round missing or corrupt ones, and reports those to the repair queue.
    fn read<'a>(&'a self, stripe: &'a Arc<StripeMeta>, range: Range<u32>) -> BoxFuture<'a, Result<Vec<Bytes>>>;

    /// Begins to read `range` into the cache, if the budget has room; never waits, never fails.
    fn prefetch(&self, stripe: &Arc<StripeMeta>, range: Range<u32>);

    /// The same for short ranges, without the bytes around them.
    fn prefetch_fragments(&self, _fragments: &[holdfast_objstore_proto::gather::StripeSlice<'_>]) {}

    /// Begins to read many short ranges, given in file order, with few messages and without the bytes between them.
    /// False if that would not help here, and nothing was begun.
    fn prefetch_exactly(&self, _slices: &[holdfast_objstore_proto::gather::StripeSlice<'_>]) -> bool {
        false
    }

    /// Whether that call has asked for the bytes around `offset`. A read must then not be widened, because the cache lacks the gaps.
    fn is_prefetched_exactly(&self, _stripe: &StripeMeta, _offset: u32) -> bool {
        false
    }

    /// Read-ahead in whole shards, for one sequential reader. `None` if there are no shards, or no memory for them.
    fn stream(&self) -> Option<Stream> {
        None
    }

    /// How much to gather into a stripe. `None`: the format level or the store has neither large nor shared stripes.
    fn stripe_sizes(&self, _: Code) -> Option<StripeSizes> {
        None
    }

    /// The stripes that keep a stream going. With two, the devices write one while the next is coded.
    /// Parity that the nodes compute takes two further steps: from the data's homes to the encoder, and on to the other homes.
    fn stripes_in_flight_min(&self) -> u64 {
        2
    }

    /// Whether the data of a bucket may lie on hard disks. `None` stands for any bucket.
    fn has_hard_disks(&self, _: Option<BucketId>) -> bool {
        false
    }

    /// Whether a stripe of whole copies would go to the bucket's fast class now.
    fn puts_copies_on_flash(&self, _: BucketId, _: Code) -> bool {
        false
    }

    /// Whether a local disk has answered all recent reads, so that a long read-ahead would hide no latency.
    fn reads_locally(&self) -> bool {
        false
    }

    /// Deletes the shards of stripes no map refers to, durably, on every OSD in service.
    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<()>>;

    /// Drops every cached byte (for tests of what is on the devices, and for `admin`).
    fn drop_caches(&self);

    /// The ledger that every writer asks before it writes.
    fn admission(&self) -> &Arc<Admission>;

    /// What writes of `code` can use.
    fn space(&self, code: Code) -> UsableSpace;

    /// Asks the OSDs for the reports behind [`Self::space`], which can otherwise lag behind a deletion.
    fn refresh_space(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Which of these stripes lie together on the OSD with the least room: those with the same number end together there, and give back
    /// whole what they took. `None`: nothing is known of it.
    fn neighbours(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Vec<Option<u64>>> {
        Box::pin(std::future::ready(vec![None; stripes.len()]))
    }

    /// Whether one of two OSDs takes writes alone, with one copy.
    fn has_sole_survivor(&self) -> bool {
        false
    }

    /// OSDs in service, and out of it with the reason.
    fn osds(&self) -> Vec<(OsdId, Option<String>)>;
}
