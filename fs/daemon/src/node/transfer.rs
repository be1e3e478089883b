//! Export and import of one bucket's settings. `holdfast cluster export` and `import` make one call for each bucket.
//!
//! An import only adds and replaces, and can be repeated. It is not atomic.

pub mod file;
pub mod minio;
mod notifications;

use super::buckets::{self, name, shape_name};
use super::call::{Leader, Metadata, Need, call};
use super::{LocalNode, check_name};
use crate::api::{self, Kind, Result};
use file::{BucketEntry, OwnerQuotaEntry, QuotaEntry, ScheduleEntry};
use holdfast_meta_client::ids::IdPool;
use holdfast_meta_client::{Meta, MetaError, MetaService, NoEvents};
use holdfast_meta_core::{events, read, s3_settings};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::events::{EventChange, Rule};
use holdfast_objstore_proto::meta::{self, Bucket, Command, Limits, OWNER_QUOTAS_MAX, OwnerLimits, QuotaBasis, QuotaOwner, Shape};
use holdfast_objstore_s3::{BucketSettings, SettingChange};
use std::sync::Arc;
use std::time::Duration;

call!(api::GetBucketSettingsRequest, Metadata, export, |_| Need::ReadCluster.reading());
async fn export(r: api::GetBucketSettingsRequest, service: &Service) -> Result<api::GetBucketSettingsReply> {
    let bucket = service.bucket(&name(&r.name)).map_err(|e| buckets::explain(e, service, &r.name, &[]))?;
    Ok(api::GetBucketSettingsReply { json: serde_json::json!(describe(service, &bucket)?).to_string() })
}

fn describe(service: &Service, bucket: &Bucket) -> Result<BucketEntry> {
    let (attributes, protection) = service.read(|kv| Ok((read::xattrs(kv, bucket.root)?, read::protection(kv, bucket.id)?)))?;
    let quotas = service.quotas(Some(&bucket.name), usize::MAX)?;

    let quota_entry = |q: holdfast_meta_server::Quota| QuotaEntry {
        path: q.path,
        bytes: q.usage.limits.bytes,
        files: q.usage.limits.files,
        live_only: q.versions.basis == QuotaBasis::LiveOnly,
    };
    let owner_entry = |(owner, Limits { bytes, files }): (QuotaOwner, Limits)| OwnerQuotaEntry {
        kind: owner.kind().into(),
        id: owner.id(),
        bytes,
        files,
    };
    let (schedules, seconds) = (service.snapshot_schedules(&bucket.name)?, |ns: i64| ns.unsigned_abs() / 1_000_000_000);
    Ok(BucketEntry {
        name: buckets::text(&bucket.name),
        shape: Some(shape_name(bucket.shape).into()),
        code: Some(bucket.code.to_string()),
        quotas: quotas.into_iter().map(quota_entry).collect(),
        owner_quotas: service.owner_limits(&bucket.name)?.into_iter().map(owner_entry).collect(),
        schedules: schedules
            .iter()
            .map(|s| ScheduleEntry { every_seconds: seconds(s.every_ns), keep_seconds: seconds(s.keep_ns) })
            .collect(),
        s3: BucketSettings::of(&attributes?, &protection?)?,
        notifications: notifications::export(service, bucket.id)?,
        keep_events_seconds: service.read(|kv| events::Log::of(kv, bucket.id))?.and_then(|log| log.keep_ns).map(seconds),
    })
}

