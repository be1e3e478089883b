//! The calls of `holdfast versions` and of `bucket set --keep-versions`, and their part of `status`.

use super::call::{Metadata, Need, Policy, call, quoted_path};
use super::{Status, buckets};
use crate::api::{self, Kind, Result};
use holdfast_fs_node::Condition;
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_meta_core::{finished, read};
use holdfast_meta_server::{HistoryQuery, Service};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::meta::{
    Bucket, Command, Fate, HistoryCursor, HistoryPage, Name, ProtectionChange, RestoreTarget, SetXattr, Shape, TimeNs, VersionId,
    VersionRestore, Versioning,
};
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

    let protection = service.read(|kv| read::protection(kv, bucket.id))??;
    let was_off = protection.versioning == Versioning::Off;

    let mut reply = api::KeepVersionsReply::default();
    let changes = if r.suspend {
        Vec::from_iter((!was_off).then_some(ProtectionChange::SuspendVersioning))
    } else {
        // A rule with a filter says nothing about the other versions.
        let longest = service.read(|kv| read::keeping(kv, bucket.id))?.days;
        if let Some(days) = r.days.filter(|days| !was_off && !r.confirmed && longest.is_none_or(|longest| *days < longest)) {
            reply.risks.push(format!("versions that were replaced more than {days} days ago will be removed for good"));
            return Ok(reply);
        }
        let rules = holdfast_objstore_s3::rules_keeping_versions(&protection, r.days).map_err(|why| Kind::Invalid.because(why))?;
        vec![ProtectionChange::EnableVersioning, ProtectionChange::Lifecycle(rules)]
    };

    let session = service.connect("admin", false, Arc::new(NoEvents)).await?;
    let mut result = Ok(());

    // `status` compares the rules with this note, so none may exist while they change.
    let note = |days: Option<u32>| SetXattr::new(bucket.root, read::XATTR_KEEP_VERSIONS, days.map(|days| days.to_string().into()));
    let mut commands = Vec::from_iter(changes.into_iter().map(|change| Command::Protect { bucket: bucket.id, change }));
    if !r.suspend {
        commands.insert(1, Command::SetXattr(note(None)));
        commands.extend(r.days.map(|days| Command::SetXattr(note(Some(days)))));
    }

    for command in commands {
        if result.is_ok() {
            result = session.submit(command).await.map(drop);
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
    Ok(reply)
}

/// `None` without versioning.
pub(super) fn kept(service: &Service, bucket: &Bucket) -> Option<api::KeptVersions> {
    let keeping = service.read(|kv| read::keeping(kv, bucket.id)).ok().filter(|keeping| keeping.versioning != Versioning::Off)?;
    let amount = (bucket.shape == Shape::Tree).then_some(keeping.amount);
    Some(api::KeptVersions {
        days: keeping.days,
        suspended: keeping.versioning == Versioning::Suspended,
        bytes: amount.map(|amount| amount.bytes),
        files: amount.map(|amount| amount.files),
    })
}

/// Takes one number from the front of a cursor.
fn take_number(bytes: &mut &[u8]) -> Result<[u8; 8]> {
    let (number, rest) = bytes.split_first_chunk::<8>().ok_or_else(|| api::malformed("the cursor is too short"))?;
    *bytes = rest;
    Ok(*number)
}

/// The query for one page. `after` has the time of the first page, a sequence number and a key. With `--last`, the deletion comes first.
fn query<'a>(service: &Service, name: &str, path: &'a [u8], after: Option<&[u8]>, has_deletion: bool) -> Result<HistoryQuery<'a>> {
    let path = path.strip_prefix(b"/").unwrap_or(path);
    let path = path.strip_suffix(b"/").unwrap_or(path);
    let mut cursor = HistoryCursor::default();
    if let Some(mut rest) = after {
        if has_deletion {
            cursor.deletion = Some((TimeNs::from_be_bytes(take_number(&mut rest)?), TimeNs::from_be_bytes(take_number(&mut rest)?)));
        }
        cursor.began = TimeNs::from_be_bytes(take_number(&mut rest)?);
        cursor.below = u64::from_be_bytes(take_number(&mut rest)?);
        cursor.key = Name::copy_from_slice(rest);
    }
    Ok(HistoryQuery { bucket: bucket(service, name)?.id, path, cursor, user: None })
}

fn page((entries, next): HistoryPage, has_deletion: bool) -> api::VersionsPage {
    let encode = |HistoryCursor { key, below, began, deletion }| {
        // No time lies in the range that stands for none.
        let (start, end) = deletion.unwrap_or((1, 0));
        let numbers = [start.to_be_bytes(), end.to_be_bytes(), began.to_be_bytes(), below.to_be_bytes()];
        [numbers[if has_deletion { 0 } else { 2 }..].as_flattened(), &key[..]].concat()
    };
    api::VersionsPage::of(entries, next.map(encode))
}

