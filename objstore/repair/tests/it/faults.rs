//! Faults of devices: each is found, named, and survived.

use crate::rig::{CODE, Rig, osd_config};
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_client::conformance::{expect, stripe};
use holdfast_objstore_client::{Objects, ShardFault, Upkeep};
use holdfast_objstore_osd::Osd;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_repair::Depth;

#[tokio::test]
async fn a_failed_flush_takes_the_osd_out_of_service_and_its_shards_are_made_elsewhere() {
    let mut rig = Rig::new(7).await;
    rig.fill(20, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    rig.devices[1].disk.fail_flush(1);
    while rig.devices[1].osd.as_ref().unwrap().failure().is_none() {
        rig.fill(1, 100_000).await;
    }
    let why = rig.devices[1].osd.as_ref().unwrap().failure().unwrap();
    assert!(why.contains("flush"), "{why}");
    // Final: who watches OSDs says that this one is to be left.
    rig.cluster.set_leaving(OsdId(1), true);
    rig.repair.look_at_all();
    rig.until("moved", || rig.map.stripes.lock().values().all(|s| !s.osds.contains(&OsdId(1)))).await;
    rig.settled().await;
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn an_empty_replacement_ends_the_survey_before_repair_is_told() {
    let mut rig = Rig::new(6).await;
    let id = rig.fill(1, 200_000).await[0];
    rig.devices[..3].iter_mut().for_each(|device| device.osd = None);
    rig.changed();
    rig.repair.start();
    rig.until("the first survey", || rig.repair.finished_survey().is_some()).await;
    let first = rig.repair.finished_survey();
    rig.replace_unnoticed(0).await;
    assert_eq!(rig.repair.finished_survey(), None);
    rig.until("the second survey", || rig.repair.finished_survey().is_some()).await;
    assert_ne!(rig.repair.finished_survey(), first);
    assert!(!rig.repair.is_readable(&rig.record(id)));
    rig.repair.stop().await;
}

#[tokio::test]
async fn a_failed_read_is_answered_from_others_and_repaired() {
    let mut rig = Rig::new(6).await;
    let id = rig.fill(1, 200_000).await[0];
    rig.repair.start();
    rig.settled().await;
    let meta = rig.record(id);
    rig.devices[meta.osds[0].0 as usize].disk.fail_read(1);
    assert_eq!(rig.cluster.examine(&meta, 1).await.corrupt, 1, "a device's EIO is a bad shard");
    expect(&*rig.cluster, &meta, 0..200_000).await;
    rig.repair.scrub(Depth::Deep);
    rig.until("scrubbed", || rig.repair.scrub_status().state.deep.is_some()).await;
    rig.settled().await;
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn a_lying_flush_shows_when_the_power_goes_and_is_repaired() {
    let mut rig = Rig::new(6).await;
    rig.devices[2].disk.lying_flush(true);
    rig.fill(20, 100_000).await;
    // The power of that device goes: what it said was stable is not.
    let device = &mut rig.devices[2];
    device.disk.cut_now();
    device.osd = None;
    device.disk = std::sync::Arc::new(device.disk.crash(5));
    match Osd::open(device.disk.clone(), &device.dir, osd_config()).await {
        Ok((osd, _)) => {
            device.osd = Some(osd);
            rig.changed();
        }
        Err(_) => rig.replace(2).await,
    }
    rig.repair.start();
    rig.settled().await;
    // Blocks that never reached the medium under records that did: a deep scrub reads them.
    rig.repair.scrub(Depth::Deep);
    rig.until("scrubbed", || rig.repair.scrub_status().state.deep.is_some()).await;
    rig.settled().await;
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn a_device_that_refuses_writes_loses_no_stripe() {
    let mut rig = Rig::new(7).await;
    rig.repair.start();
    rig.settled().await;
    rig.devices[5].disk.fail_write(2);
    rig.fill(10, 100_000).await;
    let meta = rig.cluster.write(stripe(9_999, CODE, 100_000)).await.unwrap();
    assert!(rig.devices[5].osd.as_ref().unwrap().failure().is_some(), "a failed write is final for its log");
    expect(&*rig.cluster, &meta, 0..100_000).await;
    rig.repair.stop().await;
}

/// Blocks of a segment of a device, copied over others of it, or zeroed: what a misdirected write and a lost one leave.
async fn overwrite(rig: &Rig, id: usize, from: Option<u64>, to: u64, blocks: u64) {
    let device = &rig.devices[id];
    let log = device.dir.join("log");
    let name = device.disk.list(&log).unwrap().into_iter().find(|n| n.ends_with(".segment")).unwrap();
    let file = device.disk.open(&log.join(name), Open::Existing).unwrap();
    let mut buf = AlignedBuf::zeroed((blocks * 4096) as usize);
    if let Some(from) = from {
        buf = file.read_at(from, buf).await.unwrap();
    }
    file.write_at(to, vec![buf.freeze()]).await.unwrap();
    file.flush().await.unwrap();
}

#[tokio::test]
async fn lost_and_misdirected_writes_are_found_and_repaired() {
    let mut rig = Rig::new(6).await;
    rig.fill(30, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    // A run of whole records of one place over those of another; and a run that never came.
    overwrite(&rig, 1, Some(64 << 10), 256 << 10, 40).await;
    overwrite(&rig, 4, None, 128 << 10, 40).await;
    let all: Vec<_> = rig.map.stripes.lock().values().cloned().collect();
    for meta in &all {
        expect(&*rig.cluster, meta, 0..meta.len).await;
    }
    rig.repair.scrub(Depth::Deep);
    rig.until("scrubbed", || rig.repair.scrub_status().state.deep.is_some()).await;
    let faults = rig.repair.scrub_status().state.deep.unwrap().faults;
    rig.settled().await;
    assert!(faults > 0 || rig.repair.progress().repaired_stripes > 0);
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn blocks_that_rot_on_every_device_are_made_up_for_where_enough_others_are_good() {
    let mut rig = Rig::new(6).await;
    let id = rig.fill(1, 400_000).await[0];
    rig.repair.start();
    rig.settled().await;
    // One block of the payload on each device, another one on each.
    for (nth, device) in rig.devices.iter().enumerate() {
        let log = device.dir.join("log");
        let name = device.disk.list(&log).unwrap().into_iter().find(|n| n.ends_with(".segment")).unwrap();
        let block = (8 + nth as u64) * 4096;
        device.disk.corrupt(&log.join(name), block..block + 4096, nth as u64);
    }
    let meta = rig.record(id);
    assert_eq!(rig.cluster.examine(&meta, u64::MAX).await.corrupt, 0b111111);
    rig.repair.sink().report(meta.clone(), 0, ShardFault::Corrupt);
    // What one repair meets on its way is the next one's.
    rig.until("repaired", || rig.repair.progress().repaired_stripes > 0).await;
    rig.settled().await;
    assert_eq!(rig.repair.progress().lost, 0);
    rig.repair.scrub(Depth::Deep);
    rig.until("scrubbed", || rig.repair.scrub_status().state.deep.is_some()).await;
    rig.settled().await;
    rig.all_whole().await;
    assert!((0..6).all(|osd| rig.repair.harm(OsdId(osd)).corrupt == 1), "each device rots, and each shard counts once");
    rig.repair.stop().await;
}

#[tokio::test]
async fn what_is_beyond_repair_is_known_after_a_restart_until_it_is_gone() {
    let mut rig = Rig::new(6).await;
    let ids = rig.fill(3, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    (0..3).for_each(|id| rig.rot(id, 7 + id as u64));
    rig.repair.scrub(Depth::Deep);
    let lost = || rig.repair.progress().lost;
    rig.until("known", || lost() > 0 && rig.repair.progress().queued == 0).await;
    let before = lost();
    rig.restart_repair().await;
    rig.repair.start();
    rig.until("known again, though nobody has read anything", || rig.repair.progress().lost == before).await;
    assert!(rig.map.stripes.lock().values().any(|s| !rig.repair.is_readable(s)));
    ids.iter().for_each(|id| drop(rig.map.stripes.lock().remove(id)));
    assert_eq!(rig.repair.progress().lost, 0, "it goes with its files, and not when repair tries again");
    rig.until("forgotten", || rig.repair.progress().settled()).await;
    rig.repair.stop().await;
    assert!(rig.map.scrubs.lock().as_ref().unwrap().lost.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_device_with_a_defect_is_drained_if_there_is_another() {
    for osds in [6, 7] {
        let mut rig = Rig::new(osds).await;
        let ids = rig.fill(12, 100_000).await;
        rig.repair.start();
        rig.settled().await;
        let meta = rig.record(ids[0]);
        for _ in 0..osd_config().read_errors_max {
            rig.devices[usize::from(meta.osds[0].0)].disk.fail_read(1);
            assert!(rig.osd_of(&meta, 0).verify(Rig::key(&meta, 0)).await.is_err());
        }
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        rig.fill(3, 100_000).await;
        assert_eq!(rig.cluster.impaired(), [(meta.osds[0], holdfast_objstore_client::Impairment::Defects)]);
        rig.repair.measure();
        assert_eq!(rig.repair.metrics().impaired_osds.get(), 1);
        assert_eq!((rig.osd_of(&meta, 0).shards(), rig.repair.progress().state), (if osds == 7 { 0 } else { 15 }, "idle"));
        rig.all_whole().await;
        rig.repair.stop().await;
    }
}
