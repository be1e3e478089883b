//! What is lost is made anew, in the right place, and nothing else is touched.

use crate::rig::{BUCKET, CODE, Device, Rig, quick};
use holdfast_objstore_client::conformance::{expect, stripe};
use holdfast_objstore_client::{Objects, ShardFault, Upkeep};
use holdfast_objstore_proto::shard::{Hint, ShardService};
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeMeta};
use holdfast_objstore_repair::{Begun, Config};
use std::sync::Arc;
use std::time::Duration;

#[tokio::test]
async fn a_replaced_osd_gets_its_shards_again_and_then_any_two_others_may_go() {
    let mut rig = Rig::new(6).await;
    rig.fill(40, 100_000).await;
    rig.fill(20, 3_000).await;
    rig.repair.start();
    rig.settled().await;
    rig.devices[2].osd = None;
    rig.changed();
    rig.settled().await;
    rig.replace(2).await;
    rig.settled().await;
    rig.all_whole().await;
    let p = rig.repair.progress();
    assert!(p.repaired_stripes >= 40 && p.repaired_bytes >= 40 * 100_000, "{p:?}");
    for gone in [[0, 1], [3, 5]] {
        let kept: Vec<_> = gone.iter().map(|id| (*id, rig.devices[*id].osd.take())).collect();
        rig.changed();
        let all: Vec<_> = rig.map.stripes.lock().values().cloned().collect();
        for meta in all {
            expect(&*rig.cluster, &meta, 0..meta.len).await;
        }
        for (id, osd) in kept {
            rig.devices[id].osd = osd;
        }
        rig.changed();
    }
    rig.repair.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_single_process_yields_to_its_clients_but_not_to_its_own_repair() {
    for has_client in [false, true] {
        let mut rig = Rig::new(6).await;
        let ids = rig.fill(60, 70_000).await;
        rig.replace(2).await;
        rig.throttle(Duration::from_millis(20));
        let (cluster, stripe) = (rig.cluster.clone(), rig.record(ids[0]));
        let client = tokio::spawn(async move {
            for _ in 0..if has_client { u32::MAX } else { 0 } {
                expect(&*cluster, &stripe, 0..stripe.len).await;
            }
        });
        rig.repair.start();
        rig.settled().await;
        client.abort();
        assert_eq!(rig.repair.metrics().pauses.get() > 0, has_client);
        rig.all_whole().await;
        rig.repair.stop().await;
    }
}

#[tokio::test]
async fn a_shard_that_a_reader_could_not_use_is_repaired() {
    let mut rig = Rig::new(6).await;
    let id = rig.fill(1, 200_000).await[0];
    rig.repair.start();
    rig.settled().await;
    let meta = rig.record(id);
    rig.rot(meta.osds[1].0 as usize, 3);
    rig.repair.sink().report(meta.clone(), 1, ShardFault::Corrupt);
    assert_eq!(rig.repair.suspects(meta.osds[1]), 1, "until it is repaired its OSD is named");
    rig.until("repaired", || rig.repair.progress().repaired_stripes == 1).await;
    rig.settled().await;
    assert_eq!(rig.repair.suspects(meta.osds[1]), 0);
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn a_shard_missing_since_its_stripe_was_published_is_made() {
    let mut rig = Rig::new(6).await;
    let id = rig.fill(1, 200_000).await[0];
    let meta = rig.record(id);
    rig.osd_of(&meta, 4).drop_shards(vec![Rig::key(&meta, 4)]).await.unwrap();
    // One bit for a shard that is not there, one for a shard that came late.
    rig.map.stripes.lock().insert(id, Arc::new(StripeMeta { missing: 0b10001, ..(*meta).clone() }));
    rig.repair.start();
    rig.until("no longer missing", || rig.record(id).missing == 0).await;
    rig.settled().await;
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn fewer_survivors_come_first() {
    let mut rig = Rig::with(6, Config { in_flight_bytes: 1, ..quick() }).await;
    let ids = rig.fill(6, 100_000).await;
    // The last has lost two shards, the others one.
    for (nth, id) in ids.iter().enumerate() {
        let meta = rig.record(*id);
        for shard in 0..if nth == 5 { 2 } else { 1 } {
            rig.osd_of(&meta, shard).drop_shards(vec![Rig::key(&meta, shard)]).await.unwrap();
            rig.repair.sink().report(meta.clone(), shard as u8, ShardFault::NotFound);
        }
    }
    rig.repair.start();
    rig.settled().await;
    let heads = futures::future::join_all(ids.iter().map(|id| {
        let meta = rig.record(*id);
        let osd = rig.osd_of(&meta, 0).clone();
        async move { osd.head(Rig::key(&meta, 0)).await.unwrap().epoch }
    }))
    .await;
    assert!(heads[..5].iter().all(|task| *task > heads[5]), "{heads:?}");
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn an_osd_that_is_left_is_emptied() {
    let mut rig = Rig::new(7).await;
    rig.fill(30, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    rig.cluster.set_leaving(OsdId(3), true);
    rig.repair.look_at_all();
    rig.until("emptied", || rig.map.stripes.lock().values().all(|s| !s.osds.contains(&OsdId(3)))).await;
    rig.settled().await;
    rig.until("dropped", || rig.devices[3].osd.as_ref().unwrap().shards() == 0).await;
    rig.all_whole().await;
    assert!(rig.nothing_unnamed().await);
    rig.repair.stop().await;
}

#[tokio::test]
async fn the_old_tolerance_is_reported_until_a_change_of_code_has_ended() {
    let mut rig = Rig::new(6).await;
    rig.fill(40, 100_000).await;
    rig.throttle(Duration::from_millis(5));
    rig.repair.start();
    rig.until("counted", || rig.repair.stored_tolerance().is_some()).await;
    let before = rig.repair.stored_tolerance();
    rig.map.change_code(Code::new(3, 3));
    rig.repair.look_at_all();
    let mut looks_midway = 0;
    rig.until("all rewritten", || {
        let shown = rig.repair.stored_tolerance();
        let old = rig.map.stripes.lock().values().filter(|stripe| stripe.code == CODE).count();
        assert!(old == 0 || shown == before, "{shown:?} with {old} stripes in the old code");
        looks_midway += usize::from((1..40).contains(&old));
        old == 0
    })
    .await;
    assert!(looks_midway > 0);
    rig.until("counted again", || rig.repair.stored_tolerance().is_some_and(|now| now.disks == 3)).await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn stripes_written_narrower_are_written_again_when_osds_are_back() {
    let mut rig = Rig::new(4).await;
    let large = rig.fill(10, 150_000).await;
    assert!(large.iter().all(|id| rig.record(*id).code == Code::new(2, 2)));
    rig.repair.start();
    rig.settled().await;
    for id in 4..6 {
        rig.devices.push(Device::new(id).await);
    }
    rig.changed();
    rig.until("all wide", || rig.map.stripes.lock().values().all(|s| s.code == CODE)).await;
    rig.settled().await;
    rig.all_whole().await;
    assert_eq!(rig.repair.progress().reencoded_stripes, 10);
    let begun = tokio::time::Instant::now();
    while !rig.nothing_unnamed().await {
        assert!(begun.elapsed().as_secs() < 30, "the narrow shards stay");
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    rig.repair.stop().await;
}

#[tokio::test]
async fn stripes_written_narrower_are_written_again_when_full_osds_have_room() {
    let mut rig = Rig::new(6).await;
    for device in &rig.devices[..2] {
        device.disk.set_capacity(Some(0));
    }
    let narrow = |rig: &Rig| rig.map.stripes.lock().values().filter(|s| s.code == Code::new(2, 2)).count();
    for _ in 0..60 {
        // What was prepared before is used up first.
        rig.fill(1, 1 << 20).await;
    }
    assert!(narrow(&rig) > 0);
    rig.repair.start();
    rig.settled().await;
    assert!(narrow(&rig) > 0);
    for device in &rig.devices[..2] {
        device.disk.set_capacity(None);
    }
    let look = || rig.devices[..2].iter().for_each(|d| d.osd.as_ref().unwrap().look_for_room());
    let wide = || {
        look();
        narrow(&rig) == 0
    };
    rig.until("all wide", wide).await;
    rig.settled().await;
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn shards_that_no_osd_has_room_for_wait_without_a_look_at_the_devices() {
    let mut rig = Rig::new(7).await;
    rig.devices[6].disk.set_capacity(Some(0));
    for _ in 0..60 {
        // What was prepared before is used up first.
        rig.fill(1, 1 << 20).await;
    }
    // One of them had a slow flush when it was written.
    if let Some(meta) = rig.map.stripes.lock().values_mut().find(|s| s.osds[1..].contains(&OsdId(0)) && !s.osds.contains(&OsdId(6))) {
        *meta = std::sync::Arc::new(StripeMeta { missing: 1, ..(**meta).clone() });
    }
    rig.cluster.set_leaving(OsdId(0), true);
    rig.repair.start();
    let waits = |rig: &Rig| {
        let stripes = rig.map.stripes.lock();
        stripes.values().filter(|s| s.osds.contains(&OsdId(0)) && !s.osds.contains(&OsdId(6))).count()
    };
    assert!(waits(&rig) > 0);
    rig.until("all wait", || rig.repair.progress().state == "waiting" && rig.repair.progress().waiting == waits(&rig)).await;
    rig.until("none lacks a shard", || rig.map.stripes.lock().values().all(|s| s.missing == 0 || s.osds.contains(&OsdId(6)))).await;
    let reads = || rig.devices.iter().map(|d| d.disk.metrics().reads()).sum::<u64>();
    let before = reads();
    tokio::time::sleep(quick().retry * 5).await;
    assert_eq!(reads(), before, "nothing has changed");
    rig.devices[6].disk.set_capacity(None);
    rig.until("moved", || {
        rig.devices[6].osd.as_ref().unwrap().look_for_room();
        waits(&rig) == 0
    })
    .await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn what_cannot_be_repaired_is_said_and_repaired_when_it_can_be() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["repair.lost"]);
    let mut rig = Rig::new(6).await;
    let id = rig.fill(1, 200_000).await[0];
    let meta = rig.record(id);
    rig.osd_of(&meta, 5).drop_shards(vec![Rig::key(&meta, 5)]).await.unwrap();
    let kept: Vec<_> = meta.osds[..2].iter().map(|o| (o.0 as usize, rig.devices[o.0 as usize].osd.take())).collect();
    rig.changed();
    rig.repair.start();
    rig.until("lost", || rig.repair.progress().lost == 1).await;
    assert_eq!(rig.repair.progress().state, "waiting");
    for (id, osd) in kept {
        rig.devices[id].osd = osd;
    }
    rig.changed();
    rig.settled().await;
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn an_osd_that_comes_back_is_held_against_the_records() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["repair.unnamed_shard"]);
    let mut rig = Rig::new(7).await;
    let ids = rig.fill(20, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    let away = rig.devices[0].osd.take();
    rig.cluster.set_leaving(OsdId(0), true);
    rig.changed();
    rig.cluster.set_leaving(OsdId(0), true);
    rig.repair.look_at_all();
    rig.until("moved", || rig.map.stripes.lock().values().all(|s| !s.osds.contains(&OsdId(0)))).await;
    // Meanwhile one is deleted, and an unpublished one of a session that lives stays.
    let dead = rig.map.stripes.lock().remove(&ids[3]).unwrap();
    rig.cluster.delete(vec![dead]).await.unwrap();
    let osd = away.unwrap();
    let shards = osd.shards();
    assert!(shards > 5);
    rig.devices[0].osd = Some(osd.clone());
    rig.changed();
    let mut write = stripe(1_000, CODE, 100_000);
    write.hint = Hint { bucket: BUCKET, ..Hint::default() };
    rig.map.open.lock().insert(write.id);
    let open = rig.cluster.write(write).await.unwrap();
    rig.repair.look_at_all();
    rig.until("dropped", || osd.shards() <= 1).await;
    rig.settled().await;
    assert!(rig.nothing_unnamed().await);
    assert_eq!(rig.cluster.examine(&open, 0).await.good, 0b111111, "what may still be published stays");
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn a_swap_that_fails_gives_back_what_was_written_and_tries_again() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["repair.swap_lost", "repair.swap_failed"]);
    let mut rig = Rig::new(7).await;
    let id = rig.fill(1, 200_000).await[0];
    let meta = rig.record(id);
    rig.cluster.set_leaving(meta.osds[2], true);
    *rig.map.refuse_swaps.lock() = 2;
    rig.repair.start();
    rig.until("moved", || rig.record(id).osds[2] != meta.osds[2]).await;
    rig.settled().await;
    assert_eq!(rig.repair.metrics().swaps_lost.get(), 2);
    rig.all_whole().await;
    let begun = tokio::time::Instant::now();
    while !rig.nothing_unnamed().await {
        assert!(begun.elapsed().as_secs() < 30, "shards that no record names stay");
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    rig.repair.stop().await;
}

#[tokio::test]
async fn a_stripe_deleted_while_it_was_repaired_leaves_nothing() {
    let mut rig = Rig::new(6).await;
    let id = rig.fill(1, 200_000).await[0];
    let meta = rig.record(id);
    rig.repair.start();
    rig.settled().await;
    rig.map.stripes.lock().remove(&id);
    rig.cluster.delete(vec![meta.clone()]).await.unwrap();
    // As a repair that was overtaken would leave it.
    rig.cluster.write(stripe(id.counter, CODE, 200_000)).await.unwrap();
    rig.repair.sink().report(meta, 0, ShardFault::NotFound);
    rig.repair.look_at_all();
    rig.settled().await;
    rig.until("dropped", || rig.devices.iter().all(|d| d.osd.as_ref().unwrap().shards() == 0)).await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn a_stripe_published_after_its_osd_was_removed_is_made_whole_on_another() {
    let mut rig = Rig::new(7).await;
    rig.fill(20, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    rig.devices.pop();
    rig.changed();
    rig.until("moved", || rig.map.stripes.lock().values().all(|s| !s.osds.contains(&OsdId(6)))).await;
    rig.settled().await;
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn an_osd_counts_after_a_walk_that_began_after_it_came_but_for_what_it_lacks() {
    let mut rig = Rig::new(6).await;
    let ids = rig.fill(20, 100_000).await;
    assert!(!rig.repair.looked_since(Begun::default()));
    rig.repair.start();
    rig.settled().await;
    assert!(rig.repair.looked_since(Begun::default()) && !rig.repair.looked_since(rig.repair.now()));
    // An empty one in the place of another, and too few others to fill it from.
    let away = [4, 5].map(|id| (id, rig.devices[id].osd.take()));
    let came = rig.repair.now();
    rig.replace(0).await;
    assert!(!rig.repair.looked_since(came));
    rig.until("looked at", || rig.repair.looked_since(came)).await;
    let on_the_new = |id| rig.record(id).osds.iter().position(|osd| *osd == OsdId(0)).map_or(0, |shard| 1 << shard);
    for id in &ids {
        assert_eq!(rig.repair.suspects_of(*id), on_the_new(*id));
    }
    // After a restart as before it: nothing is known until it was looked at.
    rig.restart_repair().await;
    assert!(!rig.repair.looked_since(Begun::default()));
    rig.repair.start();
    rig.until("looked at again", || rig.repair.looked_since(Begun::default())).await;
    let lacks = |rig: &Rig| ids.iter().filter(|id| rig.repair.suspects_of(**id) != 0).count();
    assert_eq!(lacks(&rig), ids.len());
    for (id, osd) in away {
        rig.devices[id].osd = osd;
    }
    rig.changed();
    rig.until("filled", || lacks(&rig) == 0 && rig.repair.progress().settled()).await;
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn stripes_without_a_spare_osd_are_counted_beyond_the_queue_limit() {
    let mut rig = Rig::with(6, Config { queue_max: 2, ..quick() }).await;
    let ids = rig.fill(20, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    rig.devices[3].osd = None;
    rig.changed();
    let waits = |rig: &Rig, count| matches!(rig.repair.progress(), now if (now.state, now.waiting) == ("waiting", count));
    rig.until("all wait", || waits(&rig, 20)).await;
    rig.repair.measure();
    assert_eq!(rig.repair.metrics().waiting.get(), 20);
    rig.map.stripes.lock().retain(|id, _| ids[..15].contains(id));
    rig.until("deleted stripes no longer count", || waits(&rig, 15)).await;
    rig.replace(3).await;
    rig.until("idle", || rig.repair.progress().state == "idle").await;
    rig.all_whole().await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn what_the_queue_passes_over_is_not_known() {
    let mut rig = Rig::with(6, Config { queue_max: 2, ..quick() }).await;
    rig.fill(20, 100_000).await;
    for id in 3..6 {
        rig.devices[id].osd = None;
    }
    rig.replace(0).await;
    rig.repair.start();
    // All twenty are beyond repair, and two of them are remembered.
    rig.until("all were tried", || rig.repair.metrics().failures.get() >= 20).await;
    rig.until("the walk ended", || rig.repair.progress().state == "waiting").await;
    assert!(!rig.repair.looked_since(Begun::default()));
    rig.repair.stop().await;
}

#[tokio::test]
async fn an_osd_that_is_lost_is_named_until_its_shards_are_elsewhere() {
    let mut rig = Rig::new(8).await;
    rig.fill(30, 100_000).await;
    rig.repair.start();
    rig.settled().await;
    for gone in [2, 5] {
        rig.devices[gone].osd = None;
        rig.changed();
        rig.settled().await;
        // It may come back: nothing was moved.
        assert!(rig.repair.may_name(OsdId(gone as u16)));
        rig.cluster.set_leaving(OsdId(gone as u16), true);
        rig.repair.look_at_all();
        rig.until("no stripe names it", || !rig.repair.may_name(OsdId(gone as u16))).await;
        rig.all_whole().await;
    }
    assert!(!rig.repair.may_name(OsdId(2)));
    // One in its place is given shards, and counts from the first moment.
    rig.replace(2).await;
    assert!(rig.repair.may_name(OsdId(2)) && !rig.repair.may_name(OsdId(5)));
    rig.repair.stop().await;
}

#[tokio::test]
async fn gauges_say_what_waits_to_whoever_only_reads_metrics() {
    let mut rig = Rig::new(6).await;
    let id = rig.fill(1, 200_000).await[0];
    let meta = rig.record(id);
    (0..3).for_each(|shard| rig.rot(meta.osds[shard].0 as usize, 3));
    rig.repair.start();
    rig.repair.sink().report(meta.clone(), 0, ShardFault::Corrupt);
    rig.repair.sink().report(meta.clone(), 1, ShardFault::Corrupt);
    rig.repair.sink().report(meta.clone(), 2, ShardFault::Corrupt);
    let lost = || {
        rig.repair.measure();
        rig.repair.metrics().lost.get() == 1
    };
    rig.until("it is lost", lost).await;
    rig.repair.stop().await;
}

#[tokio::test]
async fn stripes_that_lie_on_one_device_spread_when_another_comes() {
    let mut rig = Rig::new(0).await;
    for id in 0..6 {
        rig.devices.push(Device::shared(id, Some(DeviceId(1))).await);
    }
    rig.changed();
    let ids = [rig.fill(10, 100_000).await, rig.fill(10, 3_000).await].concat();
    rig.repair.start();
    rig.settled().await;
    assert_eq!(rig.repair.progress().repaired_stripes, 0, "there is nowhere better to be");
    for id in 6..8 {
        rig.devices.push(Device::shared(id, Some(DeviceId(id as u64))).await);
    }
    rig.changed();
    rig.settled().await;
    for id in ids {
        let meta = rig.record(id);
        let there = meta.osds.iter().filter(|o| o.0 < 6).count();
        assert_eq!(there, meta.code.n() - 2, "one on each new device: {meta:?}");
    }
    rig.all_whole().await;
    let moved = rig.repair.progress().repaired_stripes;
    rig.changed();
    rig.settled().await;
    assert_eq!((moved, rig.repair.progress().repaired_stripes), (20, 20), "once is enough");
    // A walk that meets them meanwhile drops them too, and both count.
    rig.until("what moved is dropped", || rig.repair.metrics().dropped_shards.get() >= 40).await;
    assert!(rig.nothing_unnamed().await);
    rig.repair.stop().await;
}

#[tokio::test]
async fn shards_left_by_another_writing_stay_while_their_record_may_still_be_published() {
    let mut rig = Rig::new(6).await;
    let id = rig.fill(1, 100_000).await[0];
    let meta = rig.map.stripes.lock().remove(&id).unwrap();
    rig.map.open.lock().insert(id);
    rig.repair.start();
    let all = meta.osds.iter().enumerate().map(|(shard, osd)| (*osd, Rig::key(&meta, shard))).collect();
    rig.repair.sink().superseded(all);
    tokio::time::sleep(quick().grace * 20).await;
    expect(&*rig.cluster, &meta, 0..meta.len).await;
    // Nobody can publish it any more.
    rig.map.open.lock().clear();
    let gone = async {
        while !rig.nothing_unnamed().await {
            tokio::time::sleep(quick().grace).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), gone).await.expect("they are dropped");
}
