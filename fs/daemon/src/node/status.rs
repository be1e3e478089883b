//! The document of `holdfast status`. The leader supplies the cluster-wide fields, and the asked process adds its own.

pub mod causes;
pub(crate) mod clocks;
pub mod document;
pub(crate) mod encryption;
mod fullness;
mod reencoding;
pub(super) mod rotation;
pub(crate) mod sign_in;
pub(super) mod weak_codes;
pub(super) mod workers;

pub(super) use fullness::Fullness;
pub use holdfast_fs_node::osds::losses;
pub use workers::watch_backlogs;

use super::call::{Leader, internal_call};
use super::debt::Debt;
use super::health::conditions;
use super::{LocalNode, buckets, limits, quota};
use crate::api;
use crate::storage::{snapshots, store};
use document::{LogCopy, Metadata, Packs, RawSpace, Release, Session, Space, Status};
use holdfast_fs_node::{Background, Condition, Health, Named, To, Verdict, WorkerStatus};
use holdfast_meta_log::Mirror;
use holdfast_meta_server::{SessionStatus, Status as MetaStatus};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_client::{Impairment, Upkeep};
use holdfast_objstore_proto::shard::OsdSpace;
use holdfast_objstore_proto::{Code, OsdId};
use holdfast_objstore_repair::{Harm, Progress};
use serde_json::{Value, json};
use std::time::Duration;

/// Without an answer from the leader in this time, a node reports what it knows itself.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that takes longer to accept a connection is shown without its release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// A cluster with less data is probably a trial, and is not warned that it has no metadata backup.
const BACKUP_WARNING_BYTES: u64 = 1 << 30;

/// The released switches for tests that lose data.
const DANGEROUS_SWITCHES: [(&str, &str); 2] = [
    ("HOLDFAST_UNSAFE_SKIP_FLUSH", "with the value 1 nothing is flushed, and a power cut loses acknowledged data"),
    ("HOLDFAST_TEST_LIFECYCLE_DAY_SECONDS", "lifecycle rules delete objects early"),
];

/// The parts of the status that depend on the mode.
pub trait Reporter {
    /// What keeps the stored data from surviving the failures that its code promises.
    fn redundancy(&self, meta: &MetaStatus) -> Vec<Condition>;
    /// The nodes, the OSDs and the fault tolerance. `healthy` is this process's own health.
    fn topology<'a>(&'a self, meta: &'a MetaStatus, leading: Option<&'a Background>, healthy: bool) -> BoxFuture<'a, Status>;
    fn sites(&self) -> weak_codes::Sites;
    /// Empty on a member that does not lead.
    fn workers(&self) -> Vec<WorkerStatus>;
    /// The bad shards that this process has met on a local OSD.
    fn harm(&self, osd: OsdId) -> Harm;
    /// Lines for the user about the opened node.
    fn startup_report(&self, node: &LocalNode) -> Vec<String>;
}

pub fn health_of(conditions: &[Condition]) -> Health {
    let mut verdict = Verdict::default();
    verdict.add("", conditions.to_vec());
    verdict.health
}

/// The document without the fields of the process and its frontends.
pub async fn document(r: &LocalNode) -> Status {
    let meta = r.mode.metadata_status();
    let mut status = match from_leader(r).await {
        Some(mut status) => {
            let mut own = conditions(r, &meta);
            if let Some(member) = r.mode.member() {
                let home = r.storage.osds.layout().home().display().to_string();
                own = status.verdict.merge_replica(Named::new(member.node.id(), member.label()), home, own);
            }
            add_own_conditions(&mut status, r, &meta, own);
            status
        }
        None => cluster_wide(r).await,
    };

    encryption::add_own_warnings(&mut status, r).await;

    if let Some(member) = r.mode.member() {
        // The leader may be of a release that does not report the releases.
        let running: Vec<_> = status.nodes.iter().filter(|node| node.entry.state != "down").map(|node| node.entry.id).collect();
        let releases = member.node.releases(running, RELEASE_TIMEOUT).await;
        status.nodes.iter_mut().for_each(|node| node.release = releases.get(&node.entry.id).map(Release::of).unwrap_or_default());
    }

    sign_in::add_status(&mut status, r).await;
    status.workers.extend(workers::local(r, &meta));
    store::add_status(&mut status.more, &mut status.verdict, r.storage.store.as_ref()).await;
    crate::storage::cache::add_status(&mut status.more, &mut status.verdict, &r.mode.objects());

    status.etcd = r.storage.layout.backends.etcd.is_some().then(|| json!(meta.external));
    (status.node, status.space.capacity) = (r.storage.layout.member.map(|own| own.node), r.storage.layout.capacity);
    status.more["io_engine"] = r.io_engine.into();

    let copies: Value = meta.state_copies.iter().map(|(dir, whole)| json!({ "path": dir, "whole": whole })).collect();
    let rebuilt = r.storage.rebuilt.as_ref().map(snapshots::Rebuild::sentence);
    merge(&mut status.metadata.more, json!({ "copies": copies, "rebuilt": rebuilt }));
    (status.metadata.path, status.metadata.log) = (r.storage.osds.layout().meta_dir(), meta.mirrors.into_iter().map(log_copy).collect());
    status
}

