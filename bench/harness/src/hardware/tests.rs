//! The cluster that the tests of ceilings share, and the tests of its description.

use super::*;

/// Three hosts with two disks each, behind a remote mount. The figures are round, so that a reader can check the arithmetic.
pub fn three_hosts() -> Hardware {
    let speeds = Speeds {
        date: "2027-01-09T05:00:00Z".into(),
        read_mib_per_second: 100.0,
        write_mib_per_second: 50.0,
        read_iops: 3000.0,
        read_us: 800.0,
        write_us: 300.0,
        durable_write_us: 1800.0,
        log_write_us: Some(700.0),
        node_round_trip_us: Some(100.0),
    };
    let disk = |id| Disk { osds: vec![format!("osd.{id}")], class: "ssd".into(), model: None, speeds: Some(speeds.clone()) };
    let host = |(number, name): (usize, &str)| Host {
        name: name.into(),
        cores: 4,
        is_leader: number == 0,
        is_voter: true,
        round_trip_us: Some(200.0),
        disks: vec![disk(2 * number), disk(2 * number + 1)],
        ..Host::default()
    };
    let link = Some(Link { send_mib_per_second: 1000.0, receive_mib_per_second: 1000.0 });
    Hardware { hosts: ["a", "b", "c"].into_iter().enumerate().map(host).collect(), is_remote: true, link, ..Hardware::default() }
}

pub fn speeds_of(hardware: &mut Hardware, osd: usize) -> &mut Speeds {
    hardware.hosts[osd / 2].disks[osd % 2].speeds.as_mut().unwrap()
}

#[test]
fn a_slow_disk_is_compared_only_with_its_class() {
    let mut hardware = three_hosts();
    speeds_of(&mut hardware, 0).read_mib_per_second = 70.0;
    assert_eq!(hardware.slow_disks(), []);

    speeds_of(&mut hardware, 3).write_mib_per_second = 25.0;
    speeds_of(&mut hardware, 4).read_iops = 300.0;
    let named = |hardware: &Hardware| Vec::from_iter(hardware.slow_disks().into_iter().map(|slow| (slow.name, slow.load, slow.part)));
    assert_eq!(named(&hardware), [("osd.4 on c".into(), "random reads", 0.1), ("osd.3 on b".into(), "streaming writes", 0.5)]);

    hardware.hosts[2].disks[0].class = "hdd".into();
    assert_eq!(named(&hardware).len(), 1);
}

#[test]
fn consumption_needs_every_node_at_both_ends_of_a_turn() {
    let before = Survey { hardware: three_hosts(), mount_cpu_us: Some(5), ..Survey::default() };
    let mut after = Survey { mount_cpu_us: Some(105), cache_hit_bytes: 7, ..before.clone() };
    (after.hardware.hosts[0].cpu_us, after.hardware.hosts[1].cpu_us) = (1_000_000, 6_000_000);

    let used = after.since(&before, Duration::from_secs(2));
    let busiest_host = Some(("b".into(), 0.75));
    assert_eq!(used, Some(Consumption { mount_cpu_us: Some(100), nodes_cpu_us: 7_000_000, busiest_host, cache_hit_bytes: 7 }));
    assert_eq!(before.since(&after, Duration::from_secs(2)), None);
    after.hardware.hosts[2].error = Some("it is down".into());
    assert_eq!(after.since(&before, Duration::from_secs(2)), None);
}
