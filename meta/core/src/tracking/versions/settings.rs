//! The versioning, object lock and lifecycle settings of a bucket.

use super::{lifecycle, lock, trusted_time};
use crate::commands::bucket;
use crate::state::fail::{Done, broken};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::tracking::finished::walk::{self, Purpose};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{DefaultRetention, MetaError, ProtectionChange, Reply, Shape, TimeNs, Versioning};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub versioning: Versioning,
    pub has_lock: bool,
    pub default_retention: Option<DefaultRetention>,
    /// The revision of the lifecycle rules, if there are any.
    pub lifecycle: Option<u64>,
    pub last_sequence: u64,
}

impl Settings {
    pub fn of(kv: &(impl KvRead + ?Sized), bucket: BucketId) -> Result<Self, StateError> {
        Ok(load(kv, &keys::versioning(bucket))?.unwrap_or_default())
    }

    pub fn is_versioned(&self) -> bool {
        self.versioning != Versioning::Off
    }

    /// The time from which the age of a new object, version or upload counts. A clock that is behind must not make it look old.
    pub fn stamp(&self, kv: &impl KvRead, now: TimeNs) -> Result<TimeNs, StateError> {
        if *self == Self::default() { Ok(now) } else { trusted_time::for_start(kv, now) }
    }

    /// A number above all earlier ones of the bucket. It follows the clock, so restored metadata does not repeat a lost version's id.
    pub fn next_sequence(&mut self, tx: &mut Tx, bucket: BucketId, now: TimeNs) -> Result<u64, StateError> {
        let next = self.last_sequence.checked_add(1).ok_or_else(|| broken("version numbers ran out"))?;
        self.last_sequence = next.max(u64::try_from(now).unwrap_or(0));
        tx.put(keys::versioning(bucket), encode(self));
        Ok(self.last_sequence)
    }
}

fn wrong_state<T>(why: &str) -> Done<T> {
    Err(MetaError::BucketState(why.into()).into())
}

pub(crate) fn change(tx: &mut Tx, ctx: Ctx, bucket: BucketId, change: &ProtectionChange) -> Done<Reply> {
    let record = bucket::by_id(tx, bucket)?;
    // The service keeps its own data in buckets with such names.
    if record.name.starts_with(b".") {
        return Err(MetaError::NoSuchBucket.into());
    }

    let fits_tree = match change {
        ProtectionChange::Lifecycle(rules) => rules.is_none() || format_level(tx)?.has(Feature::TreeObjects),
        _ => format_level(tx)?.has(Feature::TreeHistory),
    };
    if record.shape == Shape::Tree && !fits_tree {
        return wrong_state("at this format level, versioning and object lock need a flat bucket; run `holdfast admin upgrade`");
    }

    let mut settings = Settings::of(tx, bucket)?;
    let sets_versioning = matches!(change, ProtectionChange::EnableVersioning | ProtectionChange::SuspendVersioning);
    if record.shape == Shape::Tree && sets_versioning && !settings.is_versioned() {
        crate::files::paths::require_rows(tx, bucket)?;
        if crate::files::dir::open(tx, record.root)?.size > 0 {
            walk::queue(tx, ctx, bucket, b"", Purpose::Adoption);
        }
    }

    match change {
        ProtectionChange::EnableVersioning => settings.versioning = Versioning::Enabled,
        ProtectionChange::SuspendVersioning if settings.has_lock => {
            return wrong_state("a bucket with object lock cannot suspend versioning");
        }
        ProtectionChange::SuspendVersioning => settings.versioning = Versioning::Suspended,
        ProtectionChange::Lock(_) if settings.versioning != Versioning::Enabled => {
            return wrong_state("object lock needs versioning enabled");
        }
        ProtectionChange::Lock(default) => {
            default.map(|default| lock::days(default.period)).transpose()?;
            (settings.has_lock, settings.default_retention) = (true, *default);
        }
        ProtectionChange::Lifecycle(None) if settings.lifecycle.is_none() => return Ok(Reply::Protected),
        ProtectionChange::Lifecycle(None) => {
            settings.lifecycle = None;
            tx.delete(keys::lifecycle(bucket));
            tx.delete(keys::lifecycle_pass(bucket));
        }
        ProtectionChange::Lifecycle(Some(rules)) => {
            lifecycle::check(rules)?;
            settings.lifecycle = Some(settings.next_sequence(tx, bucket, ctx.now)?);
            tx.put(keys::lifecycle(bucket), encode(rules));
            tx.delete(keys::lifecycle_pass(bucket));
        }
    }

    if settings.has_lock || settings.lifecycle.is_some() {
        trusted_time::start(tx, ctx.now)?;
    }
    tx.put(keys::versioning(bucket), encode(&settings));
    Ok(Reply::Protected)
}

pub(crate) fn bucket_deleted(tx: &mut Tx, bucket: BucketId) -> Result<(), StateError> {
    for key in [keys::versioning(bucket), keys::lifecycle(bucket), keys::lifecycle_pass(bucket)] {
        if tx.get(&key)?.is_some() {
            tx.delete(key);
        }
    }
    Ok(())
}
