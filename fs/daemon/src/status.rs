//! The JSON document of `holdfast status`. The leader supplies the cluster-wide fields, and the asked process adds its own.

mod fullness;
mod weak_codes;

use crate::data::{Mode, Running};
use crate::debt::Debt;
use crate::health::health;
use crate::member::forward::Request;
use crate::mount::Mount;
use crate::osds::OsdState;
use crate::{etcd, mirrors, snapshots, store};
use holdfast_fs_node::{Node, To};
use holdfast_meta_server::Status;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_client::{Objects, Site, tolerance};
use holdfast_objstore_host::device;
use holdfast_objstore_proto::cluster::NodeId;
use holdfast_objstore_proto::meta::Shape;
use holdfast_objstore_proto::shard::OsdSpace;
use holdfast_objstore_proto::{Code, DeviceId, OsdId};
use holdfast_objstore_repair::{Progress, Repair};
use holdfast_objstore_rpc::Release;
use serde_json::{Value, json};
use std::time::Duration;

/// Without an answer from the leader in this time, a node reports what it knows itself.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that takes longer to accept a connection is shown without its release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const HEALTH_ORDER: [&str; 3] = ["ok", "degraded", "failed"];

pub async fn document(r: &Running) -> Value {
    let meta = r.metadata_status();
    let mut document = match from_leader(r).await {
        Some(mut document) => {
            add_local_health(&mut document, r, &meta, health(r, &meta));
            document
        }
        None => cluster_wide(r).await,
    };
    if let Some(member) = r.member() {
        add_node_releases(&mut document, &member.node).await;
    }
    store::add_status(&mut document, r.store.as_ref()).await;
    etcd::add_status(&mut document, &r.layout, &meta);
    let mounts: Vec<_> = r.mounts().into_iter().filter(|mount| mount.vfs.is_mounted()).collect();
    merge(&mut document, process(r.layout.cluster, r.shares.memory, &mounts));
    let address = r.s3.get();
    merge(&mut document, json!({ "address": address, "node": r.layout.member.map(|own| own.node), "io_engine": r.io_engine }));
    merge(&mut document["space"], json!({ "capacity": r.layout.capacity }));
    let copies: Value = meta.state_copies.iter().map(|(dir, whole)| json!({ "path": dir, "whole": whole })).collect();
    let local = json!({ "log": mirrors::shown(&meta.mirrors), "path": r.osds.layout().meta_dir(), "copies": copies, "rebuilt": r.rebuilt });
    merge(&mut document["metadata"], local);
    for bucket in document["buckets"].as_array_mut().into_iter().flatten() {
        let point = mounts.iter().find(|mount| bucket["name"] == mount.bucket).map(|mount| mount.point.display().to_string());
        merge(bucket, json!({ "mount": point }));
    }
    document
}

/// The fields that every process has, including `holdfast mount`.
pub fn process(cluster: u128, memory: u64, mounts: &[Mount]) -> Value {
    json!({
        "cluster": format!("{cluster:032x}"),
        "version": env!("CARGO_PKG_VERSION"),
        "release": Release::current().name,
        "newest_format_level": FormatLevel::NEWEST.0,
        "pid": std::process::id(),
        "memory_bytes": memory,
        "mounts": mounts.iter().map(|mount| mount.point.display().to_string()).collect::<Vec<_>>(),
        "mount": mounts.first().map(Mount::status),
        "dropped_writes": mounts.iter().filter_map(Mount::dropped_writes).collect::<Value>(),
        "codec_kernel": holdfast_objstore_ec::kernel_name(),
    })
}

/// The asked node finds them out itself, because the leader may be of a release that does not.
async fn add_node_releases(document: &mut Value, own: &Node) {
    let Some(nodes) = document["nodes"].as_array_mut() else { return };
    let id = |node: &Value| node["id"].as_u64().map(NodeId);
    let running: Vec<NodeId> = nodes.iter().filter(|node| node["state"] != "down").filter_map(id).collect();
    let releases = own.releases(running, RELEASE_TIMEOUT).await;
    for node in nodes {
        let release = id(node).and_then(|id| releases.get(&id));
        merge(node, release_fields(release));
    }
}

fn release_fields(release: Option<&Release>) -> Value {
    json!({ "release": release.map(|release| &release.name), "protocol": release.map(|release| release.newest_protocol) })
}

pub fn merge(object: &mut Value, more: Value) {
    if let (Value::Object(object), Value::Object(more)) = (object, more) {
        object.extend(more);
    }
}