pub fn merge(object: &mut Value, more: Value) {
    if let Value::Object(more) = more {
        more.into_iter().for_each(|(field, value)| object[field] = value);
    }
}

internal_call!(GetClusterStatus {} => json Status, Leader, for_follower);
async fn for_follower(_: GetClusterStatus, node: &LocalNode) -> api::Result<Status> {
    Ok(cluster_wide(node).await)
}

async fn from_leader(r: &LocalNode) -> Option<Status> {
    let member = r.mode.member().filter(|member| member.node.leader().is_none() && member.node.client().has_leader())?;
    let reply = tokio::time::timeout(LEADER_TIMEOUT, member.forward(To::Leader, GetClusterStatus {})).await.ok()?;
    reply.inspect_err(|e| tracing::debug!("the leader gave no status: {e}")).ok()
}

/// The cluster as this process sees it. Only a single process or the leader knows the state of background work.
pub async fn cluster_wide(r: &LocalNode) -> Status {
    let leading = r.mode.leading().ok();
    let meta = leading.as_ref().map_or_else(|| r.mode.metadata_status(), |leading| leading.service.status());
    let repair = leading.as_ref().map(|leading| &leading.repair);

    // Before the repair progress is read, so that "ok" is never paired with an earlier, unfinished repair.
    let mut own = conditions(r, &meta);
    own.extend(leading.as_deref().map(reencoding::conditions).unwrap_or_default());
    let mut status = r.mode.topology(&meta, leading.as_deref(), health_of(&own) == Health::Ok).await;

    super::compression::add_status(&mut status, r, leading.as_deref());
    add_space(&mut status, r, &meta, leading.as_deref());
    super::topology::add_status(&mut status, r, leading.as_deref());
    super::disks::add_status(&mut status, r);

    status.repair = repair.map_or(Progress { state: "unknown", ..Progress::default() }, |repair| repair.progress());
    (status.scrub, status.workers) = (repair.map(|repair| repair.scrub_status()).unwrap_or_default(), r.mode.workers());

    let debt = Debt::of(r, &meta);
    let debt = Debt { cleaning_bytes: debt.cleaning_bytes.max(status.osds.iter().map(|osd| osd.debt).sum()), ..debt };
    let reconciled = leading.as_ref().map(|leading| leading.swept());
    let (code, level) = (r.mode.code().to_string(), r.storage.layout.level.get().0);
    merge(&mut status.more, json!({ "debt": debt, "code": code, "format_level": level, "reconcile": reconciled.unwrap_or_default() }));

    (status.sessions, status.metadata) = (meta.sessions.iter().map(session).collect(), metadata(&meta));
    let mut buckets = buckets::describe_all(&meta, leading.as_ref().map(|leading| &*leading.service));

    if let Some(leading) = &leading {
        status.verdict.add("", leading.collector.as_ref().and_then(|collector| collector.warning()).map(Condition::StoreRefusesDeletes));
        add_impaired_disks(&mut status, leading);
        let single_copy = weak_codes::single_metadata_copy(r, &meta, &status);
        status.verdict.add("", super::classes::warnings(&leading.packs.objects, &meta).into_iter().chain(single_copy));
        super::protection::add_status(&mut status, leading.service.protection());
        let lacks_backup = status.backups.is_some_and(|backups| backups.count == 0) && r.storage.layout.backends.etcd.is_none();
        status.verdict.add("", (lacks_backup && meta.stats.bytes >= BACKUP_WARNING_BYTES).then_some(Condition::NoMetadataBackup()));
        status.more["usage"] = buckets.iter().map(api::Bucket::usage_entry).collect();
        encryption::add_status(&mut status, r, &leading.service).await;
        super::replicas::add_status(&mut status, &leading.service);
        super::webhooks::add_status(&mut status, &leading.service);
        status.verdict.add("", r.withheld_keys.conditions(&leading.service));
        rotation::add_status(&mut status, r, &leading.service);
        if let Some(member) = r.mode.member() {
            super::replicas::add_uncovered_buckets(&mut status, &leading.service, &member.map());
        }
        status.quotas = Some(quota::fullest(&leading.service));
        super::versions::add_status(&mut status, &leading.service);
        status.repack = leading.service.repack_status().map(super::repacking::describe).ok();
        status.jobs = leading.service.bucket_jobs().unwrap_or_default().iter().map(buckets::describe_job).collect();
    }

    status.verdict.add("", weak_codes::warn(&mut buckets, &*r.mode));
    status.more["buckets"] = buckets.into_iter().map(api::Bucket::status_entry).collect();
    add_own_conditions(&mut status, r, &meta, own);
    if let Some(member) = r.mode.member() {
        clocks::add_status(&mut status, member).await;
    }
    status
}

