//! Backups and checks of the metadata, for the control channel.
//!
//! What always holds: at most one backup is made at a time; one that nobody asks for any more is let go of, and with it the room in the state's
//! file that it keeps.
//! What it leaves out: the backup's file (the client writes it).

use super::LocalNode;
use super::call::{AnyNode, Leader, Need, Policy, call};
use super::hold_guard::HoldGuard;
use crate::api::{self, Error, Kind, Result};
use holdfast_meta_client::MetaError;
use holdfast_meta_server::image::{Export, Unreadable};
use holdfast_meta_server::superblock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_proto::meta::HoldChange;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use holdfast_objstore_repair::Repair;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long a backup holds its data unless it says otherwise.
pub(crate) const DEFAULT_KEEP: Duration = Duration::from_secs(7 * 86_400);

/// A backup is let go of when nobody asked for more of it for this long.
const IDLE: Duration = Duration::from_secs(60);

/// The time that a client gets to make the file durable after the last piece. Its hold is released then, unless the backup is complete.
const COMPLETION_WAIT: Duration = Duration::from_secs(600);

/// A larger block of a backup is sent in pieces, so that each fits a message between nodes.
const PIECE_BYTES_MAX: usize = 4 << 20;

/// A backup is never abandoned for less growth of the database than this.
const GROWTH_BYTES_MIN: u64 = 1 << 30;

/// Names in one answer of `unreadable`.
const UNREADABLE_MAX: usize = 10_000;
/// After this time, `confirm` replies and its snapshot continues in the background.
const CONFIRM_SNAPSHOT_WAIT: std::time::Duration = std::time::Duration::from_secs(10);

/// The backup being made.
#[derive(Default)]
pub struct Images {
    open: Mutex<Option<Open>>,
    /// Held from the start of a hold until its backup is captured.
    starting: Arc<tokio::sync::Mutex<()>>,
    /// When the last backup that was read to its end had begun, in seconds since 1970.
    pub backed_up_s: AtomicU64,
}

struct Open {
    id: u64,
    /// `None` while a piece is being read. The bytes are the unsent rest of a block.
    export: Option<(Export, Vec<u8>)>,
    /// Raised by each piece.
    pieces: u64,
    hold: Option<HoldGuard>,
}

call!(api::BeginBackupRequest, Leader, begin, |_| Need::Full.changing("begin a metadata backup"));
async fn begin(r: api::BeginBackupRequest, node: &LocalNode) -> Result<api::BeginBackupReply> {
    let (images, keep) = (&node.images, r.keep_s.map(Duration::from_secs));
    let starting = images.starting.clone().lock_owned().await;
    if images.open.lock().is_some() {
        return Err("another backup is being made; try again when it is done".into());
    }
    let (service, cluster) = (node.mode.leading()?.service.clone(), node.storage.layout.cluster.to_be_bytes());
    // The task ends the hold if the client has gone.
    let captured = node.data.spawn(async move {
        let captured = service.back_up(cluster, keep.unwrap_or(DEFAULT_KEEP), keep.is_none()).await;
        let guard = captured.as_ref().ok().and_then(|(_, hold)| *hold).map(|hold| HoldGuard::new(&service, hold.id));
        (captured, guard, starting)
    });
    let (captured, guard, _starting) = captured.await?;
    let (export, hold) = captured.map_err(|e| e.to_string())?;
    let (hold, expires_ns) = hold.map(|hold| (hold.id, hold.expires)).unzip();
    let (head, start) = (export.head().clone(), export.start());
    let id = head.wall_ns;
    *images.open.lock() = Some(Open { id, export: Some((export, Vec::new())), pieces: 0, hold: guard });
    tokio::spawn(let_go(images.clone(), id, node.storage.osds.layout().meta_dir()));
    Ok(api::BeginBackupReply { id, applied: head.applied, wall_ns: head.wall_ns, hold, expires_ns, data: start })
}

