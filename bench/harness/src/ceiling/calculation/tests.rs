//! Ceilings that were calculated by hand, for `three_hosts` and changes to it.

use super::*;
use crate::hardware::tests::{speeds_of, three_hosts};
use crate::job::embedded;
use Resource::{DiskLatency, Disks, RoundTrips};

type Change = fn(&mut Hardware);

fn ceiling_of(job: &str, change: Change) -> Option<Ceiling> {
    let job = embedded().into_iter().find(|other| other.name == job).unwrap();
    let mut hardware = three_hosts();
    change(&mut hardware);
    Cluster::new(&hardware, "4+2")?.ceiling(&Workload::of(&job).unwrap())
}

fn slow_link(hardware: &mut Hardware) {
    hardware.link = Some(Link { send_mib_per_second: 30.0, receive_mib_per_second: 60.0 });
}

fn mount_on_a_node(hardware: &mut Hardware) {
    slow_link(hardware);
    hardware.is_remote = false;
    hardware.hosts.iter_mut().for_each(|host| host.round_trip_us = Some(if host.is_leader { 0.0 } else { 300.0 }));
}

fn distant(hardware: &mut Hardware) {
    hardware.hosts.iter_mut().for_each(|host| host.round_trip_us = Some(4200.0));
}

fn one_slow_disk(hardware: &mut Hardware) {
    let slow = speeds_of(hardware, 5);
    (slow.read_mib_per_second, slow.write_mib_per_second) = (10.0, 5.0);
}

fn standalone(hardware: &mut Hardware) {
    hardware.hosts.truncate(1);
    (hardware.hosts[0].round_trip_us, hardware.link, hardware.is_remote) = (None, None, false);
}

fn etcd(hardware: &mut Hardware) {
    (0..6).for_each(|osd| speeds_of(hardware, osd).log_write_us = None);
    hardware.hosts.iter_mut().for_each(|host| host.is_voter = host.is_leader);
}

fn two_hard_disks(hardware: &mut Hardware) {
    hardware.hosts[2].disks.iter_mut().for_each(|disk| disk.class = "hdd".into());
    hardware.class = Some("ssd".into());
}

#[test]
fn a_ceiling_is_the_least_of_its_bounds() {
    let cases: [(&str, Change, f64, Resource); 26] = [
        ("seq-read", |_| (), 6.0 * 100.0, Disks),
        ("seq-write", |_| (), 6.0 * 50.0 / 1.5, Disks),
        ("randread-qd1", |_| (), 1e6 / (200.0 + 800.0), DiskLatency),
        ("randread-qd32", |_| (), 6.0 * 3000.0, Disks),
        ("randread-128k", |_| (), 1e6 / (200.0 + 800.0) / 8.0, DiskLatency),
        ("randread-2m", |_| (), 6.0 * 100.0, Disks),
        ("randwrite-qd1", |_| (), 1e6 / (200.0 + 300.0), DiskLatency),
        ("randwrite-qd32", |_| (), 200.0 * 256.0, Disks),
        ("mixed-70-30", |_| (), 1.0 / (0.7 / 18_000.0 + 0.3 / 51_200.0), Disks),
        ("randwrite-qd1-fdatasync", |_| (), 1e6 / (200.0 + 100.0 + 700.0), DiskLatency),
        ("randwrite-qd32-fdatasync", |_| (), 32e6 / (200.0 + 100.0 + 700.0), DiskLatency),
        ("loaded-randread", |_| (), 200.0 + 800.0, DiskLatency),
        ("loaded-randwrite-sync", |_| (), 200.0 + 100.0 + 700.0, DiskLatency),
        ("seq-read", slow_link, 60.0, Resource::Link),
        ("seq-write", slow_link, 30.0, Resource::Link),
        ("mixed-70-30", slow_link, 60.0 * 256.0 / 0.7, Resource::Link),
        ("seq-write", mount_on_a_node, 30.0 / 1.5, Resource::Link),
        ("randread-qd1", mount_on_a_node, 1e6 / (200.0 + 800.0), DiskLatency),
        ("randread-qd1", distant, 1e6 / (4200.0 + 800.0), RoundTrips),
        ("seq-read", distant, 6.0 * 100.0, Disks),
        ("seq-write-fdatasync", distant, 1e6 / (4200.0 + 1800.0 + 4200.0 + 100.0 + 700.0), RoundTrips),
        ("seq-read", one_slow_disk, 5.0 * 100.0 + 10.0, Disks),
        ("seq-write", one_slow_disk, (5.0 * 50.0 + 5.0) / 1.25, Disks),
        ("randwrite-qd1-fdatasync", standalone, 1e6 / 700.0, DiskLatency),
        ("randwrite-qd1-fdatasync", etcd, 1e6 / (200.0 + 1800.0 + 200.0), DiskLatency),
        ("seq-read", two_hard_disks, 4.0 * 100.0, Disks),
    ];
    for (row, (job, change, value, set_by)) in cases.into_iter().enumerate() {
        let ceiling = ceiling_of(job, change).unwrap();
        assert!((ceiling.value - value).abs() < 0.01 && ceiling.set_by == set_by, "row {row}: {value} expected of {ceiling:?}");
    }
}

#[test]
fn the_arithmetic_shows_every_figure_of_a_bound() {
    let arithmetic =
        |job| Vec::from_iter(ceiling_of(job, |_| ()).unwrap().bounds.into_iter().map(|bound| bound.arithmetic.replace('\u{202f}', "")));
    assert_eq!(
        arithmetic("randwrite-qd1-fdatasync"),
        [
            "300 MiB/s of writes on 6 disks ÷ 4 KiB ÷ 1.5 for the parity of 4+2",
            "1000 MiB/s to the nodes ÷ 4 KiB",
            "1 in flight ÷ (200 µs to the leader and back + 100 µs to another voter and back + 700 µs for the metadata log)"
        ]
    );
    assert_eq!(
        arithmetic("randread-128k"),
        [
            "600 MiB/s of reads on 6 disks",
            "1000 MiB/s from the nodes",
            "1 in flight ÷ (200 µs to a node and back + 800 µs to read) × 128 KiB"
        ]
    );
    assert!(arithmetic("mixed-70-30")[0].starts_with("70 % reads at (18000 random reads a second on 6 disks) and 30 % writes at ("));
}

#[test]
fn every_built_in_job_has_a_ceiling() {
    let changes: [Change; 2] = [|_| (), standalone];
    for job in embedded() {
        assert!(changes.into_iter().all(|change| ceiling_of(&job.name, change).is_some()), "{}", job.name);
    }
}

#[test]
fn there_is_no_ceiling_without_the_figures_of_every_disk() {
    let changes: [Change; 5] = [
        |hardware| hardware.hosts[1].disks[0].speeds = None,
        |hardware| (hardware.hosts[1].disks, hardware.hosts[1].error) = (Vec::new(), Some("it is down".into())),
        |hardware| hardware.hosts.clear(),
        |hardware| hardware.has_store = true,
        |hardware| (0..6).for_each(|osd| *speeds_of(hardware, osd) = Speeds::default()),
    ];
    assert!(changes.into_iter().all(|change| ceiling_of("seq-read", change).is_none()));
}