/// 0 is ok, 1 degraded and 2 failed.
pub fn severity(health: &Value) -> usize {
    HEALTH_ORDER.iter().position(|name| health == name).unwrap_or(2)
}

async fn from_leader(r: &Running) -> Option<Value> {
    let member = r.member().filter(|member| member.node.leader().is_none() && member.node.client().has_leader())?;
    let (document, _) = tokio::time::timeout(LEADER_TIMEOUT, member.forward(To::Leader, &Request::Status)).await.ok()?.ok()?;
    document.is_object().then_some(document)
}

/// The cluster as this process sees it. Only a single process or the leader knows the state of background work.
pub async fn cluster_wide(r: &Running) -> Value {
    let leading = r.leading().ok();
    let meta = leading.as_ref().map_or_else(|| r.metadata_status(), |leading| leading.service.status());
    let repair = leading.as_ref().map(|leading| &leading.repair);
    // Before the repair progress is read, so that "ok" is never paired with an earlier, unfinished repair.
    let own_health = health(r, &meta);
    let mut document = match &r.mode {
        Mode::Single(single) => local_osds(r, &single.repair, &meta, own_health.0 == "ok"),
        Mode::Member(member) => {
            let status = member.node.status().await;
            let (mut document, term) = (json!(status), leading.as_ref().map(|leading| leading.service.term()));
            let settings = json!({ "code": r.code().to_string(), "rebuild_after_ms": member.map().rebuild_after_ms });
            merge(&mut document, json!({ "notes": [], "settings": settings, "term": term, "rebalance": repair.map(|r| r.rebalance()) }));
            document
        }
    };
    let sum = |field: &str| document["osds"].as_array().into_iter().flatten().filter_map(|osd| osd[field].as_u64()).sum::<u64>();
    let usable = r.objects.space(r.code());
    let codes: Vec<Code> = meta.buckets.iter().map(|(bucket, _)| bucket.code).collect();
    let metadata_full = leading.as_ref().is_some_and(|leading| leading.service.tight());
    let (full, mut warnings) = fullness::judge(&r.objects, r.code(), &codes, &document["osds"], metadata_full);
    warnings.extend(r.member().and_then(fullness::of_metadata));
    let debt = Debt::of(r, &meta);
    let debt = Debt { cleaning_bytes: debt.cleaning_bytes.max(sum("debt")), ..debt };
    let reconciled =
        leading.as_ref().map(|l| l.collector.as_ref().map_or_else(|| l.reconciler.progress(), |collector| collector.progress()));
    warnings.extend(leading.as_ref().and_then(|leading| leading.collector.as_ref()?.warning()));
    let fields = json!({
        "warnings": warnings,
        "debt": debt,
        "code": r.code().to_string(),
        "format_level": r.layout.level.get().0,
        "space": { "total": sum("total"), "used": sum("used"), "live": sum("live"), "allocated": sum("allocated"),
                   "usable_total": usable.total, "usable_used": usable.used, "usable_free": usable.free, "state": full },
        "repair": repair.map_or(Progress { state: "unknown", ..Progress::default() }, |repair| repair.progress()),
        "scrub": repair.map(|repair| repair.scrub_status()).unwrap_or_default(),
        "reconcile": reconciled.unwrap_or_default(),
    });
    merge(&mut document, fields);
    merge(&mut document, namespace(&meta));
    weak_codes::add_warnings(&mut document, r, &meta.buckets);
    add_local_health(&mut document, r, &meta, own_health);
    if let Some(member) = r.member() {
        crate::clocks::add_status(&mut document, member).await;
    }
    document
}

fn add_local_health(document: &mut Value, r: &Running, meta: &Status, (health, reasons): (&str, Vec<String>)) {
    document["health"] = HEALTH_ORDER[severity(&document["health"]).max(severity(&health.into()))].into();
    let prefix = r.member().map_or(String::new(), |member| format!("{}: ", member.host));
    for (field, lines) in [("reasons", reasons), ("warnings", [r.stale(), r.harmed(), meta.notes.clone()].concat())] {
        if let Some(list) = document[field].as_array_mut() {
            list.extend(lines.iter().map(|line| Value::from(format!("{prefix}{line}"))));
        }
    }
}