// Each call takes the next piece.
call!(api::ReadBackupRequest, Leader, more, |_| Policy { is_repeatable: false, ..Need::Full.reading() });
async fn more(r: api::ReadBackupRequest, node: &LocalNode) -> Result<api::ReadBackupReply> {
    let (images, id) = (&node.images, r.id);
    let taken = images.open.lock().as_mut().filter(|o| o.id == id).and_then(|o| o.export.take());
    let Some((mut export, rest)) = taken else { return Err("this backup was abandoned; begin again".into()) };
    let read = tokio::task::spawn_blocking(move || (if rest.is_empty() { export.next_block() } else { Ok(Some(rest)) }, export)).await;
    let (next, export) = read?;
    let rows = export.rows();
    let mut open = images.open.lock();
    match next {
        Ok(Some(mut bytes)) => {
            let rest = bytes.split_off(bytes.len().min(PIECE_BYTES_MAX));
            if let Some(o) = open.as_mut().filter(|o| o.id == id) {
                (o.export, o.pieces) = (Some((export, rest)), o.pieces + 1);
            }
            Ok(api::ReadBackupReply { rows, data: bytes })
        }
        Ok(None) => {
            images.backed_up_s.store(id / 1_000_000_000, Ordering::Relaxed);
            if let Some(hold) = open.take_if(|o| o.id == id).and_then(|o| o.hold) {
                tokio::spawn(async move {
                    tokio::time::sleep(COMPLETION_WAIT).await;
                    drop(hold);
                });
            }
            Ok(api::ReadBackupReply { rows, data: Vec::new() })
        }
        Err(e) => {
            *open = None;
            Err(e.to_string().into())
        }
    }
}

/// The bytes that the database occupies, and the free bytes of its device. `None` if the device does not answer.
async fn database_space(dir: &Path) -> Option<(u64, u64)> {
    let dir = dir.to_path_buf();
    let ask = move || Some((std::fs::metadata(superblock::state_path(&dir)).ok()?.blocks() * 512, RealDisk::new().space(&dir).ok()?.free));
    tokio::time::timeout(IDLE, tokio::task::spawn_blocking(ask)).await.ok()?.ok()?
}

/// Drops a backup whose client went away, which releases its hold.
///
/// The database reuses no freed page during a backup. One that has thereby taken three quarters of the free space is dropped too.
async fn let_go(images: Arc<Images>, id: u64, dir: PathBuf) {
    let (mut seen, at_start) = (None, database_space(&dir).await);
    loop {
        tokio::time::sleep(IDLE).await;
        let fills_device = match (at_start, database_space(&dir).await) {
            (Some((before, _)), Some((now, free))) => now.saturating_sub(before) > GROWTH_BYTES_MIN.max(free.saturating_mul(3)),
            _ => false,
        };
        let mut open = images.open.lock();
        match open.as_ref().filter(|o| o.id == id) {
            Some(o) if seen == Some(o.pieces) || fills_device => {
                if fills_device {
                    tracing::warn!("a metadata backup was abandoned, because the database would fill {} before it ends", dir.display());
                }
                *open = None;
                return;
            }
            Some(o) => seen = Some(o.pieces),
            None => return,
        }
    }
}

async fn export(node: &LocalNode) -> Result<Export, Error> {
    let cluster = node.storage.layout.cluster.to_be_bytes();
    let export = node.with_service(|service| async move { service.export(cluster).await });
    Ok(export.await?.map_err(|e| e.to_string())?)
}

call!(api::CompleteBackupRequest, Leader, complete, |r| Need::Full.setting(format!("complete the backup of hold {}", r.hold)));
async fn complete(r: api::CompleteBackupRequest, node: &LocalNode) -> Result<api::Done> {
    change_hold(node, HoldChange::Complete { id: r.hold }).await
}

call!(api::NameBackupRequest, Leader, name_file, |r| Need::Full.setting(format!("record {:?} as the file of hold {}", r.file, r.hold)));
async fn name_file(r: api::NameBackupRequest, node: &LocalNode) -> Result<api::Done> {
    change_hold(node, HoldChange::NameFile { id: r.hold, file: r.file }).await
}

call!(api::ReleaseHoldRequest, Leader, release, |r| Need::Full.changing(format!("release hold {}", r.hold)));
async fn release(r: api::ReleaseHoldRequest, node: &LocalNode) -> Result<api::Done> {
    change_hold(node, HoldChange::Release { id: r.hold }).await
}

async fn change_hold(node: &LocalNode, change: HoldChange) -> Result<api::Done> {
    match node.with_service(|service| async move { service.change_hold(change).await }).await? {
        Err(MetaError::NotFound) => Err(Kind::NotFound.because("this hold does not exist or has ended; see `holdfast meta holds`")),
        changed => Ok(changed.map(|()| api::Done {})?),
    }
}

