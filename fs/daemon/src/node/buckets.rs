//! The calls that create, describe, clone, rename and recursively delete buckets, and compare their snapshots.

use super::call::{AnyNode, Leader, Metadata, Need, Policy, call, internal_call};
use super::keys::REVOCATION_WAIT;
use super::keys::policy::check_none_gains;
use super::status::weak_codes::{self, weakness};
use super::{LocalNode, check_name, unmounted};
use crate::api::{self, Error, Kind, Result};
use bytes::Bytes;
use holdfast_meta_client::MetaError;
use holdfast_meta_core::{is_reencoding, quota, read};
use holdfast_meta_server::{BucketJob, Difference, DifferenceKind, ListedKeys, Service, policy_of_clone};
use holdfast_objstore_proto::meta::{Bucket, Command, Shape, XATTR_BUCKET_POLICY};
use holdfast_objstore_proto::{BucketId, Code};
use holdfast_objstore_s3::renamed_policy;
use std::time::Duration;

pub(super) fn name(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(super) fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

pub(super) fn shape_name(shape: Shape) -> &'static str {
    if shape == Shape::Tree { "tree" } else { "flat" }
}

pub(super) fn shape(name: &str) -> Result<Shape> {
    let named = [Shape::Flat, Shape::Tree].into_iter().find(|shape| name.trim().eq_ignore_ascii_case(shape_name(*shape)));
    named.ok_or_else(|| Kind::Invalid.because("a bucket's shape is flat or tree"))
}

fn listed_keys(are_allowed: bool) -> ListedKeys {
    if are_allowed { ListedKeys::Allow } else { ListedKeys::Guard }
}

call!(api::CreateBucketRequest, AnyNode, create, |r| Need::change(&r.name).changing(format!("create the bucket {:?}", r.name)));
async fn create(api::CreateBucketRequest { name, code }: api::CreateBucketRequest, node: &LocalNode) -> Result<api::Done> {
    check_name(&name)?;
    let code = new_code(node, &code).await?;
    let command = Command::CreateBucket { name: name.clone().into(), shape: Shape::Tree, code, owner: crate::owner(), mode: 0o755 };
    let explain = |error: &MetaError| match error {
        MetaError::BucketExists => format!("the bucket {name} already exists"),
        other => format!("the bucket {name} could not be created: {other}"),
    };
    node.run(command).await.map(|()| api::Done {}).map_err(|error| Error::caused_by(&error, explain(&error)))
}

call!(api::CheckNewBucketRequest, Metadata, check_new, |r| Need::read(&r.name).reading());
async fn check_new(r: api::CheckNewBucketRequest, service: &Service) -> Result<api::Done> {
    check_name(&r.name)?;
    if service.bucket(&name(&r.name)).is_ok() {
        return Err(Kind::Exists.because(format!("the bucket {} already exists", r.name)));
    }

    if r.live_only_quota {
        service
            .check_quota_basis()
            .map_err(|error| Error::caused_by(&error, format!("its quota cannot leave out old versions: {error}")))?;
    }
    let room = service.read(|kv| holdfast_meta_core::snapshot::check_new_schedules(kv, &r.scheduled_snapshots))?;
    room.map_err(|error| explain(error, service, &r.name, &[]))?;
    Ok(api::Done {})
}

/// The code of a new bucket. An empty text stands for the default.
pub(super) async fn new_code(node: &LocalNode, code: &str) -> Result<Code> {
    let (default, osds) = node.mode.current_layout().await?;
    let code = if code.is_empty() { default } else { api::code(code)? };
    match &node.storage.store {
        Some(_) if code != default => return Err(format!("the S3 store provides the redundancy, so the only code is {default}").into()),
        Some(_) => {}
        None => code.carried_by(osds)?,
    }
    Ok(code)
}

fn clone_policy(api::CloneBucketRequest { source, name, snapshot, allow_keys }: &api::CloneBucketRequest) -> Policy {
    let at = snapshot.as_ref().map_or(String::new(), |snapshot| format!(" at the snapshot {snapshot:?}"));
    let keys = if *allow_keys { ", allowing its S3 keys" } else { "" };
    Need::ChangeBuckets(vec![source.clone(), name.clone()]).changing(format!("clone the bucket {source:?}{at} to {name:?}{keys}"))
}

