//! Puts whose write includes their flush.

use super::*;
use crate::log::Allocation;
use holdfast_objstore_base::sim::Rng;

fn formatted(seed: u64, segment_bytes: u64) -> SimDisk {
    let disk = SimDisk::with(seed, Options { write_through: true, ..Options::default() });
    Osd::format(&disk, &dir(), FormatOptions { segment_bytes, ..options() }).unwrap();
    disk
}

fn roomy() -> Config {
    Config { capacity_bytes: Some(64 << 20), checkpoint_bytes: 64 << 20, ..config() }
}

async fn put_synced(osd: &Osd, counter: u64, blocks: usize) -> bool {
    osd.put_and_flush(shard(key(counter), 0, blocks)).await.unwrap()
}

#[tokio::test]
async fn only_a_new_shard_behind_stable_records_is_durable_at_once() {
    let disk = formatted(1, 1 << 20);
    let osd = open_with(&disk, roomy()).await.0;
    put(&osd, 0, 8).await;
    assert!(!put_synced(&osd, 1, 8).await, "an unstable record precedes it");
    osd.flush().await.unwrap();
    assert!(!put_synced(&osd, 1, 8).await, "it is held already");

    let before = disk.metrics().flushes();
    assert!(put_synced(&osd, 2, 8).await);
    osd.flush().await.unwrap();
    assert_eq!(disk.metrics().flushes() - before, 1);
}

#[tokio::test]
async fn a_hard_disk_and_a_flush_that_neighbours_can_share_stay_separate() {
    let mapped = || Config { allocation: Allocation::Zeroed, ..roomy() };
    let hard_disk = Config { is_hard_disk: true, ..roomy() };

    for (config, has_neighbour, is_durable) in
        [(roomy(), true, true), (mapped(), false, true), (mapped(), true, false), (hard_disk, false, false)]
    {
        let (disk, other) = (formatted(1, 1 << 20), PathBuf::from("/osd.4"));
        Osd::format(&disk, &other, FormatOptions { segment_bytes: 1 << 20, ..FormatOptions::new(CLUSTER, OsdId(4), 4, 1) }).unwrap();
        let _neighbour = if has_neighbour { Some(Osd::open(Arc::new(disk.clone()), &other, roomy()).await.unwrap()) } else { None };

        let osd = open_with(&disk, config).await.0;
        put(&osd, 0, 8).await;
        osd.flush().await.unwrap();
        assert_eq!(put_synced(&osd, 1, 8).await, is_durable, "neighbour: {has_neighbour}");
    }
}

#[tokio::test]
async fn a_put_on_unflushed_zeroes_needs_its_flush() {
    let disk = formatted(1, 1 << 20);
    let osd = open_with(&disk, roomy()).await.0;

    let mut answers = Vec::new();
    for counter in 0..40 {
        answers.push(put_synced(&osd, counter, 1).await);
        osd.flush().await.unwrap();
        assert!(has(&open_with(&disk.crash(counter), roomy()).await.0, counter, 1).await, "shard {counter}");
    }
    assert_eq!((answers[8], answers[39]), (true, false));
}

/// Cuts the power after each round. Returns how many puts were durable at once, or `None` if one of them was lost.
async fn search(is_planted: bool) -> Option<usize> {
    let mut count = 0;
    for seed in 0..6 {
        let (disk, mut rng) = (formatted(seed, SEGMENT), Rng::new(seed));
        let osd = open(&disk).await;

        for round in 0..40 {
            let puts = Vec::from_iter((0..1 + rng.below(2) * rng.below(3)).map(|n| (4 * round + n, 1 + rng.below(3) as usize)));
            disk.lying_flush(is_planted && round == 2);
            let answers = futures::future::join_all(puts.iter().map(|(counter, blocks)| put_synced(&osd, *counter, *blocks))).await;
            disk.lying_flush(false);

            let after = open(&disk.crash(rng.next_u64())).await;
            for ((counter, blocks), _) in puts.iter().zip(answers).filter(|(_, is_durable)| *is_durable) {
                has(&after, *counter, *blocks).await.then_some(())?;
                count += 1;
            }

            // Later rounds thus write to recycled segments.
            osd.delete(puts.iter().map(|(counter, _)| stripe(*counter)).collect()).await.unwrap();
            osd.0.keep_house().await.unwrap();
            osd.flush().await.unwrap();
        }
    }
    Some(count)
}

#[tokio::test]
async fn a_durable_put_survives_a_power_cut_and_an_early_answer_does_not() {
    let count = search(false).await.expect("no shard is lost");
    assert!(count >= 100, "{count}");
    assert_eq!(search(true).await, None);
}
