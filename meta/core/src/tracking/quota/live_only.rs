//! Bucket quotas that leave out old versions, so that versions cannot lock writers out. Needs format level 10.
//!
//! The bucket's account still counts everything. An empty `LIVE_ONLY` row makes its limits apply to that sum without the old versions.
//! The row exists only while the bucket has a limit.

use super::counted_account;
use crate::commands::bucket;
use crate::state::fail::{Done, invalid};
use crate::state::keys;
use crate::state::tx::Tx;
use crate::tracking::usage::{self, put_account};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{MetaError, Name, ProjectId, QuotaBasis, Shape, VersionUsage};

pub(crate) fn is_set(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<bool, StateError> {
    Ok(kv.get(&keys::live_only(bucket))?.is_some())
}

pub fn version_usage(kv: &dyn KvRead, bucket: BucketId) -> Result<VersionUsage, StateError> {
    let basis = if is_set(kv, bucket)? { QuotaBasis::LiveOnly } else { QuotaBasis::WithVersions };
    Ok(VersionUsage { amount: usage::old_versions(kv, bucket)?, basis })
}

pub(super) fn set(tx: &mut Tx, bucket: BucketId, (bytes, files): (Option<u64>, Option<u64>), basis: QuotaBasis) -> Done<()> {
    if format_level(tx)? < FormatLevel::V10 {
        return Err(MetaError::NeedsUpgrade.into());
    }

    let shape = bucket::by_id(tx, bucket)?.shape;
    let mut whole = counted_account(tx, bucket)?;
    whole.usage.limits = whole.usage.limits.changed(bytes, files);

    if basis == QuotaBasis::LiveOnly {
        if shape == Shape::Flat {
            return invalid("a flat bucket does not count its old versions apart, so its quota cannot leave them out");
        }
        if !whole.usage.limits.is_set() {
            return invalid("the bucket would have no limit; give --bytes or --files too");
        }
        crate::commands::replication::check_writable(tx, bucket)?;
        tx.put(keys::live_only(bucket), Name::new());
    } else {
        clear(tx, bucket)?;
    }

    put_account(tx, bucket, ProjectId::NONE, &whole);
    Ok(())
}

pub(super) fn clear(tx: &mut Tx, bucket: BucketId) -> Result<(), StateError> {
    if is_set(tx, bucket)? {
        tx.delete(keys::live_only(bucket));
    }
    Ok(())
}
