//! A closed file becomes durable without an fsync.

use crate::rig::*;
use futures::future::join_all;
use holdfast_fs_vfs::{ROOT, RenameArgs};

#[tokio::test(start_paused = true)]
async fn closed_files_are_published_within_a_second() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let (closed, duplicated, mapped) = (m.file("closed").await, m.file("duplicated").await, m.file("mapped").await);
    let (open, temporary) = (m.file("open").await, m.file("temporary").await);
    m.flush(mapped.1).await.unwrap();

    for file in [closed, duplicated, mapped, open, temporary] {
        m.put(file, 0, vec![1; 5000]).await;
    }
    for file in [closed, duplicated, temporary] {
        m.flush(file.1).await.unwrap();
    }
    for file in [closed, mapped, temporary] {
        m.release(file.1);
    }
    m.unlink(ROOT, name("temporary")).await.unwrap();

    for _ in 0..10 {
        rig.clock.advance(100_000_000);
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    assert_eq!(m.metrics().vfs_publishes.get(), 3);

    for file in [closed, duplicated, mapped] {
        let handle = m.open_as(file.0, libc::O_RDONLY).await;
        m.fsync(handle, false).await.unwrap();
    }
    assert_eq!(m.metrics().vfs_publishes.get(), 3, "the closed files had nothing left to publish");
}

#[tokio::test(start_paused = true)]
async fn without_sync_a_close_and_a_rename_commit_and_concurrent_closes_share_a_commit() {
    let rig = Rig::new().await;
    let m = rig.mount().await;
    m.commit_at_close();
    let dir = m.mkdir(ROOT, "dir").await;
    let mut files = Vec::new();
    for number in 0..8 {
        let file = m.make(dir, &number.to_string(), libc::O_WRONLY).await;
        if number > 0 {
            m.put(file, 0, vec![1; 5000]).await;
        }
        files.push(file);
    }
    let state = || (m.metrics().vfs_batches.get(), m.has_unsynced());
    assert_eq!(state(), (0, true));

    assert_eq!(join_all(files.iter().map(|file| m.flush_for(0, file.1))).await, [Ok(()); 8]);
    assert_eq!(state(), (1, false));

    let empty = m.make(dir, "empty", libc::O_WRONLY).await;
    m.flush_for(0, empty.1).await.unwrap();
    assert_eq!(state(), (2, false));

    m.unlink(dir, name("1")).await.unwrap();
    assert_eq!(state(), (2, true));
    m.rename(RenameArgs { parent: dir, name: name("2"), new_parent: dir, new_name: name("moved"), flags: 0 }).await.unwrap();
    assert_eq!(state(), (3, false));
}
