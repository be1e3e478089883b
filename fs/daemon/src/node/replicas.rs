//! The `holdfast replica` commands, which run on the leader, and the replicas in the status and the metrics.

use super::buckets::{explain, name, new_code, shape_name, text};
use super::call::{Leader, Metadata, Need, call, internal_call};
use super::member::tokens::replicated_ids;
use super::{LocalNode, Status, check_name};
use crate::api::{self, Kind, Result};
use bytes::Bytes;
use holdfast_fs_node::Condition;
use holdfast_meta_client::MetaError;
use holdfast_meta_core::replication::{Goal, Traffic, copied_keys};
use holdfast_meta_server::{ReplicaStatus, Service};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::cluster::{ClusterMap, Secret};
use holdfast_objstore_proto::meta::{Command, DAY_NS, Shape, TimeNs};
use holdfast_objstore_proto::replication::{ReplicaConfig, ReplicationChange, Verification};
use holdfast_objstore_s3::{private_attributes, renamed_policy};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const MILLISECOND_NS: TimeNs = 1_000_000;
const SECOND_NS: TimeNs = 1_000_000_000;
/// A replica is behind after two intervals and this long, which leaves time for a large round.
const LAG_GRACE_S: i64 = 900;
/// After this time a listing shows the remaining pins without their sizes.
const MEASURE_MAX: Duration = Duration::from_secs(5);
const NAMED_BUCKETS_MAX: usize = 20;

/// The options of a request, whose token is sealed.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub(crate) struct Options {
    pub given: api::ReplicaOptions,
    pub sealed_token: Option<Secret>,
}

impl Options {
    pub(super) fn over(self, old: ReplicaConfig) -> ReplicaConfig {
        let nanos = |ms: Option<u64>, old| ms.map_or(old, |ms| TimeNs::try_from(ms).unwrap_or(TimeNs::MAX).saturating_mul(MILLISECOND_NS));
        let given = self.given;
        ReplicaConfig {
            addresses: if given.addresses.is_empty() { old.addresses } else { given.addresses },
            source_bucket: given.source_bucket.unwrap_or(old.source_bucket),
            sealed_token: self.sealed_token.unwrap_or(old.sealed_token),
            every_ns: nanos(given.every_ms, old.every_ns),
            keep_ns: nanos(given.keep_ms, old.keep_ns),
            keep_daily_ns: nanos(given.keep_daily_ms, old.keep_daily_ns),
            verify_every_ns: nanos(given.verify_every_ms, old.verify_every_ns),
            bytes_per_second: given.bytes_per_s.unwrap_or(old.bytes_per_second),
            is_paused: given.paused.unwrap_or(old.is_paused),
        }
    }
}

pub(super) fn defaults() -> ReplicaConfig {
    let month = 30 * DAY_NS;
    ReplicaConfig { every_ns: 300 * SECOND_NS, keep_ns: 2 * DAY_NS, keep_daily_ns: month, verify_every_ns: month, ..Default::default() }
}

pub(super) fn about<'a>(service: &'a Service, bucket: &'a str) -> impl Fn(MetaError) -> api::Error + Copy + 'a {
    move |error| explain(error, service, bucket, &[])
}

/// The source's shape, which an existing bucket must have too.
pub(super) async fn check_source(service: &Service, bucket: &str, config: &ReplicaConfig) -> Result<Shape> {
    let shape = service.source_shape(config).await.map_err(about(service, bucket))?;
    match service.bucket(&name(bucket)) {
        Ok(own) if own.shape != shape => {
            Err(format!("{bucket} is a {} bucket, and the source is a {} bucket", shape_name(own.shape), shape_name(shape)).into())
        }
        _ => service.check_token(&name(bucket), config).await.map(|()| shape).map_err(about(service, bucket)),
    }
}

pub(super) fn not_empty(bucket: &str) -> api::Error {
    let hint = "if the source was promoted from a replica of it, use `holdfast replica demote`";
    Kind::Exists.because(format!("the bucket {bucket} already exists, and is not empty; {hint}"))
}