call!(api::CloneBucketRequest, Metadata, clone, |r| clone_policy(r));
async fn clone(r: api::CloneBucketRequest, service: &Service) -> Result<api::StartedJob> {
    start_clone(r, None, service).await
}

call!(api::CloneBucketAsRequest, Metadata, clone_as, |r| clone_policy(r.request.get_or_insert_default()));
async fn clone_as(r: api::CloneBucketAsRequest, service: &Service) -> Result<api::StartedJob> {
    start_clone(r.request.unwrap_or_default(), Some(shape(&r.shape)?), service).await
}

async fn start_clone(r: api::CloneBucketRequest, shape: Option<Shape>, service: &Service) -> Result<api::StartedJob> {
    check_name(&r.name)?;
    if !r.allow_keys {
        check_none_gains(service, &r.source, &r.name)?;
    }
    check_denials(service, &r.source, &r.name)?;
    let (source, snapshot, keys) = (name(&r.source), r.snapshot.as_deref().map(name), listed_keys(r.allow_keys));
    let job = match shape {
        Some(shape) => service.clone_bucket_as(shape, &source, snapshot, name(&r.name), keys).await,
        None => service.clone_bucket(&source, snapshot, name(&r.name), keys).await,
    };
    let explain = |e| name_taken(&e, &r.name).unwrap_or_else(|| explain(e, service, &r.source, r.snapshot.as_slice()));
    Ok(api::StartedJob { id: job.map_err(explain)?.0 })
}

/// A policy that gateways cannot read would deny everything in the clone. A longer name can take it over the size limit.
fn check_denials(service: &Service, source: &str, clone: &str) -> Result<()> {
    // The clone itself reports a missing source.
    let Ok(source) = service.bucket(&name(source)) else { return Ok(()) };
    let attributes = service.read(|kv| read::xattrs(kv, source.root))??;
    let Some(policy) = attributes.get(XATTR_BUCKET_POLICY).and_then(|policy| policy_of_clone(policy, clone)) else { return Ok(()) };

    let unfit = |why| format!("the Deny statements of the source's policy do not fit the clone ({why}); change the policy first");
    Ok(renamed_policy(&text(&policy), clone, clone).map(drop).map_err(unfit)?)
}

call!(api::CheckCloneRequest, Metadata, check_clone, |r| Need::ReadBuckets(vec![r.source.clone(), r.name.clone()]).reading());
/// No record names the source of a clone. But its root is born with the modification time of the source's root, and no other root is.
async fn check_clone(r: api::CheckCloneRequest, service: &Service) -> Result<api::CheckCloneReply> {
    let bucket = |name: &str| service.read(|kv| read::bucket(kv, name.as_bytes())).flatten().map_err(|e| explain(e, service, name, &[]));
    let failed = |error| explain(error, service, &r.source, r.snapshot.as_slice());
    let attr = |ino| service.read(|kv| read::getattr(kv, ino)).flatten().map_err(failed);
    let source = bucket(&r.source)?;
    let copy = attr(bucket(&r.name)?.root)?;
    let is_clone = match &r.snapshot {
        Some(name) => {
            let found = service.read(|kv| holdfast_meta_core::snapshot::by_name(kv, source.id, name.as_bytes()));
            let snapshot = found.and_then(|found| found.ok_or(MetaError::NotFound)).map_err(failed)?;
            copy.mtime == attr(snapshot.tag().inode(source.root))?.mtime
        }
        None => {
            let original = attr(source.root)?;
            let may_have_been_its_time = copy.mtime < copy.btime && original.ctime > copy.btime;
            copy.mtime == original.mtime || may_have_been_its_time
        }
    };
    Ok(api::CheckCloneReply { is_clone })
}

call!(api::ListUnfitKeysRequest, Metadata, unfit_keys, |r| Need::read(&r.bucket).reading());
async fn unfit_keys(r: api::ListUnfitKeysRequest, service: &Service) -> Result<api::ListUnfitKeysReply> {
    let unfit = service.unfit_keys(&name(&r.bucket), r.snapshot.as_deref().map(name).as_ref()).await;
    let unfit = unfit.map_err(|e| explain(e, service, &r.bucket, r.snapshot.as_slice()))?;
    let keys = unfit.listed.into_iter().map(|(key, reason)| api::UnfitKey { key: text(&key), reason }).collect();
    Ok(api::ListUnfitKeysReply { keys, count: unfit.count })
}

