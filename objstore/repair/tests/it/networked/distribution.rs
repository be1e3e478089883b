//! Which processes carry the bytes of a rebuild. Times are simulated.

use super::pacing::until;
use super::*;
use holdfast_objstore_rpc::sim::Verdict;
use tokio::time::Instant;

/// Shard bytes that each process has sent or received.
type Traffic = Arc<Mutex<BTreeMap<String, usize>>>;

fn count_traffic(lab: &Lab) -> Traffic {
    let traffic = Traffic::default();
    let counted = traffic.clone();
    lab.net.intercept(move |envelope| {
        let bytes = envelope.reply.map_or(envelope.request.body.len(), |reply| reply.as_ref().map_or(0, |reply| reply.body.len()));
        for process in [envelope.from, envelope.to].into_iter().filter(|_| envelope.from != envelope.to) {
            *counted.lock().entry(process.into()).or_default() += bytes;
        }
        Verdict::Deliver
    });
    traffic
}

/// Stores stripes that all have a shard on osd.0, and then loses that OSD.
async fn lose_a_disk(lab: &mut Lab, stripes: usize) {
    let all = lab.layout.clone();
    for round in 0..stripes {
        // Six OSDs, two on each of three hosts or one on each of six, with the others taking turns.
        let hosts = all.len() / 3;
        let chosen = |n: usize| {
            if hosts == 3 {
                [1 + round % 2, 3 + round % 3, 3 + (round + 1) % 3, 6 + round % 3, 6 + (round + 1) % 3][n]
            } else {
                3 * (1 + (5 * round + n) % (hosts - 1)) + round % 3
            }
        };
        let homes: Vec<usize> = (0..5).map(chosen).chain([0]).collect();
        lab.users[0].set_layout((0..).zip(&all).map(|(id, at)| OsdLocation { leaving: !homes.contains(&id), ..at.clone() }).collect());
        lab.fill(1, CODED).await;
    }
    lab.osds[0].delete(lab.records().iter().map(|stripe| stripe.id).collect()).await.unwrap();
    (lab.dead, lab.layout[0].leaving) = (Some(0), true);
    lab.serve(0);
    lab.announce().await;
}

/// The seconds of the rebuild, the bytes of the busiest host, and the bytes of the leader.
async fn rebuild_on(hosts: usize) -> (f64, usize, usize) {
    let mut lab = Lab::new(&vec![3; hosts]).await;
    lose_a_disk(&mut lab, 120).await;
    lab.throttle(Duration::from_millis(20)).await;
    let (traffic, begun, repair) = (count_traffic(&lab), Instant::now(), lab.repair().await);
    until(|| repair.progress().repaired_stripes == 120).await;
    let (seconds, mut traffic) = (begun.elapsed().as_secs_f64(), traffic.lock().clone());
    repair.stop().await;
    assert!(lab.survives_any_host().await);
    let leader = traffic.remove("leader1").unwrap();
    (seconds, traffic.into_values().max().unwrap(), leader)
}

#[tokio::test(start_paused = true)]
async fn a_rebuild_gets_faster_with_more_hosts_and_bypasses_the_leader() {
    let (three, twelve) = (rebuild_on(3).await, rebuild_on(12).await);
    assert!(three.0 >= 2.5 * twelve.0 && 2 * three.1 >= 5 * twelve.1, "{three:?} on 3 hosts, {twelve:?} on 12");
    assert_eq!((three.2, twelve.2), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn the_leader_rebuilds_what_a_node_cannot() {
    let mut lab = Lab::new(&[3, 3, 3]).await;
    lose_a_disk(&mut lab, 6).await;
    lab.net.partition("host0", "host1");
    let (traffic, repair) = (count_traffic(&lab), lab.repair().await);
    until(|| repair.progress().repaired_stripes == 6).await;
    assert!(traffic.lock()["leader1"] > 0 && lab.survives_any_host().await);
}
