//! The operator's commands for replicas.

use super::turn::Turn;
use super::wire::{Reply, Request, ask, malformed};
use super::{Site, Slot, Source, stopped};
use crate::Service;
use crate::service::effects::Effect;
use bytes::Bytes;
use holdfast_meta_core::replication::{self, Goal, LockChange, Pins, Point, Replica, Role, Round};
use holdfast_meta_core::{KvRead, StateError, read, snapshot};
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Bucket, MetaError, MetaResult, Name, QuotaOwner, Shape, TimeNs, XATTR_BUCKET_POLICY, Xattrs};
use holdfast_objstore_proto::replication::{BucketSettings, ReplicaConfig, ReplicationChange};
use std::sync::Arc;
use std::time::Duration;

/// A promotion waits this long for its recovery root. The regular renewal then takes over.
const ROOT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub struct ReplicaStatus {
    pub bucket: Name,
    pub replica: Replica,
    pub round: Option<Round>,
    /// The points that stay because a destructive round has followed them.
    pub held: Vec<Name>,
    /// The bucket has everything that its source had at this time. Before the first round it is the time of the creation.
    pub as_of: TimeNs,
    /// Why the last turn failed. The leader keeps trying.
    pub failure: Option<String>,
    /// The bytes that this leader has compared in the latest verification.
    pub compared_bytes: u64,
    /// The size of the point that the bucket shows, if it was counted.
    pub point_bytes: Option<u64>,
}

#[derive(Debug, Clone)]
pub struct Promotion {
    pub point: Name,
    /// The source's changes after this time may be missing.
    pub as_of: TimeNs,
    pub warnings: Vec<String>,
}

/// Turns a policy for a bucket with the second argument as its name into one for the replica.
type Rewrite<'a> = &'a (dyn Fn(&[u8], &[u8]) -> Result<Bytes, String> + Sync);

/// Keeps the worker away from a replica.
struct Waiting<'a>(&'a Site, Arc<Slot>);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut state = self.1.state.lock();
        (state.failure, state.pause) = (None, Duration::ZERO);
        drop(state);
        self.1.waiting.tell(|waiting| *waiting -= 1);
        self.0.ctx.publish(Effect::ReplicaChanged);
    }
}

impl Site {
    pub(super) async fn connect_source(&self, config: &ReplicaConfig) -> MetaResult<Arc<dyn Source>> {
        self.sources()?.connect(config).await.or_else(|why| stopped(format!("cannot reach the source: {why}")))
    }

    /// Writes a recovery root, and returns what the operator must know about it. `None` without an S3 store.
    async fn store_promotion(&self) -> Option<String> {
        self.ctx.config().recovery_store.as_ref()?;
        // The promotion may have interrupted the first round before its root.
        let storing = async {
            if self.ctx.is_unconfirmed()? { self.roots.renew_recovery_root().await } else { self.roots.publish_recovery_root().await }
        };
        let why = match tokio::time::timeout(ROOT_TIMEOUT, storing).await {
            Ok(Ok(())) => return Some("the metadata is copied to the store every minute; `up --recover` loses later changes".into()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the upload takes longer".into(),
        };
        Some(format!("`up --recover` would lose this promotion and later changes until the metadata is copied to the store: {why}"))
    }

    /// Ends the replica's turn first. The next one starts at once, so any failure in the status is newer than `work`.
    async fn between_turns<T>(&self, bucket: BucketId, work: impl Future<Output = T>) -> T {
        let waiting = Waiting(self, self.slot(bucket));
        waiting.1.waiting.tell(|waiting| *waiting += 1);
        let _exclusive = waiting.1.lock.lock().await;
        work.await
    }

    /// `BucketInUse` if the bucket is mounted, because that mount would show the working tree.
    async fn make_replica(self: Arc<Self>, bucket: Bucket, change: ReplicationChange) -> MetaResult<()> {
        self.clients.vacate_root(bucket.root).await;
        let _frozen = self.clients.freeze(bucket.id).await?;
        let _unmounted = self.clients.claim_root(bucket.root)?;
        self.between_turns(bucket.id, self.change_replication(bucket.id, change)).await?;
        // Points expire against the trusted time.
        self.ctx.publish(Effect::ExpiriesChanged);
        self.ctx.publish(Effect::AccountsChanged);
        Ok(())
    }
}

impl Service {
    /// Checks the configuration, and that the source accepts its token.
    pub async fn source_shape(&self, config: &ReplicaConfig) -> MetaResult<Shape> {
        replication::check_config(config)?;
        let answer = ask(&*self.work.site.connect_source(config).await?, &Request::Describe).await?;
        if let Reply::Described(shape) = answer.reply { Ok(shape) } else { malformed() }
    }

    /// Makes an empty bucket a replica. `attributes` replace its S3 settings.
    pub async fn attach_replica(&self, bucket: &Name, config: ReplicaConfig, attributes: Xattrs) -> MetaResult<()> {
        let change = ReplicationChange::Attach { config, point: self.work.site.sources()?.new_point(), attributes };
        Detach::begin(self.ctx.runtime(), self.work.site.clone().make_replica(self.bucket(bucket)?, change)).await
    }