call!(api::RenameBucketRequest, Leader, rename, |api::RenameBucketRequest { name, new_name, allow_keys }| {
    let keys = if *allow_keys { ", allowing its S3 keys" } else { "" };
    Need::ChangeBuckets(vec![name.clone(), new_name.clone()]).changing(format!("rename the bucket {name:?} to {new_name:?}{keys}"))
});
async fn rename(r: api::RenameBucketRequest, node: &LocalNode) -> Result<api::Done> {
    check_name(&r.new_name)?;
    let has_leases = node.mode.member().is_some();
    let renamed = node.as_leader(move |service| async move {
        unmounted::wait(&service, &r.name).await;
        if !r.allow_keys {
            check_none_gains(&service, &r.name, &r.new_name)?;
        }
        let wait = key_lease(&service, &r.name, has_leases)?;
        let rewrite = |policy: &[u8]| match renamed_policy(&text(policy), &r.name, &r.new_name) {
            Ok(policy) => Ok(policy.into()),
            Err(why) => Err(format!("the bucket's policy does not fit the new name ({why}); change the policy first")),
        };
        let renamed = service.rename_bucket(&name(&r.name), name(&r.new_name), listed_keys(r.allow_keys), rewrite).await;
        renamed.map_err(|e| name_taken(&e, &r.new_name).unwrap_or_else(|| explain(e, &service, &r.name, &[])))?;
        tokio::time::sleep(wait).await;
        Ok(api::Done {})
    });
    renamed.await
}

call!(api::DeleteBucketRecursivelyRequest, Leader, delete, |r| {
    let keys = if r.keep_keys { ", keeping its S3 keys" } else { "" };
    Need::change(&r.name).changing(format!("delete the bucket {:?} with its contents{keys}", r.name))
});
async fn delete(r: api::DeleteBucketRecursivelyRequest, node: &LocalNode) -> Result<api::StartedJob> {
    let has_leases = node.mode.member().is_some();
    let started = node.as_leader(move |service| async move {
        unmounted::wait(&service, &r.name).await;
        let wait = key_lease(&service, &r.name, has_leases && !r.keep_keys)?;
        let job = service.delete_bucket(&name(&r.name), listed_keys(r.keep_keys)).await.map_err(|e| explain(e, &service, &r.name, &[]))?;
        tokio::time::sleep(wait).await;
        Ok(api::StartedJob { id: job.0 })
    });
    started.await
}

/// A gateway may go by a key's former list for this long, while another bucket could take the name.
fn key_lease(service: &Service, bucket: &str, applies: bool) -> Result<Duration> {
    Ok(if applies && !service.keys_for(&name(bucket))?.is_empty() { REVOCATION_WAIT } else { Duration::ZERO })
}

fn name_taken(error: &MetaError, new: &str) -> Option<Error> {
    match error {
        MetaError::BucketExists => Some(Kind::Exists.because(format!("the bucket {new} already exists"))),
        MetaError::BucketState(_) => Some(Kind::Exists.because(format!("another clone named {new} is being made"))),
        _ => None,
    }
}

pub(super) fn absent_snapshot(service: &Service, bucket: &str, wanted: &[String]) -> Option<String> {
    let existing = service.snapshots(&name(bucket)).unwrap_or_default();
    let absent = wanted.iter().find(|wanted| existing.iter().all(|snapshot| snapshot.name != **wanted))?;
    Some(format!("{bucket} has no snapshot named {absent}; see `holdfast snapshot list {bucket}`"))
}

/// The error of a request that names `bucket` and these snapshots of it.
pub(super) fn explain(error: MetaError, service: &Service, bucket: &str, snapshots: &[String]) -> Error {
    let why = match &error {
        MetaError::NoSuchBucket => format!("there is no bucket {bucket}"),
        MetaError::BucketInUse => format!("the bucket {bucket} is mounted{}; unmount it first", mounted_where(service, bucket)),
        MetaError::NoSpace => "the device of the metadata is full; free some space there first".into(),
        MetaError::NotFound | MetaError::NotDir | MetaError::Stale => {
            return Kind::NotFound.because(absent_snapshot(service, bucket, snapshots).unwrap_or_else(|| error.to_string()));
        }
        MetaError::Invalid(why) | MetaError::KeyConflict(why) => return Kind::Refused.because(why),
        other => other.to_string(),
    };
    Error::caused_by(&error, why)
}

