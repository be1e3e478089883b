//! Snapshots of buckets, by copy on write of rows. `docs/design/snapshots.md` describes the design.
//!
//! Taking a snapshot writes three rows. The first later change of a row saves its old value under the snapshot's number, and a read
//! takes the first saved version at or after that number, else the current row. Saved chunk rows count as stripe references.
//! The caller must have recalled the bucket's write delegations before it creates a snapshot.

mod changed;
pub mod diff;
mod expiry;
mod preserve;
mod purge;
pub(crate) mod quotas;
pub(crate) mod reads;
mod reserved;
pub(crate) mod restore;
pub(crate) mod saved;
mod schedule;
pub(crate) mod space;
pub(crate) mod view;

pub use expiry::{Expiry, expiries, expiry_of};
pub(crate) use preserve::{finish, preserve_maps, rewrite_in_place};
pub use quotas::current_limits;
pub use reserved::check_reserved_key;
pub(crate) use restore::restore;
pub use restore::{restorable, restore_warnings};
pub(crate) use schedule::remove_all as remove_schedules;
pub use schedule::{Schedule, check_new_schedules, expired, schedules};
pub use space::{SpaceCursor, unique_bytes};

use crate::commands::bucket;
use crate::files::rules;
use crate::sessions::ids;
use crate::state::fail::{Done, broken, invalid};
use crate::state::limits::{SNAPSHOTS_MAX, SNAPSHOTS_REPLACING_MAX, SNAPSHOTS_RESTORING_MAX};
use crate::state::record::{decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{MetaError, Name, Reply, SnapshotChange, SnapshotTag, TimeNs};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Grows with each snapshot of the cluster.
    pub number: u64,
    pub bucket: BucketId,
    pub name: Name,
    pub created: TimeNs,
    /// The interval of the schedule that took it.
    pub every_ns: Option<TimeNs>,
}

impl Snapshot {
    pub fn tag(&self) -> SnapshotTag {
        SnapshotTag::of_number(self.number)
    }
}

/// Counters of snapshots and backup holds. The row is absent until either is used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub last_snapshot: u64,
    /// Includes deleted snapshots that are not purged yet.
    pub snapshots: u64,
    /// Data bytes that only snapshots refer to.
    pub snapshot_bytes: u64,
    pub last_hold: u64,
    /// Includes released holds that are not purged yet.
    pub holds: u64,
    /// Data bytes of the stripes that only holds keep.
    pub hold_bytes: u64,
    /// Rows that exempt a stripe from older holds.
    pub late_stripes: u64,
}

pub fn totals(kv: &(impl KvRead + ?Sized)) -> Result<Totals, StateError> {
    Ok(load(kv, &[keys::PROTECTION])?.unwrap_or_default())
}

/// Newest first.
fn key(bucket: BucketId, number: u64) -> Vec<u8> {
    keys::snapshot(bucket, !number)
}

/// At most `max` snapshots of a bucket with numbers below `before`, newest first.
pub fn list(kv: &(impl KvRead + ?Sized), bucket: BucketId, before: u64, max: usize) -> Result<Vec<Snapshot>, StateError> {
    let rows = crate::state::kv::rows(kv, &key(bucket, before.saturating_sub(1)), &key(bucket, 0), max)?;
    rows.iter().map(|(_, value)| decode(value)).collect()
}

/// The number of the bucket's newest snapshot below `before`.
fn previous(kv: &(impl KvRead + ?Sized), bucket: BucketId, before: u64) -> Result<Option<u64>, StateError> {
    Ok(list(kv, bucket, before, 1)?.pop().map(|snapshot| snapshot.number))
}

/// The numbers from `since` on under which rows of the bucket can be saved, which includes deleted snapshots.
pub(crate) fn numbers_since(kv: &dyn KvRead, bucket: BucketId, since: u64) -> Result<Vec<u64>, StateError> {
    let listed = crate::state::kv::rows(kv, &key(bucket, u64::MAX), &keys::end_of(&key(bucket, since)), usize::MAX)?;
    let deleted = crate::state::kv::rows(kv, &keys::snapshot_deleted(since), &[keys::SNAPSHOT_DELETED + 1], usize::MAX)?;
    let all = listed.iter().chain(&deleted).map(|(_, value)| decode::<Snapshot>(value)).collect::<Result<Vec<_>, _>>()?;
    Ok(all.into_iter().filter(|snapshot| snapshot.bucket == bucket).map(|snapshot| snapshot.number).collect())
}

