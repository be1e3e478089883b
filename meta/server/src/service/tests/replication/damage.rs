//! The points that stay after damage at the source, and the locks of a replica.

use super::super::rig::n;
use super::site::{MIB, SECOND_NS, Site, assert_same, on_request, pair};
use super::workload::FAR_MS;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::replication::{ReplicaConfig, ReplicationChange};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

async fn locked_pair() -> (Site, Site) {
    let (source, target) = pair(Shape::Flat, 0).await;
    source.protect(ProtectionChange::EnableVersioning).await.unwrap();
    source.protect(ProtectionChange::Lock(None)).await.unwrap();
    (source, target)
}

async fn change(site: &Site, key: &'static str, change: VersionChange) {
    site.run(Command::ChangeVersion { bucket: site.bucket.id, key: n(key), version: None, change }).await.unwrap();
}

async fn put_locked(site: &Site, key: &'static str, lock: VersionChange) {
    site.put(n(key), vec![1; 100]).await.unwrap();
    change(site, key, lock).await;
}

fn retention(mode: RetentionMode, until_ms: i64) -> VersionChange {
    VersionChange::Retention { retention: Some(Retention { mode, until_ms }), governance: Governance::Respect }
}

async fn destroy_only_version(site: &Site) {
    let query = VersionQuery { items_max: 2, ..Default::default() };
    let items = site.read(|kv| holdfast_meta_core::read::list_versions(kv, site.bucket.id, &query)).items;
    let VersionItem::Version { key, id, .. } = items[0].clone() else { unreachable!() };
    let change = VersionChange::Delete { condition: Condition::default(), governance: Governance::Bypass };
    site.run(Command::ChangeVersion { bucket: site.bucket.id, key, version: Some(id), change }).await.unwrap();
}

async fn many_files(site: &Site) -> Vec<InodeId> {
    let mut files = Vec::new();
    for number in 0..210 {
        files.push(site.file(number.to_string(), 10).await);
    }
    files
}

