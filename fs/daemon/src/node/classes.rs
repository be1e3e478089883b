//! Finds the buckets that the OSDs cannot give their class or their fast class: for `status`, and before a command changes the OSDs.

use super::LocalNode;
use super::call::{Leader, Need, call};
use super::osds::osd_id;
use super::status::weak_codes::subject;
use crate::api::{self, Result};
use holdfast_fs_node::Condition;
use holdfast_meta_server::Status;
use holdfast_objstore_client::{ClassLayout, Cluster, FlashObstacle, OsdChange, Upkeep};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::NodeId;
use holdfast_objstore_proto::meta::Bucket;
use holdfast_objstore_proto::topology::{DeviceClass, Topology};
use std::collections::BTreeMap;

/// What decides where the data of a bucket goes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Wish {
    code: Code,
    class: Option<DeviceClass>,
    fast: Option<DeviceClass>,
}

impl Wish {
    fn of(bucket: &Bucket, topology: &Topology) -> Wish {
        let [class, fast] = [&topology.buckets, &topology.fast_buckets].map(|of| of.get(&bucket.id).copied());
        Wish { code: bucket.code, class, fast }
    }

    /// Without one, it is no fault that a wide code uses all OSDs.
    fn has_class(self) -> bool {
        self.class.or(self.fast).is_some()
    }

    /// Where short writes and full stripes go against the wish, if they do.
    fn faults(self, layout: &ClassLayout) -> [Option<String>; 2] {
        let Wish { code, class, fast } = self;
        let short = fast
            .and_then(|fast| flash_obstacle(layout, code, class, fast))
            .map(|why| format!("short writes miss the fast class, because {why}"));
        let full = match class {
            Some(class) => (!layout.holds(code, class))
                .then(|| format!("data goes to other classes too, because {class} has too few OSDs for the code {code}")),
            None => layout
                .needs_flash(code)
                .then(|| format!("bulk data goes to flash too, because the other OSDs are too few for the code {code}")),
        };
        [short, full]
    }
}

/// The names of the buckets by their wishes. It is empty in a cluster without classes.
fn wishes(objects: &Cluster, meta: &Status) -> BTreeMap<Wish, Vec<String>> {
    let (topology, mut wishes) = (objects.topology(), BTreeMap::<_, Vec<_>>::new());
    if !topology.buckets.is_empty() || !topology.fast_buckets.is_empty() {
        for (bucket, _) in &meta.buckets {
            wishes.entry(Wish::of(bucket, &topology)).or_default().push(String::from_utf8_lossy(&bucket.name).into());
        }
    }
    wishes
}

pub(super) fn warnings(objects: &Cluster, meta: &Status) -> Vec<Condition> {
    let (layout, mut found) = (objects.class_layout(), Vec::new());
    for (wish, names) in wishes(objects, meta).into_iter().filter(|(wish, _)| wish.has_class()) {
        found.extend(wish.faults(&layout).into_iter().flatten().map(|why| Condition::ClassNotMet(subject(&names), why)));
    }
    found
}

/// The same for one bucket.
pub(super) fn warning(objects: &Cluster, bucket: &Bucket) -> Option<String> {
    let wish = Some(Wish::of(bucket, &objects.topology())).filter(|wish| wish.has_class())?;
    wish.faults(&objects.class_layout()).into_iter().flatten().reduce(|short, full| format!("{short}; {full}"))
}

call!(api::ListClassRisksRequest, Leader, list_risks, |_| Need::ReadCluster.reading());
async fn list_risks(r: api::ListClassRisksRequest, node: &LocalNode) -> Result<api::ListClassRisksReply> {
    let leading = node.mode.leading()?;
    let objects = &leading.packs.objects;
    let mut osds = r.osds.into_iter().map(osd_id).collect::<Result<Vec<_>>>()?;
    if let Some((id, member)) = r.node.zip(node.mode.member()) {
        osds.extend(member.map().osds_of(NodeId(id)));
    }

    let class = r.device_class.map(|class| super::topology::class(&class, "auto")).transpose()?;
    let (before, after) = (objects.class_layout(), objects.class_layout_after(&osds, class.map_or(OsdChange::Leave, OsdChange::SetClass)));
    let mut risks = Vec::new();
    for (wish, names) in wishes(objects, &leading.service.status()) {
        let new =
            wish.faults(&before).into_iter().zip(wish.faults(&after)).filter_map(|(before, after)| after.filter(|_| before.is_none()));
        risks.extend(new.map(|why| format!("{}: after this change, {why}", subject(&names))));
    }
    Ok(api::ListClassRisksReply { risks })
}

/// Why the class `fast` cannot take the short writes of a bucket with this code and class.
pub(super) fn flash_obstacle(layout: &ClassLayout, code: Code, class: Option<DeviceClass>, fast: DeviceClass) -> Option<String> {
    Some(match layout.flash_obstacle(code, class, fast)? {
        FlashObstacle::NoOtherClass => format!("all data of the bucket already goes to OSDs of the class {fast}"),
        FlashObstacle::TooFewOsds { found, needed } => {
            format!("a short write of the code {code} needs {needed} OSDs, and {found} have the class {fast}")
        }
        FlashObstacle::Weaker { on_flash, elsewhere } => {
            let (domains, on_flash, elsewhere) = if on_flash.disks < elsewhere.disks {
                ("disks", on_flash.disks, elsewhere.disks)
            } else if on_flash.hosts < elsewhere.hosts {
                ("hosts", on_flash.hosts, elsewhere.hosts)
            } else {
                ("zones", on_flash.zones, elsewhere.zones)
            };
            format!("on the class {fast}, the lost {domains} that a short write survives would fall from {elsewhere} to {on_flash}")
        }
    })
}
