//! Counts the usage of each user and group, in the buckets that have a quota for one. Other buckets have none of these rows.
//!
//! The first such quota starts a census, which passes over all inodes in the order of their numbers. A change of an inode is charged
//! if the census has passed that inode. Otherwise the census will see its result.
//!
//! Old versions count for no owner. In a tree their inodes show that. In a flat bucket only the row of a version does, so each such
//! row takes its inode's charge off again. The census passes over these rows last.

use super::{Account, Charge, Enforced, account, check_room, put_account};
use crate::state::fail::{Done, broken};
use crate::state::record::{Inode, decode, encode, load};
use crate::state::tx::Tx;
use crate::state::{keys, kv};
use crate::tracking::{quota, versions};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{AccountId, Amount, Limits, ProjectId, QuotaOwner, Shape, Usage};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// The two numbers in the key of an old version.
type VersionPlace = [u64; 2];
const AFTER_VERSIONS: VersionPlace = [u64::MAX; 2];

/// How far the census of a bucket's owners has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// `u64::MAX` when all inodes are counted.
    next_inode: u64,
    /// `None` in a tree.
    next_version: Option<VersionPlace>,
}

impl Progress {
    pub(crate) fn at_start(shape: Shape) -> Self {
        Self { next_inode: 0, next_version: (shape == Shape::Flat).then_some([0; 2]) }
    }

    pub(crate) fn completed(self) -> Self {
        Self { next_inode: u64::MAX, next_version: self.next_version.map(|_| AFTER_VERSIONS) }
    }

    pub fn is_complete(self) -> bool {
        self == self.completed()
    }

    /// A tree's unfinished count is too low, so its limits hold at once. That of a flat bucket may be too high.
    pub(crate) fn is_enforced(self) -> bool {
        self.next_version.is_none() || self.is_complete()
    }

    pub(crate) fn has_passed(self, ino: InodeId) -> bool {
        ino.0 < self.next_inode
    }

    /// Whether the old version with this key is taken off its owner's usage.
    pub(crate) fn has_passed_version(self, key: &[u8]) -> bool {
        self.next_version.zip(version_place(key)).is_some_and(|(next, place)| place < next)
    }
}

fn version_place(key: &[u8]) -> Option<VersionPlace> {
    Some([keys::tail_u64(key.get(..key.len().checked_sub(8)?)?)?, keys::tail_u64(key)?])
}

/// An owner without usage has no row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnerUsage {
    pub used: Amount,
    pub unlinked: Amount,
}

impl OwnerUsage {
    pub fn load(kv: &(impl KvRead + ?Sized), bucket: BucketId, owner: QuotaOwner) -> Result<Self, StateError> {
        Ok(load(kv, &keys::owner_usage(bucket, owner))?.unwrap_or_default())
    }

    pub fn of(charge: &Charge) -> Self {
        Self { used: charge.amount, unlinked: if charge.is_unlinked { charge.amount } else { Amount::default() } }
    }

    pub fn zip(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self { used: self.used.zip(other.used, combine), unlinked: self.unlinked.zip(other.unlinked, combine) }
    }

    pub fn under(self, limits: Limits) -> Usage {
        Usage { used: self.used, unlinked: self.unlinked, limits }
    }
}

/// The charge of the inode that a version's row refers to.
pub(crate) fn version_charge(kv: &dyn KvRead, row: Option<&[u8]>) -> Result<Option<Charge>, StateError> {
    let Some(ino) = row.map(decode::<versions::Version>).transpose()?.and_then(|version| version.ino) else { return Ok(None) };
    Ok(load::<Inode>(kv, &keys::inode(ino))?.as_ref().and_then(Charge::of))
}

struct Change {
    /// It wraps.
    sum: OwnerUsage,
    /// What has lost its last name in this transaction.
    released: Amount,
    is_enforced: bool,
}

/// How one transaction changes the usage of owners.
#[derive(Default)]
pub(super) struct Changes(BTreeMap<(BucketId, QuotaOwner), Change>);

impl Changes {
    pub fn add(&mut self, charge: &Charge, progress: Progress, loses_name: bool) {
        self.note(charge, progress, |change| {
            change.sum = change.sum.zip(OwnerUsage::of(charge), u64::wrapping_add);
            if loses_name {
                change.released = change.released.zip(charge.amount, u64::saturating_add);
            }
        });
    }

    pub fn subtract(&mut self, charge: &Charge, progress: Progress) {
        self.note(charge, progress, |change| change.sum = change.sum.zip(OwnerUsage::of(charge), u64::wrapping_sub));
    }

    fn note(&mut self, charge: &Charge, progress: Progress, alter: impl Fn(&mut Change)) {
        for owner in charge.owner.into_iter().flat_map(QuotaOwner::both) {
            let blank = Change { sum: OwnerUsage::default(), released: Amount::default(), is_enforced: progress.is_enforced() };
            alter(self.0.entry((charge.bucket, owner)).or_insert(blank));
        }
    }