    /// Stops writes, and returns the name of the snapshot that keeps the present state.
    pub async fn demote(&self, bucket: &Name, config: ReplicaConfig) -> MetaResult<Name> {
        let (bucket, point) = (self.bucket(bucket)?, self.work.site.sources()?.new_point());
        let (id, change) = (bucket.id, ReplicationChange::Demote { config, point, settings: self.portable_settings(&bucket)? });
        Detach::begin(self.ctx.runtime(), self.work.site.clone().make_replica(bucket, change)).await?;
        Ok(self.read(|kv| replication::find_point(kv, id, 0, &[point]))?.ok_or(MetaError::NotFound)?.snapshot.name)
    }

    /// Commits what `change` makes of the replica's row.
    pub async fn change_replica(&self, bucket: &Name, change: impl FnOnce(Replica) -> ReplicationChange) -> MetaResult<ReplicaStatus> {
        let id = self.bucket(bucket)?.id;
        let changed = async {
            let change = change(self.replica_status(bucket)?.replica);
            if change == ReplicationChange::ReleaseHeld {
                self.work.site.release_holds(id).await?;
            }
            self.work.site.change_replication(id, change).await?;
            Ok(ReplicaStatus { failure: None, ..self.replica_status(bucket)? })
        };
        self.work.site.between_turns(id, changed).await
    }

    /// Returns the working tree to a complete point, and allows writes. It needs no source. After an error the bucket is still a replica,
    /// unless the error says otherwise.
    /// The source's settings take effect only with `settings`.
    pub async fn promote(&self, name: &Name, at: Option<&Name>, settings: Option<Rewrite<'_>>) -> MetaResult<Promotion> {
        let turn = Turn::new(self.work.site.clone(), self.bucket(name)?.id, 1);
        let promoted = self.work.site.between_turns(turn.bucket, promote(&turn, at, settings)).await;
        turn.close().await;
        let Promoted { mut promotion, settings, needs_restore } = promoted?;
        self.ctx.publish(Effect::ExpiriesChanged);
        let restored = if needs_restore { self.restore_promoted(name, &mut promotion).await } else { Ok(()) };
        let quotas = settings.unwrap_or_default().quotas;
        promotion.warnings.extend(self.adopt_owner_quotas(name, &quotas).await.err());
        for (path, limits) in quotas.into_iter().filter(|(path, _)| QuotaOwner::from_path(path).is_none()) {
            let why = match self.adopt_quota(name, path.clone(), limits).await {
                Ok(true) => continue,
                Ok(false) => "the bucket is still being counted".into(),
                Err(error) => error.to_string(),
            };
            promotion.warnings.push(format!("the quota of /{} was not set: {why}", String::from_utf8_lossy(&path)));
        }
        promotion.warnings.extend(self.work.site.store_promotion().await);
        restored.map(|()| promotion)
    }

    /// Makes the versions of the promotion's point current, and keeps the newer ones.
    async fn restore_promoted(&self, bucket: &Name, promotion: &mut Promotion) -> MetaResult<()> {
        let point = String::from_utf8_lossy(&promotion.point).into_owned();
        let restored = self.restore_snapshot(bucket, &promotion.point, &Name::new()).await;
        let warnings = restored.and_then(|restore| restore.outcome.map(|_| restore.plan.warnings)).or_else(|error| {
            let why = super::sentence(error);
            stopped(format!("the bucket is promoted, but still has newer objects: {why}; run `holdfast snapshot restore` with {point}"))
        })?;
        promotion.warnings.extend(warnings);
        promotion.warnings.push(format!(
            "newer versions are locked, so they stay as noncurrent versions, and the objects of {point} have new version ids; \
             that snapshot is pinned until `holdfast replica release`"
        ));
        Ok(())
    }

    pub fn replica_status(&self, bucket: &Name) -> MetaResult<ReplicaStatus> {
        let id = self.bucket(bucket)?.id;
        let status = self.read(|kv| replication::replica(kv, id)?.map(|replica| self.describe_replica(kv, replica)).transpose())?;
        status.map_or_else(|| stopped("the bucket is not a replica"), Ok)
    }

    /// Includes promoted ones.
    pub fn replica_statuses(&self) -> MetaResult<Vec<ReplicaStatus>> {
        self.read(|kv| replication::replicas(kv)?.into_iter().map(|replica| self.describe_replica(kv, replica)).collect())
    }

    /// The points that this cluster keeps for others, each with its bucket and its token.
    pub fn pinned_points(&self) -> MetaResult<Vec<(Name, u64, Point)>> {
        self.read(|kv| {
            let mut pinned = Vec::new();
            let of_tokens = replication::all_pins(kv, None)?.into_iter().filter(|pins| replication::held_by(pins.token).is_none());
            for Pins { bucket, token, points } in of_tokens {
                for (_, number) in points {
                    let found = read::bucket_by_id(kv, bucket)?.zip(replication::point(kv, bucket, number)?);
                    pinned.extend(found.map(|(bucket, point)| (bucket.name, token, point)));
                }
            }
            Ok(pinned)
        })
    }

