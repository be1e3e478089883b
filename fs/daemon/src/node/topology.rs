//! The calls that set zones and device classes, and their part of the status.

use super::LocalNode;
use super::call::{Leader, Need, call, internal_call};
use super::member::Member;
use super::osds::osd_id;
use super::status::document::{Osd, Status};
use crate::api::{self, Kind, Result};
use holdfast_fs_node::{Background, Condition, To};
use holdfast_objstore_client::{Cluster, Upkeep};
use holdfast_objstore_proto::cluster::NodeId;
use holdfast_objstore_proto::meta::Bucket;
use holdfast_objstore_proto::topology::{DeviceClass, TopologyChange};
use holdfast_objstore_proto::{BucketId, Code};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const ZONE_RETRY: Duration = Duration::from_secs(1);
/// The value of `--zone` that takes a host out of its zone.
const NO_ZONE: &str = "none";

/// `none` is the word that removes the class.
pub(super) fn class(text: &str, none: &str) -> Result<Option<DeviceClass>> {
    if text.trim().eq_ignore_ascii_case(none) {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|why| Kind::Invalid.because(format!("{why}; {none} removes the setting")))
}

async fn leading(node: &LocalNode) -> Result<Arc<Background>> {
    let leading = node.mode.leading()?;
    leading.service.confirm().await?;
    Ok(leading)
}

async fn leading_with_osds(node: &LocalNode) -> Result<Arc<Background>> {
    if node.storage.store.is_some() {
        return Err("this cluster keeps its data on an S3 store, so it has no device classes".into());
    }
    leading(node).await
}

/// On its own task, so that the steps after the commit run even if the caller disconnects.
pub(super) async fn commit(node: &LocalNode, leading: Arc<Background>, change: TopologyChange) -> Result<()> {
    let leader = node.mode.member().and_then(|member| member.node.leader());
    let committed = node.data.spawn(async move {
        match leader {
            Some(leader) => leader.change_topology(change).await.map_err(api::Error::from),
            None => leading.change_topology(change).await.map_err(api::Error::from),
        }
    });
    committed.await?
}

call!(api::SetOsdClassRequest, Leader, set_osd_class, |r| {
    class(&r.device_class, "auto")?;
    Need::Full.setting(format!("set the class of osd.{} to {:?}", r.osd, r.device_class))
});
async fn set_osd_class(r: api::SetOsdClassRequest, node: &LocalNode) -> Result<api::Outcome> {
    let (leading, osd, class) = (leading_with_osds(node).await?, osd_id(r.osd)?, class(&r.device_class, "auto")?);
    if !leading.packs.objects.standing().iter().any(|known| known.osd == osd) {
        return Err(Kind::NotFound.because(format!("there is no {osd}; see `holdfast disk list`")));
    }
    commit(node, leading, TopologyChange::OsdClass(osd, class)).await?;
    Ok(api::Outcome {
        message: class.map_or(format!("{osd} has the class that its node detects"), |class| format!("{osd} has the class {class}")),
    })
}

