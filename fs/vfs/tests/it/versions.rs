//! When a file gets a version. The leader's worker follows tokio's clock, so it is late whenever a test advances only the rig's.

use crate::rig::*;
use holdfast_fs_vfs::ROOT;
use holdfast_meta_server::HistoryQuery;
use holdfast_objstore_proto::meta::{Command, Fate, ProtectionChange, RestoreTarget, VersionRestore};
use std::time::Duration;

const QUIET_NS: u64 = holdfast_meta_client::QUIET_NS as u64;

async fn versioned() -> Rig {
    let rig = Rig::new().await;
    rig.admin.submit(Command::Protect { bucket: rig.bucket, change: ProtectionChange::EnableVersioning }).await.unwrap();
    rig
}

/// The sizes of the versions, newest first.
async fn sizes(rig: &Rig, path: &str) -> Vec<u64> {
    let query = HistoryQuery { bucket: rig.bucket, path: path.as_bytes(), cursor: Default::default(), user: None };
    rig.service.list_history(&query).await.unwrap().0.iter().map(|entry| entry.size).collect()
}

#[tokio::test(start_paused = true)]
async fn closed_and_quiet_contents_get_a_version_before_the_worker_arrives() {
    for change in ["write", "write elsewhere", "empty", "shorten"] {
        for is_synced in [false, true] {
            let rig = versioned().await;
            let first = rig.mount().await;
            let second = rig.mount().await;
            let file = first.file("file").await;
            first.put(file, 0, vec![1; 5]).await;
            if is_synced {
                first.fsync(file.1, false).await.unwrap();
            }
            first.release(file.1);
            rig.clock.advance(QUIET_NS);
            let m = if change == "write elsewhere" { &second } else { &first };
            let node = m.find(ROOT, "file").await.unwrap().attr.node;
            if change == "shorten" {
                m.resize(node, 2).await;
            }
            let handle = m.open_as(node, libc::O_WRONLY | if change == "empty" { libc::O_TRUNC } else { 0 }).await;
            m.put((node, handle), 0, vec![2; 9]).await;
            assert_eq!(sizes(&rig, "file").await, [5], "{change}, synced: {is_synced}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_further_writer_makes_no_version_of_an_open_file() {
    let rig = versioned().await;
    let mounts = [rig.mount().await, rig.mount().await];
    let file = mounts[0].file("file").await;
    mounts[0].put(file, 0, vec![1; 5]).await;
    rig.clock.advance(QUIET_NS);
    for m in &mounts {
        let node = m.find(ROOT, "file").await.unwrap().attr.node;
        m.open_as(node, libc::O_RDWR).await;
    }
    assert!(sizes(&rig, "file").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_close_wakes_the_worker_that_rests_beside_many_open_files() {
    let rig = versioned().await;
    let m = rig.mount().await;
    let mut files = Vec::new();
    for number in 0..640 {
        files.push(m.file(&number.to_string()).await);
    }
    m.syncfs().await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    m.release(files[7].1);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(sizes(&rig, "7").await, [0]);
}

#[tokio::test(start_paused = true)]
async fn the_latest_deletion_includes_a_file_that_was_made_again_at_once() {
    let rig = versioned().await;
    let m = rig.mount().await;

    let write_and_rest = async |path: &str, len: usize| {
        let file = m.file(path).await;
        m.put(file, 0, vec![1; len]).await;
        m.release(file.1);
        m.syncfs().await.unwrap();
        rig.clock.advance(2 * QUIET_NS);
        tokio::time::sleep(Duration::from_secs(4)).await;
    };

    write_and_rest("data", 1).await;
    write_and_rest("log", 5).await;
    for path in ["data", "log"] {
        m.unlink(ROOT, name(path)).await.unwrap();
    }

    write_and_rest("log", 2).await;
    assert_eq!(sizes(&rig, "log").await, [2, 5], "no marker lies between them");

    let query = HistoryQuery { bucket: rig.bucket, path: b"", cursor: Default::default(), user: None };
    for (overwrites, fates) in [(false, vec![Fate::Restored, Fate::Changed]), (true, vec![Fate::Overwritten]), (true, vec![])] {
        let how = VersionRestore { target: RestoreTarget::Last, overwrites, is_dry_run: false };
        let (entries, _) = rig.service.restore_history(&query, how).await.unwrap();
        assert_eq!(Vec::from_iter(entries.iter().filter_map(|entry| entry.fate)), fates);
    }
    assert_eq!(sizes(&rig, "log").await, [5, 2, 5]);
}
