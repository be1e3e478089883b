//! Hosts that return, join and leave.

use super::*;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::shard::Stamp;
use holdfast_objstore_proto::{StripeId, StripeRange};
use holdfast_objstore_repair::{Ranges, Reconciler};
use parking_lot::Mutex;
use std::sync::atomic::Ordering;
use tokio::sync::Notify;

fn assert_even(lab: &Lab) {
    let live: Vec<u64> = lab.osds.iter().map(|osd| osd.space().live).collect();
    assert!(live.iter().max().unwrap() * 10 <= live.iter().min().unwrap() * 11, "{live:?}");
}

#[tokio::test(start_paused = true)]
async fn a_returning_host_catches_up_on_the_difference_under_a_new_leader() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    let first = lab.repair().await;
    let (kept, deleted) = (lab.fill(20, CODED).await, lab.fill(3, CODED).await);
    let unflushed = lab.write(2, CODE, 100).await;
    lab.net.crash("host2");
    lab.publish(unflushed).await;
    lab.fill(4, CODED).await;
    lab.fill(2, 100).await;
    lab.map.stripes.lock().retain(|_, stripe| !deleted.contains(stripe));
    lab.users[1].objects().delete(deleted).await.unwrap();
    first.stop().await;
    let second = lab.repair().await;
    pass(40).await;
    lab.power_cycle(2).await;
    pass(10).await;
    lab.assert_repaired().await;
    assert_eq!(lab.records()[..20], kept);
    assert_eq!((second.progress().repaired_stripes, second.progress().state), (8, "idle"));
}

#[tokio::test(start_paused = true)]
async fn reports_of_a_client_reach_the_leader() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    let repair = lab.repair().await;
    let damaged = lab.fill(1, CODED).await;
    pass(40).await;
    let scans = repair.now();
    lab.osds[damaged[0].osds[0].0 as usize].delete(vec![damaged[0].id]).await.unwrap();
    lab.read(&damaged).await;
    // Only the client sees this outage, and it publishes one stripe long afterwards.
    let unflushed = lab.write(1, CODE, CODED).await;
    lab.net.partition("client", "host1");
    lab.publish(unflushed).await;
    let narrow = lab.write(1, CODE, CODED).await;
    lab.net.heal();
    pass(20).await;
    lab.publish(narrow).await;
    pass(10).await;
    lab.assert_repaired().await;
    assert_eq!(repair.now(), scans);
}

#[tokio::test(start_paused = true)]
async fn a_new_host_gets_its_share_and_then_nothing_moves() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    lab.fill(64, CODED).await;
    lab.fill(16, 100).await;
    let repair = lab.repair().await;
    lab.add_host(2).await;
    pass(25).await;
    assert_even(&lab);
    lab.assert_repaired().await;
    let (progress, records) = (repair.rebalance(), lab.records());
    assert!(progress.state == "idle" && (1..64).contains(&progress.moved_shards), "{progress:?}");
    repair.stop().await;
    let _next = lab.repair().await;
    pass(60).await;
    assert_eq!(lab.records(), records);
}

#[tokio::test(start_paused = true)]
async fn the_data_of_a_single_host_spreads_when_the_cluster_grows() {
    let mut lab = Lab::new(&[6]).await;
    lab.fill(8, CODED).await;
    lab.fill(8, 100).await;
    let _repair = lab.repair().await;
    for _ in 0..2 {
        assert!(!lab.survives_any_host().await);
        lab.add_host(2).await;
        pass(15).await;
    }
    lab.assert_repaired().await;
}

