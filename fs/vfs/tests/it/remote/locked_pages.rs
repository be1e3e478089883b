//! A recall waits for a page that the kernel keeps locked until its write is answered. That write may wait long, and costs no session.

use super::shares::File;
use super::{Cluster, LEASE, SECOND, open};
use crate::rig::*;
use futures::FutureExt;
use holdfast_fs_vfs::{Config, WriteArgs};
use holdfast_objstore_client::fake::Point;
use std::pin::pin;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

const MIB: usize = 1 << 20;
const PLENTY: u64 = 1 << 40;

/// Invalidations of the file's pages wait until the result is dropped.
fn lock_page(mount: &Mount, file: File) -> oneshot::Sender<()> {
    let (lock, unlocked) = oneshot::channel();
    let unlocked = unlocked.map(drop).shared();
    *mount.kernel.hook.lock() = Some(Box::new(move |node, offset| (node == file.0 && offset >= 0).then(|| unlocked.clone().boxed())));
    lock
}

/// A mount whose writes go through the page cache.
async fn caching_mount(c: &Cluster, budget: u64) -> Mount {
    c.mount_with("a", budget, Config { cache_rw: true, ..Config::default() }).await
}

/// A file without data in flight, whose write-back could report progress.
async fn clean_file(mount: &Mount) -> File {
    let file = mount.file("log").await;
    mount.put(file, 0, "old").await;
    mount.fsync(file.1, false).await.unwrap();
    file
}

/// Another mount reads the file while `write` waits for ten leases. Then `relieve` ends the wait.
async fn recall_during(c: &Cluster, mount: &Mount, write: WriteArgs, relieve: impl FnOnce()) {
    let (reader, data) = (c.mount("reader").await, write.data.clone());
    let lock = lock_page(mount, (write.node, write.handle));

    let written = async {
        let mut written = pin!(mount.write(write));
        assert_eq!(timeout(10 * LEASE, &mut written).await.ok(), None, "the write must wait");
        relieve();
        let written = written.await;
        drop(lock);
        written
    };
    let read = async {
        sleep(SECOND).await;
        reader.get(open(&reader, "log").await, 0, 99).await
    };
    let (written, read) = tokio::join!(written, read);

    assert_eq!((written, mount.sessions_ended()), (Ok(data.len() as u32), 0));
    assert!(read == data);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_waits_for_memory_during_a_recall_costs_no_session() {
    for from_cache in [false, true] {
        let c = Cluster::new(1).await;
        let a = caching_mount(&c, 8 << 20).await;
        let (file, stream) = (clean_file(&a).await, a.file("stream").await);

        let hold = c.fake.hold(Point::Write);
        let streamed = async {
            for at in 0..16 {
                assert_eq!(a.write(a.args(stream, (at * MIB) as u64, vec![1; MIB])).await, Ok(MIB as u32));
            }
        };
        let recalled = async {
            sleep(10 * SECOND).await;
            assert_eq!(a.metrics().vfs_budget_waits.get(), 1, "the stream has used up the memory");
            recall_during(&c, &a, WriteArgs { from_cache, ..a.args(file, 0, "new") }, || drop(hold)).await;
        };
        tokio::join!(streamed, recalled);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_waits_for_promised_space_during_a_recall_costs_no_session() {
    // The write-back of a mapped page never waits for space.
    for is_own_promise in [false, true] {
        let c = Cluster::new(1).await;
        let (a, b) = (caching_mount(&c, 256 << 20).await, c.mount("b").await);
        let file = clean_file(&a).await;
        let promised = if is_own_promise { &a } else { &b };
        let buffered = promised.file("buffered").await;

        let hold = c.fake.hold(Point::Write);
        promised.put(buffered, 0, noise(1, 2 * MIB)).await;
        c.fake.set_bytes_max(MIB as u64);
        // The mounts' figures of the free space expire.
        sleep(SECOND).await;

        let relieve = || {
            c.fake.set_bytes_max(PLENTY);
            drop(hold);
        };
        recall_during(&c, &a, a.args(file, 0, "new"), relieve).await;
    }
}
