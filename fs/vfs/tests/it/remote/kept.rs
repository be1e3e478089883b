//! A new file keeps its bytes until they are committed, or else its close commits.

use super::{Cluster, SECOND, open};
use crate::rig::*;
use holdfast_fs_vfs::{Config, Error, HandleId, NodeId, ROOT};
use holdfast_objstore_client::fake::Point;
use tokio::time::sleep;

const MIB: usize = 1 << 20;

async fn close(mount: &Mount, (_, handle): (NodeId, HandleId)) -> Result<(), Error> {
    let closed = mount.flush_for(0, handle).await;
    mount.release(handle);
    closed
}

async fn read(mount: &Mount, name: &str) -> Vec<u8> {
    mount.all(mount.find(ROOT, name).await.unwrap().attr.node).await
}

/// The OSDs lose power while the next flush waits for them.
async fn lose_next_flush(c: &Cluster) {
    let hold = c.fake.hold(Point::Flush);
    c.fake.parked(Point::Flush, 1).await;
    c.fake.crash();
    drop(hold);
}

#[tokio::test(start_paused = true)]
async fn closed_files_are_sent_again_after_the_osds_have_lost_them() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let old = a.file("emptied").await;
    a.put(old, 0, "old").await;
    a.fsync(old.1, false).await.unwrap();

    a.resize(old.0, 0).await;
    let files = [("emptied", old, MIB), ("long", a.make(ROOT, "long", libc::O_WRONLY).await, 9 * MIB + 5)];
    for (_, file, len) in files {
        a.put(file, 0, noise(len as u64, len)).await;
        assert_eq!(close(&a, file).await, Ok(()));
    }
    assert!(a.has_unsynced());
    lose_next_flush(&c).await;

    assert_eq!((a.syncfs().await, a.dropped_writes(), a.dirty_bytes()), (Ok(()), 0, 0));
    let b = c.mount("b").await;
    for (name, _, len) in files {
        assert!(read(&b, name).await == noise(len as u64, len), "{name}");
    }
    assert_eq!(c.fake.counts().crashes, 1);
}

#[tokio::test(start_paused = true)]
async fn an_fsync_sends_a_new_file_again_and_reports_the_loss_of_an_update() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let mut file = a.file("f").await;

    for (seed, expected) in [(1, Ok(())), (2, Err(Error::Io))] {
        a.put(file, 0, noise(seed, 5 * MIB)).await;
        assert_eq!(tokio::join!(biased; lose_next_flush(&c), a.fsync(file.1, false)).1, expected);
        close(&a, file).await.unwrap();
        file = open(&a, "f").await;
    }

    assert!(read(&c.mount("b").await, "f").await == noise(1, 5 * MIB));
}

#[tokio::test(start_paused = true)]
async fn the_close_commits_only_a_new_file_that_could_not_keep_its_bytes() {
    let c = Cluster::new(1).await;
    let a = c.mount_with("a", 64 << 20, Config::default()).await;

    let direct = a.make(ROOT, "direct", libc::O_WRONLY).await;
    a.put_direct(direct, 0, noise(1, MIB)).await;
    assert_eq!((close(&a, direct).await, a.has_unsynced()), (Ok(()), false));

    let stream = a.make(ROOT, "stream", libc::O_WRONLY).await;
    for at in 0..50 {
        a.put(stream, at << 20, vec![1; MIB]).await;
        sleep(SECOND / 1000).await;
    }
    assert_eq!(a.metrics().vfs_publishes.get(), 1, "the stream has caused no commit so far");
    assert_eq!((close(&a, stream).await, a.has_unsynced()), (Ok(()), false));

    let update = open(&a, "direct").await;
    a.put_direct(update, 0, noise(2, MIB)).await;
    assert_eq!((close(&a, update).await, a.has_unsynced()), (Ok(()), true));
}

#[tokio::test(start_paused = true)]
async fn the_close_reports_direct_writes_that_the_osds_have_lost() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let file = a.make(ROOT, "direct", libc::O_WRONLY).await;
    a.put_direct(file, 0, noise(1, MIB)).await;
    sleep(SECOND / 100).await;
    assert_eq!(c.fake.stripes().len(), 1, "the write has landed");

    c.fake.crash();
    assert_eq!(close(&a, file).await, Err(Error::Io));
}