/// The OSDs of a single process.
fn local_osds(r: &Running, repair: &Repair, meta: &Status, healthy: bool) -> Value {
    let all = r.osds.list();
    let taking: Vec<(OsdId, DeviceId)> =
        all.iter().filter(|o| o.failure().is_none() && !o.leaving()).filter_map(|o| Some((o.id, o.device()?))).collect();
    let codes: Vec<Code> = meta.buckets.iter().filter(|(_, used)| *used).map(|(b, _)| b.code).chain([r.layout.code]).collect();
    let settled = repair.progress().settled();
    let osds: Value = all.iter().map(|osd| local_osd(r, repair, osd, settled)).collect();
    let sites: Vec<Site> = taking.iter().map(|&(_, device)| Site { host: Default::default(), device }).collect();
    // The layout says nothing about stripes that lack shards.
    let data = codes.iter().map(|code| tolerance(*code, &sites).disks).min().filter(|_| healthy).unwrap_or(0);
    let metadata = if meta.snapshot.is_some() { mirrors::disk_tolerance(&meta.mirrors, r.layout.code.m) } else { 0 };
    json!({ "health": "ok", "reasons": [], "nodes": [], "osds": osds, "notes": device::notes(&taking, &codes),
            "tolerance": { "data": { "hosts": 0, "disks": data }, "metadata": { "hosts": 0, "disks": metadata } } })
}

fn local_osd(r: &Running, repair: &Repair, o: &OsdState, settled: bool) -> Value {
    // What is at its place now may be another's.
    let s = if o.failure().is_none() { o.space() } else { OsdSpace::default() };
    let (state, why) = match (o.failure(), r.damage(o)) {
        (Some(why), _) => (if o.was_open() { "failed" } else { "lost" }, Some(why)),
        (None, Some(what)) => (if o.rebuilding() { "rebuilding" } else { "damaged" }, Some(what)),
        (None, None) if o.draining() && settled => ("drained", Some("no stripe needs it: it may be removed".to_string())),
        (None, None) if o.draining() => ("draining", Some("its shards are being moved to the others".to_string())),
        (None, None) => match o.slow() {
            Some(took) => ("slow", Some(format!("a call has taken {} s and is not answered", took.as_secs()))),
            None => ("up", None),
        },
    };
    let harm = repair.harm(o.id);
    json!({ "id": o.id.to_string(), "path": o.path, "state": state, "why": why, "used": s.used, "live": s.live, "free": s.free,
            "total": s.total, "debt": s.debt, "allocated": o.allocated_bytes(), "domain": o.device().map(|d| d.0),
            "corrupt_met": harm.corrupt, "missing_met": harm.missing })
}

fn namespace(meta: &Status) -> Value {
    let sessions = meta.sessions.iter().map(|s| {
        let mut session =
            json!({ "id": s.id.to_string(), "client": s.client, "epoch": s.epoch.0, "caching": s.caching, "grants": s.grants, "open": s.open });
        merge(&mut session, release_fields(s.caller.as_ref().map(|caller| &caller.release)));
        merge(&mut session, json!({ "address": s.caller.as_ref().and_then(|caller| caller.address.as_ref()) }));
        session
    });
    let buckets = meta.buckets.iter().map(|(b, used)| {
        let shape = if b.shape == Shape::Tree { "tree" } else { "flat" };
        json!({ "name": String::from_utf8_lossy(&b.name), "code": b.code.to_string(), "shape": shape, "empty": !used })
    });
    json!({
        "sessions": sessions.collect::<Value>(),
        "buckets": buckets.collect::<Value>(),
        "metadata": { "applied": meta.applied, "inodes": meta.stats.inodes, "stripes": meta.stats.stripes, "missing": meta.missing,
                      "orphans_queued": meta.orphans_queued, "packs": packs(meta), "checkpoints": meta.checkpoints,
                      "recalls": meta.recalls, "evictions": meta.evictions, "snapshot": meta.snapshot.as_ref().map(snapshots::shown) },
    })
}

/// Small writes that wait in the log and in memory, packs, and what is still to be packed or packed anew.
fn packs(meta: &Status) -> Value {
    let s = &meta.stats;
    json!({
        "staged": s.staged, "staged_bytes": s.staged_bytes, "held_log_bytes": meta.held_bytes,
        "packs": s.packs, "pack_bytes": s.pack_bytes, "packed": s.packed, "packed_bytes": s.packed_bytes,
        "dead_bytes": s.pack_bytes.saturating_sub(s.packed_bytes), "sparse_packs": s.sparse, "dead_in_stripes": s.dead, "small_stripes": s.small,
    })
}
