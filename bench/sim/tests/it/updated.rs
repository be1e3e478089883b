//! What it costs a new mount to read a file that was overwritten at random.

use holdfast_bench_sim::fleet::Fleet;
use holdfast_objstore_base::failpoint::must_reach;

const FLEET: Fleet = Fleet { seed: 1, mounts: 1, file_bytes: 20 << 20, disk_bytes_per_second: 500_000_000, has_hard_disks: false };

#[test]
fn a_scan_fetches_only_live_blocks_and_compaction_fails_no_read() {
    let _reached = must_reach(&["client.ranges_read", "vfs.chunks_moved"]);
    let cost = FLEET.updated_file().unwrap_or_else(|failure| panic!("{failure}"));
    println!("{cost:#?}");

    assert!(cost.fetched_bytes_per_byte <= 1.1 && cost.messages_per_overwritten_block <= 0.25);
    assert!(cost.stale_reads == 0 && cost.stale_reads_without_following > 0);
}

#[test]
fn fragments_that_a_dead_host_does_not_send_are_decoded() {
    let _reached = must_reach(&["client.ranges_missed"]);
    Fleet { file_bytes: 8 << 20, ..FLEET }.updated_file_without_a_host().unwrap_or_else(|failure| panic!("{failure}"));
}
