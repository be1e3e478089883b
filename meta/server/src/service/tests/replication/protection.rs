//! What a broken source, a full target and clients cannot do to a replica, and what verification finds.

use super::super::rig::n;
use super::site::{SECOND_NS, Site, assert_same, on_request, pair};
use super::workload::FAR_MS;
use crate::ListedKeys;
use crate::replication_wire::Reply;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{
    Command, DAY_NS, Governance, Kind, MetaError, ObjectLock, ProtectionChange, Retention, RetentionMode, SetXattr, Shape, VersionChange,
};
use holdfast_objstore_proto::replication::{FileId, Record, ReplicaConfig, ReplicationChange};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

fn alter_records(target: &Site, mut alter: impl FnMut(&mut Record) + Send + 'static) {
    target.link.lock().tamper = Some(Box::new(move |reply, _| {
        if let Reply::Changes(page) = reply {
            page.records.iter_mut().for_each(&mut alter);
        }
    }));
}

/// The version of `key` is under compliance retention.
async fn lock(site: &Site, key: &'static str, until_ms: i64) {
    site.protect(ProtectionChange::EnableVersioning).await.unwrap();
    site.protect(ProtectionChange::Lock(None)).await.unwrap();
    if site.client.meta.resolve(site.bucket.id, n(key)).await.is_err() {
        site.put(n(key), vec![1; 100]).await.unwrap();
    }
    let retention = Some(Retention { mode: RetentionMode::Compliance, until_ms });
    let change = VersionChange::Retention { retention, governance: Governance::Respect };
    site.run(Command::ChangeVersion { bucket: site.bucket.id, key: n(key), version: None, change }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_emptied_source_with_a_wrong_clock_ends_no_point() {
    let (source, target) = pair(Shape::Tree, 0).await;
    source.file("precious", 100).await;
    target.sync().await;
    let (point, image) = (target.status().replica.last.unwrap().point, source.image());
    target.change(ReplicationChange::Configure(ReplicaConfig { keep_ns: 60 * SECOND_NS, is_paused: false, ..on_request() })).await;
    source.clock.ahead_ns.store(365 * DAY_NS as u64, Ordering::Relaxed);
    source.client.unlink(source.bucket.root, "precious").await.unwrap();
    target.sync().await;
    source.file("later", 1).await;
    target.sync().await;
    let count = || target.service.snapshots(&n("home")).unwrap().len();
    sleep(Duration::from_secs(50)).await;
    assert_eq!(count(), 3);
    sleep(Duration::from_secs(50)).await;
    assert_eq!((count(), target.status().held), (2, vec![point.clone()]));
    assert!(target.service.delete_snapshot(&n("home"), &point).await.is_err());
    assert_same(&target.image_at(&point), &image);
    target.change(ReplicationChange::ReleaseHeld).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_superseded_point_shows_its_expiry_and_stays_if_it_is_promoted() {
    let (source, target) = pair(Shape::Tree, 0).await;
    for name in ["first", "second"] {
        source.file(name, 100).await;
        target.sync().await;
    }
    let points = target.service.snapshots(&n("home")).unwrap();
    let expires = |index: usize| target.service.snapshot_expiry(&points[index]).unwrap().is_some();
    assert_eq!((expires(0), expires(1)), (false, true));
    target.change(ReplicationChange::Configure(ReplicaConfig { is_paused: false, ..on_request() })).await;
    target.service.promote(&n("home"), Some(&points[1].name), None).await.unwrap();
    assert_eq!((expires(0), expires(1)), (false, false));
}

#[tokio::test(start_paused = true)]
async fn a_promotion_keeps_the_points_that_a_pause_has_kept() {
    for (is_paused, left) in [(true, 3), (false, 1)] {
        let (source, target) = pair(Shape::Tree, 0).await;
        for name in ["first", "second", "third"] {
            source.file(name, 100).await;
            target.sync().await;
        }
        target.change(ReplicationChange::Configure(ReplicaConfig { keep_ns: 60 * SECOND_NS, is_paused, ..on_request() })).await;
        let promotion = target.service.promote(&n("home"), None, None).await.unwrap();
        sleep(Duration::from_secs(120)).await;
        let points = target.service.snapshots(&n("home")).unwrap();
        assert_eq!((points.len(), promotion.warnings.len()), (left, usize::from(is_paused)));
        for point in points {
            target.service.delete_snapshot(&n("home"), &point.name).await.unwrap();
        }
        target.check();
    }
}

#[tokio::test(start_paused = true)]
async fn a_bad_record_stops_the_round_and_changes_no_point() {
    let (source, target) = pair(Shape::Tree, 0).await;
    source.file("old", 100).await;
    target.sync().await;
    let image = source.image();
    source.file("new", 100).await;

    for (case, wanted) in
        ["not a name", "entry exists", "does not have", "not valid", "beyond the file's size", "add up to"].iter().enumerate()
    {
        alter_records(&target, move |record| {
            let Record::Create { dir, name, state } = record else { return };
            match case {
                0 => *name = n("../up"),
                1 => *name = n("old"),
                2 => *dir = FileId { site: 1, ino: InodeId(1) },
                3 => _ = state.xattrs.0.insert(n("holdfast.s3.policy"), n("{}")),
                4 => state.size = 1,
                _ => state.size += 1,
            }
        });
        let why = target.try_sync(false).await.unwrap_err();
        assert!(why.contains(wanted), "{why}");
        assert_same(&target.image(), &image);
        target.check();
    }

    target.link.lock().tamper = None;
    target.try_sync(true).await.unwrap();
    assert_same(&target.image(), &source.image());
}

#[tokio::test(start_paused = true)]
async fn a_compliance_lock_binds_the_source_a_resync_and_a_failback() {
    let (source, target) = pair(Shape::Flat, 0).await;
    lock(&source, "locked", FAR_MS).await;
    target.sync().await;
    let image = source.image();
    lock(&source, "locked", FAR_MS + 1).await;
    alter_records(&target, |record| {
        if let Record::Version(version) = record {
            version.lock = ObjectLock::default();
        }
    });
    assert!(target.try_sync(false).await.unwrap_err().contains("compliance retention"));
    let empty = Site::new(Shape::Flat, 9).await;
    target.link_to(&empty);
    assert!(target.try_sync(true).await.unwrap_err().contains("compliance retention"));
    target.service.promote(&n("home"), None, None).await.unwrap();
    assert_same(&target.image(), &image);

    lock(&source, "diverged", FAR_MS).await;
    let diverged = source.image();
    source.service.demote(&n("home"), on_request()).await.unwrap();
    assert!(source.try_sync(false).await.unwrap_err().contains("compliance retention"));
    source.service.promote(&n("home"), None, None).await.unwrap();
    assert_same(&source.image(), &diverged);
}

#[tokio::test(start_paused = true)]
async fn a_full_target_or_quota_stops_the_round_and_still_allows_a_promotion() {
    let (source, target) = pair(Shape::Tree, 0).await;
    let old = source.file("old", 100_000).await;
    target.sync().await;
    let image = source.image();
    source.write(old, 0, vec![1; 100_000]).await;
    source.file("new", 5 << 20).await;
    target.service.set_quota(&n("home"), n(""), Some(1 << 20), None).await.unwrap();
    assert!(target.try_sync(false).await.unwrap_err().contains("quota"));
    target.service.set_quota(&n("home"), n(""), Some(0), None).await.unwrap();
    target.store.room.store(1, Ordering::SeqCst);
    assert!(target.try_sync(false).await.unwrap_err().contains("full"));
    target.service.promote(&n("home"), None, None).await.unwrap();
    assert_same(&target.image(), &image);
}

#[tokio::test(start_paused = true)]
async fn the_quotas_of_owners_wait_on_a_replica_and_return_with_the_source_s_settings() {
    use holdfast_objstore_proto::meta::{Amount, OwnerLimits, QuotaOwner};

    let (source, target) = pair(Shape::Tree, 0).await;
    let file = source.file("file", 1000).await;
    let user = QuotaOwner::User(source.client.meta.getattr(file).await.unwrap().0.uid);
    let changes =
        Vec::from([QuotaOwner::DefaultUser, user, QuotaOwner::Group(9)].map(|owner| OwnerLimits { owner, bytes: Some(10), files: None }));
    assert_eq!(source.service.set_owner_quotas(&n("home"), changes.clone()).await, Ok(true));
    target.sync().await;
    assert!(matches!(target.service.set_owner_quotas(&n("home"), changes).await, Err(MetaError::BucketState(_))));

    let keep = |policy: &[u8], _: &[u8]| Ok(bytes::Bytes::copy_from_slice(policy));
    let promotion = target.service.promote(&n("home"), None, Some(&keep)).await.unwrap();
    assert!(!promotion.warnings.iter().any(|warning| warning.contains("quota")), "{:?}", promotion.warnings);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(target.service.owner_limits(&n("home")), source.service.owner_limits(&n("home")));
    let (quota, is_counting) = target.service.owner_quota(&n("home"), user).unwrap();
    assert_eq!((quota.unwrap().usage.used, is_counting), (Amount { bytes: 1000, files: 1 }, false));
    target.check();
}

#[tokio::test(start_paused = true)]
async fn clients_change_neither_a_replica_nor_its_pins_and_a_deletion_leaves_no_rows() {
    let (source, target) = pair(Shape::Tree, 0).await;
    source.file("file", 100).await;
    target.sync().await;
    assert_eq!(target.make(target.bucket.root, "new", Kind::File).await, Err(MetaError::NotPermitted));
    assert!(matches!(target.put(n("file"), vec![1]).await, Err(MetaError::BucketState(_))));
    assert!(matches!(target.service.create_snapshot(&n("home"), n("own")).await, Err(MetaError::BucketState(_))));
    for site in [&source, &target] {
        let point = site.service.snapshots(&n("home")).unwrap().remove(0);
        assert!(matches!(site.service.delete_snapshot(&n("home"), &point.name).await, Err(MetaError::Invalid(_))));
        site.service.delete_bucket(&n("home"), ListedKeys::Guard).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        site.check();
        assert_eq!((site.service.status().stats.inodes, site.service.replica_statuses().unwrap().len()), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn verification_finds_a_planted_byte_hole_attribute_link_and_lock() {
    for planted in ["byte", "hole", "attribute", "link", "lock"] {
        let (source, target) = pair(if planted == "lock" { Shape::Flat } else { Shape::Tree }, 0).await;
        if planted == "lock" {
            lock(&source, "file", FAR_MS).await;
        } else {
            let file = source.file("file", 10_000).await;
            source.run(Command::SetXattr(SetXattr::new(file, n("user.a"), Some(n("b"))))).await.unwrap();
            source.run(Command::Link { dir: source.bucket.root, name: n("link"), ino: file }).await.unwrap();
        }

        target.link.lock().tamper = Some(Box::new(move |reply, data| match (planted, reply) {
            ("byte", Reply::Read(_)) => data[5000] ^= 1,
            ("hole", Reply::Read(patches)) => {
                patches[0].as_mut().unwrap().data[0].end = 8192;
                data.truncate(8192);
            }
            ("link", Reply::Offer(offer)) => offer.contents = None,
            (_, Reply::Changes(page)) => page.records.iter_mut().for_each(|record| match (planted, record) {
                ("attribute", Record::Create { state, .. }) => state.xattrs.0.clear(),
                ("link", Record::Create { name, state, .. }) if *name == "link" => state.id.site += 1,
                ("lock", Record::Version(version)) => version.lock = ObjectLock::default(),
                _ => {}
            }),
            _ => {}
        }));

        target.sync().await;
        target.link.lock().tamper = None;

        assert_eq!(target.verify(false).await.is_empty(), planted == "byte", "{planted}");
        assert!(target.verify(true).await[0].starts_with("/file"), "{planted}");
        // The deep verification has started a resync.
        assert_eq!(target.verify(true).await, Vec::<String>::new(), "{planted}");
        assert_same(&target.image(), &source.image());
    }
}
