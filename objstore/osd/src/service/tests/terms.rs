//! Leader terms.

use super::*;
use holdfast_objstore_proto::cluster::Term;

const OLD: Term = Term { number: 4, leader: 1 };
const NEW: Term = Term { number: 4, leader: 2 };

#[tokio::test]
async fn a_term_survives_power_loss() {
    for seed in 0..8 {
        let disk = rig();
        let before = open(&disk).await.claim(NEW).await.unwrap();
        let osd = open(&disk.crash(seed)).await;
        assert!(matches!(osd.claim(OLD).await, Err(Error::Down { .. })));
        assert_ne!(osd.claim(NEW).await.unwrap(), before);
    }
}

#[tokio::test]
async fn a_term_outlives_the_segment_of_its_record() {
    let disk = rig();
    let osd = open(&disk).await;
    osd.claim(NEW).await.unwrap();
    for counter in 0..200 {
        put(&osd, counter, 4).await;
        osd.delete(vec![stripe(counter)]).await.unwrap();
        osd.0.keep_house().await.unwrap();
    }
    assert!(osd.0.state.lock().index.lives.values().all(|life| !life.fence));
    assert!(open(&disk.crash(1)).await.claim(OLD).await.is_err());
}
