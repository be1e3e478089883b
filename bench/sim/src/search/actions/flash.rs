//! Gives a bucket a fast class for its short writes. No promise changes, so every property applies as before.

use super::bulk::create_ballast;
use super::files::{on_mount, until_timeout};
use crate::Broken;
use crate::search::feature::Feature;
use crate::search::files::buffered;
use crate::search::model::site_of;
use crate::search::plan::Values;
use crate::search::run::Run;
use bytes::Bytes;
use holdfast_fs_vfs::WriteArgs;
use holdfast_objstore_client::{Cluster, Upkeep};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::topology::{DeviceClass, TopologyChange};
use std::collections::BTreeSet;

const FAST: DeviceClass = DeviceClass::Nvme;
const SHORT_WRITE_BYTES: u64 = 64 << 10;

/// One disk of each host becomes flash, or every second disk of a single process. Writers must judge whether that is safe.
/// With `class`, the bucket also gets the class of the other disks.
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

        if let Some(class) = slow_class(objects, bucket.code).filter(|_| step.is("class")) {
            leader.change_topology(TopologyChange::BucketClass(bucket.id, Some(class))).await?;
        }
        leader.change_topology(TopologyChange::BucketFastClass(bucket.id, (!step.is("off")).then_some(FAST))).await
    };
    if run.command(site_of(place), change).await?.is_ok() {
        run.effect(place, Feature::Flash);
    }
    Ok(())
}

/// A class that `bucket set --class` accepts without a warning.
fn slow_class(objects: &Cluster, code: Code) -> Option<DeviceClass> {
    let outlook = |class| objects.outlook(code, class, &|_| true);
    [DeviceClass::Hdd, DeviceClass::Ssd].into_iter().find(|class| {
        let in_class = outlook(Some(*class));
        in_class.shards_outside_class == 0 && in_class.survives.covers(outlook(None).survives)
    })
}

/// Makes `count` short direct writes to a file that nobody reads. About 800 fill an OSD of a small cluster.
pub async fn flood(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let (_, node, handle) = create_ballast(user).await?;
        let (vfs, piece) = (user.vfs(), Bytes::from(vec![1; SHORT_WRITE_BYTES as usize]));

        let write = async {
            for number in until_timeout(0..step.get("count")) {
                run.model.borrow_mut().written[site_of(user.place)] += SHORT_WRITE_BYTES;
                run.space[site_of(user.place)].note_whole_copies(SHORT_WRITE_BYTES);
                user.write_request(WriteArgs { direct: true, ..buffered(node, handle, number * SHORT_WRITE_BYTES, piece.clone()) }).await?;
            }
            vfs.fsync(handle, false).await
        };
        let written = user.call(write).await;

        vfs.release(handle);
        vfs.forget(&[(node, 1)]);
        written.map_err(|error| user.fail("short writes", error))
    })
    .await
}