#[tokio::test(start_paused = true)]
async fn the_deletion_of_sparse_images_holds_their_point_until_it_is_released() {
    let (source, target) = pair(Shape::Tree, 0).await;
    source.file("stays", 100).await;
    for name in ["one", "two"] {
        source.write(source.file(name, 1000).await, 100 * MIB as u64, vec![1]).await;
    }
    let good = target.new_point().await;
    let image = source.image();
    for name in ["one", "two"] {
        source.client.unlink(source.bucket.root, name).await.unwrap();
    }
    target.sync().await;
    source.file("later", 1).await;
    let newest = target.new_point().await;
    assert_eq!(target.points_after_expiry().await, [newest.clone(), good.clone()]);
    assert_eq!((target.status().held, target.service.pinned_points().unwrap()), (vec![good.clone()], vec![]));
    assert!(target.service.delete_snapshot(&n("home"), &good).await.unwrap_err().to_string().contains("replica release"));
    assert_same(&target.image_at(&good), &image);
    target.check();
    target.change(ReplicationChange::ReleaseHeld).await;
    assert_eq!(target.points_after_expiry().await, [newest]);
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_sparse_file_does_not_hide_the_loss_of_all_data() {
    let (source, target) = pair(Shape::Tree, 0).await;
    source.write(source.file("sparse", 1).await, 1 << 40, vec![1]).await;
    source.file("data", 64 * MIB).await;
    let good = target.new_point().await;
    source.client.unlink(source.bucket.root, "data").await.unwrap();
    target.sync().await;
    assert_eq!(target.status().held, [good]);
}

#[tokio::test(start_paused = true)]
async fn the_losses_of_recent_rounds_add_up_and_are_reported_once() {
    let (source, target) = pair(Shape::Tree, 0).await;
    target.sync().await;
    let files = many_files(&source).await;
    let good = target.new_point().await;
    for (round, third) in files.chunks(70).enumerate() {
        for file in third {
            source.write(*file, 0, vec![7; 10]).await;
        }
        target.sync().await;
        assert_eq!(target.status().held, Vec::from_iter((round > 0).then(|| good.clone())));
    }
    target.change(ReplicationChange::ReleaseHeld).await;
    source.file("later", 1).await;
    target.sync().await;
    assert!(target.status().held.is_empty());
}

#[tokio::test(start_paused = true)]
async fn rounds_that_rewrite_the_same_files_or_append_hold_nothing() {
    let (source, target) = pair(Shape::Tree, 0).await;
    let files = many_files(&source).await;
    target.sync().await;
    for round in 0..4 {
        for file in &files[..70] {
            source.write(*file, 0, vec![round as u8]).await;
        }
        for file in &files[70 + 30 * round..][..30] {
            source.write(*file, 10, vec![1]).await;
        }
        target.sync().await;
    }
    assert!(target.status().held.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_resync_holds_the_last_copy_of_a_locked_version() {
    for lock in [VersionChange::LegalHold(true), retention(RetentionMode::Governance, FAR_MS)] {
        let (source, target) = locked_pair().await;
        put_locked(&source, "evidence", lock).await;
        let good = target.new_point().await;
        let restored = Site::new(Shape::Flat, 9).await;
        restored.put(n("other"), vec![1]).await.unwrap();
        target.link_to(&restored);
        target.try_sync(true).await.unwrap();
        assert_eq!(target.status().held, std::slice::from_ref(&good));
        assert!(target.points_after_expiry().await.contains(&good));
        assert_same(&target.image_at(&good), &source.image());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lifted_legal_hold_and_the_later_deletion_hold_nothing() {
    let (source, target) = locked_pair().await;
    put_locked(&source, "evidence", VersionChange::LegalHold(true)).await;
    source.put(n("stays"), vec![1]).await.unwrap();
    target.sync().await;
    change(&source, "evidence", VersionChange::LegalHold(false)).await;
    target.sync().await;
    destroy_only_version(&source).await;
    target.sync().await;
    assert!(target.status().held.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_failback_holds_the_unsent_version_under_a_legal_hold() {
    let (first, second) = locked_pair().await;
    first.put(n("common"), vec![1]).await.unwrap();
    second.sync().await;
    put_locked(&first, "evidence", VersionChange::LegalHold(true)).await;
    second.service.promote(&n("home"), None, None).await.unwrap();
    let unsent = first.service.demote(&n("home"), on_request()).await.unwrap();
    first.try_sync(false).await.unwrap();
    assert_same(&first.image(), &second.image());
    assert_eq!(first.status().held, std::slice::from_ref(&unsent));
    assert!(first.service.delete_snapshot(&n("home"), &unsent).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_promotion_at_an_earlier_point_makes_its_versions_current_beneath_locks() {
    let (source, target) = locked_pair().await;
    put_locked(&source, "file", retention(RetentionMode::Compliance, FAR_MS)).await;
    let good = target.new_point().await;
    source.put(n("file"), vec![2; 7]).await.unwrap();
    change(&source, "file", retention(RetentionMode::Compliance, FAR_MS)).await;
    put_locked(&source, "ransom", retention(RetentionMode::Compliance, FAR_MS)).await;
    target.sync().await;
    assert_eq!(target.service.promote(&n("home"), Some(&good), None).await.unwrap().point, good);
    let current = Vec::from_iter(target.walk(target.bucket.root).into_iter().map(|(_, path, _, attr)| (path, attr.size)));
    assert_eq!(current, [(b"file".to_vec(), 100)]);
    let versions = |site: &Site| Vec::from_iter(site.image().into_keys().filter(|name| name.starts_with("b\"")));
    assert_eq!(versions(&source).iter().filter(|version| versions(&target).contains(version)).count(), 3);
    assert_eq!(target.status().held, [good]);
    target.check();

    // The hold outlasts a later demotion.
    target.put(n("new"), vec![1]).await.unwrap();
    source.service.demote(&n("home"), on_request()).await.unwrap();
    source.sync().await;
    source.service.promote(&n("home"), None, None).await.unwrap();
    target.service.demote(&n("home"), on_request()).await.unwrap();
    target.sync().await;
    assert_eq!(target.status().held.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_retention_that_ended_during_the_replicas_downtime_stops_no_round() {
    const DOWNTIME_NS: u64 = 7200 * SECOND_NS as u64;
    let (source, target) = locked_pair().await;
    let until_ms = (source.clock.wall_ns() + DOWNTIME_NS / 2) as i64 / 1_000_000;
    put_locked(&source, "ended", retention(RetentionMode::Compliance, until_ms)).await;
    source.put(n("stays"), vec![1]).await.unwrap();
    let before = target.new_point().await;
    for site in [&source, &target] {
        site.clock.ahead_ns.store(DOWNTIME_NS, Ordering::Relaxed);
    }
    // Only the source has seen the time pass.
    source.service.propose(Command::ReportClock { elapsed_ns: DOWNTIME_NS }).await.unwrap();
    destroy_only_version(&source).await;
    target.sync().await;
    assert_same(&target.image(), &source.image());
    assert!(target.status().held.is_empty());
    // The replica does not trust its clock yet, so it keeps the version.
    assert!(target.points_after_expiry().await.contains(&before));
}

impl Site {
    /// Runs a round, and returns the name of its point.
    pub async fn new_point(&self) -> Name {
        self.sync().await;
        self.status().replica.last.unwrap().point
    }

    /// The snapshots that outlast the shortest retention, newest first.
    pub async fn points_after_expiry(&self) -> Vec<Name> {
        if !self.status().replica.is_promoted {
            self.change(ReplicationChange::Configure(ReplicaConfig { keep_ns: SECOND_NS, is_paused: false, ..on_request() })).await;
        }
        sleep(Duration::from_secs(30)).await;
        self.service.snapshots(&n("home")).unwrap().into_iter().map(|point| point.name).collect()
    }
}
