//! Buckets whose code an operator changes.

use super::pacing::until;
use super::*;
use holdfast_objstore_repair::Records;

const SINGLE: Code = Code::new(1, 0);

async fn fill_in(lab: &mut Lab, code: Code, count: usize) {
    let written = [lab.write(count, code, CODED).await, lab.write(count / 4, code, 100).await].concat();
    lab.publish(written).await;
}

async fn finished(lab: &Lab) {
    until(|| lab.map.reencodings().unwrap().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_bucket_goes_from_1_0_to_4_2_through_power_cuts() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    fill_in(&mut lab, SINGLE, 60).await;
    lab.throttle(Duration::from_millis(10)).await;
    lab.map.change_code(CODE);
    for _ in 0..3 {
        let repair = lab.repair().await;
        until(|| repair.progress().reencoded_stripes > 0).await;
        assert!(!lab.map.reencodings().unwrap().is_empty(), "the cut comes in the middle");
        repair.stop().await;
        for host in 0..3 {
            lab.power_cycle(host).await;
        }
        lab.read(&lab.records()).await;
        // A writer that has not learnt of the change yet.
        fill_in(&mut lab, SINGLE, 20).await;
    }
    let _repair = lab.repair().await;
    finished(&lab).await;
    pass(40).await;
    lab.assert_repaired().await;
}

#[tokio::test(start_paused = true)]
async fn stripes_get_a_weaker_code_only_after_a_change_and_only_while_all_of_it_fits() {
    let (mut lab, weaker) = (Lab::new(&[1; 6]).await, Code::new(5, 1));
    let stored = lab.fill(4, CODED).await;
    *lab.map.code.lock() = Some(weaker);
    let repair = lab.repair().await;
    pass(40).await;
    assert_eq!(lab.records(), stored);
    lab.net.crash("host5");
    pass(5).await;
    lab.map.change_code(weaker);
    repair.look_at_all();
    pass(40).await;
    assert_eq!((lab.records(), lab.map.reencodings().unwrap().len()), (stored, 1));
    lab.power_cycle(5).await;
    finished(&lab).await;
    assert!(lab.records().iter().all(|stripe| stripe.code == weaker));
    lab.read(&lab.records()).await;
}

#[tokio::test(start_paused = true)]
async fn a_long_reencoding_does_not_delay_a_repair() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    let written = lab.write(300, SINGLE, 100).await;
    lab.publish(written).await;
    let last = lab.fill(1, CODED).await.remove(0);
    lab.throttle(Duration::from_millis(50)).await;
    lab.map.change_code(CODE);
    let repair = lab.repair_with(Config { queue_max: 8, page: 16, ..Config::networked() }).await;
    until(|| repair.progress().reencoded_stripes > 0).await;
    let (osd, key) = (&lab.osds[last.osds[0].0 as usize], ShardKey { stripe: last.id, shard: 0 });
    osd.delete(vec![last.id]).await.unwrap();
    repair.look_at_all();
    until(|| repair.suspects(last.osds[0]) > 0).await;
    assert!(repair.progress().reencoded_stripes < 20, "{:?}", repair.progress());
    finished(&lab).await;
    assert!(osd.verify(key).await.is_ok());
}
