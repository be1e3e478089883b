//! The row of a replica, and the commands that make a bucket one or promote it.

use super::points::{self, Role};
use super::{Site, Traffic, bucket_key};
use crate::commands::bucket;
use crate::files::{dir, xattr};
use crate::state::fail::{Done, invalid, split};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::tracking::quota;
use crate::tracking::snapshot::Snapshot;
use crate::tracking::snapshot::view::View;
use crate::tracking::versions::{self, Settings};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::access::CopiedKeys;
use holdfast_objstore_proto::meta::{
    DAY_NS, Kind, MetaError, MetaResult, Name, ProtectionChange, Reply, TimeNs, XATTR_HIDDEN_PREFIX, Xattrs,
};
use holdfast_objstore_proto::replication::{Asked, BucketSettings, PointId, ReplicaConfig, Verification};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// Enough for a point every five minutes for a month.
const POINTS_MAX: u64 = 10_000;
/// For all replicas, on top of the limits on snapshots. The highest of those and this one together stay below the 2^18 tags.
const CLUSTER_POINTS_MAX: u64 = 150_000;
/// The worker and the status read every replica's row.
const REPLICAS_MAX: usize = 1_000;
const SECOND_NS: TimeNs = 1_000_000_000;

/// The row outlasts a promotion, so that the received points still expire.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub bucket: BucketId,
    pub config: ReplicaConfig,
    pub created: TimeNs,
    pub is_promoted: bool,
    /// It has completed no round since its demotion.
    pub is_demoted: bool,
    /// The snapshot number of the point that the working tree equals between rounds, and that a rollback returns to.
    pub base: u64,
    /// Rounds and rollbacks that have begun.
    pub rounds: u64,
    /// Rounds that operators have asked for.
    pub requests: u64,
    /// The last of them that a pause has cancelled.
    pub(super) cancelled: u64,
    pub needs_resync: bool,
    /// The replica has everything that the source had then.
    pub synced: Option<Asked>,
    pub last: Option<Summary>,
    /// A complete round that may not be recoverable yet.
    pub unconfirmed: Option<Summary>,
    /// The snapshot numbers of the points before destructive rounds.
    pub held: Vec<u64>,
    pub verifying: Option<Verification>,
    pub verified: Option<Verification>,
    pub deeply_verified: Option<TimeNs>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub point: Name,
    pub asked: Asked,
    pub traffic: Traffic,
}

impl Replica {
    pub(super) fn store(&self, tx: &mut Tx) {
        tx.put(keys::replica(self.bucket), encode(self));
    }

    pub fn has_request(&self) -> bool {
        self.requests > self.synced.map_or(0, |asked| asked.request).max(self.cancelled)
    }

    pub(super) fn configure(&mut self, config: &ReplicaConfig) {
        if config.is_paused && !self.config.is_paused {
            (self.cancelled, self.verifying) = (self.requests, None);
        }
        self.config = config.clone();
    }

    pub(super) fn request_round(&mut self, is_resync: bool) {
        self.requests += 1;
        self.needs_resync |= is_resync;
    }

    pub(crate) fn confirm(&mut self, asked: Asked) {
        self.synced = Some(asked);
        self.last = self.unconfirmed.take().or(self.last.take());
    }

    /// A running verification continues if it is at least as deep.
    pub(super) fn request_verification(&mut self, is_deep: bool) {
        if self.verifying.as_ref().is_none_or(|running| is_deep && !running.is_deep) {
            let number = self.verifying.as_ref().or(self.verified.as_ref()).map_or(0, |last| last.number) + 1;
            self.verifying = Some(Verification { number, is_deep, ..Verification::default() });
        }
    }

    pub(super) fn record_verification(&mut self, progress: &Verification) {
        let Some(running) = self.verifying.as_mut().filter(|running| running.number == progress.number) else { return };
        running.clone_from(progress);
        if progress.ended.is_none() {
            return;
        }
        self.verified = self.verifying.take();
        if progress.is_deep {
            self.deeply_verified = progress.ended;
            if progress.differences > 0 {
                self.request_round(true);
            }
        }
    }
}

pub fn replica(kv: &dyn KvRead, bucket: BucketId) -> Result<Option<Replica>, StateError> {
    load(kv, &keys::replica(bucket))
}

pub fn replicas(kv: &dyn KvRead) -> Result<Vec<Replica>, StateError> {
    rows(kv, &[keys::REPLICA], &[keys::REPLICA + 1], usize::MAX)?.iter().map(|(_, value)| decode(value)).collect()
}

pub(super) fn active(kv: &dyn KvRead, bucket: BucketId) -> Done<Replica> {
    replica(kv, bucket)?.filter(|replica| !replica.is_promoted).map_or_else(|| invalid("the bucket is not a replica"), Ok)
}

pub(super) fn update(tx: &mut Tx, bucket: BucketId, change: impl FnOnce(&mut Replica)) -> Done<()> {
    let mut replica = active(tx, bucket)?;
    change(&mut replica);
    replica.store(tx);
    Ok(())
}