internal_call!(ListBucketNames {} => postcard Vec<(u32, String)>, Metadata, names);
async fn names(_: ListBucketNames, service: &Service) -> Result<Vec<(u32, String)>> {
    Ok(service.all_buckets()?.iter().map(|bucket| (bucket.id.0, text(&bucket.name))).collect())
}

internal_call!(DescribeBucket { name: String } => protobuf api::Bucket, Leader, get);
/// Reads only the rows of this bucket.
async fn get(r: DescribeBucket, node: &LocalNode) -> Result<api::Bucket> {
    let (layout, objects) = (node.mode.sites(), node.mode.leading()?.packs.objects.clone());
    let described = node.as_leader(|service| async move {
        let bucket = service.bucket(&name(&r.name)).map_err(|e| explain(e, &service, &r.name, &[]))?;
        let is_used = service.read(|kv| read::getattr(kv, bucket.root))?.is_ok_and(|root| root.size > 0);
        let reencoding = service.read(|kv| is_reencoding(kv, bucket.id))?.then_some(true);
        let topology = service.topology().await?;
        let [device_class, fast_class] = [&topology.buckets, &topology.fast_buckets].map(|of| of.get(&bucket.id).map(ToString::to_string));
        let versions = super::versions::kept(&service, &bucket);
        Ok(api::Bucket {
            reencoding,
            device_class,
            fast_class,
            class_warning: super::classes::warning(&objects, &bucket),
            versions,
            warning: weakness(bucket.code, &layout),
            ..describe(&bucket, is_used, Some(&service))
        })
    });
    described.await
}

internal_call!(DescribeBuckets {} => protobuf api::ListBucketsReply, Leader, list);
/// A node that does not lead answers from its own replica.
pub(crate) async fn list(_: DescribeBuckets, node: &LocalNode) -> Result<api::ListBucketsReply> {
    let leader = node.mode.leading().ok().map(|leading| leading.service.clone());
    let meta = leader.as_ref().map_or_else(|| node.mode.metadata_status(), |service| service.status());
    let mut buckets = describe_all(&meta, leader.as_deref());
    weak_codes::warn(&mut buckets, &*node.mode);
    Ok(api::ListBucketsReply { buckets })
}

pub(super) fn describe_all(meta: &holdfast_meta_server::Status, leader: Option<&Service>) -> Vec<api::Bucket> {
    let reencodings = leader.and_then(|service| service.pending_reencodings().ok()).unwrap_or_default();
    let classes = leader.and_then(|service| service.read(holdfast_meta_core::topology).ok()).unwrap_or_default().buckets;
    Vec::from_iter(meta.buckets.iter().map(|(bucket, is_used)| api::Bucket {
        device_class: classes.get(&bucket.id).map(ToString::to_string),
        reencoding: reencodings.binary_search_by_key(&bucket.id, |(id, _)| *id).is_ok().then_some(true),
        ..describe(bucket, *is_used, leader)
    }))
}

/// Only the service of a leader knows the usage.
fn describe(bucket: &Bucket, is_used: bool, leader: Option<&Service>) -> api::Bucket {
    let usage = leader.and_then(|service| service.usage(bucket.id));
    let basis = || leader.and_then(|service| service.read(|kv| quota::version_usage(kv, bucket.id)).ok()).unwrap_or_default().basis;
    let limits = usage.filter(|usage| usage.limits.is_set()).and_then(|usage| api::Limits::of(usage.limits, basis()));
    let left_out = leader.filter(|_| limits.is_some_and(|limits| limits.live_only()));

    api::Bucket {
        name: text(&bucket.name),
        code: bucket.code.to_string(),
        shape: shape_name(bucket.shape).into(),
        empty: !is_used,
        bytes: usage.map(|usage| usage.used.bytes),
        files: usage.map(|usage| usage.used.files),
        quota: limits,
        versions: left_out.and_then(|service| super::versions::kept(service, bucket)),
        marks: leader.map_or(Vec::new(), |service| super::bucket_rules::marks(service, bucket)),
        ..Default::default()
    }
}

