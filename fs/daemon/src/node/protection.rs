//! The `holdfast snapshot` commands, which run on the leader, and the space that snapshots and backups hold in `status`.

use super::buckets::{name, text};
use super::call::{Metadata, Need, call, quoted_path};
use super::status::document::{BackupTotals, SnapshotTotals};
use crate::api::{self, Result};
use bytes::Bytes;
use holdfast_fs_node::Condition;
use holdfast_meta_client::MetaError;
use holdfast_meta_core::read;
use holdfast_meta_core::snapshot::{self, Snapshot};
use holdfast_meta_server::{OverdueSchedule, Protection, RestoreAction, Service};
use holdfast_objstore_base::units::format_duration;
use holdfast_objstore_proto::meta::{Limits, ListItem, ListQuery};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After this time a listing shows the remaining snapshots without their sizes.
const MEASURE_MAX: Duration = Duration::from_secs(10);
/// As in the console's other listings.
const PAGE_FILES: usize = 500;
const SECOND_NS: i64 = 1_000_000_000;

call!(api::CreateSnapshotRequest, Metadata, create, |r| {
    Need::change(&r.bucket).changing(format!("create the snapshot {:?} of {:?}", r.name, r.bucket))
});
async fn create(r: api::CreateSnapshotRequest, service: &Arc<Service>) -> Result<api::Snapshot> {
    Ok(describe(&service.create_snapshot(&name(&r.bucket), name(&r.name)).await.map_err(explain(&r.bucket, Some(&r.name)))?))
}

call!(api::DeleteSnapshotRequest, Metadata, delete, |r| {
    Need::change(&r.bucket).changing(format!("delete the snapshot {:?} of {:?}", r.name, r.bucket))
});
async fn delete(r: api::DeleteSnapshotRequest, service: &Arc<Service>) -> Result<api::Done> {
    service.delete_snapshot(&name(&r.bucket), r.name.as_bytes()).await.map_err(explain(&r.bucket, Some(&r.name)))?;
    Ok(api::Done {})
}

call!(api::SetScheduleRequest, Metadata, set_schedule, |api::SetScheduleRequest { bucket, every_ms, keep_ms }| {
    let every = format_duration(Duration::from_millis(*every_ms));
    match keep_ms.map(Duration::from_millis).map(format_duration) {
        Some(keep) => Need::change(bucket).setting(format!("snapshot {bucket:?} every {every}, and keep each for {keep}")),
        None => Need::change(bucket).changing(format!("stop the snapshots of {bucket:?} every {every}")),
    }
});
async fn set_schedule(r: api::SetScheduleRequest, service: &Arc<Service>) -> Result<api::ListSchedulesReply> {
    match service.schedule_snapshots(&name(&r.bucket), Duration::from_millis(r.every_ms), r.keep_ms.map(Duration::from_millis)).await {
        Err(MetaError::NotFound) => Err(api::Kind::NotFound.because(format!("{} has no schedule with this interval", r.bucket))),
        Err(error) => Err(explain(&r.bucket, None)(error)),
        Ok(_) => schedules(api::ListSchedulesRequest { bucket: r.bucket }, service).await,
    }
}

call!(api::RestoreSnapshotRequest, Metadata, restore, |r| {
    Need::change(&r.bucket).changing(format!("restore {} from the snapshot {:?}", quoted_path(&r.bucket, &r.path), r.name))
});
async fn restore(r: api::RestoreSnapshotRequest, service: &Arc<Service>) -> Result<api::RestoreSnapshotReply> {
    let restore = service.restore_snapshot(&name(&r.bucket), r.name.as_bytes(), &r.path.into()).await;
    let restore = restore.map_err(explain(&r.bucket, Some(&r.name)))?;
    let before = String::from_utf8_lossy(&restore.before.name).into_owned();
    let advice = format!("run it again, or restore {before}, which has the previous state");
    let counts = restore.outcome.map_err(|error| format!("the restore is incomplete: {error}; {advice}"))?;
    Ok(api::RestoreSnapshotReply {
        restored: counts.restored,
        removed: counts.removed,
        unchanged: counts.unchanged,
        skipped: counts.skipped,
        quotas: describe_quotas(&restore.plan.quotas),
        ended_quotas: describe_quotas(&restore.plan.ended_quotas),
        warnings: restore.plan.warnings,
        before,
        before_expires_ns: restore.before_expires,
    })
}