/// The source's policy, for the replica's name.
pub(super) fn policy_for(bucket: &str, policy: &[u8], source_bucket: &[u8]) -> Result<Bytes, String> {
    let renamed = renamed_policy(&text(policy), &text(source_bucket), bucket).map(Bytes::from);
    renamed.map_err(|why| format!("the source's policy does not fit this bucket ({why}); promote it without --with-settings"))
}

internal_call!(AttachReplica { bucket: String, code: String, options: Options } => protobuf api::Replica, Leader, attach);
async fn attach(AttachReplica { bucket, code, options }: AttachReplica, node: &LocalNode) -> Result<api::Replica> {
    check_name(&bucket)?;
    let (config, service) = (options.over(defaults()), node.mode.leading()?.service.clone());
    let shape = check_source(&service, &bucket, &config).await?;
    let (is_chosen, code) = (!code.is_empty(), new_code(node, &code).await?);
    match node.run(Command::CreateBucket { name: name(&bucket), shape, code, owner: crate::owner(), mode: 0o755 }).await {
        Err(MetaError::BucketExists) if is_chosen && service.bucket(&name(&bucket))?.code != code => {
            return Err(Kind::Exists.because(format!("the bucket {bucket} already exists with another code")));
        }
        // Every new cluster has an empty `home`.
        Ok(()) | Err(MetaError::BucketExists) => {}
        Err(error) => return Err(error.into()),
    }
    let attached = node.as_leader(|service| async move {
        match service.attach_replica(&name(&bucket), config, private_attributes()).await {
            Err(MetaError::BucketNotEmpty) => Err(not_empty(&bucket)),
            Err(error) => Err(about(&service, &bucket)(error)),
            Ok(()) => get(api::GetReplicaRequest { bucket }, &service).await,
        }
    });
    attached.await
}

internal_call!(Demote { bucket: String, options: Options } => protobuf api::DemoteBucketReply, Metadata, demote);
async fn demote(Demote { bucket, options }: Demote, service: &Service) -> Result<api::DemoteBucketReply> {
    let config = demoted_config(service, &bucket, options).await?;
    service.check_demotion(&name(&bucket), &config).await.map_err(about(service, &bucket))?;
    Ok(api::DemoteBucketReply { snapshot: text(&service.demote(&name(&bucket), config).await.map_err(about(service, &bucket))?) })
}

internal_call!(ForceDemotion { bucket: String, options: Options } => protobuf api::DemoteBucketReply, Metadata, force_demotion);
async fn force_demotion(ForceDemotion { bucket, options }: ForceDemotion, service: &Service) -> Result<api::DemoteBucketReply> {
    let config = demoted_config(service, &bucket, options).await?;
    let snapshot = service.demote(&name(&bucket), config).await.map_err(about(service, &bucket))?;
    // Only a resync follows an older primary.
    change(service, &bucket, ReplicationChange::RequestRound { is_resync: true }).await?;
    Ok(api::DemoteBucketReply { snapshot: text(&snapshot) })
}

/// A bucket that was a replica before keeps its retention.
pub(super) async fn demoted_config(service: &Service, bucket: &str, options: Options) -> Result<ReplicaConfig> {
    let former = service.replica_status(&name(bucket)).map_or_else(|_| defaults(), |status| status.replica.config);
    let config = options.over(ReplicaConfig { is_paused: false, ..former });
    check_source(service, bucket, &config).await?;
    Ok(config)
}

internal_call!(ConfigureReplica { bucket: String, options: Options } => protobuf api::Replica, Metadata, configure);
async fn configure(ConfigureReplica { bucket, options }: ConfigureReplica, service: &Service) -> Result<api::Replica> {
    let explain = about(service, &bucket);
    if options.sealed_token.is_some() || options.given.source_bucket.is_some() {
        let old = service.replica_status(&name(&bucket)).map_err(explain)?.replica.config;
        check_source(service, &bucket, &options.clone().over(old)).await?;
    }
    let changed = service.change_replica(&name(&bucket), |replica| ReplicationChange::Configure(options.over(replica.config))).await;
    changed.map(describe).map_err(explain)
}

