//! Recounts the usage of users and groups as far as each census has come, and checks the rows of their limits.
//!
//! Its memory grows with the number of owners in the buckets that count them.

use super::Report;
use super::usage::Accounts;
use crate::state::keys;
use crate::tracking::quota::Account;
use crate::tracking::quota::owners::OwnerQuotas;
use crate::tracking::usage::Charge;
use crate::tracking::usage::owners::{OwnerUsage, Progress, version_charge};
use holdfast_objstore_proto::meta::{Limits, QuotaOwner};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Recount(BTreeMap<(BucketId, QuotaOwner), OwnerUsage>);

/// A key without its family byte begins with the bucket.
fn bucket_in(key: &[u8]) -> BucketId {
    BucketId(key.first_chunk().map_or(0, |id| u32::from_be_bytes(*id)))
}

impl Recount {
    /// `whole` is the account of the inode's bucket.
    pub fn add(&mut self, whole: &Account, ino: InodeId, charge: &Charge) {
        if ino != whole.root && whole.owners.is_some_and(|progress| progress.has_passed(ino)) {
            self.combine(charge, u64::wrapping_add);
        }
    }

    fn combine(&mut self, charge: &Charge, combine: fn(u64, u64) -> u64) {
        for owner in charge.owner.into_iter().flat_map(QuotaOwner::both) {
            let sum = self.0.entry((charge.bucket, owner)).or_default();
            *sum = sum.zip(OwnerUsage::of(charge), combine);
        }
    }

    /// Call it after every inode was added.
    pub fn finish(mut self, r: &mut Report, accounts: &Accounts) {
        let counting: BTreeMap<BucketId, Progress> =
            accounts.iter().filter_map(|((bucket, _), account)| Some((*bucket, account.owners?))).collect();
        let clearing = check_limits(r, &counting);
        if !counting.is_empty() {
            self.subtract_flat_versions(r, &counting);
        }

        r.each(keys::OWNER_USAGE, |r, key, stored: OwnerUsage| {
            let bucket = bucket_in(key);
            let Some(owner) = keys::parse_owner(key) else { return r.say(format!("the usage with the key {key:02x?} names no owner")) };
            let counted = self.0.remove(&(bucket, owner));
            let is_right = clearing.contains(&bucket) || (Some(stored) == counted && stored != OwnerUsage::default());
            r.expect(is_right, || complaint(bucket, owner, stored, counted.unwrap_or_default()));
        });
        for ((bucket, owner), counted) in self.0 {
            r.expect(counted == OwnerUsage::default(), || complaint(bucket, owner, OwnerUsage::default(), counted));
        }
    }

    fn subtract_flat_versions(&mut self, r: &mut Report, counting: &BTreeMap<BucketId, Progress>) {
        r.each_raw(keys::VERSION, |r, key, value| {
            if counting.get(&bucket_in(key)).is_some_and(|progress| progress.has_passed_version(key))
                && let Ok(Some(charge)) = version_charge(r.kv, Some(value))
            {
                self.combine(&charge, u64::wrapping_sub);
            }
        });
    }
}

fn complaint(bucket: BucketId, owner: QuotaOwner, stored: OwnerUsage, counted: OwnerUsage) -> String {
    format!("the usage of {owner} in {bucket} is {stored:?}, but a recount gives {counted:?}")
}

/// Returns the buckets whose usage is left from former quotas.
fn check_limits(r: &mut Report, counting: &BTreeMap<BucketId, Progress>) -> BTreeSet<BucketId> {
    let mut found = BTreeMap::<BucketId, u32>::new();
    r.each(keys::OWNER_LIMITS, |r, key, limits: Limits| {
        r.expect(limits.is_set() && keys::parse_owner(key).is_some(), || format!("the limits with the key {key:02x?} limit nobody"));
        *found.entry(bucket_in(key)).or_default() += 1;
    });

    let rows = r.all::<OwnerQuotas>(keys::OWNER_QUOTAS);
    let stated: BTreeMap<BucketId, u32> =
        rows.iter().filter(|(_, row)| row.count > 0).map(|(key, row)| (bucket_in(key), row.count)).collect();
    r.expect(stated == found && stated.keys().eq(counting.keys()), || {
        format!("the quotas of users and groups number {found:?}, not {stated:?}, and owners are counted in {:?}", counting.keys())
    });
    rows.iter().filter(|(_, row)| row.is_clearing).map(|(key, _)| bucket_in(key)).collect()
}
