//! The device reads and the traffic of a rebuild at 16+4 on eight hosts, and its order after a second failure.

use super::pacing::until;
use super::*;
use holdfast_objstore_rpc::sim::Verdict;

const WIDE: Code = Code::new(16, 4);

/// No OSD has a header in its cache.
async fn cold_cluster(stripes: usize) -> Lab {
    let mut lab = Lab::new(&[4; 8]).await;
    *lab.map.code.lock() = Some(WIDE);
    let written = lab.write(stripes, WIDE, CODED).await;
    lab.publish(written).await;
    for osd in &lab.osds {
        assert_eq!(osd.limit_header_cache(0), 0);
        osd.limit_header_cache(1 << 20);
    }
    lab
}

impl Lab {
    fn device_reads(&self) -> usize {
        self.disks.iter().map(|disk| disk.metrics().reads() as usize).sum()
    }

    /// The stripes with shards on all of these OSDs.
    fn stripes_on(&self, osds: &[u16]) -> usize {
        self.records().iter().filter(|stripe| osds.iter().all(|osd| stripe.osds.contains(&OsdId(*osd)))).count()
    }

    async fn lose(&mut self, osd: usize) {
        (self.dead, self.layout[osd].leaving) = (Some(osd), true);
        self.serve(self.layout[osd].host.0);
        self.announce().await;
    }

    /// Repairs this many stripes without rebalancing, and returns the device reads.
    async fn reads_to_repair(&mut self, stripes: usize) -> usize {
        pass(1).await;
        let (before, repair) = (self.device_reads(), self.repair_with(Config::default()).await);
        until(|| repair.progress().repaired_stripes == stripes as u64).await;
        repair.stop().await;
        self.device_reads() - before
    }
}

#[tokio::test(start_paused = true)]
async fn a_rebuild_reads_k_shards_and_the_result_and_spreads_over_all_hosts() {
    let mut lab = cold_cluster(64).await;
    let (lost, received) = (lab.stripes_on(&[0]), Arc::new(Mutex::new(BTreeMap::<String, usize>::new())));
    lab.lose(0).await;
    let counted = received.clone();
    lab.net.intercept(move |envelope| {
        if let Some(Ok(reply)) = envelope.reply.filter(|_| envelope.from != envelope.to) {
            *counted.lock().entry(envelope.to.into()).or_default() += reply.body.len();
        }
        Verdict::Deliver
    });
    assert_eq!(lab.reads_to_repair(lost).await, 17 * lost);
    let received = received.lock().clone();
    assert!(received.values().all(|bytes| 5 * bytes < received.values().sum()), "{received:?}");
    assert!(lab.stripes_on(&[0]) == 0 && lab.survives_any_host().await);
}

#[tokio::test(start_paused = true)]
async fn the_lost_shards_of_a_stripe_share_one_decode_and_a_move_needs_none() {
    let mut lab = cold_cluster(8).await;
    let moved = lab.stripes_on(&[0]);
    lab.layout[0].leaving = true;
    assert_eq!(lab.reads_to_repair(moved).await, 2 * moved);
    for stripe in lab.records() {
        for osd in &stripe.osds[..3] {
            lab.osds[usize::from(osd.0)].delete(vec![stripe.id]).await.unwrap();
        }
    }
    lab.throttle(Duration::from_millis(20)).await;
    assert_eq!(lab.reads_to_repair(8).await, 8 * (16 + 3));
    lab.read(&lab.records()).await;
}

#[tokio::test(start_paused = true)]
async fn a_second_failure_puts_the_weakest_stripes_first() {
    let mut lab = cold_cluster(120).await;
    lab.throttle(Duration::from_millis(500)).await;
    lab.lose(0).await;
    // One stripe per host is repaired at a time.
    let repair = lab.repair_with(Config { in_flight_bytes: CODED.into(), ..Config::networked() }).await;
    until(|| repair.progress().repaired_stripes > 0).await;
    lab.lose(4).await;
    pass(1).await;
    let safer = |lab: &Lab| lab.stripes_on(&[0]) + lab.stripes_on(&[4]) - 2 * lab.stripes_on(&[0, 4]);
    let (weakest, before) = (lab.stripes_on(&[0, 4]), safer(&lab));
    until(|| lab.stripes_on(&[0, 4]) <= 8).await;
    assert!(weakest > 30 && before > 30 && safer(&lab) + 8 >= before, "{} of {before} are left after {weakest} weaker ones", safer(&lab));
    assert!(repair.progress().eta_s.is_some());
}