pub(crate) fn newest(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<Option<u64>, StateError> {
    previous(kv, bucket, u64::MAX)
}

pub fn by_name(kv: &(impl KvRead + ?Sized), bucket: BucketId, name: &[u8]) -> Result<Option<Snapshot>, StateError> {
    load(kv, &keys::snapshot_name(bucket, name))
}

pub(crate) fn by_tag(kv: &(impl KvRead + ?Sized), tag: SnapshotTag) -> Result<Option<Snapshot>, StateError> {
    load(kv, &keys::snapshot_tag(tag))
}

/// The oldest deleted snapshot that still has to be purged.
pub fn first_deleted(kv: &(impl KvRead + ?Sized)) -> Result<Option<Snapshot>, StateError> {
    let rows = crate::state::kv::rows(kv, &[keys::SNAPSHOT_DELETED], &[keys::SNAPSHOT_DELETED + 1], 1)?;
    rows.first().map(|(_, value)| decode(value)).transpose()
}

/// The rows that a snapshot has until it is deleted. Each holds the whole record.
pub(crate) fn keys_of(snapshot: &Snapshot) -> [Vec<u8>; 3] {
    [key(snapshot.bucket, snapshot.number), keys::snapshot_name(snapshot.bucket, &snapshot.name), keys::snapshot_tag(snapshot.tag())]
}

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, change: &SnapshotChange) -> Done<Reply> {
    level::require_level_3(tx)?;
    match change {
        SnapshotChange::Create { bucket, name, scheduled: None } => _ = create(tx, ctx, *bucket, name, None, SNAPSHOTS_MAX)?,
        SnapshotChange::Create { bucket, name, scheduled: Some(scheduled) } => create_scheduled(tx, ctx, *bucket, name, *scheduled)?,
        SnapshotChange::CreateBeforeRestore { .. } if !level::has_level_4(tx)? => return Err(MetaError::NeedsUpgrade.into()),
        SnapshotChange::CreateBeforeRestore { bucket, name, keep_ns } => {
            let snapshot = create(tx, ctx, *bucket, name, None, SNAPSHOTS_RESTORING_MAX)?;
            expiry::set(tx, snapshot, *keep_ns)?;
        }
        SnapshotChange::Delete { bucket, name } => delete(tx, *bucket, name)?,
        SnapshotChange::Schedule { bucket, every_ns, keep_ns } => {
            schedule::set(tx, *bucket, *every_ns, *keep_ns)?;
            crate::tracking::versions::trusted_time::start(tx, ctx.now)?;
        }
        SnapshotChange::Purge => return Ok(Reply::Reaped { done: purge::step(tx, ctx)? }),
    }
    Ok(Reply::Done)
}

fn create_scheduled(tx: &mut Tx, ctx: Ctx, bucket: BucketId, name: &Name, (every_ns, interval): (TimeNs, i64)) -> Done<()> {
    bucket::by_id(tx, bucket)?;
    rules::check_name(name)?;
    let schedule = schedule::taken(tx, bucket, every_ns, interval)?;
    // A corrected clock can repeat an interval. The schedules of a replica rest until it is promoted.
    if by_name(tx, bucket, name)?.is_some() || crate::commands::replication::shown(tx, bucket)?.is_some() {
        return Ok(());
    }
    // The oldest snapshot expires only after this one exists, so the limit would stop the schedule for good.
    let is_replacing = tx.totals()?.snapshots >= SNAPSHOTS_MAX && level::has_level_4(tx)? && schedule::is_filled(tx, &schedule)?;
    create(tx, ctx, bucket, name, Some(every_ns), if is_replacing { SNAPSHOTS_REPLACING_MAX } else { SNAPSHOTS_MAX }).map(drop)
}

