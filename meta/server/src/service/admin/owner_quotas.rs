//! The operator's commands for the quotas of users and groups.

use crate::service::Service;
use holdfast_meta_core::quota::owners::{self, OwnerQuota};
use holdfast_meta_core::read;
use holdfast_objstore_proto::meta::{Limits, MetaError, MetaResult, Name, OwnerLimits, QuotaChange, QuotaOwner};
use std::collections::BTreeSet;

impl Service {
    /// Makes all changes or none. They hold on every mount when this returns, against the usage that has been counted so far.
    /// Returns false, and changes nothing, while the bucket itself is being counted.
    pub async fn set_owner_quotas(&self, bucket: &Name, changes: Vec<OwnerLimits>) -> MetaResult<bool> {
        let bucket = self.core.bucket(bucket)?.id;
        self.change_if_counted(bucket, QuotaChange::SetOwners { bucket, changes }).await
    }

    /// `None` if the bucket has no quota for any user or group. The flag says that the usage is still being counted.
    pub fn owner_quota(&self, bucket: &Name, owner: QuotaOwner) -> MetaResult<(Option<OwnerQuota>, bool)> {
        let id = self.core.bucket(bucket)?.id;
        self.read(|kv| Ok((owners::get(kv, id, owner)?, owners::is_counting(kv, id)?)))
    }

    /// Up to `max` owners with limits or usage, beginning with `from`, and the same flag.
    pub fn owner_quotas(&self, bucket: &Name, from: QuotaOwner, max: usize) -> MetaResult<(Vec<OwnerQuota>, bool)> {
        let id = self.core.bucket(bucket)?.id;
        self.read(|kv| Ok((owners::list(kv, id, from, max)?, owners::is_counting(kv, id)?)))
    }

    /// The limits that are set for the users and groups of a bucket.
    pub fn owner_limits(&self, bucket: &Name) -> MetaResult<Vec<(QuotaOwner, Limits)>> {
        let id = self.core.bucket(bucket)?.id;
        self.read(|kv| owners::all_limits(kv, id))
    }

    /// The buckets that have a quota for a user or a group.
    pub fn buckets_with_owner_quotas(&self) -> MetaResult<Vec<Name>> {
        self.read(|kv| {
            let ids = BTreeSet::from_iter(owners::buckets(kv)?);
            let buckets = if ids.is_empty() { Vec::new() } else { read::buckets(kv)?.unwrap_or_default() };
            let listed = buckets.into_iter().filter(|bucket| ids.contains(&bucket.id) && !super::buckets::is_system_name(&bucket.name));
            Ok(listed.map(|bucket| bucket.name).collect())
        })
    }

    /// Sets the quotas of users and groups among those that a replica has received, unless the owner has limits already.
    /// Returns their number, or a warning.
    pub async fn adopt_owner_quotas(&self, bucket: &Name, received: &[(Name, Limits)]) -> Result<usize, String> {
        let adopt = async {
            let present = BTreeSet::from_iter(self.owner_limits(bucket)?.into_iter().map(|(owner, _)| owner));
            let all = received.iter().filter_map(|(path, limits)| Some(OwnerLimits::exactly(QuotaOwner::from_path(path)?, *limits)));
            let missing = Vec::from_iter(all.filter(|change| !present.contains(&change.owner)));

            let count = missing.len();
            let is_set = count == 0 || self.set_owner_quotas(bucket, missing).await?;
            if is_set { Ok(count) } else { Err(MetaError::Retry("the bucket is still being counted".into())) }
        };
        adopt.await.map_err(|error: MetaError| format!("the quotas of users and groups were not set: {error}"))
    }
}