fn add_impaired_disks(status: &mut Status, leading: &Background) {
    for (id, impairment) in leading.packs.objects.impaired() {
        let Some(osd) = status.osds.iter().find(|osd| osd.id == id.to_string()) else { continue };
        let name = Named::new(id, format!("{id} in {}{}", osd.host.as_ref().map_or(String::new(), |host| format!("{host}:")), osd.path));
        let condition = match impairment {
            Impairment::Slow { times } => Condition::SlowDisk(name, times),
            Impairment::Defects => Condition::DefectiveDisk(name),
        };
        status.verdict.add("", [condition]);
    }
}

fn add_space(status: &mut Status, r: &LocalNode, meta: &MetaStatus, leading: Option<&Background>) {
    let sum = |part: fn(&RawSpace) -> u64| status.osds.iter().map(|osd| part(&osd.space)).sum::<u64>();
    let allocated = Some(sum(|space| space.allocated.unwrap_or(0)));
    let (live, saved) = (sum(|space| space.live), sum(|space| space.saved));
    let raw = RawSpace { total: sum(|space| space.total), used: sum(|space| space.used), live, allocated, saved };
    let codes: Vec<Code> = meta.buckets.iter().map(|(bucket, _)| bucket.code).collect();
    let metadata_full = leading.is_some_and(|leading| leading.service.tight());
    let (state, warnings) = fullness::judge(&r.mode.objects(), r.mode.code(), &codes, &status.osds, metadata_full);
    status.space = Space { raw, state, ..Space::usable(&r.mode.objects(), r.mode.code()) };
    status.verdict.add("", r.mode.member().and_then(|member| holdfast_fs_node::tokens_warning(&member.map())));
    // The census also knows the shards of the OSDs that are lost or still being filled.
    if let Some(census) = leading.and_then(|leading| leading.repair.census()).filter(|census| census.degraded > 0)
        && let Some(code) = r.mode.code().narrowed(status.osds.len())
    {
        let space = &mut status.space;
        let stored = OsdSpace { live, saved, ..OsdSpace::default() }.compressed(census.bytes.values().sum());
        space.usable_used = space.usable_used.max(stored / code.n() as u64 * u64::from(code.k));
        space.usable_total = space.usable_total.max(space.usable_used);
    }
    let outgrown = limits::stripes_warning(meta.stats.stripes, status.space.usable_free, status.space.usable_total);
    status
        .verdict
        .add("", warnings.into_iter().chain(r.mode.member().and_then(fullness::of_metadata)).chain(outgrown.map(Condition::LimitOutgrown)));
}