async fn change(service: &Service, bucket: &str, change: ReplicationChange) -> Result<api::Replica> {
    service.change_replica(&name(bucket), |_| change).await.map(describe).map_err(about(service, bucket))
}

call!(api::SyncReplicaRequest, Metadata, sync, |r| {
    Need::change(&r.bucket).setting(format!("{} the replica {:?}", if r.resync { "resync" } else { "sync" }, r.bucket))
});
async fn sync(r: api::SyncReplicaRequest, service: &Service) -> Result<api::Replica> {
    change(service, &r.bucket, ReplicationChange::RequestRound { is_resync: r.resync }).await
}

call!(api::VerifyReplicaRequest, Metadata, verify, |r| Need::change(&r.bucket).setting(format!("verify the replica {:?}", r.bucket)));
async fn verify(r: api::VerifyReplicaRequest, service: &Service) -> Result<api::Replica> {
    if get(api::GetReplicaRequest { bucket: r.bucket.clone() }, service).await?.point.is_none() {
        return Err("the replica has no complete snapshot yet".into());
    }
    change(service, &r.bucket, ReplicationChange::RequestVerification { is_deep: r.deep }).await
}

call!(api::ReleaseHeldPointsRequest, Metadata, release, |r| {
    Need::change(&r.bucket).changing(format!("release the pinned snapshots of {:?}", r.bucket))
});
async fn release(r: api::ReleaseHeldPointsRequest, service: &Service) -> Result<api::Replica> {
    change(service, &r.bucket, ReplicationChange::ReleaseHeld).await
}

call!(api::PromoteReplicaRequest, Metadata, promote, |r| {
    let at = r.point.as_ref().map_or(String::new(), |point| format!(" at {point:?}"));
    // The source's policy can grant access to anyone.
    let (need, with) = if r.with_settings { (Need::Full, " with its settings") } else { (Need::change(&r.bucket), "") };
    let force = if r.force { " by force" } else { "" };
    need.changing(format!("promote the replica {:?}{at}{with}{force}", r.bucket))
});
async fn promote(r: api::PromoteReplicaRequest, service: &Service) -> Result<api::PromoteReplicaReply> {
    let rewrite = |policy: &[u8], source: &[u8]| policy_for(&r.bucket, policy, source);
    let (bucket, at) = (name(&r.bucket), r.point.as_deref().map(name));
    let is_chosen = r.force || at.is_some();
    let warnings = if is_chosen { Vec::new() } else { service.check_promotion(&bucket).await.map_err(about(service, &r.bucket))? };
    let promoted = service.promote(&bucket, at.as_ref(), if r.with_settings { Some(&rewrite) } else { None }).await;
    let promoted = promoted.map_err(|error| explain(error, service, &r.bucket, r.point.as_slice()))?;
    Ok(api::PromoteReplicaReply {
        point: text(&promoted.point),
        age_s: age_s(promoted.as_of),
        warnings: [promoted.warnings, warnings].concat(),
    })
}

call!(api::GetReplicaRequest, Metadata, get, |r| Need::read(&r.bucket).reading());
async fn get(r: api::GetReplicaRequest, service: &Service) -> Result<api::Replica> {
    let status = service.replica_status(&name(&r.bucket)).map_err(about(service, &r.bucket))?;
    let copied_keys = service.read(|kv| copied_keys(kv, status.replica.bucket))?.map(|copy| copy.count);
    Ok(api::Replica { copied_keys, ..describe(status) })
}

