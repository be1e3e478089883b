//! Changes of role in the wrong order, chains of replicas, and shared tokens.

use super::super::rig::n;
use super::site::{MIB, SECOND_NS, Site, assert_same, on_request, pair};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_proto::meta::{Command, MetaResult, Shape, TimeNs, Xattrs};
use holdfast_objstore_proto::replication::{ReplicaConfig, ReplicationChange};
use std::time::Duration;
use tokio::time::sleep;

const HOUR: Duration = Duration::from_secs(3600);

fn age_s(site: &Site, time: TimeNs) -> i64 {
    (site.clock.wall_ns() as TimeNs - time) / SECOND_NS
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: MetaResult<T>, words: &str) {
    let why = outcome.unwrap_err().to_string();
    assert!(why.contains(words), "{why}");
}

/// The second site was promoted and has taken a write. The first one still takes writes.
async fn failed_over(written_bytes: usize) -> (Site, Site) {
    let (first, second) = pair(Shape::Tree, 0).await;
    first.file("old", 100).await;
    second.sync().await;
    second.service.promote(&n("home"), None, None).await.unwrap();
    second.file("new", written_bytes).await;
    (first, second)
}

async fn replica_of(source: &Site) -> Site {
    let site = Site::new(Shape::Tree, 9).await;
    site.link_to(source);
    site.service.attach_replica(&n("home"), on_request(), Xattrs::default()).await.unwrap();
    site
}

