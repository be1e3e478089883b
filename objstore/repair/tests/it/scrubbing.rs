//! Scrubs find what nobody read, go on over restarts, and fall due.

use crate::rig::{Rig, quick};
use holdfast_objstore_base::checksum::block_crcs;
use holdfast_objstore_client::{Objects, ShardFault};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::scrub::{Running, ScrubRecord};
use holdfast_objstore_proto::shard::{ShardHead, ShardPut, ShardService};
use holdfast_objstore_repair::{Config, Depth, Harm};
use std::sync::atomic::Ordering;
use std::time::Duration;

const DAY_S: u64 = 24 * 3600;

async fn started(stripes: u64) -> Rig {
    let mut rig = Rig::new(6).await;
    rig.fill(stripes, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    rig
}

/// Returns the number of faults.
async fn scrub(rig: &Rig, depth: Depth) -> u64 {
    rig.repair.scrub(depth);
    faults_at_the_end(rig).await
}

async fn faults_at_the_end(rig: &Rig) -> u64 {
    rig.until("scrubbed", || !rig.repair.scrub_status().asked && rig.repair.scrub_status().state.running.is_none()).await;
    rig.repair.scrub_status().state.light.unwrap().faults
}

fn device_reads(rig: &Rig) -> u64 {
    rig.devices.iter().map(|device| device.disk.metrics().reads()).sum()
}

#[tokio::test(start_paused = true)]
async fn a_deep_scrub_finds_bit_rot_and_it_is_repaired() {
    let mut rig = Rig::new(6).await;
    rig.fill(25, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    rig.rot(1, 11);
    rig.rot(4, 12);
    rig.repair.scrub(Depth::Deep);
    rig.until("scrubbed", || rig.repair.scrub_status().state.deep.is_some()).await;
    rig.settled().await;
    let ended = rig.repair.scrub_status().state.deep.unwrap();
    assert!(ended.faults >= 25 && ended.stripes == 25 && ended.bytes > 0, "{ended:?}");
    let harm: Vec<Harm> = (0..6).map(|id| rig.repair.harm(OsdId(id))).collect();
    let rotten = Harm { corrupt: 25, missing: 0 };
    let whole = Harm::default();
    assert_eq!(harm, [whole, rotten, whole, whole, rotten, whole], "each device that rots is named");
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_light_scrub_finds_absent_shards_and_reads_no_blocks() {
    let mut rig = Rig::new(6).await;
    let ids = rig.fill(20, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    for id in &ids[..5] {
        let meta = rig.record(*id);
        rig.osd_of(&meta, 3).drop_shards(vec![Rig::key(&meta, 3)]).await.unwrap();
    }
    rig.repair.scrub(Depth::Light);
    rig.until("scrubbed", || rig.repair.scrub_status().state.light.is_some()).await;
    rig.settled().await;
    let ended = rig.repair.scrub_status().state.light.unwrap();
    assert_eq!((ended.stripes, ended.bytes, ended.faults), (20, 0, 5));
    let before = device_reads(&rig);
    assert_eq!((scrub(&rig, Depth::Light).await, device_reads(&rig)), (0, before));
    let missing = (0..6).map(|id| rig.repair.harm(OsdId(id)).missing).sum::<u64>();
    assert_eq!(missing, 5, "an OSD that lost what it had acknowledged is named though it is repaired");
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn nothing_is_deleted_while_the_records_may_be_old() {
    let mut rig = Rig::new(6).await;
    let ids = rig.fill(20, 100_000).await;
    // As after the restore of a backup from before the last ten: nothing names them, and no session may publish them any more.
    rig.map.old.store(true, Ordering::Relaxed);
    ids[10..].iter().for_each(|id| drop(rig.map.stripes.lock().remove(id)));
    let shards = || rig.devices.iter().map(|d| d.osd.as_ref().unwrap().shards()).sum::<usize>();
    let before = shards();
    rig.repair.start();
    rig.settled().await;
    rig.repair.look_at_all();
    rig.settled().await;
    for depth in [Depth::Deep, Depth::Light] {
        rig.repair.scrub(depth);
        let ended = || rig.repair.scrub_status().state;
        rig.until("scrubbed", || if depth == Depth::Deep { ended().deep.is_some() } else { ended().light.is_some() }).await;
        rig.settled().await;
    }
    assert_eq!(shards(), before);
    rig.all_whole().await;
    // An operator confirms.
    rig.map.old.store(false, Ordering::Relaxed);
    rig.until("dropped", || shards() == before / 2).await;
    assert!(rig.nothing_unnamed().await);
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stored_scrub_by_stripe_goes_on_where_it_stopped() {
    let mut rig = Rig::new(6).await;
    rig.fill(40, 100_000).await;
    rig.throttle(Duration::from_millis(20));
    let running = Running { depth: Depth::Deep, started_ns: 0, after: None, stripes: 0, bytes: 0, faults: 0 };
    *rig.map.scrubs.lock() = Some(ScrubRecord { running: Some(running), ..ScrubRecord::default() });
    rig.restart_repair().await;
    rig.repair.start();
    let part = || rig.repair.scrub_status().state.running.is_some_and(|r| r.stripes > 0);
    rig.until("part of it", part).await;
    rig.restart_repair().await;
    let kept = rig.repair.scrub_status().state.running.expect("it was half way");
    assert!(kept.stripes >= 7 && kept.after.is_some(), "{kept:?}");
    rig.repair.start();
    rig.until("scrubbed", || rig.repair.scrub_status().state.deep.is_some()).await;
    assert_eq!(rig.repair.scrub_status().state.deep.unwrap().stripes, 40, "each stripe once");
    rig.repair.stop().await;
}

#[tokio::test(start_paused = true)]
async fn scrubs_fall_due() {
    let mut rig = Rig::new(6).await;
    rig.fill(3, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    assert!(rig.repair.scrub_status().state.light.is_none());
    let day = Duration::from_secs(24 * 3600);
    rig.clock.advance(day.as_nanos() as u64 + 1);
    tokio::time::advance(Duration::from_secs(61)).await;
    rig.until("a light one", || rig.repair.scrub_status().state.light.is_some()).await;
    assert!(rig.repair.scrub_status().state.deep.is_none());
    rig.clock.advance(29 * day.as_nanos() as u64 + 1);
    tokio::time::advance(Duration::from_secs(61)).await;
    rig.until("a deep one", || rig.repair.scrub_status().state.deep.is_some()).await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn a_scrub_ends_however_much_is_written_meanwhile_and_what_is_deleted_under_it_is_no_fault() {
    let mut rig = Rig::new(6).await;
    let mut ids = rig.fill(30, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    rig.repair.scrub(Depth::Deep);
    let mut rounds = 0;
    while rig.repair.scrub_status().state.deep.is_none() {
        // Faster than it looks: by itself it would never come to an end.
        ids.extend(rig.fill(10, 20_000).await);
        for id in ids.drain(..10) {
            let gone = rig.map.stripes.lock().remove(&id).unwrap();
            rig.cluster.delete(vec![gone]).await.unwrap();
        }
        rounds += 1;
        assert!(rounds < 2000, "{:?}", rig.repair.scrub_status());
    }
    let ended = rig.repair.scrub_status().state.deep.unwrap();
    // Ten may have been written before it looked what there is.
    assert!(ended.stripes <= 40 && ended.faults == 0, "{ended:?}");
    rig.settled().await;
    rig.repair.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_continues_the_pass_of_each_osd() {
    let mut rig = started(70).await;
    rig.throttle(Duration::from_millis(100));
    let before = device_reads(&rig);
    rig.repair.scrub(Depth::Deep);
    rig.until("one segment", || rig.repair.scrub_status().state.running.is_some_and(|running| running.bytes > 0)).await;
    rig.kept = Default::default();
    rig.restart_repair().await;
    assert_eq!(rig.repair.scrub_status().pending_osds.len(), 6);
    rig.repair.start();
    rig.until("scrubbed", || rig.repair.scrub_status().state.deep.is_some()).await;
    assert_eq!(rig.repair.scrub_status().state.deep.unwrap().bytes, 70 * 6 * 7 * 4096);
    assert_eq!(device_reads(&rig) - before, 6 * 3, "two reads for the first segment, and one for the second");
}

#[tokio::test(start_paused = true)]
async fn an_intact_shard_of_another_encoding_is_found() {
    let rig = started(3).await;
    let meta = rig.map.stripes.lock().values().next().unwrap().clone();
    let (osd, key) = (rig.osd_of(&meta, 2), Rig::key(&meta, 2));
    let read = osd.get(key, 0, meta.shard_bytes()).await.unwrap();
    osd.drop_shards(vec![key]).await.unwrap();
    let (head, crcs) = (ShardHead { digest: !meta.digest, ..read.head }, block_crcs(&read.data).into());
    osd.put(ShardPut { head, data: read.data, crcs, background: false }).await.unwrap();
    assert_eq!(scrub(&rig, Depth::Deep).await, 1);
    rig.settled().await;
    rig.all_whole().await;
}

#[tokio::test(start_paused = true)]
async fn a_light_scrub_repairs_damage_whose_report_was_lost() {
    let rig = started(1).await;
    let meta = rig.map.stripes.lock().values().next().unwrap().clone();
    rig.rot(meta.osds[0].0.into(), 1);
    rig.osd_of(&meta, 0).verify(Rig::key(&meta, 0)).await.unwrap_err();
    assert_eq!(scrub(&rig, Depth::Light).await, 1);
    rig.settled().await;
    rig.all_whole().await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_read_blames_only_the_shard_that_fails_again() {
    let rig = started(10).await;
    rig.devices[1].disk.fail_reads(1, 2);
    assert_eq!(scrub(&rig, Depth::Deep).await, 1);
    assert_eq!(rig.repair.harm(OsdId(1)).corrupt, 1);
}

#[tokio::test(start_paused = true)]
async fn damage_that_was_found_is_repaired_by_the_next_leader() {
    let mut rig = started(1).await;
    rig.throttle(Duration::from_millis(100));
    rig.rot(3, 1);
    rig.repair.scrub(Depth::Deep);
    rig.until("found", || rig.repair.metrics().scrub_faults.get() == 1).await;
    rig.repair.stop().await;
    assert_eq!(rig.repair.progress().repaired_stripes, 0);
    // As if the cursor had passed the damage.
    rig.map.scrubs.lock().as_mut().unwrap().passes.clear();
    rig.restart_repair().await;
    rig.repair.start();
    rig.settled().await;
    rig.all_whole().await;
}

#[tokio::test(start_paused = true)]
async fn data_stays_unverified_until_its_osd_returns_and_catches_up() {
    let mut rig = started(4).await;
    rig.rot(2, 1);
    let away = rig.devices[2].osd.take();
    rig.changed();
    rig.clock.advance(3 * DAY_S * 1_000_000_000);
    assert_eq!(scrub(&rig, Depth::Deep).await, 0);
    let status = rig.repair.scrub_status();
    assert_eq!((status.unverified_age_s, status.pending_osds), (Some(3 * DAY_S), vec![OsdId(2)]));
    rig.repair.measure();
    assert_eq!(rig.repair.metrics().unverified_age.get() as u64, 3 * DAY_S);
    rig.devices[2].osd = away;
    rig.changed();
    tokio::time::sleep(Duration::from_secs(30)).await;
    rig.until("caught up", || rig.repair.scrub_status().unverified_age_s == Some(0)).await;
    assert_eq!(rig.repair.scrub_status().state.deep.unwrap().faults, 4);
    rig.settled().await;
    rig.all_whole().await;
}

#[tokio::test(start_paused = true)]
async fn damage_beside_a_failed_disk_enters_a_queue_that_is_full_of_safer_stripes() {
    let mut rig = Rig::with(6, Config { queue_max: 1, ..quick() }).await;
    let ids = rig.fill(2, 100_000).await;
    let (safer, weaker) = (rig.record(ids[0]), rig.record(ids[1]));
    rig.repair.sink().report(safer, 0, ShardFault::Corrupt);
    rig.devices[usize::from(weaker.osds[1].0)].osd = None;
    rig.changed();
    rig.repair.sink().report(weaker, 0, ShardFault::Corrupt);
    assert_eq!((rig.repair.progress().queued, rig.repair.suspects_of(ids[1])), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn light_checks_continue_during_a_long_deep_scrub() {
    let mut rig = Rig::with(6, Config { light_every: Duration::from_secs(4), ..quick() }).await;
    let id = rig.fill(1, 100_000).await[0];
    rig.throttle(Duration::from_secs(20));
    rig.repair.start();
    rig.settled().await;
    rig.repair.scrub(Depth::Deep);
    tokio::time::sleep(Duration::from_secs(2)).await;
    let meta = rig.record(id);
    rig.osd_of(&meta, 3).drop_shards(vec![Rig::key(&meta, 3)]).await.unwrap();
    rig.until("found", || rig.repair.metrics().scrub_faults.get() > 0).await;
    let running = rig.repair.scrub_status().state.running.unwrap();
    assert_eq!((running.depth, running.faults), (Depth::Deep, 1));
}

#[tokio::test(start_paused = true)]
async fn a_scrub_of_the_headers_finds_damage_that_no_index_shows() {
    let rig = started(4).await;
    // The damage begins behind the first header.
    rig.rot(1, 1);
    assert_eq!(scrub(&rig, Depth::Light).await, 0);
    rig.repair.scrub_headers();
    assert!(faults_at_the_end(&rig).await >= 3);
    rig.settled().await;
    assert!(rig.repair.progress().repaired_stripes >= 3);
    let before = device_reads(&rig);
    scrub(&rig, Depth::Light).await;
    assert_eq!(device_reads(&rig), before, "the next light scrub reads no header");
}
