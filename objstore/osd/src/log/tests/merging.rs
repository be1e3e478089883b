//! Large records that share a write, and flushes that leave out the active segment.

use super::*;
use futures::future::join_all;
use holdfast_objstore_base::sim::Rng;

const LARGE: usize = 128 << 10;

fn roomy() -> Config {
    Config { segment_bytes: 4 << 20, ..config() }
}

async fn fresh(seed: u64) -> (SimDisk, Log) {
    let disk = SimDisk::new(seed);
    Log::format(&disk, &dir(), ID, &roomy()).unwrap();
    let log = open_with(&disk, roomy()).await.unwrap().0;
    (disk, log)
}

#[tokio::test]
async fn the_records_behind_two_large_writes_share_one() {
    let (disk, log) = fresh(1).await;
    put(&log, "opens the segment", 0).await;
    let (names, before) = (["a", "b", "c", "small", "d"], disk.metrics().writes());
    let bytes_of = |name: &str| if name == "small" { 100 } else { LARGE };
    disk.hold_writes(true);
    let (appended, ()) = futures::join!(join_all(names.map(|name| put(&log, name, bytes_of(name)))), async { disk.hold_writes(false) });
    // The log may have written the header of its next segment meanwhile.
    assert!((3..=4).contains(&(disk.metrics().writes() - before)));
    for (name, appended) in names.into_iter().zip(appended) {
        assert_eq!(log.read(&appended.location, 0, bytes_of(name) as u32).await.unwrap(), payload(name, bytes_of(name)));
    }
}

#[tokio::test]
async fn a_power_cut_keeps_every_record_that_counted_as_durable() {
    for seed in 0..4 {
        let ((disk, log), mut rng, mut written) = (fresh(seed).await, Rng::new(seed), Vec::new());
        for round in 0..28 {
            let records: Vec<_> = (0..6).map(|n| (format!("{round}.{n}"), [100, LARGE, 2 * LARGE][rng.below(3) as usize])).collect();
            let appended = join_all(records.iter().map(|(name, bytes)| put(&log, name, *bytes))).await;
            written.extend(appended.into_iter().zip(records));
        }
        written.retain(|(appended, _)| appended.seq <= log.durable_seq());
        assert!(!written.is_empty(), "the log flushes its sealed segments by itself");
        let log = open_with(&disk.crash(seed), roomy()).await.unwrap().0;
        for (appended, (name, bytes)) in written {
            assert_eq!(log.read(&appended.location, 0, bytes as u32).await.unwrap(), payload(&name, bytes), "seed {seed}");
        }
    }
}