#[tokio::test(start_paused = true)]
async fn a_promotion_in_the_middle_of_a_failback_discards_nothing() {
    let (first, second) = failed_over(8 * MIB).await;
    let written = second.image();
    sleep(HOUR).await;
    first.service.demote(&n("home"), ReplicaConfig { bytes_per_second: 64 << 10, is_paused: false, ..on_request() }).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    second.service.check_demotion(&n("home"), &on_request()).await.unwrap();
    second.service.demote(&n("home"), on_request()).await.unwrap();
    assert!(age_s(&first, first.status().as_of) >= 3600);
    for lost_percent in [100, 0] {
        first.link.lock().lost_percent = lost_percent;
        assert_refused(first.service.check_promotion(&n("home")).await, "newer writes");
    }

    // Even after a forced promotion, the other site keeps its writes.
    assert!(age_s(&first, first.service.promote(&n("home"), None, None).await.unwrap().as_of) >= 3600);
    assert!(second.try_sync(false).await.unwrap_err().contains("older primary"));
    assert_same(&second.image(), &written);
    second.service.check_promotion(&n("home")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn of_two_demoted_sites_only_the_later_primary_is_promoted() {
    let (first, second) = failed_over(100).await;
    first.file("unsent", 100).await;
    for site in [&first, &second] {
        site.service.demote(&n("home"), on_request()).await.unwrap();
    }
    assert_refused(first.service.check_promotion(&n("home")).await, "newer writes");
    second.service.check_promotion(&n("home")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_planned_switch_needs_its_last_round() {
    let (first, second) = pair(Shape::Tree, 0).await;
    second.sync().await;
    assert!(second.service.check_promotion(&n("home")).await.unwrap().is_empty());
    first.file("late", 100).await;
    assert_eq!(second.service.check_promotion(&n("home")).await.unwrap().len(), 1);
    first.service.demote(&n("home"), on_request()).await.unwrap();
    assert_refused(second.service.check_promotion(&n("home")).await, "newer writes");
    second.sync().await;
    assert!(second.service.check_promotion(&n("home")).await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_a_resync_follows_an_older_primary() {
    let (first, second) = failed_over(100).await;
    let written = second.image();
    assert_refused(second.service.check_demotion(&n("home"), &on_request()).await, "older primary");
    first.service.check_demotion(&n("home"), &on_request()).await.unwrap();
    let snapshot = second.service.demote(&n("home"), on_request()).await.unwrap();
    assert!(second.try_sync(false).await.unwrap_err().contains("older primary"));
    assert_same(&second.image(), &written);
    second.try_sync(true).await.unwrap();
    assert_same(&second.image(), &first.image());
    assert_same(&second.image_at(&snapshot), &written);
}

#[tokio::test(start_paused = true)]
async fn a_site_that_is_promoted_again_after_a_switch_keeps_its_writes() {
    let (first, second) = pair(Shape::Tree, 0).await;
    first.service.demote(&n("home"), on_request()).await.unwrap();
    assert!(first.service.check_promotion(&n("home")).await.unwrap().is_empty());
    second.sync().await;
    for site in [&second, &first] {
        site.service.promote(&n("home"), None, None).await.unwrap();
    }
    first.file("newer", 100).await;
    assert_refused(first.service.check_demotion(&n("home"), &on_request()).await, "older primary");
    second.service.check_demotion(&n("home"), &on_request()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_drill_without_writes_ends_with_a_demotion() {
    let (first, second) = pair(Shape::Tree, 0).await;
    second.sync().await;
    second.service.promote(&n("home"), None, None).await.unwrap();
    first.file("later", 100).await;
    second.service.check_demotion(&n("home"), &on_request()).await.unwrap();
    second.service.demote(&n("home"), on_request()).await.unwrap();
    second.sync().await;
    assert_same(&second.image(), &first.image());
}

#[tokio::test(start_paused = true)]
async fn the_replica_of_a_replica_shows_the_age_of_its_data_and_keeps_its_interval() {
    let (first, second) = pair(Shape::Tree, 0).await;
    first.file("file", 100).await;
    second.sync().await;
    sleep(HOUR).await;
    let third = replica_of(&second).await;
    third.sync().await;
    assert!(age_s(&third, third.status().as_of) >= 3600);
    third.change(ReplicationChange::Configure(ReplicaConfig { every_ns: 60 * SECOND_NS, is_paused: false, ..on_request() })).await;
    let sent = third.link.lock().bytes;
    sleep(Duration::from_secs(50)).await;
    assert_eq!(third.link.lock().bytes, sent);
    assert!(age_s(&third, third.service.promote(&n("home"), None, None).await.unwrap().as_of) >= 3650);
}

#[tokio::test(start_paused = true)]
async fn a_further_replica_ends_no_point_that_a_promotion_keeps() {
    for is_paused in [true, false] {
        let (first, second) = pair(Shape::Tree, 0).await;
        let mut points = Vec::new();
        for name in ["good", "newest"] {
            first.file(name, 100).await;
            points.push(second.new_point().await);
        }
        let third = replica_of(&second).await;
        third.sync().await;
        second.change(ReplicationChange::Configure(ReplicaConfig { keep_ns: 5 * SECOND_NS, is_paused, ..on_request() })).await;
        second.service.promote(&n("home"), Some(&points[0]), None).await.unwrap();
        third.sync().await;
        let left = second.points_after_expiry().await;
        assert!(points.iter().all(|point| left.contains(point)), "{left:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_replica_cannot_use_the_token_of_the_first() {
    let (source, target) = pair(Shape::Tree, 0).await;
    source.file("file", 100).await;
    target.sync().await;
    target.service.check_token(&n("home"), &on_request()).await.unwrap();
    let other = replica_of(&source).await;
    assert_refused(other.service.check_token(&n("absent"), &on_request()).await, "another replica");
    assert!(other.try_sync(false).await.unwrap_err().contains("another replica"));
    source.file("later", 100).await;
    assert_eq!(target.sync().await.data_bytes, 100);
}

#[tokio::test(start_paused = true)]
async fn a_failback_after_an_interrupted_resync_sends_only_the_new_writes() {
    let (first, second) = pair(Shape::Tree, 0).await;
    first.file("old", 100).await;
    second.sync().await;
    first.file("unsent", 8 * MIB).await;
    second.change(ReplicationChange::Configure(ReplicaConfig { bytes_per_second: 64 << 10, ..on_request() })).await;
    second.change(ReplicationChange::RequestRound { is_resync: true }).await;
    sleep(Duration::from_secs(1)).await;
    assert!(second.status().round.is_some());
    second.service.promote(&n("home"), None, None).await.unwrap();
    second.file("new", 7).await;
    first.service.demote(&n("home"), on_request()).await.unwrap();
    assert_eq!(first.sync().await.data_bytes, 7);
    assert_same(&first.image(), &second.image());
}

#[tokio::test(start_paused = true)]
async fn the_numbers_of_promotions_name_the_later_primary_when_only_an_old_point_is_common() {
    let (mut primary, mut replica) = pair(Shape::Tree, 0).await;

    for round in 0..3 {
        replica.sync().await;
        primary.file(round.to_string(), 100).await;
        primary.service.demote(&n("home"), on_request()).await.unwrap();
        replica.sync().await;
        replica.service.promote(&n("home"), None, None).await.unwrap();
        std::mem::swap(&mut primary, &mut replica);
    }

    primary.file("sent", 100).await;
    replica.sync().await;

    // The source loses their newest point, as after a revoked token or a resync of release 0.5.0.
    let unpin = ReplicationChange::Unpin { token: 1, keep: None };
    primary.service.propose(Command::Replication(primary.bucket.id, Box::new(unpin))).await.unwrap();
    replica.service.promote(&n("home"), None, None).await.unwrap();
    let (older, later) = (primary, replica);
    later.file("new", 100).await;

    assert_refused(later.service.check_demotion(&n("home"), &on_request()).await, "older primary");
    older.service.check_demotion(&n("home"), &on_request()).await.unwrap();

    older.service.demote(&n("home"), on_request()).await.unwrap();
    older.sync().await;
    assert_same(&older.image(), &later.image());
    older.check();
}
