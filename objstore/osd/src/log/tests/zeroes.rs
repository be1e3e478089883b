//! Zeroes ahead of small records.

use super::*;
use holdfast_objstore_base::sim::Rng;

fn roomy() -> Config {
    Config { segment_bytes: 4 << 20, ..config() }
}

async fn fresh(seed: u64) -> (SimDisk, Log) {
    let disk = SimDisk::new(seed);
    Log::format(&disk, &dir(), ID, &roomy()).unwrap();
    let log = open_with(&disk, roomy()).await.unwrap().0;
    (disk, log)
}

/// Written blocks beyond the end of the log.
fn ahead(log: &Log) -> u32 {
    let st = log.0.state.lock();
    let active = st.active.as_ref().unwrap();
    active.segment.backing.written() - active.next_block
}

#[tokio::test]
async fn only_a_run_of_small_records_has_zeroes_ahead_of_it() {
    let (_disk, log) = fresh(1).await;
    for n in 0..20 {
        put(&log, &n.to_string(), if n % 10 == 0 { 64 << 10 } else { 4096 }).await;
        assert_eq!(ahead(&log), 0);
    }
    for n in 20..200 {
        put(&log, &n.to_string(), 4096).await;
        assert!(n < 40 || ahead(&log) > 0, "record {n}");
    }
}

#[tokio::test]
async fn zeroes_never_cover_a_record_whenever_the_power_fails() {
    for seed in 0..8 {
        let ((disk, log), mut rng, mut flushed) = (fresh(seed).await, Rng::new(seed), Vec::new());
        for round in 0..10 + rng.below(20) {
            // Only lone records start the zeroes.
            for meta in (0..17).map(|n| format!("lone {round}.{n}")) {
                let place = put(&log, &meta, 4096).await;
                flushed.push(((meta, 4096), place));
            }
            // A deep queue and a large record overtake the zeroes that are in flight.
            let size = |n| if n == 24 && round % 2 == 1 { 600 << 10 } else { 4096 };
            let records: Vec<_> = (0..25).map(|n| (format!("{round}.{n}"), size(n))).collect();
            let places = futures::future::join_all(records.iter().map(|(meta, bytes)| put(&log, meta, *bytes))).await;
            log.flush().await.unwrap();
            flushed.extend(records.into_iter().zip(places));
        }
        let log = open_with(&disk.crash(seed), roomy()).await.unwrap().0;
        for ((meta, bytes), place) in flushed {
            assert!(log.read(&place.location, 0, bytes as u32).await.unwrap() == payload(&meta, bytes), "seed {seed}, record {meta}");
        }
    }
}

#[tokio::test]
async fn a_start_does_not_zero_the_segments_that_were_ready_on_a_block_device() {
    let (disk, config) = (rig(), Config { allocation: Allocation::Whole, segments_ahead: 1, ..config() });
    let (log, ..) = open_with(&disk, config.clone()).await.unwrap();
    log.0.wait_for(|st| (!st.free.is_empty()).then_some(())).await;
    let ready = log.0.state.lock().free[0].header.number;
    let _ = log.close().await;
    write_block(&disk, ready, BLOCKS - 2, b"stale").await;

    let (log, ..) = open_with(&disk, config).await.unwrap();
    log.0.wait_for(|st| st.raw.is_empty().then_some(())).await;
    assert!(read_block(&disk, ready, BLOCKS - 2).await.starts_with(b"stale"));
}
