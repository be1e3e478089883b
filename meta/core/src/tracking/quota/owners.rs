//! Sets, removes and reads the limits of users and groups. [`usage::owners`] keeps their usage.
//!
//! A bucket counts its owners only while it has such a quota. After the last one, the rows of usage are deleted in steps. A quota that
//! is set meanwhile waits for that with its census.

use crate::commands::{bucket, object, replication};
use crate::files::{dir, rules};
use crate::state::fail::{Done, broken, invalid, split};
use crate::state::feature::{Feature, Features};
use crate::state::record::{Record, decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, kv};
use crate::tracking::usage::census::STEP_ROWS;
use crate::tracking::usage::owners::{OwnerUsage, Progress};
use crate::tracking::usage::{self, Account, account, put_account};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{
    Kind, Limits, MetaError, Name, OWNER_QUOTAS_MAX, Owner, OwnerLimits, OwnersView, ProjectId, QuotaOwner, QuotaTarget, Reply, Usage,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The row exists while a bucket has limits or usage of owners.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnerQuotas {
    /// The number of owners with limits.
    pub count: u32,
    /// The log index of the last change of limits.
    pub revision: u64,
    /// The rows of usage are left from former quotas, and are being deleted.
    pub is_clearing: bool,
}

impl OwnerQuotas {
    fn load(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<Self, StateError> {
        Ok(load(kv, &keys::owner_quotas(bucket))?.unwrap_or_default())
    }

    fn store(&self, tx: &mut Tx, bucket: BucketId) {
        if self.count == 0 && !self.is_clearing {
            tx.delete(keys::owner_quotas(bucket));
        } else {
            tx.put(keys::owner_quotas(bucket), encode(self));
        }
    }
}

/// One user or group of a bucket, or its default user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerQuota {
    pub owner: QuotaOwner,
    /// With the limits that apply, which may be the default's.
    pub usage: Usage,
    /// The limits that are set for exactly this owner.
    pub own: Limits,
}

fn require_level(tx: &Tx) -> Done<()> {
    if format_level(tx)?.has(Feature::OwnerQuotas) { Ok(()) } else { Err(MetaError::NeedsUpgrade.into()) }
}

pub(super) fn set(tx: &mut Tx, ctx: Ctx, bucket: BucketId, changes: &[OwnerLimits]) -> Done<()> {
    require_level(tx)?;
    let record = bucket::by_id(tx, bucket)?;
    replication::check_writable(tx, bucket)?;
    let whole = super::counted_account(tx, bucket)?;

    let mut quotas = OwnerQuotas { revision: ctx.index, ..OwnerQuotas::load(tx, bucket)? };
    for &OwnerLimits { owner, bytes, files } in changes {
        let old = own_limits(tx, bucket, owner)?;
        let new = old.changed(bytes, files);
        quotas.count = (quotas.count + u32::from(new.is_set())).saturating_sub(u32::from(old.is_set()));
        if new.is_set() {
            tx.put(keys::owner_limits(bucket, owner), encode(&new));
        } else if old.is_set() {
            tx.delete(keys::owner_limits(bucket, owner));
        }
    }
    if quotas.count > OWNER_QUOTAS_MAX {
        return invalid(format!(
            "a bucket has at most {OWNER_QUOTAS_MAX} quotas of users and groups; the default covers any number of users"
        ));
    }
    quotas.store(tx, bucket);

    if quotas.count == 0 {
        return remove_all(tx, bucket);
    }
    if whole.owners.is_none() {
        let start = Progress::at_start(record.shape);
        let is_empty = whole.usage.used.files == 0 && !quotas.is_clearing;
        put_account(tx, bucket, ProjectId::NONE, &Account { owners: Some(if is_empty { start.completed() } else { start }), ..whole });
    }
    Ok(())
}

/// Removes the limits of all owners, and stops counting them.
pub(crate) fn remove_all(tx: &mut Tx, bucket: BucketId) -> Done<()> {
    let Some(whole) = account(tx, bucket, ProjectId::NONE)?.filter(|whole| whole.owners.is_some()) else { return Ok(()) };
    put_account(tx, bucket, ProjectId::NONE, &Account { owners: None, ..whole });
    for (owner, _) in all_limits(tx, bucket)? {
        tx.delete(keys::owner_limits(bucket, owner));
    }

    let is_clearing = !usage::owners::clear(tx, bucket, STEP_ROWS)?;
    OwnerQuotas { is_clearing, ..OwnerQuotas::default() }.store(tx, bucket);
    Ok(())
}

pub(super) fn step(tx: &mut Tx, bucket: BucketId, rows_max: u32) -> Done<Reply> {
    require_level(tx)?;
    let rows_max = (rows_max as usize).clamp(1, STEP_ROWS);
    let quotas = OwnerQuotas::load(tx, bucket)?;
    if !quotas.is_clearing {
        return Ok(Reply::Reaped { done: usage::owners::count(tx, bucket, rows_max)? });
    }

    let is_clearing = !usage::owners::clear(tx, bucket, rows_max)?;
    OwnerQuotas { is_clearing, ..quotas }.store(tx, bucket);
    Ok(Reply::Reaped { done: !is_clearing && quotas.count == 0 })
}

fn rows_of_buckets(kv: &dyn KvRead) -> Result<Vec<(BucketId, OwnerQuotas)>, StateError> {
    let mut found = Vec::new();
    for (key, value) in kv::rows(kv, &[keys::OWNER_QUOTAS], &[keys::OWNER_QUOTAS + 1], usize::MAX)? {
        found.push((keys::parse_bucket(&key).ok_or_else(|| broken("the key of a bucket's owner quotas is cut short"))?, decode(&value)?));
    }
    Ok(found)
}

/// A bucket that needs a [`step`].
pub(super) fn unfinished(kv: &dyn KvRead) -> Result<Option<BucketId>, StateError> {
    for (bucket, quotas) in rows_of_buckets(kv)? {
        if quotas.is_clearing || is_counting(kv, bucket)? {
            return Ok(Some(bucket));
        }
    }
    Ok(None)
}

/// The buckets that have a quota for a user or a group.
pub fn buckets(kv: &dyn KvRead) -> Result<Vec<BucketId>, StateError> {
    Ok(rows_of_buckets(kv)?.into_iter().filter(|(_, quotas)| quotas.count > 0).map(|(bucket, _)| bucket).collect())
}

/// Whether the usage of the bucket's owners is incomplete.
pub fn is_counting(kv: &dyn KvRead, bucket: BucketId) -> Result<bool, StateError> {
    Ok(usage::owners::progress(kv, bucket)?.is_some_and(|progress| !progress.is_complete()))
}

fn own_limits(kv: &(impl KvRead + ?Sized), bucket: BucketId, owner: QuotaOwner) -> Result<Limits, StateError> {
    Ok(load(kv, &keys::owner_limits(bucket, owner))?.unwrap_or_default())
}

pub(crate) fn effective_limits(kv: &(impl KvRead + ?Sized), bucket: BucketId, owner: QuotaOwner) -> Result<Limits, StateError> {
    let default = match owner {
        // All S3 keys without an owner of their own write as the gateway's user.
        QuotaOwner::User(uid) if kv.get(&keys::gateway_user(uid))?.is_none() => own_limits(kv, bucket, QuotaOwner::DefaultUser)?,
        _ => Limits::default(),
    };
    Ok(owner.effective(own_limits(kv, bucket, owner)?, default))
}

pub(super) fn note_gateway_user(tx: &mut Tx, uid: u32) -> Done<()> {
    format_level(tx)?.require(Feature::QuotaCallers)?;
    tx.put(keys::gateway_user(uid), Name::new());
    Ok(())
}

/// Up to `max` of a bucket's rows in one family, from the key `from` on.
fn rows<T: Record>(kv: &dyn KvRead, bucket: BucketId, from: &[u8], max: usize) -> Result<Vec<(QuotaOwner, T)>, StateError> {
    let mut found = Vec::new();
    for (key, value) in kv::rows(kv, from, &keys::end_of_bucket(from[0], bucket), max)? {
        found.push((keys::parse_owner(&key).ok_or_else(|| broken("a key names no owner"))?, decode(&value)?));
    }
    Ok(found)
}

/// The limits that are set in a bucket.
pub fn all_limits(kv: &dyn KvRead, bucket: BucketId) -> Result<Vec<(QuotaOwner, Limits)>, StateError> {
    rows(kv, bucket, &keys::owner_limits(bucket, QuotaOwner::DefaultUser), usize::MAX)
}

/// Up to `max` owners that have limits or usage, in order and beginning with `from`.
pub fn list(kv: &dyn KvRead, bucket: BucketId, from: QuotaOwner, max: usize) -> Result<Vec<OwnerQuota>, StateError> {
    let mut owners = BTreeMap::<QuotaOwner, (Limits, OwnerUsage)>::new();
    for (owner, limits) in rows(kv, bucket, &keys::owner_limits(bucket, from), max)? {
        owners.entry(owner).or_default().0 = limits;
    }
    if !OwnerQuotas::load(kv, bucket)?.is_clearing {
        for (owner, usage) in rows(kv, bucket, &keys::owner_usage(bucket, from), max)? {
            owners.entry(owner).or_default().1 = usage;
        }
    }

    let quota = |(owner, (own, usage)): (QuotaOwner, (Limits, OwnerUsage))| {
        Ok(OwnerQuota { owner, usage: usage.under(effective_limits(kv, bucket, owner)?), own })
    };
    owners.into_iter().take(max).map(quota).collect()
}

/// `None` if the bucket does not count its owners.
pub fn get(kv: &dyn KvRead, bucket: BucketId, owner: QuotaOwner) -> Result<Option<OwnerQuota>, StateError> {
    let quotas = OwnerQuotas::load(kv, bucket)?;
    if quotas.count == 0 {
        return Ok(None);
    }
    Ok(Some(OwnerQuota { owner, usage: usage_of(kv, bucket, &quotas, owner)?, own: own_limits(kv, bucket, owner)? }))
}

fn usage_of(kv: &dyn KvRead, bucket: BucketId, quotas: &OwnerQuotas, owner: QuotaOwner) -> Result<Usage, StateError> {
    let usage = if quotas.is_clearing { OwnerUsage::default() } else { OwnerUsage::load(kv, bucket, owner)? };
    Ok(usage.under(effective_limits(kv, bucket, owner)?))
}

/// The quotas of `owner`, or for a key those of the object that `owner` would put there.
pub(super) fn view(kv: &dyn KvRead, bucket: BucketId, target: &QuotaTarget, owner: Owner) -> Result<OwnersView, StateError> {
    let (owner, replaced_bytes) = match target {
        QuotaTarget::Key(key) => split(owner_of_object(kv, bucket, key, owner))?.unwrap_or((owner, 0)),
        _ => (owner, 0),
    };

    let quotas = OwnerQuotas::load(kv, bucket)?;
    let user = usage_of(kv, bucket, &quotas, QuotaOwner::User(owner.uid))?;
    let group = usage_of(kv, bucket, &quotas, QuotaOwner::Group(owner.gid))?;
    Ok(OwnersView { owner, user, group, replaced_bytes, revision: quotas.revision })
}

/// An object keeps the owner of the one that it replaces. Also returns the size of that one.
fn owner_of_object(kv: &dyn KvRead, bucket: BucketId, key: &Name, caller: Owner) -> Done<(Owner, u64)> {
    let spot = object::locate(kv, &bucket::by_id(kv, bucket)?, key)?;
    match spot.found.filter(|entry| entry.kind == Kind::File) {
        Some(entry) => {
            let old = dir::inode(kv, entry.ino)?;
            Ok((Owner { uid: old.uid, gid: old.gid }, old.size))
        }
        None => Ok((rules::new_owner(&dir::open(kv, spot.dir)?.attr(spot.dir), caller), 0)),
    }
}
