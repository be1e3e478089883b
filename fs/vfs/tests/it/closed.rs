//! A closed file becomes durable without an fsync.

use crate::rig::*;
use holdfast_fs_vfs::ROOT;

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
