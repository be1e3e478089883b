//! The petabyte model at a small size. Its times are virtual, so they do not depend on the machine.

use holdfast_bench_sim::petabyte::Model;
use holdfast_objstore_proto::Code;

const SMALL: Model = Model { hosts: 4, disks_per_host: 2, code: Code::new(4, 2), stripes: 160_000 };

#[test]
fn startup_seeks_once_per_segment_and_reads_each_checkpoint_once() {
    let figures = SMALL.startup(1).unwrap();
    let shards = figures["shards"];
    assert!((shards - 120_000.0).abs() < 20.0, "{figures:?}");
    // A segment holds 276 shards in 1,162 MB. The last one is read whole.
    let segments = shards / 276.0 * 16.0 / 15.0;
    assert!(figures["seeks_per_disk"] < segments + 30.0, "{figures:?}");
    assert!(figures["read_bytes_per_disk"] < 1163e6 + segments * 8192.0 + 2.0 * 27.0 * shards, "{figures:?}");
}

#[test]
fn a_deep_scrub_streams_from_idle_hard_disks_and_a_light_one_reads_nothing() {
    let figures = SMALL.scrub(48).unwrap();
    assert_eq!(figures["light_reads"], 0.0);
    assert!(
        figures["percent_of_disk_rate"] >= 80.0 && figures["seeks_per_gib"] <= 16.0 && figures["reads_per_shard"] < 0.55,
        "{figures:?}"
    );
}

#[test]
fn a_rebuild_takes_at_most_k_plus_two_reads_per_shard() {
    let figures = SMALL.rebuild(32, None).unwrap();
    assert!(figures["shards"] >= 23.0 && (5.0..=6.0).contains(&figures["reads_per_shard"]), "{figures:?}");
}

#[test]
fn twelve_readers_keep_most_of_their_rate_beside_a_scrub() {
    let figures = Model { hosts: 2, disks_per_host: 1, code: Code::new(1, 1), stripes: 500 }.readers_beside_scrub().unwrap();
    println!("{figures:?}");
    assert!(figures["kept_percent"] >= 70.0 && figures["percent_of_disk_rate"] >= 2.0, "{figures:?}");
}
