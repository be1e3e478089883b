//! A leader that answers slowly gets no more requests than a fast one, and loses no mount.

use super::downgrades::{load, save};
use super::{Cluster, LEASE, SECOND};
use futures::future::join;
use holdfast_fs_vfs::ROOT;
use holdfast_meta_client::remote::wire::LeaseRequest;
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Direction, Faults, Verdict};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::sleep;

fn set_round_trip(c: &Cluster, round_trip: Duration) {
    c.net.set_faults(Faults { delay_min: round_trip / 2, delay_max: round_trip / 2, ..Faults::default() });
}

fn count_lease_requests(c: &Cluster, counts: fn(LeaseRequest) -> bool) -> Arc<AtomicU64> {
    let count = Arc::new(AtomicU64::new(0));
    let counter = count.clone();
    c.net.intercept(move |e| {
        let is_counted = (e.service, e.direction) == (Service::Lease, Direction::Request) && e.request.value().is_ok_and(counts);
        counter.fetch_add(is_counted.into(), SeqCst);
        Verdict::Deliver
    });
    count
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_is_not_probed_and_evicts_nobody() {
    for round_trip in [SECOND, 3 * SECOND] {
        let c = Cluster::new(1).await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        set_round_trip(&c, round_trip);
        sleep(LEASE).await;

        let probes = count_lease_requests(&c, |request| matches!(request, LeaseRequest::Probe));
        let file = a.file("f").await;
        assert_eq!(a.write(a.args(file, 0, "text")).await, Ok(4));
        assert_eq!(b.find(ROOT, "f").await.unwrap().attr.size, 4);
        sleep(2 * LEASE).await;
        assert_eq!((probes.load(SeqCst), a.sessions_ended(), b.sessions_ended()), (0, 0, 0), "{round_trip:?}");
        assert!(a.lease_left() > Some(LEASE / 3));
    }
}

#[tokio::test(start_paused = true)]
async fn a_mount_starts_beside_a_slow_leader_with_one_commit() {
    let c = Cluster::new(1).await;
    set_round_trip(&c, 5 * SECOND);
    let commands = || c.leader().metrics().commands.get();
    let before = commands();
    let opens = count_lease_requests(&c, |request| matches!(request, LeaseRequest::Open { .. }));

    c.mount("a").await.find(ROOT, "absent").await;
    assert_eq!((opens.load(SeqCst), commands() - before), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn a_starting_mount_waits_while_a_leader_answers() {
    let c = Cluster::new(1).await;
    let opens = Arc::new(AtomicU64::new(0));
    let counter = opens.clone();
    c.net.intercept(move |e| {
        let is_open = e.service == Service::Lease && matches!(e.request.value(), Ok(LeaseRequest::Open { .. }));
        counter.fetch_add(is_open.into(), SeqCst);
        if is_open { Verdict::Drop } else { Verdict::Deliver }
    });
    let recover = async {
        sleep(120 * SECOND).await;
        c.net.clear_intercept();
    };

    let (a, ()) = join(c.mount("a"), recover).await;
    save(&a, ROOT, "f", "text").await;
    assert_eq!(load(&a, ROOT, "f").await, b"text");
    assert!(opens.load(SeqCst) <= 12, "{opens:?}");
}
