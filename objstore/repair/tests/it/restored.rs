//! Records that are older than the shards, as after a restore of the metadata.

use crate::rig::{Device, Rig};
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::OsdId;
use std::sync::atomic::Ordering;

#[tokio::test]
async fn shards_that_moved_after_a_backup_survive_the_absence_of_their_osds() {
    let mut rig = Rig::new(6).await;
    let ids = rig.fill(10, 100_000).await;
    let backup = rig.map.stripes.lock().clone();
    for id in 6..10 {
        rig.devices.push(Device::new(id).await);
    }
    rig.changed();
    (0..4).for_each(|id| rig.cluster.set_leaving(OsdId(id), true));
    rig.repair.start();
    let shards =
        |rig: &Rig, from: usize, to: usize| rig.devices[from..to].iter().flat_map(|d| &d.osd).map(|osd| osd.shards()).sum::<usize>();
    rig.until("drained", || shards(&rig, 0, 4) == 0).await;
    rig.restart_repair().await;

    // The restore is confirmed while three of the new OSDs are away. The fourth has one of the last three shards of each stripe.
    *rig.map.stripes.lock() = backup;
    rig.map.recovered.store(true, Ordering::Relaxed);
    let away: Vec<_> = rig.devices[7..].iter_mut().map(|device| device.osd.take()).collect();
    rig.repair.start();
    let before = rig.repair.now();
    rig.changed();
    rig.until("walked", || rig.repair.looked_since(before)).await;
    assert_eq!(shards(&rig, 6, 7), 10);

    rig.devices[7..].iter_mut().zip(away).for_each(|(device, osd)| device.osd = osd);
    rig.changed();
    rig.until("found", || ids.iter().all(|id| rig.record(*id).osds.iter().all(|osd| osd.0 >= 4))).await;
    for id in ids {
        assert_eq!(rig.cluster.examine(&rig.record(id), 0).await.good.count_ones(), 6);
    }
    rig.all_whole().await;
    rig.repair.stop().await;
}