    fn describe_replica(&self, kv: &dyn KvRead, replica: Replica) -> Result<ReplicaStatus, StateError> {
        let (id, mut held) = (replica.bucket, Vec::new());
        for number in replication::held_points(kv, &replica)? {
            held.extend(replication::point(kv, id, number)?.map(|point| point.snapshot.name));
        }
        let bucket = read::bucket_by_id(kv, id)?.map(|bucket| bucket.name).unwrap_or_default();
        let failure = self.work.site.slots.lock().get(&id).and_then(|slot| slot.state.lock().failure.clone());
        let as_of = as_of(kv, &replica)?;
        let compared_bytes = self.work.site.slots.lock().get(&id).map_or(0, |slot| *slot.compared_bytes.lock());
        let point_bytes = replication::point(kv, id, replica.base)?.and_then(|point| point.contents).map(|contents| contents.bytes);
        Ok(ReplicaStatus { bucket, replica, round: replication::round(kv, id)?, held, as_of, failure, compared_bytes, point_bytes })
    }
}

/// A demoted bucket that follows its source has nothing newer from there than their common point, which is its base.
fn as_of(kv: &dyn KvRead, replica: &Replica) -> Result<TimeNs, StateError> {
    let base = if replica.is_demoted { replication::point(kv, replica.bucket, replica.base)? } else { None };
    Ok(base.map(|base| base.as_of).or(replica.synced.map(|synced| synced.at)).unwrap_or(replica.created))
}

struct Promoted {
    promotion: Promotion,
    settings: Option<BucketSettings>,
    /// Locks have prevented the rollback, so the bucket is at its newest point.
    needs_restore: bool,
}

async fn promote(turn: &Turn, at: Option<&Name>, rewrite: Option<Rewrite<'_>>) -> MetaResult<Promoted> {
    let site = &turn.site;
    // The interrupted turn may have left a command in the log. This one comes after it.
    turn.change(ReplicationChange::Configure(site.replica(turn.bucket)?.config)).await?;

    let (replica, shown) = (site.replica(turn.bucket)?, turn.shown()?);
    let point = match at {
        Some(name) => {
            let snapshot = site.ctx.view(|kv| Ok(snapshot::by_name(kv, turn.bucket, name)?.ok_or(MetaError::NotFound)))?;
            turn.point(snapshot.number).or_else(|_| stopped("that snapshot is not from a sync of the replica"))?
        }
        None => shown.clone(),
    };
    if point.role == Role::Empty {
        return stopped("the replica has no complete sync yet");
    }

    let mut settings = rewrite.map(|_| site.ctx.view(|kv| replication::received_settings(kv, &point.snapshot))).transpose()?;
    if let Some((settings, rewrite)) = settings.as_mut().zip(rewrite)
        && let Some(policy) = settings.attributes.0.get_mut(XATTR_BUCKET_POLICY)
    {
        *policy = rewrite(policy, &settings.name).map_err(MetaError::Invalid)?;
    }

    let mut warnings = Vec::new();
    if replica.unconfirmed.is_some()
        && let Err(error) = turn.hold_before_damage(&replica).await
    {
        warnings.push(format!("the snapshot before the last sync is not pinned: {}", super::sentence(error)));
    }
    let as_of = match &replica.unconfirmed {
        _ if point != shown => point.as_of,
        Some(summary) => summary.asked.at,
        None => site.ctx.view_applied(|kv| as_of(kv, &replica).map(Ok))?,
    };

    let time = site.ctx.view_applied(|kv| read::for_expiry(kv, site.ctx.wall_time()).map(Ok))?;
    let needs_restore = point != shown && turn.lock_change(&shown, &point, time).await? != LockChange::None;
    if needs_restore {
        // A restore does not bring back noncurrent versions.
        turn.hold(point.snapshot.number).await?;
    }

    let to = if needs_restore { shown.snapshot.number } else { point.snapshot.number };
    if replica.base != to || turn.round()?.is_some_and(|round| matches!(round.goal, Goal::Pull { .. })) {
        turn.change(ReplicationChange::RollBack { to }).await?;
    }
    while let Some(round) = turn.round()? {
        turn.local_step(&round).await?;
    }
    turn.change(ReplicationChange::Promote { at: to, settings: settings.clone() }).await?;

    if point.role == Role::Unsent {
        warnings.push("this is the bucket's own state at its demotion; it has received nothing since".into());
    }
    if replica.config.is_paused {
        warnings.push("the replica was paused, so its snapshots stay until `holdfast snapshot delete` removes them".into());
    }
    Ok(Promoted { promotion: Promotion { point: point.snapshot.name, as_of, warnings }, settings, needs_restore })
}
