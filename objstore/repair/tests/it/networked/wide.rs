//! Codes of more than 32 shards.

use super::*;
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::Codec;

const WIDE: Code = Code::new(36, 4);

#[tokio::test(start_paused = true)]
async fn a_36_4_stripe_survives_four_lost_osds_and_is_repaired() {
    let mut lab = Lab::new(&[4; 11]).await;
    *lab.map.code.lock() = Some(WIDE);
    let written = lab.write(3, WIDE, 300_000).await;
    let stripes = lab.publish(written).await;
    assert!(stripes.iter().all(|s| (s.code, s.codec, s.missing) == (WIDE, Codec::Gf16Simd, 0)));
    let lost = lab.layout[stripes[0].osds[35].0 as usize].host.0;
    lab.net.crash(&address(lost));
    lab.read(&stripes).await;
    lab.mark_leaving(lost).await;
    let repair = lab.repair().await;
    pass(10).await;
    assert_eq!((repair.progress().state, repair.progress().repaired_stripes), ("idle", 3));
    for stripe in lab.records() {
        assert_eq!(lab.client.examine(&stripe, u64::MAX).await.good, WIDE.all_shards());
    }
    lab.net.crash(&address((lost + 1) % 11));
    lab.read(&lab.records()).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_of_64_shards_can_be_missing_and_is_repaired() {
    let (mut lab, code) = (Lab::new(&[8; 8]).await, Code::new(56, 8));
    *lab.map.code.lock() = Some(code);
    let written = lab.write(1, code, 300_000).await;
    let stripe = lab.publish(written).await.remove(0);
    lab.osds[stripe.osds[63].0 as usize].delete(vec![stripe.id]).await.unwrap();
    lab.map.stripes.lock().insert(stripe.id, Arc::new(StripeMeta { missing: 1 << 63, ..StripeMeta::clone(&stripe) }));
    let _repair = lab.repair().await;
    pass(10).await;
    assert_eq!(lab.client.examine(&stripe, u64::MAX).await.good, u64::MAX);
    assert_eq!(lab.records(), [stripe]);
}
