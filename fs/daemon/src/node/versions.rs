//! The calls of `holdfast versions` and of `bucket set --keep-versions`, and their part of `status`.

use super::call::{Metadata, Need, call, quoted_path};
use super::{Status, buckets};
use crate::api::{self, Kind, Result};
use holdfast_fs_node::Condition;
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_meta_core::{finished, read, replication};
use holdfast_meta_server::{HistoryCursor, HistoryEntry, HistoryQuery, Restoration, Service, VersionRestore};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::meta::{self, Bucket, Command, Name, ProtectionChange, Shape, TimeNs, Versioning};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

fn now() -> TimeNs {
    RealClock.wall_ns() as TimeNs
}

fn bucket(service: &Service, name: &str) -> Result<Bucket> {
    service.bucket(&Name::from(name.to_owned())).map_err(|e| buckets::explain(e, service, name, &[]))
}

call!(api::KeepVersionsRequest, Metadata, keep, |r| Need::change(&r.bucket).setting(match r.days {
    _ if r.suspend => format!("suspend the versioning of {:?}", r.bucket),
    Some(days) => format!("keep the versions of {:?} for {days} days", r.bucket),
    None => format!("keep the versions of {:?} for ever", r.bucket),
}));
async fn keep(r: api::KeepVersionsRequest, service: &Arc<Service>) -> Result<api::KeepVersionsReply> {
    let bucket = bucket(service, &r.bucket)?;
    if bucket.shape == Shape::Tree {
        service.format_level()?.require(Feature::TreeHistory)?;
    }
    let protection = service.read(|kv| read::protection(kv, bucket.id))??;
    let was_off = protection.versioning == Versioning::Off;
    let mut reply = api::KeepVersionsReply::default();
    let changes = if r.suspend {
        Vec::from_iter((!was_off).then_some(ProtectionChange::SuspendVersioning))
    } else {
        let longest = service.read(|kv| read::noncurrent_rules(kv, bucket.id))?.into_iter().map(|(_, days)| days).max();
        if let Some(days) = r.days.filter(|days| !was_off && !r.confirmed && longest.is_none_or(|longest| *days < longest)) {
            reply.risks.push(format!("versions that were replaced more than {days} days ago will be removed for good"));
            return Ok(reply);
        }
        let rules = holdfast_objstore_s3::rules_keeping_versions(&protection, r.days).map_err(|why| Kind::Invalid.because(why))?;
        vec![ProtectionChange::EnableVersioning, ProtectionChange::Lifecycle(rules)]
    };
    let session = service.connect("admin", false, Arc::new(NoEvents)).await?;
    let mut result = Ok(());
    for change in changes {
        if result.is_ok() {
            result = session.submit(Command::Protect { bucket: bucket.id, change }).await.map(drop);
        }
    }
    session.close_session().await;
    result?;
    if r.suspend {
        return Ok(reply);
    }
    let sooner =
        service.read(|kv| read::noncurrent_rules(kv, bucket.id))?.into_iter().filter(|(_, days)| *days < r.days.unwrap_or(u32::MAX));
    reply.warnings.extend(sooner.map(|(rule, days)| format!("the lifecycle rule {rule:?} removes versions after {days} days")));
    if was_off && bucket.shape == Shape::Tree && !service.read(|kv| replication::newest_points(kv, bucket.id, 1))?.is_empty() {
        reply.warnings.push("a replica of this bucket stops until its cluster has format level 6".into());
    }
    Ok(reply)
}

/// The query for one page, and the time of the first page. `after` has that time, the cursor's sequence number and its key.
fn query<'a>(service: &Service, name: &str, path: &'a [u8], after: Option<&[u8]>) -> Result<(HistoryQuery<'a>, TimeNs)> {
    let path = path.strip_prefix(b"/").unwrap_or(path);
    let path = path.strip_suffix(b"/").unwrap_or(path);
    let (began, below, key): (TimeNs, u64, Name) = match after {
        Some(after) => match after.as_chunks().0 {
            [began, below, ..] => (TimeNs::from_be_bytes(*began), u64::from_be_bytes(*below), Name::copy_from_slice(&after[16..])),
            _ => Err(api::malformed("the cursor is too short"))?,
        },
        None => (now(), u64::MAX, Name::new()),
    };
    Ok((HistoryQuery { bucket: bucket(service, name)?.id, path, cursor: HistoryCursor { key, below } }, began))
}