call!(api::ListHoldsRequest, Leader, holds, |_| Need::ReadCluster.reading());
async fn holds(_: api::ListHoldsRequest, node: &LocalNode) -> Result<api::ListHoldsReply> {
    let holds = node.with_service(|service| async move {
        service.confirm().await?;
        service.holds()?.into_iter().map(|hold| Ok((hold, service.backup_file(hold.id)?))).collect::<Result<Vec<_>, MetaError>>()
    });
    let shown = holds.await??.into_iter().rev().map(|(hold, file)| api::BackupHold {
        id: hold.id,
        created_ns: hold.created,
        expires_ns: hold.expires,
        gives_way: hold.gives_way,
        complete: hold.is_complete,
        held_bytes: hold.bytes,
        file,
    });
    Ok(api::ListHoldsReply { holds: shown.collect() })
}

call!(api::ListChangesRequest, Leader, changed, |_| Need::ReadCluster.reading());
async fn changed(r: api::ListChangesRequest, node: &LocalNode) -> Result<api::ListChangesReply> {
    let export = export(node).await?;
    let changes = tokio::task::spawn_blocking(move || export.changes_since(r.since_ns)).await?;
    Ok(changes.map_err(|e| e.to_string())?.into())
}

call!(api::CheckMetadataRequest, Leader, check, |_| Need::ReadCluster.reading());
async fn check(_: api::CheckMetadataRequest, node: &LocalNode) -> Result<api::CheckMetadataReply> {
    let export = export(node).await?;
    let applied = export.head().applied;
    let dir = node.storage.osds.layout().meta_dir();
    let complaints = tokio::task::spawn_blocking(move || export.check(&RealDisk::new(), &dir)).await?.map_err(|e| e.to_string())?;
    let log = node.mode.metadata_status();
    let mut said = complaints;
    said.extend(log.failed);
    Ok(api::CheckMetadataReply { applied, complaints: said, inodes: Some(log.stats.inodes), stripes: Some(log.stats.stripes) })
}

const SURVEY_WAIT: Duration = Duration::from_secs(10);

