//! Rounds that meet a quota, a full cluster or an unreadable file.

use super::super::rig::n;
use super::site::{MIB, SECOND_NS, Site, assert_same, on_request, pair};
use holdfast_meta_core::read;
use holdfast_objstore_proto::meta::{Kind, Shape};
use holdfast_objstore_proto::replication::{ReplicaConfig, ReplicationChange};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

/// Runs rounds without a request of an operator.
async fn run_unattended(target: &Site) {
    target.change(ReplicationChange::Configure(ReplicaConfig { every_ns: 60 * SECOND_NS, is_paused: false, ..on_request() })).await;
    sleep(Duration::from_secs(130)).await;
}

#[tokio::test(start_paused = true)]
async fn a_quota_limits_the_result_of_a_round() {
    let (first, second) = pair(Shape::Tree, 0).await;
    first.service.set_quota(&n("home"), n(""), Some(10_000), Some(1)).await.unwrap();
    first.file("file", 6000).await;
    second.sync().await;
    second.service.promote(&n("home"), None, None).await.unwrap();
    second.client.unlink(second.bucket.root, "file").await.unwrap();
    let file = second.file("file", 6000).await;
    first.service.demote(&n("home"), on_request()).await.unwrap();
    first.sync().await;
    let fitting = second.image();
    assert_same(&first.image(), &fitting);

    second.write(file, 10_000, vec![1]).await;
    assert!(first.try_sync(false).await.unwrap_err().contains("quota"));
    // A source that hides its totals gets no further.
    first.link.lock().tamper = Some(Box::new(|reply, _| {
        if let crate::replication_wire::Reply::Offer(offer) = reply {
            offer.contents = None;
        }
    }));
    assert!(first.try_sync(false).await.unwrap_err().contains("quota"));
    assert_same(&first.image(), &fitting);
    second.client.unlink(second.bucket.root, "file").await.unwrap();
    first.sync().await;
    assert_same(&first.image(), &second.image());
}

#[tokio::test(start_paused = true)]
async fn a_full_replica_starts_again_once_the_large_file_is_deleted_and_not_before() {
    let (source, target) = pair(Shape::Tree, 0).await;
    source.file("old", 100).await;
    target.sync().await;
    target.store.room.store(6 * MIB, Ordering::SeqCst);
    source.file("large", 12 * MIB).await;
    run_unattended(&target).await;
    let stuck = target.status();
    assert!(stuck.failure.unwrap().contains("full"));
    source.file("small", 100).await;
    run_unattended(&target).await;
    assert_eq!(target.status().replica.rounds, stuck.replica.rounds);
    source.client.unlink(source.bucket.root, "large").await.unwrap();
    run_unattended(&target).await;
    assert_eq!(target.status().failure, None);
    assert_same(&target.image(), &source.image());
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_file_is_named_and_rounds_go_on_after_its_remedy() {
    for remedy in ["delete", "overwrite"] {
        let (source, target) = pair(Shape::Tree, 0).await;
        let dir = source.make(source.bucket.root, "dir", Kind::Dir).await.unwrap();
        let file = source.make(dir, "damaged", Kind::File).await.unwrap();
        target.sync().await;
        source.write(file, 0, vec![1; MIB]).await;
        let extents = source.service.core.view(|kv| read::extents(kv, file, 0..1, &|id| kv.staged(id))).unwrap();
        source.store.unreadable.lock().insert(extents[0].stripe.id);
        let why = target.try_sync(false).await.unwrap_err();
        assert!(why.contains("cannot copy /dir/damaged") && why.contains("delete it at the source"), "{why}");
        if remedy == "delete" {
            source.client.unlink(dir, "damaged").await.unwrap();
        } else {
            source.write(file, 0, vec![2; MIB]).await;
        }
        run_unattended(&target).await;
        assert_same(&target.image(), &source.image());
    }
}