enum Step {
    Create(Shape, Code),
    Quota(QuotaEntry),
    OwnerQuotas(Vec<OwnerLimits>),
    Schedule(ScheduleEntry),
    S3(&'static str, SettingChange),
    Notifications(Vec<Rule>),
    KeepEvents { seconds: u64 },
}

call!(api::ImportBucketRequest, Leader, import, |r| {
    let bucket = serde_json::from_str::<BucketEntry>(&r.json).unwrap_or_default().name;
    Need::Full.setting(format!("{} the settings of the bucket {:?}", if r.dry_run { "check" } else { "import" }, format!("{bucket:.64}")))
});
async fn import(r: api::ImportBucketRequest, node: &LocalNode) -> Result<api::ImportBucketReply> {
    let entry: BucketEntry = serde_json::from_str(&r.json).map_err(api::malformed)?;
    check_name(&entry.name)?;
    let code = code_for(node, entry.code.as_deref()).await;
    let imported = node.as_leader(move |service| async move {
        let (steps, notes) = plan(&service, &entry, code, if r.dry_run { &r.new_webhooks } else { &[] })?;
        let changes = steps.iter().map(Step::phrase).collect();
        if !r.dry_run && !steps.is_empty() {
            let session = service.connect("admin", false, Arc::new(NoEvents)).await?;
            let applied = apply(&service, &session, &entry.name, steps).await;
            session.close_session().await;
            applied?;
        }
        Ok(api::ImportBucketReply { changes, notes })
    });
    imported.await
}

/// The file may come from a cluster with other disks. The default replaces a code that does not fit here, or that has no redundancy.
async fn code_for(node: &LocalNode, wanted: Option<&str>) -> Result<Code> {
    let default = buckets::new_code(node, "").await;
    let Some(wanted) = wanted.filter(|wanted| !wanted.is_empty()) else { return default };
    api::code(wanted)?;
    match (buckets::new_code(node, wanted).await, default) {
        (Ok(code), Ok(default)) if code.m == 0 && default.m > 0 => Ok(default),
        (Err(_), Ok(default)) => Ok(default),
        (code, _) => code,
    }
}

/// The steps, and notes on what stays different. Only a new bucket needs the `code`.
fn plan(service: &Service, entry: &BucketEntry, code: Result<Code>, new_webhooks: &[String]) -> Result<(Vec<Step>, Vec<String>)> {
    let (mut steps, mut notes) = (Vec::new(), Vec::new());
    let wanted = entry.shape.as_deref().map(buckets::shape).transpose()?;

    let (shape, current) = match service.bucket(&name(&entry.name)) {
        Ok(bucket) => (bucket.shape, describe(service, &bucket)?),
        Err(MetaError::NoSuchBucket) => {
            let shape = wanted.unwrap_or(service.read(s3_settings)?.new_buckets);
            let code = code.map_err(|e| e.kind.because(format!("{e}; change or remove \"code\" in the file")))?;
            if let Some(wanted) = entry.code.as_deref().filter(|wanted| api::code(wanted).is_ok_and(|wanted| wanted != code)) {
                notes.push(format!("it gets this cluster's default code {code} instead of {wanted}; `holdfast bucket set` changes that"));
            }
            steps.push(Step::Create(shape, code));
            (shape, BucketEntry::default())
        }
        Err(other) => return Err(other.into()),
    };

    if wanted.is_some_and(|wanted| wanted != shape) {
        return Err(Kind::Exists.because(format!("it exists with the shape {}; delete or rename it first", shape_name(shape))));
    }
    if let Some((wanted, code)) = entry.code.as_ref().zip(current.code.as_ref()).filter(|(wanted, code)| wanted != code) {
        notes.push(format!("it keeps its code {code}; `holdfast bucket set {} --code {wanted}` changes that", entry.name));
    }
    if current.s3.has_policy() && !entry.s3.has_policy() {
        notes.push("it keeps its policy, although the import has none for it".into());
    }

    entry.check(shape).map_err(|why| Kind::Invalid.because(why))?;
    if entry.quotas.iter().any(|quota| quota.live_only) {
        service.check_quota_basis()?;
    }
    steps.extend(entry.quotas.iter().filter(|quota| !current.quotas.contains(quota)).cloned().map(Step::Quota));
    steps.extend(plan_owner_quotas(entry, &current)?);
    steps.extend(entry.schedules.iter().filter(|schedule| !current.schedules.contains(schedule)).cloned().map(Step::Schedule));
    let changes = entry.s3.changes(&entry.name, &current.s3).map_err(|why| Kind::Invalid.because(format!("{why:.500}")))?;
    steps.extend(changes.into_iter().map(|(setting, change)| Step::S3(setting, change)));

    if let Some(xml) = &entry.notifications {
        steps.extend(notifications::plan(service, &entry.name, xml, new_webhooks, &mut notes)?.map(Step::Notifications));
    }
    if let Some(seconds) = entry.keep_events_seconds.filter(|seconds| Some(*seconds) != current.keep_events_seconds) {
        steps.push(Step::KeepEvents { seconds });
    }
    Ok((steps, notes))
}

fn plan_owner_quotas(entry: &BucketEntry, current: &BucketEntry) -> Result<Option<Step>> {
    let mut limits = current.owner_limits()?;
    let mut changes = Vec::new();
    for (owner, wanted) in entry.owner_limits()? {
        let former = limits.insert(owner, wanted).unwrap_or_default();
        if former != wanted {
            changes.push(OwnerLimits::exactly(owner, wanted));
        }
    }
    if changes.is_empty() {
        return Ok(None);
    }

    if limits.values().filter(|limits| limits.is_set()).count() > OWNER_QUOTAS_MAX as usize {
        return Err(Kind::Invalid.because(format!("a bucket has at most {OWNER_QUOTAS_MAX} quotas of users and groups")));
    }
    Ok(Some(Step::OwnerQuotas(changes)))
}

impl Step {
    fn phrase(&self) -> String {
        match self {
            Step::Create(_, code) => format!("create it with the code {code}"),
            Step::Quota(quota) => format!("set the quota of /{}", quota.names().join("/")),
            Step::OwnerQuotas(changes) => match &changes[..] {
                [only] => format!("set the quota of {}", only.owner),
                _ => format!("set {} quotas of users and groups", changes.len()),
            },
            Step::Schedule(schedule) => format!("take a snapshot every {} s", schedule.every_seconds),
            Step::Notifications(_) => "set notifications".into(),
            Step::KeepEvents { seconds } => format!("keep its events for {seconds} s"),
            Step::S3(setting, _) => format!("set {setting}"),
        }
    }
}

async fn apply(service: &Service, session: &Arc<dyn Meta>, bucket: &str, steps: Vec<Step>) -> Result<()> {
    let (bucket, ids) = (name(bucket), IdPool::new(session.clone()));
    for step in steps {
        match step {
            Step::Create(shape, code) => {
                session.submit(Command::CreateBucket { name: bucket.clone(), shape, code, owner: crate::owner(), mode: 0o755 }).await?;
            }
            Step::Quota(quota) => {
                create_directories(&**session, &ids, &service.bucket(&bucket)?, quota.names()).await?;
                let (bytes, files) = (quota.bytes.or(Some(0)), quota.files.or(Some(0)));
                let is_set = if quota.names().is_empty() && service.check_quota_basis().is_ok() {
                    let basis = if quota.live_only { QuotaBasis::LiveOnly } else { QuotaBasis::WithVersions };
                    service.set_bucket_quota(&bucket, bytes, files, basis).await?
                } else {
                    service.set_quota(&bucket, quota.names().join("/").into(), bytes, files).await?
                };
                if !is_set {
                    return Err(Kind::Unavailable.because("its files are still being counted; try again later"));
                }
            }
            Step::OwnerQuotas(changes) => {
                if !service.set_owner_quotas(&bucket, changes).await? {
                    return Err(Kind::Unavailable.because("its files are still being counted; try again later"));
                }
            }
            Step::Schedule(ScheduleEntry { every_seconds, keep_seconds }) => {
                service.schedule_snapshots(&bucket, Duration::from_secs(every_seconds), Some(Duration::from_secs(keep_seconds))).await?;
            }
            Step::Notifications(rules) => notifications::apply(service, service.bucket(&bucket)?.id, rules).await?,
            Step::KeepEvents { seconds } => {
                let keep_ns = Some(i64::try_from(seconds.saturating_mul(1_000_000_000)).unwrap_or(i64::MAX));
                service.change_events(EventChange::Keep { bucket: service.bucket(&bucket)?.id, keep_ns }).await?;
            }
            Step::S3(_, change) => _ = session.submit(change.command(&service.bucket(&bucket)?)).await?,
        }
    }
    Ok(())
}

/// A quota needs its directory before the data is copied.
async fn create_directories(session: &dyn Meta, ids: &IdPool, bucket: &Bucket, names: Vec<&str>) -> Result<()> {
    let mut dir = bucket.root;
    for text in names {
        if let Some(entry) = session.lookup(dir, name(text)).await?.entry {
            dir = entry.ino;
            continue;
        }
        let (ino, kind, owner) = (ids.inode().await?, meta::Kind::Dir, crate::owner());
        session.submit(Command::Create { dir, name: name(text), ino, kind, mode: 0o755, owner, rdev: 0, target: name("") }).await?;
        dir = ino;
    }
    Ok(())
}