// What cannot be read whole, as far as repair and the OSDs know.
call!(api::ListUnreadableRequest, Leader, unreadable, |_| Need::ReadCluster.reading());
async fn unreadable(_: api::ListUnreadableRequest, node: &LocalNode) -> Result<api::ListUnreadableReply> {
    let leading = node.mode.leading()?;
    let (repair, objects) = (leading.repair.clone(), leading.packs.objects.clone());
    let silent = node.data.spawn(async move { objects.silent_osds().await }).await?;

    let deadline = tokio::time::Instant::now() + SURVEY_WAIT;
    loop {
        let (survey, is_late) = (repair.finished_survey(), tokio::time::Instant::now() >= deadline);
        if survey.is_some() || is_late {
            let reply = list_unreadable(node, repair.clone(), silent.clone()).await?;
            let is_complete = survey.is_some() && survey == repair.finished_survey();
            if is_complete || (is_late && reply.total > 0) {
                return Ok(reply);
            }
        }
        if is_late {
            return Err(
                Kind::Unavailable.because("no unreadable file is known yet, but repair is still checking the OSDs; try again later")
            );
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn list_unreadable(node: &LocalNode, repair: Arc<Repair>, silent: BTreeSet<OsdId>) -> Result<api::ListUnreadableReply> {
    let export = export(node).await?;
    let data = node.data.clone();
    let listed = tokio::task::spawn_blocking(move || {
        let has_damage = Cell::new(false);
        let whole = |stripe: &Arc<StripeMeta>| Vec::from_iter((!repair.is_readable(stripe)).then_some(0..stripe.len));
        let lost = |stripe: &Arc<StripeMeta>| {
            if repair.is_readable(stripe) {
                let needs_silent = !silent.is_empty() && !repair.is_readable_without(stripe, &silent);
                return Vec::from_iter(needs_silent.then_some(0..stripe.len));
            }
            has_damage.set(true);
            let repair = repair.clone();
            let damaged = stripe.clone();
            futures::executor::block_on(data.spawn(async move { repair.lost_ranges(&damaged).await })).unwrap_or_else(|_| whole(stripe))
        };
        let (names, total) = shown(export.unreadable(&lost, UNREADABLE_MAX)?);
        let mut at_risk = Vec::new();
        if total == 0 && has_damage.get() {
            at_risk = shown(export.unreadable(&whole, UNREADABLE_MAX)?).0;
            at_risk.iter_mut().for_each(|file| file.unreadable_bytes = 0);
        }
        Ok::<_, holdfast_meta_core::StateError>(api::ListUnreadableReply { total, names, at_risk })
    });
    Ok(listed.await?.map_err(|e| e.to_string())?)
}

fn shown((found, all): (Vec<Unreadable>, u64)) -> (Vec<api::UnreadableFile>, u64) {
    let show = |u: Unreadable| {
        let (bucket, path) = (String::from_utf8_lossy(&u.bucket).into_owned(), String::from_utf8_lossy(&u.path).into_owned());
        api::UnreadableFile { bucket, path, unreadable_bytes: u.bytes, size: u.size, upload: u.upload, raw_path: api::raw(&u.path) }
    };
    // Snapshots of the metadata are made anew by themselves.
    let (own, found): (Vec<_>, Vec<_>) = found.into_iter().partition(|u| u.bucket.starts_with(b"."));
    (found.into_iter().map(show).collect(), all.saturating_sub(own.len() as u64))
}

call!(api::SnapshotMetadataRequest, Leader, snapshot, |_| Need::Full.setting("store a metadata snapshot"));
async fn snapshot(_: api::SnapshotMetadataRequest, node: &LocalNode) -> Result<api::SnapshotMetadataReply> {
    let made = node.with_service(|service| async move { service.snapshot().await }).await??;
    let holdfast_meta_server::SnapshotStatus { number, applied, pieces, bytes, behind_bytes, covers, why } = made;
    Ok(api::SnapshotMetadataReply { number, applied, images: pieces as u64, bytes, log_bytes_behind: behind_bytes, covers, why })
}

// An older leader would report its own newest level as reached.
call!(api::UpgradeRequest, AnyNode, upgrade, |_| Need::Full.changing("raise the format level"));
async fn upgrade(_: api::UpgradeRequest, node: &LocalNode) -> Result<api::UpgradeReply> {
    let mode = node.mode.clone();
    let osds = node.storage.osds.clone();
    let upgraded = node.data.spawn(async move { mode.upgrade(&osds).await });
    let previous = upgraded.await??;
    Ok(api::UpgradeReply { previous_format_level: previous.0, format_level: node.storage.layout.level.get().0 })
}

call!(api::ConfirmMetadataRequest, Leader, confirm, |_| Need::Full.changing("confirm the metadata"));
async fn confirm(
    api::ConfirmMetadataRequest { force }: api::ConfirmMetadataRequest,
    node: &LocalNode,
) -> Result<api::ConfirmMetadataReply> {
    let mut missing = 0;
    if node.storage.unconfirmed.load(std::sync::atomic::Ordering::Acquire) {
        let leading = node.mode.leading()?;
        let located = node.data.spawn(async move { leading.locate_before_confirming().await }).await?;
        let located = located.map_err(|e| format!("nothing was confirmed: {e}"))?;
        missing = located.in_doubt + located.missing + located.unreachable;
        // The data may be on a node or an OSD that the map lacks, and those cannot return after the confirmation.
        if missing > 0 && !force && node.mode.member().is_some() {
            return Err(format!(
                "nothing was confirmed: {missing} stripes were not found. Start every surviving node, including those that joined after \
                 the backup, or pass --force. Nodes and OSDs that `holdfast status` does not list can then never return"
            )
            .into());
        }
        if located.in_doubt > 0 && !force {
            return Err(format!(
                "nothing was confirmed: {} stripes may have moved to OSDs that are down or not in the cluster. \
                 Bring those OSDs back, or pass --force to confirm without them",
                located.in_doubt
            )
            .into());
        }
    }
    if let Some(member) = node.mode.member() {
        let leader = member.node.leader().ok_or("nothing was confirmed: the leader has changed; try again")?;
        let confirmed = node.data.spawn(async move { leader.manager.confirm_recovery().await }).await;
        confirmed??;
    }
    let (dir, cluster) = (node.storage.osds.layout().meta_dir(), node.storage.layout.cluster.to_be_bytes());
    // The device may hang.
    let confirmed = tokio::task::spawn_blocking(move || superblock::confirm(&RealDisk::new(), &dir, cluster)).await;
    confirmed?.map_err(|e| e.to_string())?;
    let was_open = node.storage.unconfirmed.swap(false, Ordering::AcqRel);
    // A database that is rebuilt from a snapshot takes over the snapshot's mark. If this fails, the operator must confirm again then.
    if was_open && let Ok(Err(error)) = tokio::time::timeout(CONFIRM_SNAPSHOT_WAIT, snapshot(Default::default(), node)).await {
        tracing::warn!(%error, "the confirmation is not in a metadata snapshot yet");
    }
    Ok(api::ConfirmMetadataReply { was_open, missing_stripes: missing })
}
