//! Concurrent small direct writes share stripes.

use crate::rig::*;
use futures::future::join_all;
use futures::{FutureExt, poll};
use holdfast_fs_vfs::{Config, Error, HandleId, NodeId, WriteArgs};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_client::fake::Point;

fn direct(mount: &Mount, file: (NodeId, HandleId), offset: usize, data: Vec<u8>) -> WriteArgs {
    WriteArgs { direct: true, ..mount.args(file, offset as u64, data) }
}

/// A file whose first write has fetched the stripe ids.
async fn prepared(mount: &Mount) -> (NodeId, HandleId) {
    let file = mount.file("f").await;
    mount.put_direct(file, 0, vec![0]).await;
    file
}

#[tokio::test]
async fn writes_behind_a_busy_device_share_one_stripe_and_wait_for_it() {
    let rig = Rig::new().await;
    let mount = rig.mount().await;
    let file = prepared(&mount).await;
    let busy = rig.fake.hold(Point::Write);
    let mut writes: Vec<_> = (0..32).map(|i| Box::pin(mount.write(direct(&mount, file, i * 8192, vec![i as u8; 4096])))).collect();
    for write in &mut writes {
        assert!(poll!(write).is_pending(), "a write returned before the devices had it");
    }
    drop(busy);
    assert_eq!(soon(join_all(writes)).await, [Ok(4096); 32]);
    assert_eq!((rig.fake.counts().writes, mount.metrics().vfs_writes_batched.get()), (4, 29));
    mount.fsync(file.1, false).await.unwrap();
    for i in 0..32 {
        assert_eq!(mount.get(file, i * 8192, 4096).await, [i as u8; 4096]);
    }
}

#[tokio::test]
async fn with_a_fast_class_every_batch_stays_short_enough_for_it_and_none_waits_for_another() {
    let rig = Rig::new().await;
    rig.fake.add_fast_class();
    let mount = rig.mount().await;
    let file = prepared(&mount).await;

    let busy = rig.fake.hold(Point::Write);
    let mut writes: Vec<_> = (0..16).map(|i| Box::pin(mount.write(direct(&mount, file, i << 15, vec![i as u8; 16 << 10])))).collect();
    writes.iter_mut().for_each(|write| assert!(write.now_or_never().is_none()));

    // Two lone writes have the slots, three batches are cut, and the last one waits.
    let resume = async {
        rig.fake.parked(Point::Write, 5).await;
        drop(busy);
    };
    assert_eq!(soon(async { futures::join!(join_all(writes), resume) }).await.0, [Ok(16 << 10); 16]);

    let mut kibibytes: Vec<u32> = rig.fake.stripes().iter().map(|stripe| stripe.len >> 10).filter(|kib| *kib > 0).collect();
    kibibytes.sort_unstable();
    assert_eq!(kibibytes, [16, 16, 32, 64, 64, 64]);
}

#[tokio::test]
async fn a_failed_batch_fails_every_member_and_shows_no_bytes() {
    let rig = Rig::new().await;
    let mount = rig.mount().await;
    let file = prepared(&mount).await;
    let busy = rig.fake.hold(Point::Write);
    let mut writes = Box::pin(join_all((0..8).map(|i| mount.write(direct(&mount, file, i, vec![1])))));
    assert!(poll!(&mut writes).is_pending());
    for _ in 0..3 {
        rig.fake.fail_next(Point::Write, holdfast_objstore_client::Error::Fenced { stripe: Default::default() });
    }
    drop(busy);
    assert_eq!(soon(writes).await, [Err(Error::Io); 8]);
    assert_eq!(mount.get(file, 0, 100).await, [0]);
}

#[tokio::test]
async fn a_batch_completes_when_its_leader_is_cancelled() {
    let rig = Rig::new().await;
    let mount = rig.mount().await;
    let file = prepared(&mount).await;
    let busy = rig.fake.hold(Point::Write);
    let mut writes: Vec<_> = (0..5).map(|i| Box::pin(mount.write(direct(&mount, file, i, vec![i as u8])))).collect();
    for write in &mut writes {
        assert!(poll!(write).is_pending());
    }
    drop((writes.remove(2), busy));
    assert_eq!(soon(join_all(writes)).await, [Ok(1); 4]);
    assert_eq!(mount.get(file, 0, 100).await, [0, 1, 2, 3, 4]);
}

#[tokio::test]
async fn overlapping_batches_keep_arrival_order_and_leak_no_stripe() {
    for seed in 0..20 {
        let (rig, mut rng) = (Rig::new().await, Rng::new(seed));
        let config = Config { publish_extents_max: 5, delete_grace: std::time::Duration::ZERO, ..Config::default() };
        let mount = rig.mount_with(64 << 20, config).await;
        let file = prepared(&mount).await;
        let mut model = vec![0];

        for _ in 0..10 {
            let busy = rig.fake.hold(Point::Write);
            let mut writes = Vec::new();
            for _ in 0..1 + rng.below(20) {
                let (at, len, byte) = (rng.below(300) as usize, 1 + rng.below(60) as usize, rng.next_u64() as u8);
                model.resize(model.len().max(at + len), 0);
                model[at..at + len].fill(byte);
                let mut write = Box::pin(mount.write(direct(&mount, file, at, vec![byte; len])));
                assert!(poll!(&mut write).is_pending());
                writes.push(write);
            }

            drop(busy);
            assert!(soon(join_all(writes)).await.iter().all(Result::is_ok));

            if rng.coin() {
                mount.fsync(file.1, false).await.unwrap();
                rig.collect().await;
            }
            assert_eq!(mount.get(file, 0, 1000).await, model, "seed {seed}");
        }

        mount.resize(file.0, 0).await;
        mount.shutdown().await.unwrap();
        rig.collect().await;
        rig.left(0).await;
    }
}