fn page(versions: impl Iterator<Item = api::FileVersion>, next: Option<HistoryCursor>, began: TimeNs) -> api::VersionsPage {
    let next = next.map(|cursor| [&began.to_be_bytes(), &cursor.below.to_be_bytes(), &cursor.key[..]].concat());
    api::VersionsPage { versions: versions.collect(), next }
}

fn describe(entry: HistoryEntry, outcome: Option<&str>) -> api::FileVersion {
    let kind = match entry.kind {
        None => "deleted",
        Some(meta::Kind::File) => "file",
        Some(meta::Kind::Dir) => "directory",
        Some(meta::Kind::Symlink) => "symlink",
        Some(_) => "special",
    };
    api::FileVersion {
        path: String::from_utf8_lossy(&entry.path).into(),
        raw_path: str::from_utf8(&entry.path).is_err().then(|| entry.path.to_vec()),
        version_id: entry.id.to_string(),
        kind: kind.into(),
        bytes: entry.size,
        created_ns: entry.created,
        current: entry.is_current,
        locked: entry.is_locked,
        incomplete: entry.is_incomplete,
        outcome: outcome.map(Into::into),
    }
}

call!(api::ListVersionsRequest, Metadata, list, |r| Need::read(&r.bucket).reading());
async fn list(r: api::ListVersionsRequest, service: &Arc<Service>) -> Result<api::VersionsPage> {
    let (query, began) = query(service, &r.bucket, &r.path, r.after.as_deref())?;
    let (entries, next) = service.list_history(&query).await?;
    Ok(page(entries.into_iter().map(|entry| describe(entry, None)), next, began))
}

call!(api::RestoreVersionsRequest, Metadata, restore, |r| {
    let intent = if r.dry_run { "plan to " } else { "" };
    Need::change(&r.bucket).setting(format!("{intent}restore versions of {}", quoted_path(&r.bucket, &r.path)))
});
async fn restore(r: api::RestoreVersionsRequest, service: &Arc<Service>) -> Result<api::VersionsPage> {
    let (query, began) = query(service, &r.bucket, &r.path, r.after.as_deref())?;
    let at = r.at_ns.or(r.ago_ns.map(|ago| began.saturating_sub(ago)));
    let (entries, next) =
        service.restore_history(&query, VersionRestore { at, overwrites: r.overwrite, is_dry_run: r.dry_run, began }).await?;
    let outcome = |restoration| match restoration {
        Restoration::Missing => "restored",
        Restoration::Changed if r.overwrite => "overwritten",
        Restoration::Changed => "changed",
        Restoration::Blocked => "blocked",
    };
    Ok(page(entries.into_iter().map(|(entry, restoration)| describe(entry, Some(outcome(restoration)))), next, began))
}

call!(api::PurgeVersionsRequest, Metadata, purge, |r| {
    let intent = if r.dry_run { "plan to " } else { "" };
    Need::change(&r.bucket).setting(format!("{intent}purge the old versions of {}", quoted_path(&r.bucket, &r.path)))
});
async fn purge(r: api::PurgeVersionsRequest, service: &Arc<Service>) -> Result<api::VersionsPage> {
    let (query, began) = query(service, &r.bucket, &r.path, r.after.as_deref())?;
    let (entries, next) = service.purge_history(&query, r.dry_run).await?;
    Ok(page(entries.into_iter().map(|(entry, goes)| describe(entry, Some(if goes { "purged" } else { "kept" }))), next, began))
}

/// The sums over all trees.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TreeVersions {
    pub old_versions: u64,
    /// The sizes of the old versions, although they may share data.
    pub old_bytes: u64,
    pub unfinished_files: u64,
    pub walks: u64,
    pub backlog_seconds: u64,
}

pub(super) fn add_status(status: &mut Status, service: &Service) {
    let Ok((old, backlog)) = service.read(|kv| Ok((read::old_versions(kv)?, finished::backlog(kv)?))) else { return };
    let sums = TreeVersions {
        old_versions: old.iter().map(|old| old.amount.files).sum(),
        old_bytes: old.iter().fold(0, |sum, old| sum.saturating_add(old.amount.bytes)),
        unfinished_files: backlog.files,
        walks: backlog.walks,
        backlog_seconds: backlog.oldest.map_or(0, |oldest| now().saturating_sub(oldest).max(0) as u64 / 1_000_000_000),
    };
    status.versions = Some(sums).filter(|sums| *sums != TreeVersions::default());
    status.verdict.add("", old.iter().find(|old| !old.expire).map(|old| Condition::VersionsNeverExpire(buckets::text(&old.bucket))));
}
