//! The metrics of a process in the OpenMetrics text format.

use crate::api::Bucket;
use crate::node::debt::Debt;
use crate::node::{LocalNode, Status, quota};
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

pub fn text(r: &LocalNode, status: &Status) -> String {
    let mut current = gauges(r, status);
    quota::register_metrics(&mut current, Bucket::all_in(&status.more), status.quotas.as_deref().unwrap_or_default());
    crate::node::replicas::register_metrics(&mut current, &status.replicas);
    crate::node::webhooks::register_metrics(&mut current, status);
    if let Ok(leading) = r.mode.leading() {
        leading.repair.measure();
        leading.repair.metrics().register(&mut current);
    }
    // OSDs come and go, and nothing can be removed from a registry.
    let osds: Vec<Registry> = r.storage.osds.list().iter().map(|osd| osd.metrics()).collect();
    encode([&*r.registry.lock(), &current].into_iter().chain(&osds))
}

/// `registry` has the prefix `holdfast`.
pub fn register_release(registry: &mut Registry) {
    registry.register(
        "build",
        "The release that this process runs",
        Info::new(vec![("release", holdfast_objstore_rpc::Version::current().number)]),
    );
}

/// The headline figures of a status document, and this process's own backlog.
fn gauges(r: &LocalNode, status: &Status) -> Registry {
    let mut registry = Registry::with_prefix("holdfast");
    let mut register =
        |name: &str, help: &str, value: u64| registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));

    register("health", "0: ok, 1: degraded, 2: failed; status says why", status.verdict.health as u64);
    register("space_usable_bytes", "Capacity for data, in the cluster's code", status.space.usable_total);
    register("space_usable_free_bytes", "Free space for data, in the cluster's code", status.space.usable_free);
    register("space_live_bytes", "Bytes that the live shards take on all OSDs, with parity and after compression", status.space.raw.live);
    register("space_saved_bytes", "Bytes that compression saves on all OSDs", status.space.raw.saved);

    let overdue = status.snapshots.unwrap_or_default().overdue_schedules;
    register("snapshot_schedules_overdue", "Snapshot schedules whose last snapshot has failed or is late; 0 on followers", overdue);
    let held = r.mode.leading().ok().and_then(|leading| leading.service.protection().newest_backup);
    let backed_up = r.images.backed_up_s.load(Ordering::Relaxed).max(held.map_or(0, |hold| hold.created.unsigned_abs() / 1_000_000_000));
    let help = "The newest metadata backup that this process served or, on the leader, that the cluster holds; otherwise 0";
    register("meta_backup_timestamp_seconds", help, backed_up);

    let meta = r.mode.metadata_status();
    let (debt, dead_in_packs) = (Debt::of(r, &meta), meta.stats.pack_bytes.saturating_sub(meta.stats.packed_bytes));
    register("debt_cleaning_bytes", "Bytes that cleaning must move on all OSDs to free enough space", debt.cleaning_bytes);
    register("debt_worn_bytes", "Dead bytes in partly overwritten stripes", debt.worn_bytes);
    register("debt_deleting", "Unreachable stripes and inodes that await deletion", debt.deleting);
    register("debt_compaction_chunks", "Chunks that compaction has yet to examine or rewrite", debt.compaction_chunks);
    register("debt_packs_dead_bytes", "Bytes that are dead in packs of small files", dead_in_packs);
    register("debt_small_stripes", "Small stripes that will be gathered into packs", meta.stats.small_copies());
    register("debt_repack_stripes", "Other stripes that are listed for repacking", meta.stats.misfits);

    if status.node.is_some() {
        let count = |is: fn(&holdfast_fs_node::NodeStatus) -> bool| status.nodes.iter().filter(|node| is(&node.entry)).count() as u64;
        register("cluster_has_leader", "Whether this node reaches a leader", status.leader.is_some().into());
        register("cluster_is_leader", "Whether this node leads", (status.leader == status.node).into());
        register("cluster_nodes", "Members of the cluster", status.nodes.len() as u64);
        register("cluster_nodes_down", "Members that send no heartbeats", count(|node| node.state == "down"));
        register("cluster_voters", "Members that vote on metadata changes", count(|node| node.voter));
        register("cluster_voters_up", "Voters that send heartbeats", count(|node| node.voter && node.state != "down"));

        let zones = status.zone_tolerance.unwrap_or_default();
        register("cluster_zone_tolerance_data", "Further zones that the data can lose; 0 without zones", zones.data.into());
        register("cluster_zone_tolerance_metadata", "Further zones that the metadata can lose; 0 without zones", zones.metadata.into());

        let offsets = status.nodes.iter().filter_map(|node| node.clock_offset_ms);
        let skew_ms = offsets.clone().max().zip(offsets.min()).map_or(0, |(ahead, behind)| ahead.saturating_sub(behind));
        let help = "The largest difference between the clocks of two nodes";
        registry.register("cluster_clock_skew_seconds", help, ConstGauge::new(skew_ms as f64 / 1000.0));
    }
    registry
}

/// Encodes registries as one document. The format allows each family only once, so the families of the OSDs are merged.
pub fn encode<'a>(registries: impl IntoIterator<Item = &'a Registry>) -> String {
    let mut text = String::from("\n");
    if let Err(e) = registries.into_iter().try_for_each(|registry| encode_registry(&mut text, registry)) {
        return format!("# metrics could not be written: {e}\n");
    }
    let mut families: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for family in text.split("\n# HELP ").skip(1) {
        let samples = family.lines().skip(1).filter(|line| !line.starts_with('#'));
        let name = family.split(' ').next().unwrap_or_default();
        families.entry(name).and_modify(|lines| lines.extend(samples)).or_insert_with(|| family.lines().collect());
    }
    families.values().map(|lines| format!("# HELP {}\n", lines.join("\n"))).chain(["# EOF\n".into()]).collect()
}
