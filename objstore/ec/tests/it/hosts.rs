//! Placement over several hosts.

use holdfast_objstore_ec::placement::{Candidate, Site, crowded, place};
use holdfast_objstore_ec::tolerance::{Tolerance, default_code, tolerance};
use holdfast_objstore_proto::cluster::HostId;
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeId};

/// `hosts[h]` OSDs on host h. Every host numbers its devices from 0.
fn layout(hosts: &[u64], osds_per_disk: u64) -> Vec<Site> {
    let site = move |host, osd| Site { host: HostId(host), device: DeviceId(osd / osds_per_disk) };
    (0..).zip(hosts).flat_map(|(host, osds)| (0..*osds).map(move |osd| site(host, osd))).collect()
}

fn homes(counter: u64, code: Code, sites: &[Site]) -> Vec<usize> {
    let candidates: Vec<_> = (0..).zip(sites).map(|(osd, site)| Candidate { osd: OsdId(osd), site: *site, weight: 7 }).collect();
    place(StripeId { incarnation: 1, group: 0, counter }, code, &candidates).iter().map(|osd| osd.0 as usize).collect()
}

#[test]
fn placement_is_balanced_on_a_thousand_osds() {
    let sites = layout(&[10; 100], 1);
    let mut shards = [0u32; 1000];
    for counter in 0..5000 {
        let homes = homes(counter, Code::new(16, 4), &sites);
        let used: Vec<Site> = homes.iter().map(|osd| sites[*osd]).collect();
        assert!(used.iter().all(|site| site.sharing(&used).host == 1));
        homes.iter().for_each(|osd| shards[*osd] += 1);
    }
    // Ideal random placement gives each OSD a mean of 100 shards and a variance of 98.
    let variance = shards.iter().map(|n| n.abs_diff(100).pow(2)).sum::<u32>() / 1000;
    assert!(variance < 115 && shards.iter().all(|n| n.abs_diff(100) < 45), "{variance}: {shards:?}");
    assert!(shards.chunks(10).all(|host| host.iter().sum::<u32>().abs_diff(1000) < 100));
}

#[test]
fn new_stripes_need_no_move_and_have_the_stated_host_tolerance() {
    for hosts in [&[2, 2, 2][..], &[6, 2, 2], &[4, 1, 1], &[3, 3], &[5, 1, 2, 3], &[1; 7]] {
        for (code, osds_per_disk) in [(Code::new(4, 2), 1), (Code::new(4, 2), 2), (Code::new(1, 2), 2), (Code::new(2, 1), 1)] {
            let sites = layout(hosts, osds_per_disk);
            for counter in 0..50 {
                let homes = homes(counter, code, &sites);
                let used: Vec<Site> = homes.iter().map(|osd| sites[*osd]).collect();
                let free: Vec<Site> = (0..sites.len()).filter(|osd| !homes.contains(osd)).map(|osd| sites[osd]).collect();
                assert_eq!(crowded(&used, &free), 0, "{code} on {hosts:?}");
                let survives = used.iter().all(|site| site.sharing(&used).host <= code.m as usize);
                assert_eq!(survives, tolerance(code, &sites).hosts > 0, "{code} on {hosts:?}");
            }
        }
    }
}

#[test]
fn tolerance_counts_hosts_and_disks() {
    for (code, osds, osds_per_disk, hosts, disks) in [
        ("4+2", &[2, 2, 2][..], 1, 1, 2),
        ("4+2", &[2, 2, 2], 2, 1, 1),
        ("4+2", &[6], 1, 0, 2),
        ("4+2", &[6], 6, 0, 0),
        ("4+2", &[4, 1, 1], 1, 0, 2),
        ("4+2", &[2; 5], 1, 1, 2),
        ("4+2", &[2; 6], 2, 2, 2),
        ("4+2", &[2, 2], 1, 1, 2),
        ("1+2", &[2, 2, 2], 1, 2, 2),
        ("1+0", &[2, 2, 2], 1, 0, 0),
        ("1+1", &[], 1, 0, 0),
    ] {
        assert_eq!(tolerance(code.parse().unwrap(), &layout(osds, osds_per_disk)), Tolerance { hosts, disks }, "{code} on {osds:?}");
    }
}

#[test]
fn the_default_code_survives_a_host_whenever_there_are_two() {
    let layouts: [(&[u64], &str); 9] = [
        (&[1], "1+0"),
        (&[6], "4+2"),
        (&[1, 1], "1+1"),
        (&[3, 3], "2+2"),
        (&[6, 1], "1+2"),
        (&[1, 1, 1], "1+2"),
        (&[2, 2, 2], "4+2"),
        (&[4, 4, 4], "4+2"),
        (&[6; 5], "16+4"),
    ];
    for (osds_per_host, want) in layouts {
        let sites = layout(osds_per_host, 1);
        let code = default_code(&sites);
        assert_eq!((code.to_string().as_str(), tolerance(code, &sites).hosts > 0), (want, osds_per_host.len() > 1), "{osds_per_host:?}");
    }
}
