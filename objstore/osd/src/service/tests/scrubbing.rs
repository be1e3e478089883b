//! An OSD's pass over its own device.

use super::*;
use holdfast_objstore_proto::scrub::{ScrubCursor, ScrubStep};

/// The stripes that the rest of a pass finds intact, and those that it suspects.
async fn finish(osd: &Osd, mut cursor: Option<ScrubCursor>) -> (Vec<u64>, Vec<u64>) {
    let (mut intact, mut suspects) = (Vec::new(), Vec::new());
    loop {
        let done = osd.scrub(ScrubStep::Read(cursor)).await.unwrap();
        intact.extend(done.intact.iter().map(|(key, _)| key.stripe.counter));
        suspects.extend(done.suspects.iter().map(|key| key.stripe.counter));
        cursor = done.next;
        if cursor.is_none() {
            return (intact, suspects);
        }
    }
}

/// Three segments with four shards each, in descending order of their keys.
async fn filled() -> (SimDisk, Osd) {
    let disk = rig();
    let osd = open(&disk).await;
    for counter in (0..12).rev() {
        put(&osd, counter, 2).await;
    }
    osd.flush().await.unwrap();
    (disk, osd)
}

#[tokio::test]
async fn a_scrub_reads_in_device_order_and_continues_after_a_restart() {
    let (disk, osd) = filled().await;
    let first = osd.scrub(ScrubStep::Read(None)).await.unwrap();
    assert_eq!(first.intact, [11, 10, 9, 8].map(|counter| (key(counter), shard(key(counter), 0, 2).head.digest)));
    osd.close().await.unwrap();
    let osd = open(&disk).await;
    put(&osd, 50, 2).await;
    assert_eq!(finish(&osd, first.next).await, ((0..8).rev().collect(), vec![]));
    let of_another_log = first.next.map(|cursor| ScrubCursor { log: 1, ..cursor });
    assert_eq!(finish(&osd, of_another_log).await.0.len(), 13);
}

#[tokio::test]
async fn damage_in_any_block_makes_exactly_its_shard_a_suspect() {
    for block in 0..12 {
        let (disk, osd) = filled().await;
        let at = (2 + block) * 4096 + 1000;
        disk.corrupt(&segment_path(1), at..at + 8, block);
        let (intact, suspects) = finish(&osd, None).await;
        assert_eq!((intact.len(), suspects), (11, vec![7 - block / 3]), "block {block}");
    }
}

#[tokio::test]
async fn a_failed_read_makes_all_its_shards_suspects() {
    let (disk, osd) = filled().await;
    disk.fail_read(1);
    assert_eq!(finish(&osd, None).await.1, [11, 10, 9, 8]);
}

#[tokio::test]
async fn a_segment_that_is_reused_during_a_pass_has_no_suspects() {
    let (_disk, osd) = filled().await;
    let planned = osd.0.remainder(None).await.unwrap();
    let cursor = planned.cursor;
    *osd.0.unscrubbed.lock() = Some(planned);
    osd.delete((8..12).map(stripe).collect()).await.unwrap();
    osd.flush().await.unwrap();
    settle(&osd).await;
    for counter in 20..40 {
        put(&osd, counter, 2).await;
    }
    assert!(osd.metrics().log.segments_recycled.get() > 0);
    assert_eq!(finish(&osd, Some(cursor)).await, ((0..8).rev().collect(), vec![]));
}