fn mounted_where(service: &Service, bucket: &str) -> String {
    let mounts = service.clients().into_iter().filter(|client| client.bucket.as_ref().is_some_and(|mounted| mounted == bucket));
    let sessions = Vec::from_iter(mounts.take(3).map(|client| client.session.id.to_string()));
    if sessions.is_empty() { String::new() } else { format!(" (see {} in `holdfast client list`)", sessions.join(", ")) }
}

call!(api::PlanBucketDeletionRequest, Metadata, plan_deletion, |r| Need::read(&r.name).reading());
async fn plan_deletion(r: api::PlanBucketDeletionRequest, service: &Service) -> Result<api::PlanBucketDeletionReply> {
    unmounted::wait(service, &r.name).await;
    let plan = service.plan_deletion(&name(&r.name)).await.map_err(|e| explain(e, service, &r.name, &[]))?;
    Ok(api::PlanBucketDeletionReply {
        bytes: plan.contents.map(|contents| contents.bytes),
        files: plan.contents.map(|contents| contents.files),
        snapshots: plan.snapshots as u64,
        keys: plan.keys.into_iter().map(|key| if key.name.is_empty() { key.id } else { key.name }).collect(),
        unfinished_clone: plan.is_unfinished_clone,
    })
}

call!(
    api::ListBucketJobsRequest,
    Metadata,
    jobs,
    |_| Need::List.reading(),
    filter = |reply, prefix| reply.jobs.retain(|job| job.bucket.starts_with(prefix))
);
async fn jobs(_: api::ListBucketJobsRequest, service: &Service) -> Result<api::ListBucketJobsReply> {
    Ok(api::ListBucketJobsReply { jobs: service.bucket_jobs()?.iter().map(describe_job).collect() })
}

call!(api::GetBucketJobRequest, Metadata, job, |r| Need::read(&r.bucket).reading());
async fn job(request: api::GetBucketJobRequest, service: &Service) -> Result<api::GetBucketJobReply> {
    let id = BucketId(request.id);
    // In this order, because a clone can end between the two reads.
    let job = service.bucket_jobs()?.iter().find(|job| job.id == id && job.bucket == request.bucket).map(describe_job);
    let bucket_exists = match service.bucket(&name(&request.bucket)) {
        Err(MetaError::NoSuchBucket) => false,
        found => found?.id == id,
    };
    Ok(api::GetBucketJobReply { job, bucket_exists })
}

pub(super) fn describe_job(job: &BucketJob) -> api::BucketJob {
    api::BucketJob {
        id: job.id.0,
        kind: if job.source.is_some() { "clone" } else { "delete" }.into(),
        bucket: text(&job.bucket),
        source: job.source.as_ref().map(|(bucket, _)| text(bucket)),
        snapshot: job.source.as_ref().map(|(_, snapshot)| text(snapshot)),
        started_ns: job.started,
        files: job.files,
        files_expected: job.files_expected,
        failure: job.failure.clone(),
    }
}

call!(api::DiffSnapshotsRequest, Metadata, diff, |r| Need::read(&r.bucket).reading());
async fn diff(request: api::DiffSnapshotsRequest, service: &Service) -> Result<api::DiffSnapshotsReply> {
    let (first, second) = (request.first.as_bytes(), request.second.as_deref().map(str::as_bytes));
    let page = service.diff_snapshots(&name(&request.bucket), first, second, request.after.as_deref()).await;
    let page = page.map_err(|e| explain(e, service, &request.bucket, &[&[request.first], request.second.as_slice()].concat()))?;
    let describe = |Difference { path, kind, is_dir }: &Difference| {
        let (change, from) = match kind {
            DifferenceKind::Added => ("added", None),
            DifferenceKind::Removed => ("removed", None),
            DifferenceKind::Modified => ("modified", None),
            DifferenceKind::Renamed(from) => ("renamed", Some(&from[..])),
        };
        let (raw_path, raw_from) = (api::raw(path), from.and_then(api::raw));
        api::Difference { change: change.into(), path: text(path), directory: *is_dir, from: from.map(text), raw_path, raw_from }
    };
    Ok(api::DiffSnapshotsReply { differences: page.differences.iter().map(describe).collect(), next: page.next.map(Vec::from) })
}
