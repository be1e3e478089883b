//! Many mounts on busy disks: overload must not multiply the work, and a bad disk must still be bypassed.

use holdfast_bench_sim::fleet::{Fleet, Trouble};
use std::time::SystemTime;

/// A quarter of the bytes of real mounts, on disks with a quarter of the rate. Each transfer thus takes as long.
const SMALL: Fleet = Fleet { seed: 1, mounts: 32, file_bytes: 2 << 20, disk_bytes_per_second: 1_250_000, has_hard_disks: false };

fn check_day(fleet: Fleet) {
    let day = fleet.day().unwrap_or_else(|failure| panic!("{fleet:?}: {failure}"));
    println!("{fleet:?}\n{day:#?}");

    assert!(day.save.shard_bytes_sent <= 1.1 && day.save.disk_bytes <= 1.2 && day.save.missing_shards == 0);
    assert!(day.load.shard_bytes_sent <= 1.2 && day.load.disk_bytes <= 1.2);
    assert!(day.herd.disk_bytes <= 0.25);
    assert!([day.save, day.load, day.herd].iter().all(|cost| cost.messages_per_mount <= 2000.0));
    assert_eq!(day.evictions_of_live_mounts, 0);

    assert_eq!((day.lone_save.shard_bytes_sent, day.lone_save.hedges), (1.0, 0));
    // The nodes' own messages count too.
    assert!(day.idle_requests_per_mount_and_second <= 2.0 + 100.0 / fleet.mounts as f64);
}

#[test]
fn overload_does_not_multiply_the_work_of_32_mounts() {
    check_day(SMALL);
}

#[test]
#[ignore = "full: more sizes and hard disks"]
fn overload_does_not_multiply_the_work_of_other_fleets() {
    check_day(Fleet { mounts: 12, ..SMALL });
    check_day(Fleet { mounts: 64, ..SMALL });
    check_day(Fleet { has_hard_disks: true, ..SMALL });
}

#[test]
#[ignore = "full: a thousand mounts"]
fn overload_does_not_multiply_the_work_of_a_thousand_mounts() {
    let fresh = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let seed = std::env::var("HOLDFAST_FLEET_SEED").map_or_else(|_| fresh(), |seed| seed.parse().unwrap());
    check_day(Fleet { seed, mounts: 1000, file_bytes: 768 << 10, disk_bytes_per_second: 5_000_000, has_hard_disks: false });
}

#[test]
fn a_hung_and_a_slow_disk_are_bypassed_under_load() {
    let time = |trouble| Fleet { mounts: 12, ..SMALL }.load_beside(trouble).unwrap().time;
    let times = [Trouble::None, Trouble::Hung, Trouble::TenTimesSlower].map(time);
    println!("{times:?}");

    // In virtual time. Waiting for the slow disk would take ten times as long.
    assert!(times[1] <= 2.5 * times[0] && times[2] <= 4.0 * times[0]);
}

#[test]
fn a_bucket_keeps_its_share_of_the_disks_beside_eight_mounts_of_another() {
    let fleet = Fleet { mounts: 9, file_bytes: 1 << 20, disk_bytes_per_second: 500_000, ..SMALL };
    let share = fleet.lone_bucket_share(8).unwrap();
    assert!(share >= 0.4, "{share}");
}