#[tokio::test(start_paused = true)]
async fn stripes_without_parity_stay_in_place_when_the_cluster_grows() {
    let mut lab = Lab::new(&[2]).await;
    *lab.map.code.lock() = Some(Code::new(2, 0));
    let written = [lab.write(30, Code::new(2, 0), 100).await, lab.write(4, Code::new(2, 0), CODED).await].concat();
    let before = lab.publish(written).await;
    let _repair = lab.repair().await;
    lab.add_host(2).await;
    pass(15).await;
    assert_eq!(lab.records(), before);
    lab.read(&lab.records()).await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_also_moves_stripes_that_are_published_late() {
    let mut lab = Lab::new(&[2, 2, 2, 2]).await;
    lab.fill(12, CODED).await;
    let unpublished = lab.write(2, CODE, CODED).await;
    let _repair = lab.repair().await;
    lab.mark_leaving(0).await;
    pass(40).await;
    lab.publish(unpublished).await;
    pass(10).await;
    assert_eq!(lab.osds[0].shards() + lab.osds[1].shards(), 0);
    lab.assert_repaired().await;
}

#[tokio::test(start_paused = true)]
async fn a_swap_with_an_unknown_outcome_discards_nothing() {
    let mut lab = Lab::new(&[2, 2]).await;
    lab.fill(1, CODED).await;
    lab.add_host(2).await;
    lab.map.in_doubt.store(true, Ordering::Relaxed);
    let _repair = lab.repair().await;
    pass(40).await;
    let new = lab.map.undecided.lock().take().unwrap();
    lab.map.stripes.lock().insert(new.id, new);
    assert!(lab.survives_any_host().await);
    lab.map.in_doubt.store(false, Ordering::Relaxed);
    pass(20).await;
    lab.assert_repaired().await;
}

/// Stripe ids below `end` are closed.
#[derive(Default)]
pub struct Closed {
    pub map: Arc<Map>,
    pub end: Mutex<u64>,
    pub changed: Notify,
    pub looked_up: Mutex<Vec<StripeRange>>,
}

impl Ranges for Closed {
    fn closed(&self) -> Result<(Stamp, Vec<StripeRange>), String> {
        Ok((self.stamp()?, vec![StripeRange { first: StripeId { incarnation: 1, group: 0, counter: 0 }, count: *self.end.lock() }]))
    }
    fn stamp(&self) -> Result<Stamp, String> {
        Ok(Stamp { incarnation: 1, index: 1 })
    }
    fn held_in(&self, range: StripeRange) -> Result<Vec<StripeId>, String> {
        self.looked_up.lock().push(range);
        let held: Vec<_> = self.map.stripes.lock().range(range.first..).map(|(id, _)| *id).take_while(|id| range.contains(*id)).collect();
        self.map.reads.fetch_add(held.len() as u64, Ordering::Relaxed);
        Ok(held)
    }
    fn more_closed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.changed.notified())
    }
    fn is_over(&self) -> bool {
        false
    }
}

#[tokio::test(start_paused = true)]
async fn an_ended_session_costs_only_its_ranges_and_a_returning_host_gets_the_fence() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    lab.fill(9, CODED).await;
    let ranges = Arc::new(Closed { map: lab.map.clone(), end: Mutex::new(10), ..Closed::default() });
    let leader = lab.elect().await;
    // It is not started, so only reconciliation deletes.
    let repair =
        Repair::new(leader.objects(), lab.map.clone(), Arc::new(ManualClock::default()), Arc::new(Kept::default()), Config::networked());
    tokio::spawn(Reconciler::new(ranges.clone(), repair).run(move || leader.services()));
    lab.write(3, CODE, CODED).await;
    pass(1).await;
    lab.net.isolate("host0");
    ranges.looked_up.lock().clear();
    *ranges.end.lock() = 20;
    ranges.changed.notify_one();
    pass(5).await;
    assert_eq!(lab.osds.iter().map(Osd::shards).collect::<Vec<_>>(), [12, 12, 9, 9, 9, 9]);
    lab.net.heal();
    pass(5).await;
    assert!(lab.client.write(stripe(15, CODE, CODED)).await.is_err());
    pass(1).await;
    lab.assert_repaired().await;
    assert!(ranges.looked_up.lock().iter().all(|range| range.first.counter >= 10));
}