pub(super) fn release_held(tx: &mut Tx, bucket: BucketId) -> Done<()> {
    let Some(replica) = replica(tx, bucket)? else { return invalid("the bucket is not a replica") };
    Replica { held: Vec::new(), ..replica }.store(tx);
    Ok(())
}

pub fn check_config(config: &ReplicaConfig) -> MetaResult<()> {
    if config.every_ns < SECOND_NS || config.keep_ns < SECOND_NS || config.keep_daily_ns < 0 || config.verify_every_ns < 0 {
        return Err(MetaError::Invalid("the interval and the retention must be at least one second".into()));
    }
    if points_kept(config) > POINTS_MAX {
        return Err(MetaError::Invalid(format!("a replica keeps at most {POINTS_MAX} snapshots; shorten --keep, and use --keep-daily")));
    }
    Ok(())
}

fn points_kept(config: &ReplicaConfig) -> u64 {
    (config.keep_ns / config.every_ns.max(SECOND_NS) + config.keep_daily_ns / DAY_NS).unsigned_abs()
}

/// How far the replicas raise the cluster's limits on snapshots.
pub(crate) fn point_allowance(kv: &dyn KvRead) -> Result<u64, StateError> {
    Ok(replicas(kv)?.iter().map(|replica| points_kept(&replica.config)).sum::<u64>().min(CLUSTER_POINTS_MAX))
}

/// Refuses settings now that would stop all rounds once their points have accumulated.
pub(super) fn check_capacity(kv: &dyn KvRead, bucket: BucketId, config: &ReplicaConfig) -> Done<()> {
    check_config(config)?;
    let others = replicas(kv)?.into_iter().filter(|other| other.bucket != bucket && !other.is_promoted);
    let total = others.map(|other| points_kept(&other.config)).sum::<u64>() + points_kept(config);
    if total > CLUSTER_POINTS_MAX {
        return invalid(format!("all replicas would keep {total} snapshots, and a cluster allows {CLUSTER_POINTS_MAX}; shorten --keep"));
    }
    Ok(())
}

pub(super) fn attach(tx: &mut Tx, ctx: Ctx, bucket: BucketId, config: &ReplicaConfig, id: PointId, attributes: &Xattrs) -> Done<()> {
    let record = bucket::by_id(tx, bucket)?;
    check_primary(tx, bucket)?;
    if !bucket::is_empty(tx, bucket, &record)? {
        return Err(MetaError::BucketNotEmpty.into());
    }
    set_hidden_attributes(tx, record.root, attributes)?;
    // Two buckets can be created in the same nanosecond, so a target takes a random id.
    let site = Site::of(tx, bucket)?.map_or(id.0, |site| site.id);
    become_replica(tx, ctx, bucket, config, site, id, Role::Empty)
}

pub(super) fn demote(tx: &mut Tx, ctx: Ctx, bucket: BucketId, config: &ReplicaConfig, id: PointId, settings: &BucketSettings) -> Done<()> {
    check_primary(tx, bucket)?;
    store_settings(tx, bucket, settings)?;
    // Rounds move names without regard to the borders of quotas.
    quota::remove_directory_quotas(tx, bucket)?;
    let site = Site::or_default(tx, bucket)?.id;
    become_replica(tx, ctx, bucket, config, site, id, Role::Unsent)
}

fn check_primary(tx: &Tx, bucket: BucketId) -> Done<()> {
    if super::shown(tx, bucket)?.is_some() {
        invalid("the bucket is a replica already; `holdfast replica set` changes its source")
    } else {
        Ok(())
    }
}

fn become_replica(tx: &mut Tx, ctx: Ctx, bucket: BucketId, config: &ReplicaConfig, site: u64, id: PointId, role: Role) -> Done<()> {
    check_capacity(tx, bucket, config)?;
    let former = replica(tx, bucket)?;
    if former.is_none() && replicas(tx)?.len() >= REPLICAS_MAX {
        return invalid(format!("the cluster already has {REPLICAS_MAX} replicas"));
    }
    // The source's quotas return with a promotion. A round settles its usage twice, which the counting of owners does not allow.
    quota::owners::remove_all(tx, bucket)?;
    versions::trusted_time::start(tx, ctx.now)?;
    let base = points::take(tx, ctx, bucket, id, role, ctx.now)?.snapshot.number;
    Site { id: site, shown: Some(base) }.store(tx, bucket);
    crate::tracking::events::interrupt(tx, bucket)?;
    let (Replica { rounds, held, .. }, is_demoted) = (former.unwrap_or_default(), role == Role::Unsent);
    Replica { bucket, config: config.clone(), created: ctx.now, is_demoted, base, rounds, held, ..Replica::default() }.store(tx);
    Ok(())
}