call!(
    api::ListReplicasRequest,
    Metadata,
    list,
    |_| Need::List.reading(),
    filter = |reply, prefix| {
        reply.replicas.retain(|replica| replica.bucket.starts_with(prefix));
        reply.pins.retain(|pin| pin.bucket.starts_with(prefix));
    }
);
async fn list(_: api::ListReplicasRequest, service: &Service) -> Result<api::ListReplicasReply> {
    let (mut pins, started) = (Vec::new(), Instant::now());
    for (bucket, token, point) in service.pinned_points()? {
        let bytes = if started.elapsed() < MEASURE_MAX { Some(service.snapshot_bytes(&point.snapshot).await?) } else { None };
        pins.push(api::Pin {
            bucket: text(&bucket),
            token,
            snapshot: text(&point.snapshot.name),
            created_ns: point.snapshot.created,
            bytes,
        });
    }
    Ok(api::ListReplicasReply { replicas: service.replica_statuses()?.into_iter().map(describe).collect(), pins })
}

internal_call!(ServeReplica { token: u64, bucket: String, allowed: Option<u32>, message: Bytes } => protobuf api::ReplicateReply, Metadata, serve);
async fn serve(r: ServeReplica, service: &Service) -> Result<api::ReplicateReply> {
    let bucket = service.bucket(&name(&r.bucket)).map_err(about(service, &r.bucket))?;
    if r.allowed != Some(bucket.id.0) {
        return Err(Kind::Denied.because(format!("permission denied: the token is for an earlier bucket named {}", r.bucket)));
    }
    let message = service.serve_replica(r.token, &bucket, &r.message).await.map_err(about(service, &r.bucket))?;
    Ok(api::ReplicateReply { message: message.into() })
}

fn age_s(time: TimeNs) -> i64 {
    (RealClock.wall_ns() as TimeNs).saturating_sub(time).max(0) / SECOND_NS
}

pub(super) fn describe(
    ReplicaStatus { bucket, replica, round, held, as_of, failure, compared_bytes, point_bytes }: ReplicaStatus,
) -> api::Replica {
    let (config, goal) = (&replica.config, round.as_ref().map(|round| round.goal));
    let state = match goal {
        _ if replica.is_promoted => "promoted",
        _ if config.is_paused && !replica.has_request() => "paused",
        _ if failure.is_some() => "stopped",
        Some(Goal::Pull { .. }) => "copying",
        Some(Goal::RollBack { .. }) => "rolling back",
        None if replica.verifying.is_some() => "verifying",
        None => "idle",
    };

    let traffic = |Traffic { records, data_bytes, wire_bytes }| api::ReplicaTraffic { records, data_bytes, wire_bytes };
    let verification = |Verification { number, is_deep, items, differences, examples, ended, .. }| api::Verification {
        number,
        deep: is_deep,
        items,
        differences,
        examples,
        ended_ns: ended,
    };

    api::Replica {
        bucket: text(&bucket),
        source: format!("{}/{}", config.addresses.join(","), config.source_bucket),
        state: state.into(),
        failure,
        point: replica.last.as_ref().map(|last| text(&last.point)),
        created_ns: replica.created,
        synced_ns: replica.synced.map(|synced| synced.at),
        lag_s: age_s(as_of),
        every_s: config.every_ns / SECOND_NS,
        keep_s: config.keep_ns / SECOND_NS,
        keep_daily_s: config.keep_daily_ns / SECOND_NS,
        verify_every_s: config.verify_every_ns / SECOND_NS,
        bytes_per_s: config.bytes_per_second,
        requested: replica.requests,
        completed: replica.synced.map_or(0, |synced| synced.request),
        round: round.map(|round| traffic(round.traffic)),
        last_round: replica.last.map(|last| traffic(last.traffic)),
        held_points: held.iter().map(|point| text(point)).collect(),
        verifying: replica.verifying.map(verification),
        verified: replica.verified.map(verification),
        copied_keys: None,
        compared_bytes: Some(compared_bytes),
        point_bytes,
        round_bytes_max: match goal {
            Some(Goal::Pull { base: None, contents, .. }) => contents.map(|contents| contents.bytes),
            _ => None,
        },
    }
}