call!(api::SetBucketClassRequest, Leader, set_bucket_class, |r| {
    class(&r.device_class, "any")?;
    Need::Full.setting(format!("set the class of the bucket {:?} to {:?}", r.name, r.device_class))
});
async fn set_bucket_class(r: api::SetBucketClassRequest, node: &LocalNode) -> Result<api::SetBucketClassReply> {
    let (leading, name, class) = (leading_with_osds(node).await?, r.name, class(&r.device_class, "any")?);
    let bucket = find_bucket(&leading, &name)?;
    let (objects, code) = (leading.packs.objects.clone(), bucket.code);
    if let Some(class) = class.filter(|class| objects.topology().fast_buckets.get(&bucket.id) == Some(class)) {
        return Err(format!("{class} is the fast class of the bucket {name}; add --fast-class none").into());
    }
    let [before, after] = [objects.topology().buckets.get(&bucket.id).copied(), class].map(|class| objects.outlook(code, class, &|_| true));

    if let Some(class) = class.filter(|_| after.shards_outside_class > 0) {
        let (needed, most) = (code.n(), code.m);
        let count = objects.standing().iter().filter(|osd| !osd.leaving && objects.osd_class(osd.osd) == Some(class)).count();
        let why = if count < needed {
            format!("the code {code} needs {needed} OSDs, and {count} have the class {class}")
        } else {
            format!("the OSDs of the class {class} would put more than {most} shards of the code {code} into one zone, host or disk")
        };
        return Err(format!("{why}; give the bucket a smaller code, or see `holdfast disk list` and `holdfast disk set`").into());
    }

    let (old, new) = (before.survives, after.survives);
    let zones = (!objects.topology().zones.is_empty()).then_some(("zones", old.zones, new.zones));
    let weaker =
        zones.into_iter().chain([("hosts", old.hosts, new.hosts), ("disks", old.disks, new.disks)]).filter(|(_, old, new)| new < old);
    let risks = Vec::from_iter(weaker.map(super::setting::weakening));
    if !r.confirmed && !risks.is_empty() {
        return Ok(api::SetBucketClassReply { risks, message: String::new() });
    }

    let mut message = match class {
        Some(class) => format!("the bucket {name} has the class {class}; its data moves in the background (see holdfast status)"),
        None => format!("the bucket {name} uses OSDs of any class"),
    };
    if leading.service.is_clone(bucket.id)? {
        message += "\nthe bucket is a clone: data that it shares with its source keeps the source's class while the source exists";
    }
    commit(node, leading, TopologyChange::BucketClass(bucket.id, class)).await?;
    Ok(api::SetBucketClassReply { risks: Vec::new(), message })
}

fn find_bucket(leading: &Background, name: &str) -> Result<Bucket> {
    // Names with a leading dot are the cluster's own buckets.
    let found = leading.service.all_buckets()?.into_iter().find(|found| found.name == name && !name.starts_with('.'));
    found.ok_or_else(|| Kind::NotFound.because(format!("there is no bucket {name}")))
}

call!(api::SetBucketFastClassRequest, Leader, set_bucket_fast_class, |r| {
    fast_class(&r.device_class)?;
    Need::Full.setting(format!("set the fast class of the bucket {:?} to {:?}", r.name, r.device_class))
});
async fn set_bucket_fast_class(r: api::SetBucketFastClassRequest, node: &LocalNode) -> Result<api::Outcome> {
    let (leading, name, fast) = (leading_with_osds(node).await?, r.name, fast_class(&r.device_class)?);
    let bucket = find_bucket(&leading, &name)?;

    if let Some(why) = fast.and_then(|fast| flash_obstacle(&leading.packs.objects, bucket.id, bucket.code, fast)) {
        return Err(format!("{why}; see `holdfast disk list` and `holdfast disk set`").into());
    }

    commit(node, leading, TopologyChange::BucketFastClass(bucket.id, fast)).await?;
    let message = match fast {
        Some(fast) => format!("the short writes of the bucket {name} go to OSDs of the class {fast}"),
        None => format!("the bucket {name} has no fast class"),
    };
    Ok(api::Outcome { message })
}

fn fast_class(text: &str) -> Result<Option<DeviceClass>> {
    let class = class(text, "none").ok().filter(|class| *class != Some(DeviceClass::Hdd));
    class.ok_or_else(|| Kind::Invalid.because("a fast class is ssd or nvme; none removes the setting"))
}

/// Why the class `fast` cannot take the short writes of a bucket with this code.
fn flash_obstacle(objects: &Cluster, bucket: BucketId, code: Code, fast: DeviceClass) -> Option<String> {
    let class = objects.topology().buckets.get(&bucket).copied();
    super::classes::flash_obstacle(&objects.class_layout(), code, class, fast)
}

