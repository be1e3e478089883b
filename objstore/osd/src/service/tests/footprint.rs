//! Host space: an OSD writes its data once, returns what it frees, and survives a full filesystem.

use super::*;
use crate::log::Allocation;
use holdfast_objstore_base::disk::{Disk, Open};
use holdfast_objstore_base::sim::Rng;
use std::time::Duration;

const LARGE_SEGMENT: u64 = 512 << 10;

async fn roomy(allocation: Allocation) -> (SimDisk, Osd) {
    let disk = SimDisk::new(1);
    Osd::format(&disk, &dir(), FormatOptions { segment_bytes: LARGE_SEGMENT, ..options() }).unwrap();
    let osd = open_roomy(&disk, allocation).await;
    (disk, osd)
}

async fn open_roomy(disk: &SimDisk, allocation: Allocation) -> Osd {
    let config = Config { capacity_bytes: Some(1 << 30), checkpoint_bytes: 4 * LARGE_SEGMENT, allocation, ..config() };
    open_with(disk, config).await.0
}

fn occupied(disk: &SimDisk) -> u64 {
    let space = disk.space(&dir()).unwrap();
    space.total - space.free
}

/// Lets a few ticks pass in virtual time.
async fn idle(osd: &Osd) {
    for _ in 0..3 {
        osd.look_for_room();
        osd.tick();
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

/// Long enough for the pool of free segments to go.
async fn long_idle(osd: &Osd) {
    for _ in 0..7 {
        idle(osd).await;
    }
}

#[tokio::test(start_paused = true)]
async fn allocated_space_follows_the_live_shards() {
    let (disk, osd) = roomy(Allocation::default()).await;
    let mut ids: Vec<u64> = (0..400).collect();
    for id in &ids {
        put(&osd, *id, 9).await;
    }
    let (live, mut rng) = (osd.space().live, Rng::new(1));

    for batch in 1..=100 {
        let new = batch * 1000..batch * 1000 + 16;
        let osd = &osd;
        futures::future::join_all(new.clone().map(|id| async move {
            osd.pace(9 * 4096).await;
            put(osd, id, 9).await;
        }))
        .await;
        let old = new.map(|id| stripe(std::mem::replace(&mut ids[rng.below(400) as usize], id)));
        osd.delete(old.collect()).await.unwrap();
        assert!(occupied(&disk) <= live * 3 / 2 + 16 * LARGE_SEGMENT, "batch {batch}: {} for {live}", occupied(&disk));
    }

    long_idle(&osd).await;
    assert!(occupied(&disk) <= live * 11 / 10 + 3 * LARGE_SEGMENT, "{} for {live}", occupied(&disk));

    let steps = disk.steps();
    idle(&osd).await;
    assert_eq!(disk.steps(), steps, "an idle OSD comes to rest");
    for id in &ids {
        assert!(has(&osd, *id, 9).await);
    }

    osd.delete(ids.into_iter().map(stripe).collect()).await.unwrap();
    long_idle(&osd).await;
    assert!(occupied(&disk) <= 2 * LARGE_SEGMENT, "{}", occupied(&disk));
}

#[tokio::test(start_paused = true)]
async fn zeroed_segments_return_their_space_once_they_are_allocated_on_demand() {
    let (disk, osd) = roomy(Allocation::Zeroed).await;
    for id in 0..60 {
        put(&osd, id, 9).await;
    }
    osd.delete((1..60).map(stripe).collect()).await.unwrap();
    idle(&osd).await;
    let sizes: Vec<u64> = (0..).map_while(|n| disk.open(&segment_path(n), Open::Existing).ok()?.allocated().ok()).collect();
    assert!(sizes.len() > 5 && sizes.iter().all(|size| *size == LARGE_SEGMENT), "{sizes:?}");
    osd.flush().await.unwrap();
    let disk = disk.crash(1);
    let osd = open_roomy(&disk, Allocation::OnDemand).await;
    long_idle(&osd).await;
    assert!(occupied(&disk) < 3 * LARGE_SEGMENT, "{} of {sizes:?}", occupied(&disk));
    put(&osd, 100, 100).await;
    osd.flush().await.unwrap();
    let osd = open(&disk.crash(1)).await;
    assert!(has(&osd, 0, 9).await && has(&osd, 100, 100).await);
}

#[tokio::test(start_paused = true)]
async fn one_flush_commits_the_unwritten_extents_of_every_segment() {
    let (disk, osd) = roomy(Allocation::default()).await;
    for id in 0..20 {
        put(&osd, id, 9).await;
    }
    osd.flush().await.unwrap();
    assert_eq!(osd.0.log.segments().len(), 2);
    for seed in 0..4 {
        let osd = open(&disk.crash(seed)).await;
        for id in 0..20 {
            assert!(has(&osd, id, 9).await, "seed {seed}, shard {id}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_host_refuses_puts_serves_reads_and_heals() {
    // The host fills up at every position within a segment, with and without working reservations.
    for (copy_on_write, before) in (1..15).flat_map(|before| [(false, before), (true, before)]) {
        let (disk, osd) = roomy(Allocation::default()).await;
        disk.copy_on_write(copy_on_write);
        for id in 0..before {
            put(&osd, id, 9).await;
        }

        disk.set_capacity(Some(0));
        let mut held = before;
        while osd.put(shard(key(held), 0, 9)).await.is_ok() {
            held += 1;
        }

        idle(&osd).await;
        assert!(matches!(osd.put(shard(key(held), 0, 9)).await, Err(Error::Full { .. })));
        assert!(has(&osd, 0, 9).await && osd.failure().is_none());
        if !copy_on_write {
            osd.delete(vec![stripe(0)]).await.unwrap();
        }

        disk.set_capacity(None);
        idle(&osd).await;
        for id in held..held + 15 {
            put(&osd, id, 9).await;
        }
        osd.flush().await.unwrap();

        let (osd, recovery) = open_with(&disk.crash(before), config()).await;
        assert_eq!(recovery.faults, []);
        for id in 1..held + 15 {
            assert!(has(&osd, id, 9).await, "{copy_on_write} {before}: shard {id}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_housekeeping_does_not_count_as_progress() {
    let (_disk, osd) = roomy(Allocation::default()).await;
    put(&osd, 1, 9).await;
    idle(&osd).await;
    assert_eq!(osd.steps(), 0, "each step restarts the timeout of a hung write");
}

#[tokio::test(start_paused = true)]
async fn a_burst_keeps_its_segments_for_the_next_one_and_they_go_when_none_comes() {
    let (disk, osd) = roomy(Allocation::default()).await;
    let burst = async |first: u64| {
        for id in first..first + 200 {
            put(&osd, id, 9).await;
        }
        let peak = occupied(&disk);
        osd.delete((first..first + 200).map(stripe).collect()).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        peak
    };
    let peak = burst(0).await;
    assert!(osd.0.log.segments().len() <= 2 && occupied(&disk) >= peak - 2 * LARGE_SEGMENT, "{} of {peak}", occupied(&disk));
    assert!(burst(1000).await <= peak + 2 * LARGE_SEGMENT, "the pool does not raise the peak");
    long_idle(&osd).await;
    assert!(occupied(&disk) <= 2 * LARGE_SEGMENT, "{}", occupied(&disk));
}

#[tokio::test(start_paused = true)]
async fn the_pool_of_segments_goes_at_the_next_tick_when_the_host_runs_short() {
    let (disk, osd) = roomy(Allocation::default()).await;
    for id in 0..400 {
        put(&osd, id, 9).await;
    }
    osd.delete((0..400).map(stripe).collect()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let pooled = occupied(&disk);
    assert!(pooled >= 25 * LARGE_SEGMENT, "{pooled}");
    disk.set_capacity(Some(pooled + LARGE_SEGMENT));
    osd.tick();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(occupied(&disk) <= 8 * LARGE_SEGMENT, "{}", occupied(&disk));
}