pub(super) fn promote(tx: &mut Tx, ctx: Ctx, bucket: BucketId, at: u64, settings: Option<&BucketSettings>) -> Done<()> {
    let mut replica = active(tx, bucket)?;
    if replica.base != at || super::round(tx, bucket)?.is_some() {
        return Err(MetaError::Retry("a sync of the replica has begun meanwhile".into()).into());
    }

    Site { shown: None, ..Site::or_default(tx, bucket)? }.store(tx, bucket);
    let mut kept = vec![points::existing(tx, bucket, at)?];
    // A pause stops the expiry of points, and a promoted bucket cannot be resumed. The operator may still need any of them.
    if replica.config.is_paused {
        kept.extend(points::newest_points(tx, bucket, usize::MAX)?);
    }
    for point in kept {
        points::store(tx, &points::Point { superseded: None, ..point });
    }

    super::promotions::count(tx, ctx, &replica)?;
    crate::tracking::events::resume(tx, ctx, bucket)?;

    replica.config.sealed_token = Default::default();
    Replica { is_promoted: true, is_demoted: false, verifying: None, ..replica }.store(tx);
    versions::tree::promoted(tx, ctx, bucket)?;

    if let Some(settings) = settings {
        let root = bucket::by_id(tx, bucket)?.root;
        set_hidden_attributes(tx, root, &settings.attributes)?;
        versions::settings::change(tx, ctx, bucket, &ProtectionChange::Lifecycle(settings.lifecycle.clone()))?;
    }
    Ok(())
}

fn set_hidden_attributes(tx: &mut Tx, root: InodeId, hidden: &Xattrs) -> Done<()> {
    let (mut xattrs, mut inode) = (xattr::stored(tx, root)?, dir::open(tx, root)?);
    xattrs.0.retain(|name, _| !name.starts_with(XATTR_HIDDEN_PREFIX));
    xattrs.0.extend(hidden.0.clone().into_iter().filter(|(name, _)| name.starts_with(XATTR_HIDDEN_PREFIX)));
    xattrs.validate(Kind::Dir)?;
    // A hidden attribute changes nothing in the inode.
    xattr::store(tx, root, &mut inode, &xattrs);
    Ok(())
}

/// The row belongs to the root's inode, so that each point keeps its own settings.
fn settings_key(kv: &dyn KvRead, bucket: BucketId) -> Done<Vec<u8>> {
    Ok(keys::source_settings(bucket::by_id(kv, bucket)?.root))
}

pub(super) fn store_settings(tx: &mut Tx, bucket: BucketId, settings: &BucketSettings) -> Done<()> {
    let key = settings_key(tx, bucket)?;
    tx.put(key, encode(settings));
    Ok(())
}

/// The settings that the source had at a point.
pub fn received_settings(kv: &dyn KvRead, point: &Snapshot) -> Result<MetaResult<BucketSettings>, StateError> {
    split(settings_key(kv, point.bucket).and_then(|key| Ok(load(&View::of(kv, point), &key)?.unwrap_or_default())))
}

/// The bucket's active settings, without its quotas.
pub fn own_settings(kv: &dyn KvRead, bucket: BucketId) -> Result<MetaResult<BucketSettings>, StateError> {
    split(bucket::by_id(kv, bucket).and_then(|record| {
        let Settings { versioning, has_lock, default_retention, lifecycle, .. } = Settings::of(kv, bucket)?;
        let lifecycle = lifecycle.map(|_| versions::lifecycle::stored(kv, bucket)).transpose()?;
        let mut attributes = xattr::stored(kv, record.root)?;
        attributes.0.retain(|name, _| name.starts_with(XATTR_HIDDEN_PREFIX));
        Ok(BucketSettings { versioning, has_lock, default_retention, name: record.name, attributes, lifecycle, quotas: Vec::new() })
    }))
}

/// The copy outlasts a promotion, until its keys are activated.
pub fn copied_keys(kv: &dyn KvRead, bucket: BucketId) -> Result<Option<CopiedKeys>, StateError> {
    load(kv, &keys::copied_keys(bucket))
}

pub(crate) fn store_copied_keys(tx: &mut Tx, bucket: BucketId, copy: Option<&CopiedKeys>) -> Done<Reply> {
    format_level(tx)?.require(Feature::KeyChanges)?;
    let key = keys::copied_keys(bucket);
    match copy {
        Some(copy) => {
            active(tx, bucket)?;
            tx.put(key, encode(copy));
        }
        None => tx.delete(key),
    }
    Ok(Reply::Done)
}

/// The rows of points and files go with their snapshots and inodes.
pub(crate) fn bucket_deleted(tx: &mut Tx, bucket: BucketId) -> Done<()> {
    if Site::of(tx, bucket)?.is_none() {
        return Ok(());
    }
    for family in [keys::SITE, keys::REPLICA, keys::ROUND, keys::PINS, keys::PROMOTIONS, keys::COPIED_KEYS] {
        let prefix = bucket_key(family, bucket);
        rows(tx, &prefix, &keys::end_of(&prefix), usize::MAX)?.into_iter().for_each(|(key, _)| tx.delete(key));
    }
    let key = settings_key(tx, bucket)?;
    tx.delete(key);
    Ok(())
}