    /// Follows the objects of flat buckets that have become old versions in this transaction, or have ceased to be.
    pub fn note_flat_versions(&mut self, tx: &Tx) -> Result<(), StateError> {
        let mut known = SmallVec::<(BucketId, Option<Progress>), 1>::new();
        for (key, _) in tx.written(keys::VERSION..keys::VERSION + 1) {
            let key = key.as_slice();
            let bucket = keys::parse_bucket(key).ok_or_else(|| broken("a version's key is cut short"))?;
            if known.last().is_none_or(|(last, _)| *last != bucket) {
                known.push((bucket, progress(tx, bucket)?));
            }
            let Some(progress) = known.last().and_then(|(_, progress)| *progress) else { continue };
            if !progress.has_passed_version(key) {
                continue;
            }

            if let Some(charge) = version_charge(tx.before(), tx.before().get(key)?.as_deref())? {
                self.add(&charge, progress, false);
            }
            if let Some(charge) = version_charge(tx, tx.get(key)?.as_deref())? {
                self.subtract(&charge, progress);
            }
        }
        Ok(())
    }

    /// Fails when an owner gets more than an `enforced` quota has room for.
    pub fn apply(self, tx: &mut Tx, enforced: Enforced) -> Done<()> {
        for ((bucket, owner), change) in self.0.into_iter().filter(|(_, change)| change.sum != OwnerUsage::default()) {
            let old = OwnerUsage::load(tx, bucket, owner)?;
            let new = old.zip(change.sum, u64::wrapping_add);

            let growth = new.used.zip(old.used, u64::saturating_sub).zip(change.released, u64::saturating_sub);
            let is_checked = enforced.owners && change.is_enforced && growth != Amount::default();
            let ignored = if enforced.ignores_unlinked { old.unlinked } else { Amount::default() };
            let taken = old.zip(OwnerUsage { used: ignored, unlinked: ignored }, u64::saturating_sub);
            if is_checked {
                let usage = taken.under(quota::owners::effective_limits(tx, bucket, owner)?);
                check_room(tx, bucket, AccountId::Owner(owner), usage, growth)?;
            }

            if new == OwnerUsage::default() {
                tx.delete(keys::owner_usage(bucket, owner));
            } else {
                tx.put(keys::owner_usage(bucket, owner), encode(&new));
            }
        }
        Ok(())
    }
}

/// `None` if the bucket has no quota for a user or a group.
pub(crate) fn progress(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<Option<Progress>, StateError> {
    Ok(account(kv, bucket, ProjectId::NONE)?.and_then(|whole| whole.owners))
}

/// One step of the census, over up to `rows_max` rows. Returns whether it is complete.
pub(crate) fn count(tx: &mut Tx, bucket: BucketId, rows_max: usize) -> Done<bool> {
    let Some(whole @ Account { owners: Some(mut progress), .. }) = account(tx, bucket, ProjectId::NONE)? else { return Ok(true) };
    let cut_short = || broken("a key is cut short");
    let mut changes = Changes::default();

    if progress.next_inode < u64::MAX {
        let rows = kv::rows(tx, &keys::inode(InodeId(progress.next_inode)), &[keys::INODE + 1], rows_max + 1)?;
        for (key, value) in rows.iter().take(rows_max) {
            let charge = Charge::of(&decode::<Inode>(value)?);
            if let Some(charge) = charge.filter(|charge| charge.bucket == bucket && keys::tail_u64(key) != Some(whole.root.0)) {
                changes.add(&charge, progress, false);
            }
        }
        progress.next_inode = rows.get(rows_max).map_or(Some(u64::MAX), |(key, _)| keys::tail_u64(key)).ok_or_else(cut_short)?;
    } else if let Some([head, order]) = progress.next_version {
        let rows = kv::rows(tx, &keys::version_row(bucket, head, order), &keys::end_of_bucket(keys::VERSION, bucket), rows_max + 1)?;
        for (_, value) in rows.iter().take(rows_max) {
            if let Some(charge) = version_charge(tx, Some(value))? {
                changes.subtract(&charge, progress);
            }
        }
        progress.next_version = Some(rows.get(rows_max).map_or(Some(AFTER_VERSIONS), |(key, _)| version_place(key)).ok_or_else(cut_short)?);
    }

    changes.apply(tx, Enforced::default())?;
    put_account(tx, bucket, ProjectId::NONE, &Account { owners: Some(progress), ..whole });
    Ok(progress.is_complete())
}

/// Deletes up to `rows_max` rows of usage. Returns whether none is left.
pub(crate) fn clear(tx: &mut Tx, bucket: BucketId, rows_max: usize) -> Result<bool, StateError> {
    let first = keys::owner_usage(bucket, QuotaOwner::DefaultUser);
    let rows = kv::rows(tx, &first, &keys::end_of_bucket(keys::OWNER_USAGE, bucket), rows_max + 1)?;
    let is_last = rows.len() <= rows_max;

    rows.into_iter().take(rows_max).for_each(|(key, _)| tx.delete(key));
    Ok(is_last)
}