fn differences(replica: &api::Replica) -> u64 {
    replica.verified.as_ref().map_or(0, |verified| verified.differences)
}

fn verification_age_s(replica: &api::Replica) -> i64 {
    age_s(replica.verified.as_ref().and_then(|verified| verified.ended_ns).unwrap_or(replica.created_ns))
}

/// The warnings name no file, because the status page shows them to anyone.
pub(super) fn add_status(status: &mut Status, service: &Service) {
    let all = service.replica_statuses().unwrap_or_default().into_iter();
    status.replicas = all.filter(|status| !status.replica.is_promoted).map(describe).collect();
    for replica in &status.replicas {
        let bucket = || replica.bucket.clone();
        let is_unverified = replica.verify_every_s > 0 && verification_age_s(replica) > 2 * replica.verify_every_s + LAG_GRACE_S;
        let conditions = [
            replica.failure.is_some().then(|| Condition::ReplicaFailing(bucket())),
            (replica.lag_s > 2 * replica.every_s + LAG_GRACE_S).then(|| Condition::ReplicaBehind(bucket(), replica.lag_s / 60)),
            replica.held_points.first().map(|point| Condition::ReplicaPointHeld(bucket(), point.clone())),
            (differences(replica) > 0).then(|| Condition::ReplicaDiffers(bucket(), differences(replica))),
            is_unverified.then(|| Condition::ReplicaUnverified(bucket())),
        ];
        status.verdict.add("", conditions.into_iter().flatten());
    }
}

/// Names the buckets that are newer than the first replica token, and that no token covers. A replica needs no further copy.
pub(super) fn add_uncovered_buckets(status: &mut Status, service: &Service, map: &ClusterMap) {
    let tokens = Vec::from_iter(map.tokens.values().filter_map(|token| Some((token.created_ns, token.replicated_buckets()?))));
    let Some(first_ns) = tokens.iter().map(|(created_ns, _)| *created_ns).min() else { return };
    let covered = BTreeSet::from_iter(tokens.iter().flat_map(|(_, buckets)| replicated_ids(buckets).into_values()));
    let mut buckets = service.all_buckets().unwrap_or_default();
    buckets.retain(|bucket| bucket.created.unsigned_abs() > first_ns && !covered.contains(&bucket.id.0));
    let mut names = Vec::from_iter(buckets.iter().map(|bucket| text(&bucket.name)));
    names.retain(|name| !name.starts_with('.') && status.replicas.iter().all(|replica| replica.bucket != *name));
    if names.len() > NAMED_BUCKETS_MAX {
        let rest = names.split_off(NAMED_BUCKETS_MAX).len();
        names.push(format!("and {rest} more"));
    }
    status.verdict.add("", (!names.is_empty()).then(|| Condition::BucketsNotReplicated(names.join(", "))));
}

pub(crate) fn register_metrics(registry: &mut Registry, replicas: &[api::Replica]) {
    let mut register = |name: &str, help: &str, value: fn(&api::Replica) -> i64| {
        let family = Family::<[(&str, String); 1], Gauge>::default();
        replicas.iter().for_each(|replica| _ = family.get_or_create(&[("bucket", replica.bucket.clone())]).set(value(replica)));
        registry.register(name, help, family);
    };
    register("replica_lag_seconds", "The age of the source's oldest change that a replica may lack", |replica| replica.lag_s);
    register("replica_interval_seconds", "The time between the syncs of a replica", |replica| replica.every_s);
    register("replica_stopped", "Whether the last attempt of a replica has failed", |replica| replica.failure.is_some().into());
    register("replica_held_points", "Snapshots that are pinned because a destructive sync followed", |replica| {
        replica.held_points.len() as i64
    });
    register("replica_verification_age_seconds", "The time since a replica was last verified, or else created", verification_age_s);
    register("replica_verification_interval_seconds", "The time between verifications, or 0", |replica| replica.verify_every_s);
    register("replica_differences", "Differences that the last verification found", |replica| differences(replica) as i64);
}
