//! The versions of a tree, which move to copies and share their data.

use super::super::rig::n;
use super::site::{MIB, Site, assert_same, pair};
use crate::replication_wire::Reply as Answer;
use holdfast_objstore_proto::meta::{Command, DefaultRetention, ProtectionChange, Reply, RetentionMode, RetentionPeriod, Shape};
use holdfast_objstore_proto::replication::Record;
use std::time::Duration;
use tokio::time::sleep;

/// Files become versions within this time.
const FINISH: Duration = Duration::from_secs(4);

async fn locked_tree() -> (Site, Site) {
    let (source, target) = pair(Shape::Tree, 0).await;
    let retention = DefaultRetention { mode: RetentionMode::Compliance, period: RetentionPeriod::Days(1) };
    source.protect(ProtectionChange::EnableVersioning).await.unwrap();
    source.protect(ProtectionChange::Lock(Some(retention))).await.unwrap();
    (source, target)
}

#[tokio::test(start_paused = true)]
async fn a_replica_receives_the_locked_versions_of_a_directory_key() {
    let (source, target) = locked_tree().await;
    for _ in 0..2 {
        let reply = source.run(source.client.put(source.bucket.id, "folder/").await).await.unwrap();
        assert!(matches!(reply, Reply::PutVersion { version: Some(_), .. }), "{reply:?}");
        target.sync().await;
        assert_same(&target.image(), &source.image());
    }
    source.run(Command::Rmdir { dir: source.bucket.root, name: n("folder") }).await.unwrap();
    target.sync().await;
    assert_same(&target.image(), &source.image());
    assert_eq!(target.verify(true).await, Vec::<String>::new());
    assert!(target.status().held.is_empty());
    target.check();
}

/// Syncs a new draft, renames it to the article, and appends to it.
async fn publish_draft(source: &Site, target: &Site, bytes: usize) {
    let draft = source.file("draft", bytes).await;
    sleep(FINISH).await;
    target.sync().await;
    source.rename((source.bucket.root, n("draft")), (source.bucket.root, n("article"))).await.unwrap();
    source.write(draft, bytes as u64, vec![1; 4]).await;
    sleep(FINISH).await;
}

#[tokio::test(start_paused = true)]
async fn renaming_and_appending_to_locked_files_holds_no_point() {
    let (source, target) = locked_tree().await;
    for round in 0..3 {
        publish_draft(&source, &target, 5000 + round).await;
        assert_eq!(target.sync().await.data_bytes, 4);
        assert!(target.status().held.is_empty());
    }
    assert_same(&target.image(), &source.image());
}

#[tokio::test(start_paused = true)]
async fn a_locked_version_that_is_sent_again_holds_a_point_only_if_its_bytes_differ() {
    for flipped in [0, 1] {
        let (source, target) = locked_tree().await;
        publish_draft(&source, &target, 5000).await;
        // Without its ETag, the replica does not find the file from which the copy stems.
        target.link.lock().tamper = Some(Box::new(move |answer, data| match answer {
            Answer::Changes(page) => {
                for record in &mut page.records {
                    if let Record::Version(version) = record
                        && let Some(info) = version.object.as_mut().and_then(|object| object.info.as_mut())
                    {
                        info.etag = Some("other".into());
                    }
                }
            }
            Answer::Read(_) | Answer::ReadShared(..) => data[100] ^= flipped,
            _ => {}
        }));
        assert_eq!(target.sync().await.data_bytes, 5004);
        assert_eq!(target.status().held.len(), usize::from(flipped));
    }
}

#[tokio::test(start_paused = true)]
async fn the_appended_versions_of_a_file_are_sent_and_stored_once() {
    const VERSIONS: usize = 4;
    for first_bytes in [5 * MIB, 3000] {
        let (source, target) = pair(Shape::Tree, 0).await;
        source.protect(ProtectionChange::EnableVersioning).await.unwrap();
        let log = source.file("log", first_bytes).await;
        for line in 0..VERSIONS - 1 {
            sleep(FINISH).await;
            source.write(log, (first_bytes + 10 * line) as u64, vec![line as u8; 10]).await;
        }
        sleep(FINISH).await;
        let expected = (first_bytes + 10 * (VERSIONS - 1)) as u64;
        assert_eq!(target.sync().await.data_bytes, expected);
        assert_same(&target.image(), &source.image());
        assert_eq!(target.try_sync(true).await.unwrap().data_bytes, 0);
        assert_eq!(target.verify(true).await, Vec::<String>::new());
        target.check();
    }
}
