//! A slow disk or a slow link must not hold up the rest of the cluster. All times are virtual.

use holdfast_bench_sim::fleet::{DiskTrouble, Fleet, Saves};
use std::time::Duration;

const WRITER: Fleet = Fleet { seed: 1, mounts: 1, file_bytes: 24 << 20, disk_bytes_per_second: 200_000_000, has_hard_disks: false };
const STALL_MAX: Duration = Duration::from_secs(2);

fn save_beside(fleet: Fleet, trouble: DiskTrouble, files: usize) -> Saves {
    let saves = fleet.save_beside(trouble, files).unwrap_or_else(|failure| panic!("{trouble:?}: {failure}"));
    println!("{trouble:?}: {saves:?}");
    assert!(saves.times.iter().all(|time| *time <= STALL_MAX), "{trouble:?}: {saves:?}");
    saves
}

#[test]
fn saves_bypass_one_slow_disk_of_six_on_three_hosts() {
    let saves = save_beside(WRITER, DiskTrouble::Rate { bytes_per_second: 500_000 }, 8);
    assert!(saves.is_reported);
    assert!(saves.times.iter().filter(|time| **time > STALL_MAX / 4).count() <= 2);
}

#[test]
fn a_hung_disk_of_six_on_three_hosts_stalls_a_save_for_at_most_two_seconds() {
    save_beside(WRITER, DiskTrouble::Hangs, 2);
    save_beside(WRITER, DiskTrouble::HangsBeforeSync, 1);
}

#[test]
#[ignore = "full: hard disks"]
fn saves_bypass_a_slow_or_hung_hard_disk() {
    let fleet = Fleet { has_hard_disks: true, ..WRITER };
    assert!(save_beside(fleet, DiskTrouble::Rate { bytes_per_second: 500_000 }, 12).is_reported);
    save_beside(fleet, DiskTrouble::Hangs, 2);
}

#[test]
fn readers_on_slow_links_take_bounded_memory_and_slow_no_other() {
    let reads = Fleet { mounts: 31, file_bytes: 1 << 20, ..WRITER }.load_beside_slow_links(12, 500_000).unwrap();
    println!("{reads:?}");

    // A quarter of `--memory 256M`, and one reply for each of its two OSDs.
    assert!(reads.unsent_bytes_max <= 66 << 20);
    assert!(!reads.alone.is_zero() && reads.beside <= reads.alone.mul_f64(1.25));
    // The slow readers send some requests twice, and are not starved.
    assert!(reads.slow_time <= 2.5);
}