/// What a change of a bucket's code would do to its zone tolerance and its classes.
pub(super) fn risks_of_code(objects: &Cluster, bucket: BucketId, before: Code, after: Code) -> Vec<String> {
    let (topology, mut risks) = (objects.topology(), Vec::new());
    let class = topology.buckets.get(&bucket).copied();
    let [old, new] = [before, after].map(|code| objects.outlook(code, class, &|_| true));
    if !topology.zones.is_empty() && new.survives.zones < old.survives.zones {
        risks.push(super::setting::weakening(("zones", old.survives.zones, new.survives.zones)));
    }
    if let Some(class) = class.filter(|_| new.shards_outside_class > 0) {
        risks.push(format!("{} shards of each stripe would lie outside the class {class}", new.shards_outside_class));
    }
    if let Some(why) = topology.fast_buckets.get(&bucket).and_then(|fast| flash_obstacle(objects, bucket, after, *fast)) {
        risks.push(format!("short writes would not use the fast class: {why}"));
    }
    risks
}

internal_call!(SetZone { node: NodeId, zone: Option<String> } => protobuf api::Done, Leader, set_zone);
async fn set_zone(r: SetZone, node: &LocalNode) -> Result<api::Done> {
    let (leading, map) = (leading(node).await?, node.member()?.map());
    let entry = map.nodes.get(&r.node).ok_or_else(|| Kind::NotFound.because(format!("there is no {}", r.node)))?;
    if leading.packs.objects.topology().zones.get(&entry.host_id) != r.zone.as_ref() {
        tracing::info!("the zone of the host {} is now {}", entry.host, r.zone.as_deref().unwrap_or(NO_ZONE));
        commit(node, leading, TopologyChange::Zone(entry.host_id, r.zone)).await?;
    }
    Ok(api::Done {})
}

/// Returns once the cluster has the `--zone` of this node.
pub(crate) async fn announce_zone(member: &Member) {
    let Some(zone) = &member.zone else { return };
    loop {
        let request = SetZone { node: member.node.id(), zone: Some(zone.clone()).filter(|zone| zone != NO_ZONE) };
        match member.forward(To::Leader, request).await {
            Ok(_) => return,
            Err(error) => tracing::debug!("the zone is not stored yet: {error}"),
        }
        tokio::time::sleep(ZONE_RETRY).await;
    }
}

pub(super) fn add_status(status: &mut Status, node: &LocalNode, leading: Option<&Background>) {
    let objects = leading.map_or_else(|| node.mode.objects(), |leading| leading.packs.objects.clone());
    let topology = objects.topology();
    if let Some(map) = node.mode.member().map(Member::map) {
        for shown in &mut status.nodes {
            shown.zone = map.nodes.get(&shown.entry.id).and_then(|entry| topology.zones.get(&entry.host_id)).cloned();
        }
    }
    for shown in &mut status.osds {
        let id = shown.id.trim_start_matches("osd.").parse().ok().and_then(|id| osd_id(id).ok());
        shown.device_class = id.and_then(|id| objects.osd_class(id)).map(|class| class.to_string());
    }
    let classes = BTreeSet::from_iter(status.osds.iter().filter_map(|osd| osd.device_class.as_deref()));
    if classes.len() > 1 {
        status.more["classes"] = classes.into_iter().map(|class| describe_class(class, &status.osds)).collect();
    }
    if let Some(leading) = leading.filter(|_| !topology.buckets.is_empty()) {
        let outside = leading.repair.census().filter(|census| census.topology == topology.version).map(|census| census.outside_class);
        status.more["stripes_outside_class"] = outside.into();
        status.verdict.add("", outside.filter(|count| *count > 0).map(Condition::StripesOutsideClass));
    }
}

/// Raw bytes, with parity and copies.
fn describe_class(class: &str, all: &[Osd]) -> Value {
    let osds = || all.iter().filter(|osd| osd.device_class.as_deref() == Some(class));
    let sum = |bytes: fn(&Osd) -> u64| osds().map(bytes).sum::<u64>();
    json!({ "class": class, "osds": osds().count(), "live": sum(|osd| osd.space.live), "free": sum(|osd| osd.free) })
}
