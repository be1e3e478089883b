//! Records that the scheduler cuts into pieces.

use super::*;
use futures::future::join_all;
use holdfast_objstore_base::failpoint::must_reach;

const BLOCKS: usize = 10;

async fn open_with_short_window(disk: &SimDisk) -> Osd {
    open_with(disk, Config { window_bytes_max: 24 << 10, ..config() }).await.0
}

#[tokio::test]
async fn a_cut_record_is_whole_or_absent_after_a_power_cut_at_any_piece() {
    let _reached = must_reach(&["osd.transfer_queued", "osd.transfer_cut"]);
    for step in 1.. {
        let disk = SimDisk::new(step);
        Osd::format(&disk, &dir(), options()).unwrap();
        let osd = open_with_short_window(&disk).await;
        disk.cut_after(step);
        let store = async |counter| osd.put(shard(key(counter), 0, BLOCKS)).await.is_ok() && osd.flush().await.is_ok();
        let durable = join_all((0..3).map(store)).await;
        let osd = open_with_short_window(&disk.crash(step)).await;
        for (counter, is_durable) in (0..).zip(&durable) {
            assert!(has(&osd, counter, BLOCKS).await || !is_durable, "step {step}");
        }
        if !durable.contains(&false) {
            return assert!(step > 15, "{step} steps");
        }
    }
}

#[tokio::test]
async fn the_failure_of_any_piece_fails_its_transfer() {
    for piece in 1..=5 {
        let disk = rig();
        let osd = open_with_short_window(&disk).await;
        put(&osd, 1, BLOCKS).await;
        disk.fail_read(piece);
        assert!(osd.get(key(1), 0, BLOCKS as u32 * 4096).await.is_err(), "piece {piece}");
        assert!(has(&osd, 1, BLOCKS).await);
        disk.fail_write(piece);
        assert!(osd.put(shard(key(2), 0, BLOCKS)).await.is_err(), "piece {piece}");
    }
}