/// Adds `reasons` and the warnings about this process, on a node with the name of its host.
fn add_own_conditions(status: &mut Status, r: &LocalNode, meta: &MetaStatus, reasons: Vec<Condition>) {
    let mut own = [reasons, r.osds.stale()].concat();
    own.extend(crate::storage::service_record::conditions());
    // These stay after the shards have been repaired.
    for osd in r.storage.osds.list().into_iter().filter(|osd| osd.failure().is_none() && !osd.rebuilding()) {
        let (harm, name) = (r.mode.harm(osd.id), Named::new(osd.id, format!("{} in {}", osd.id, osd.path.display())));
        own.extend((harm.corrupt > 0).then(|| Condition::CorruptShards(name.clone(), harm.corrupt)));
        own.extend((harm.missing > 0).then(|| Condition::MissingShards(name.clone(), harm.missing)));
        own.extend((osd.mended() > 0).then(|| Condition::IdentityRestored(name, osd.mended())));
    }
    own.extend(meta.notes.iter().cloned().map(Condition::MetadataNotice).chain(limits::memory_warning(r).map(Condition::LimitOutgrown)));
    let stalled = meta.sessions.iter().filter(|session| session.awaits_space);
    own.extend(stalled.map(|session| Condition::WritesAwaitSpace(format!("{} ({})", session.id, session.client))));
    own.extend(meta.sessions.iter().filter_map(missing_osds));
    own.extend(holdfast_objstore_host::open_files::warning().map(Condition::LimitOutgrown));
    let is_set = |(variable, _): &(&str, &str)| std::env::var_os(variable).is_some();
    own.extend(DANGEROUS_SWITCHES.into_iter().filter(is_set).map(|(variable, effect)| Condition::TestSwitch(variable, effect)));
    status.verdict.add_of_host(r.mode.member().map(|member| member.host.as_str()), own);
}

fn missing_osds(session: &SessionStatus) -> Option<Condition> {
    const NAMED_MAX: usize = 12;

    let mut osds = Vec::from_iter(session.missing_osds.iter().take(NAMED_MAX).map(ToString::to_string));
    osds.extend(session.missing_osds.len().checked_sub(NAMED_MAX + 1).map(|rest| format!("and {} more", rest + 1)));
    (!osds.is_empty()).then(|| Condition::MountMissesOsds(format!("{} ({})", session.id, session.client), osds.join(", ")))
}

fn session(session: &SessionStatus) -> Session {
    let SessionStatus { id, epoch, client, caching, grants, open, caller, is_lingering, .. } = session.clone();
    let (address, release) = caller.map(|caller| (caller.address.clone(), Release::of(&caller.release))).unwrap_or_default();
    Session { id: id.to_string(), client, epoch: epoch.0, caching, grants, open, lingering: is_lingering, address, release }
}

fn log_copy(Mirror { dir, role, lag_records, lag_bytes, why }: Mirror) -> LogCopy {
    LogCopy { path: dir, role: role.into(), lag_records, lag_bytes, why }
}

fn metadata(meta: &MetaStatus) -> Metadata {
    let s = &meta.stats;
    let more = json!({
        "staged": s.staged, "held_log_bytes": meta.held_bytes, "packs": s.packs, "pack_bytes": s.pack_bytes,
        "packed": s.packed, "packed_bytes": s.packed_bytes, "sparse_packs": s.sparse, "dead_in_stripes": s.dead,
        "repack_stripes": s.misfits,
    });
    let packs = Packs {
        staged_bytes: s.staged_bytes,
        dead_bytes: s.pack_bytes.saturating_sub(s.packed_bytes),
        small_stripes: s.small_copies(),
        more,
    };
    let more = json!({
        "inodes": s.inodes, "stripes": s.stripes, "orphans_queued": meta.orphans_queued, "checkpoints": meta.checkpoints,
        "recalls": meta.recalls, "evictions": meta.evictions, "snapshot": meta.snapshot.as_ref().map(snapshots::shown),
    });
    Metadata { applied: meta.applied, missing: meta.missing, packs, more, ..Metadata::default() }
}