call!(api::ListVersionsRequest, Metadata, list, |r| Need::read(&r.bucket).reading());
async fn list(r: api::ListVersionsRequest, service: &Arc<Service>) -> Result<api::VersionsPage> {
    let query = query(service, &r.bucket, &r.path, r.after.as_deref(), false)?;
    let listed = if r.committed_only { service.list_committed_history(&query) } else { service.list_history(&query).await };
    Ok(page(listed?, false))
}

fn restore_policy(r: &api::RestoreVersionsRequest) -> Policy {
    let intent = if r.dry_run { "plan to " } else { "" };
    Need::change(&r.bucket).setting(format!("{intent}restore versions of {}", quoted_path(&r.bucket, &r.path)))
}

call!(api::RestoreVersionsRequest, Metadata, restore_by_time, |r| restore_policy(r));
async fn restore_by_time(r: api::RestoreVersionsRequest, service: &Arc<Service>) -> Result<api::VersionsPage> {
    let target = r.at_ns.map(RestoreTarget::At).or(r.ago_ns.map(RestoreTarget::Ago)).unwrap_or(RestoreTarget::All);
    restore(r, target, service).await
}

call!(api::RestoreSelectedVersionsRequest, Metadata, restore_selected, |r| {
    let request = r.request.get_or_insert_default();
    let has_time = request.at_ns.is_some() || request.ago_ns.is_some();
    api::require(!has_time && r.last == r.version_id.is_none(), "give either `last` or a version id, and no time")?;
    restore_policy(request)
});
async fn restore_selected(r: api::RestoreSelectedVersionsRequest, service: &Arc<Service>) -> Result<api::VersionsPage> {
    let target = match r.version_id.as_deref() {
        None => RestoreTarget::Last,
        Some("null") => RestoreTarget::Version(VersionId::Null),
        Some(id) => match u64::from_str_radix(id, 16) {
            Ok(sequence) => RestoreTarget::Version(VersionId::Sequence(sequence)),
            Err(_) => return Err(Kind::Invalid.because("a version id has 16 hex digits, or is null")),
        },
    };
    restore(api::RestoreVersionsRequest { all_outcomes: true, ..r.request.unwrap_or_default() }, target, service).await
}

async fn restore(r: api::RestoreVersionsRequest, target: RestoreTarget, service: &Arc<Service>) -> Result<api::VersionsPage> {
    let has_deletion = target == RestoreTarget::Last;
    let query = query(service, &r.bucket, &r.path, r.after.as_deref(), has_deletion)?;
    let (mut entries, next) =
        service.restore_history(&query, VersionRestore { target, overwrites: r.overwrite, is_dry_run: r.dry_run }).await?;
    if !r.all_outcomes {
        // Such a caller knows only the outcomes that remain here.
        entries.retain(|entry| !matches!(entry.fate, Some(Fate::Withheld | Fate::Kept)));
        entries.iter_mut().filter(|entry| entry.fate == Some(Fate::Skipped)).for_each(|entry| entry.fate = Some(Fate::Blocked));
    }
    Ok(page((entries, next), has_deletion))
}

call!(api::PurgeVersionsRequest, Metadata, purge, |r| {
    let intent = if r.dry_run { "plan to " } else { "" };
    Need::change(&r.bucket).setting(format!("{intent}purge the old versions of {}", quoted_path(&r.bucket, &r.path)))
});
async fn purge(r: api::PurgeVersionsRequest, service: &Arc<Service>) -> Result<api::VersionsPage> {
    Ok(page(service.purge_history(&query(service, &r.bucket, &r.path, r.after.as_deref(), false)?, r.dry_run).await?, false))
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
    let replaced = service.read(read::replaced_rule).ok().flatten();
    status.verdict.add("", replaced.map(|(bucket, days)| Condition::VersionRuleReplaced(buckets::text(&bucket), days)));
    if !old.is_empty() {
        status.verdict.add("", super::quota::filled_by_versions(service));
    }
    if service.tight() {
        let keeps_versions = |bucket: &Bucket| bucket.shape == Shape::Tree && kept(service, bucket).is_some();
        let tree = service.all_buckets().unwrap_or_default().into_iter().find(keeps_versions);
        status.verdict.add("", tree.map(|tree| Condition::VersionsFillMetadata(buckets::text(&tree.name))));
    }
}