fn explain(bucket: &str, snapshot: Option<&str>) -> impl Fn(MetaError) -> api::Error {
    move |error| {
        let why = match (&error, snapshot) {
            (MetaError::NoSuchBucket, _) => format!("there is no bucket {bucket}"),
            (MetaError::NoSpace, _) => "the device of the metadata is full; free some space there first".into(),
            (MetaError::Exists, Some(name)) => format!("{bucket} already has a snapshot named {name}"),
            (MetaError::NotFound, Some(name)) => format!("{bucket} has no snapshot named {name}; see `holdfast snapshot list {bucket}`"),
            (MetaError::Invalid(why), _) => why.clone(),
            (other, _) => other.to_string(),
        };
        api::Error::caused_by(&error, why)
    }
}

fn describe(snapshot: &Snapshot) -> api::Snapshot {
    let (name, every_s) = (String::from_utf8_lossy(&snapshot.name).into(), snapshot.every_ns.map(|ns| ns / SECOND_NS));
    api::Snapshot { name, created_ns: snapshot.created, every_s, ..Default::default() }
}

call!(api::ListSnapshotsRequest, Metadata, list, |r| Need::read(&r.bucket).reading());
async fn list(r: api::ListSnapshotsRequest, service: &Service) -> Result<api::ListSnapshotsReply> {
    let (mut listed, started) = (Vec::new(), Instant::now());
    for snapshot in service.snapshots(&name(&r.bucket)).map_err(explain(&r.bucket, None))?.iter().rev() {
        let unique_bytes = if started.elapsed() < MEASURE_MAX { Some(service.snapshot_bytes(snapshot).await?) } else { None };
        listed.push(api::Snapshot { expires_ns: service.snapshot_expiry(snapshot)?, unique_bytes, ..describe(snapshot) });
    }
    Ok(api::ListSnapshotsReply { snapshots: listed })
}

call!(api::ListSnapshotFilesRequest, Metadata, list_files, |r| Need::read(&r.bucket).reading());
async fn list_files(r: api::ListSnapshotFilesRequest, service: &Service) -> Result<api::ListSnapshotFilesReply> {
    let explain = explain(&r.bucket, Some(&r.name));
    let bucket = service.bucket(&name(&r.bucket)).map_err(&explain)?;
    let query = ListQuery { prefix: name(&r.prefix), delimiter: Some(name("/")), after: r.after.map(Bytes::from), keys_max: PAGE_FILES };
    let page = service.read(|kv| match snapshot::by_name(kv, bucket.id, r.name.as_bytes())? {
        Some(snapshot) => read::list(kv, snapshot.tag().bucket(), &query),
        None => Ok(Err(MetaError::NotFound)),
    });
    let page = page?.map_err(&explain)?;
    let mut reply = api::ListSnapshotFilesReply { next: page.next.map(Vec::from), ..Default::default() };
    for item in page.items {
        match item {
            ListItem::CommonPrefix(prefix) => reply.directories.push(text(&prefix)),
            ListItem::Object { key, attr, .. } => {
                reply.files.push(api::SnapshotFile { path: text(&key), bytes: attr.size, modified_ns: attr.mtime });
            }
        }
    }
    Ok(reply)
}

