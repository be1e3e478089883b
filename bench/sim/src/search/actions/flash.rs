//! Gives a bucket a fast class for its short writes. No promise changes, so every property applies as before.

use crate::Broken;
use crate::search::feature::Feature;
use crate::search::model::site_of;
use crate::search::plan::Values;
use crate::search::run::Run;
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::topology::{DeviceClass, TopologyChange};
use std::collections::BTreeSet;

const FAST: DeviceClass = DeviceClass::Nvme;

/// One disk of each host becomes flash, or every second disk of a single process. Writers must judge whether that is safe.
pub async fn set(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, place) = (run.operator.lock().await, step.index("place"));
    let (site, Some(bucket)) = (run.site(site_of(place)), run.bucket_name(place)) else { return Ok(()) };

    let mut hosts = BTreeSet::new();
    let disks = site.disks();
    let chosen = disks.iter().enumerate().filter(|(at, disk)| if site.world().is_some() { hosts.insert(disk.host) } else { at % 2 == 0 });
    let flash = Vec::from_iter(chosen.map(|(_, disk)| disk.osd));

    let change = async |leader: &holdfast_fs_node::Background| {
        let (objects, bucket) = (&leader.packs.objects, leader.service.bucket(&bucket)?);
        for osd in &flash {
            if objects.osd_class(*osd) != Some(FAST) {
                leader.change_topology(TopologyChange::OsdClass(*osd, Some(FAST))).await?;
            }
        }
        leader.change_topology(TopologyChange::BucketFastClass(bucket.id, (!step.is("off")).then_some(FAST))).await
    };
    if run.command(site_of(place), change).await?.is_ok() {
        run.effect(place, Feature::Flash);
    }
    Ok(())
}
