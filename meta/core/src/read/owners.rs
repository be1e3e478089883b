//! Whom an inode id or a stripe id belongs to, for the checks of scoped tokens.

use crate::commands::bucket;
use crate::sessions::ids;
use crate::state::keys::{self, BlockId};
use crate::state::limits::BLOCK_IDS;
use crate::state::record::{Block, BucketRecord, Inode, load};
use crate::tracking::snapshot;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Bucket, SessionLease, SessionOwner, SnapshotTag};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId, StripeId, StripeRange};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InodeOwner {
    /// An inode never changes its bucket.
    Bucket(BucketId),
    /// The id lies in a snapshot of this bucket, or is the directory of its snapshots.
    Snapshot(BucketId),
    /// Only this session can create the inode.
    Session(SessionId),
    /// The inode does not exist and never will.
    Nobody,
    /// The inode does not exist, and may yet appear in any bucket.
    Undecided,
}

pub fn inode_owner(kv: &dyn KvRead, ino: InodeId) -> Result<InodeOwner, StateError> {
    let bucket_of = |ino| Ok::<_, StateError>(load::<Inode>(kv, &keys::inode(ino))?.map(|inode| inode.bucket));
    if let Some((tag, original)) = SnapshotTag::of_inode(ino) {
        let bucket = if tag == SnapshotTag::LIST { bucket_of(original)? } else { snapshot::by_tag(kv, tag)?.map(|found| found.bucket) };
        return Ok(bucket.map_or(InodeOwner::Undecided, InodeOwner::Snapshot));
    }
    if let Some(bucket) = bucket_of(ino)? {
        return Ok(InodeOwner::Bucket(bucket));
    }
    if let Some(session) = ids::unspent_by(kv, BlockId::of_inode(ino))? {
        return Ok(InodeOwner::Session(session));
    }
    let counters = ids::counters(kv)?;
    let is_free = ino.0 / BLOCK_IDS >= counters.inode_block || (counters.own_inode..counters.own_inode_end).contains(&ino.0);
    Ok(if is_free { InodeOwner::Undecided } else { InodeOwner::Nobody })
}

/// For the id of a snapshot, this is the bucket that it was taken of.
pub fn bucket_by_id(kv: &dyn KvRead, id: BucketId) -> Result<Option<Bucket>, StateError> {
    let id = match SnapshotTag::of_bucket(id) {
        Some(tag) => snapshot::by_tag(kv, tag)?.map(|found| found.bucket),
        None => Some(id),
    };
    let Some(id) = id else { return Ok(None) };
    Ok(load::<BucketRecord>(kv, &keys::bucket(id))?.map(|record| bucket::show(id, &record)))
}

/// The block of ids around `id`, and the owner of the remote session that has it. `None` once the block is spent or the session has ended.
pub fn stripe_grant(kv: &dyn KvRead, id: StripeId) -> Result<Option<(StripeRange, SessionOwner)>, StateError> {
    let (block, index) = BlockId::of_stripe(id);
    let Some(block) = load::<Block>(kv, &keys::block(block))?.filter(|block| index < u64::from(block.count)) else { return Ok(None) };
    let range = StripeRange { first: StripeId { counter: id.counter - index, ..id }, count: block.count.into() };
    Ok(load::<SessionLease>(kv, &keys::lease(block.session))?.map(|lease| (range, lease.owner)))
}
