//! Rebuilding a lost host without the space for all of its shards.

use super::*;
use holdfast_objstore_client::repair_reserve;

const LEN: u32 = 1 << 20;

/// Fills three hosts to `percent`, loses one for good, and returns the number of intact shards of each stripe after the repair.
async fn lose_a_host(percent: u64) -> (Lab, Vec<usize>) {
    let mut lab = Lab::new(&[3, 3, 3]).await;
    lab.osds.iter().for_each(|osd| osd.shrink(26 << 20));
    pass(2).await;
    let free = |lab: &Lab| lab.osds.iter().map(|osd| osd.space().free).sum::<u64>();
    let empty = free(&lab);
    while free(&lab) * 100 > empty * (100 - percent) {
        lab.fill(1, LEN).await;
    }
    lab.net.crash("host2");
    lab.mark_leaving(2).await;
    let _repair = lab.repair_with(Config { in_flight_bytes: 1, ..Config::networked() }).await;
    pass(25).await;
    let intact = lab.records().iter().map(|stripe| stripe.osds.iter().filter(|osd| osd.0 < 6).count()).collect();
    (lab, intact)
}

#[tokio::test(start_paused = true)]
async fn every_stripe_gets_one_spare_shard_before_any_gets_two_and_writes_continue() {
    let (mut lab, intact) = lose_a_host(46).await;
    assert_eq!((intact.iter().min(), intact.iter().max()), (Some(&5), Some(&6)), "{intact:?}");
    for space in lab.osds[..6].iter().map(Osd::space) {
        assert!(space.free + u64::from(LEN) / 2 >= repair_reserve(&space), "{space:?}");
    }
    lab.fill(1, LEN).await;
}

#[tokio::test(start_paused = true)]
async fn stripes_without_redundancy_use_the_reserve() {
    let (lab, intact) = lose_a_host(85).await;
    assert_eq!(intact.iter().max(), Some(&5), "{intact:?}");
    assert!(lab.osds[..6].iter().map(Osd::space).all(|space| space.free < repair_reserve(&space) / 2));
}