/// The snapshot goes with its job, so it may exceed the usual limit like that of a restore.
pub(crate) fn create_for_clone(tx: &mut Tx, ctx: Ctx, bucket: BucketId, name: &Name) -> Done<Snapshot> {
    create(tx, ctx, bucket, name, None, SNAPSHOTS_RESTORING_MAX)
}

/// The usual limit must stop neither replication nor a promotion.
pub(crate) fn create_point(tx: &mut Tx, ctx: Ctx, bucket: BucketId, name: &Name) -> Done<Snapshot> {
    insert(tx, ctx, bucket, name, None, SNAPSHOTS_RESTORING_MAX)
}

/// Leaves the deletion to the scheduler, which waits for the snapshot's readers.
pub(crate) fn expire_when_unused(tx: &mut Tx, snapshot: Snapshot) -> Result<(), StateError> {
    expiry::set(tx, snapshot, 0)
}

fn create(tx: &mut Tx, ctx: Ctx, bucket: BucketId, name: &Name, every_ns: Option<TimeNs>, limit: u64) -> Done<Snapshot> {
    crate::commands::replication::check_writable(tx, bucket)?;
    insert(tx, ctx, bucket, name, every_ns, limit)
}

fn insert(tx: &mut Tx, ctx: Ctx, bucket: BucketId, name: &Name, every_ns: Option<TimeNs>, limit: u64) -> Done<Snapshot> {
    bucket::by_id(tx, bucket)?;
    rules::check_name(name)?;
    if by_name(tx, bucket, name)?.is_some() {
        return Err(MetaError::Exists.into());
    }
    let totals = *tx.totals()?;
    if totals.snapshots >= limit && totals.snapshots - limit >= crate::commands::replication::point_allowance(tx)? {
        return invalid(format!("the cluster already has {limit} snapshots"));
    }
    if ids::counters(tx)?.inode_block.saturating_mul(crate::state::limits::BLOCK_IDS) > SnapshotTag::INODES_MAX {
        return invalid("the cluster's inode numbers are too large for snapshots");
    }
    let mut number = totals.last_snapshot + 1;
    while SnapshotTag::of_number(number) == SnapshotTag::LIST || by_tag(tx, SnapshotTag::of_number(number))?.is_some() {
        number += 1;
    }
    *tx.totals()? = Totals { last_snapshot: number, snapshots: totals.snapshots + 1, ..totals };
    let snapshot = Snapshot { number, bucket, name: name.clone(), created: ctx.now, every_ns };
    let value: Bytes = encode(&snapshot);
    keys_of(&snapshot).into_iter().for_each(|key| tx.put(key, value.clone()));
    Ok(snapshot)
}

fn delete(tx: &mut Tx, bucket: BucketId, name: &Name) -> Done<()> {
    let snapshot = by_name(tx, bucket, name)?.ok_or(MetaError::NotFound)?;
    if let Some(clone) = bucket::job::clone_from(tx, |source| *source == snapshot)? {
        let clone = String::from_utf8_lossy(&clone.name);
        return invalid(format!("the bucket {clone} is being cloned from this snapshot; delete the snapshot when the clone is complete"));
    }
    if let Some(why) = crate::commands::replication::points::why_kept(tx, &snapshot)? {
        return invalid(why);
    }
    remove(tx, &snapshot)
}

pub(crate) fn remove(tx: &mut Tx, snapshot: &Snapshot) -> Done<()> {
    keys_of(snapshot).into_iter().for_each(|key| tx.delete(key));
    tx.put(keys::snapshot_deleted(snapshot.number), encode(snapshot));
    crate::commands::replication::points::snapshot_removed(tx, snapshot)?;
    Ok(expiry::remove(tx, snapshot)?)
}

/// A bucket with snapshots cannot be deleted. Its schedules go with it.
pub(crate) fn bucket_deleted(tx: &mut Tx, bucket: BucketId) -> Done<()> {
    if newest(tx, bucket)?.is_some() {
        return Err(MetaError::BucketNotEmpty.into());
    }
    schedule::remove_all(tx, bucket)
}

pub(crate) fn add(counter: &mut u64, change: i64) -> Result<(), StateError> {
    *counter = counter.checked_add_signed(change).ok_or_else(|| broken("a counter of snapshots or holds fell below zero"))?;
    Ok(())
}