fn describe_quotas(quotas: &[(Bytes, Limits)]) -> Vec<api::DirectoryQuota> {
    let describe = |(path, limits): &(Bytes, Limits)| {
        let path = [&b"/"[..], path].concat();
        api::DirectoryQuota { path: String::from_utf8_lossy(&path).into(), quota: Some((*limits).into()), raw_path: api::raw(&path) }
    };
    quotas.iter().map(describe).collect()
}

call!(api::PlanRestoreRequest, Metadata, plan_restore, |r| Need::read(&r.bucket).reading());
async fn plan_restore(r: api::PlanRestoreRequest, service: &Arc<Service>) -> Result<api::PlanRestoreReply> {
    let plan = service.plan_restore(&name(&r.bucket), r.name.as_bytes(), &r.path.into()).await;
    let plan = plan.map_err(explain(&r.bucket, Some(&r.name)))?;
    let change = |(action, path): &(RestoreAction, Bytes)| {
        let action = match action {
            RestoreAction::Create => "create",
            RestoreAction::Replace => "replace",
            RestoreAction::Remove => "remove",
        };
        api::PlannedChange { action: action.into(), path: String::from_utf8_lossy(path).into(), raw_path: api::raw(path) }
    };
    Ok(api::PlanRestoreReply {
        restored: plan.counts.restored,
        removed: plan.counts.removed,
        unchanged: plan.counts.unchanged,
        skipped: plan.counts.skipped,
        quotas: describe_quotas(&plan.quotas),
        ended_quotas: describe_quotas(&plan.ended_quotas),
        warnings: plan.warnings,
        replaced: plan.replaced,
        changes: plan.changes.iter().map(change).collect(),
    })
}

call!(api::ListSchedulesRequest, Metadata, schedules, |r| Need::read(&r.bucket).reading());
async fn schedules(r: api::ListSchedulesRequest, service: &Service) -> Result<api::ListSchedulesReply> {
    let all = service.snapshot_schedules(&name(&r.bucket)).map_err(explain(&r.bucket, None))?;
    let schedules = all.iter().map(|each| api::Schedule { every_s: each.every_ns / SECOND_NS, keep_s: each.keep_ns / SECOND_NS });
    Ok(api::ListSchedulesReply { schedules: schedules.collect() })
}

/// Adds the fields `snapshots` and `backups`, and warnings about overdue schedules and about held space that the cluster lacks.
pub(super) fn add_status(status: &mut super::Status, Protection { totals, newest_backup, overdue }: Protection) {
    let (newest_ns, newest_expires_ns) = newest_backup.map(|hold| (hold.created, hold.expires)).unzip();
    status.snapshots =
        Some(SnapshotTotals { count: totals.snapshots, held_bytes: totals.snapshot_bytes, overdue_schedules: overdue.len() as u64 });
    status.backups = Some(BackupTotals { count: totals.holds, held_bytes: totals.hold_bytes, newest_ns, newest_expires_ns });
    let is_short = status.space.state.is_short();
    let holders = [
        ("snapshots", totals.snapshot_bytes, "`holdfast snapshot delete`"),
        ("metadata backups", totals.hold_bytes, "`holdfast meta release`"),
    ];
    let held = holders.into_iter().filter(|(_, bytes, _)| is_short && *bytes > 0);
    let held = held.map(|(who, bytes, how)| Condition::SpaceHeld(who, bytes.div_ceil(1 << 20), how));
    status.verdict.add("", held.chain(overdue_warning(&overdue).map(Condition::ScheduleOverdue)));
}

fn overdue_warning(overdue: &[OverdueSchedule]) -> Option<String> {
    let OverdueSchedule { bucket, every, reason } = overdue.first()?;
    let (bucket, every) = (String::from_utf8_lossy(bucket), format_duration(*every));
    let others = if overdue.len() > 1 { format!(" ({} schedules are overdue)", overdue.len()) } else { String::new() };
    let reason = reason.as_deref().unwrap_or("the leader is still waiting for it");
    Some(format!("the snapshot that {bucket} takes every {every} is overdue: {reason}{others}"))
}
