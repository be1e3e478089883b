//! Idle write delegations become read delegations, so that a dead mount delays no reader of what it has finished.

use super::{Cluster, LEASE, SECOND};
use crate::rig::*;
use futures::future::join;
use holdfast_fs_vfs::{NodeId, ROOT, WriteArgs};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Direction, Verdict};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use tokio::time::{sleep, timeout};

pub(super) async fn save(mount: &Mount, dir: NodeId, name: &str, text: &'static str) -> NodeId {
    let file = mount.make(dir, name, libc::O_WRONLY).await;
    mount.put(file, 0, text).await;
    mount.flush(file.1).await.unwrap();
    mount.release(file.1);
    file.0
}

pub(super) async fn load(mount: &Mount, dir: NodeId, name: &str) -> Vec<u8> {
    let node = mount.find(dir, name).await.unwrap().attr.node;
    let handle = mount.open_as(node, libc::O_RDONLY).await;
    let data = mount.get((node, handle), 0, 4096).await;
    mount.release(handle);
    data
}

fn downgrades(mount: &Mount) -> u64 {
    mount.metrics().vfs_downgrades.get()
}

pub(super) fn count_calls(c: &Cluster) -> Arc<AtomicU64> {
    let count = Arc::new(AtomicU64::new(0));
    let counter = count.clone();
    c.net.intercept(move |e| {
        counter.fetch_add(u64::from((e.service, e.direction) == (Service::Meta, Direction::Request)), SeqCst);
        Verdict::Deliver
    });
    count
}

#[tokio::test(start_paused = true)]
async fn a_dead_mount_delays_no_read_of_what_it_has_finished() {
    let _reached = failpoint::must_reach(&["vfs.downgraded"]);
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = a.mkdir(ROOT, "job").await;
    save(&a, dir, "done", "result").await;
    let log = a.make(dir, "log", libc::O_WRONLY).await;
    sleep(6 * SECOND).await;
    assert_eq!(downgrades(&a), 3, "the root, the directory and the closed file");

    c.net.isolate("a");
    let late = c.mount("late").await;
    for reader in [&b, &late] {
        let read = async { load(reader, reader.find(ROOT, "job").await.unwrap().attr.node, "done").await };
        assert_eq!(timeout(SECOND, read).await.unwrap(), b"result");
    }
    assert!(timeout(LEASE / 2, b.find(dir, "log")).await.is_err(), "{log:?} is open for writing");
    assert!(timeout(SECOND, b.mkdir(dir, "new")).await.is_err(), "the dead mount may still cache the directory");
}

#[tokio::test(start_paused = true)]
async fn a_lone_mount_downgrades_files_and_directories() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    save(&a, a.mkdir(ROOT, "job").await, "f", "text").await;
    sleep(6 * SECOND).await;
    assert_eq!(downgrades(&a), 3, "the root, the directory and the file");
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_waits_until_the_downgrade_is_confirmed() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let node = save(&a, ROOT, "f", "old").await;
    sleep(2 * SECOND).await;
    c.net.intercept(|e| if (e.from, e.service) == ("a", Service::Lease) { Verdict::Hold } else { Verdict::Deliver });
    while downgrades(&a) < 2 {
        sleep(SECOND / 10).await;
    }

    let mut opening = pin!(a.open_as(node, libc::O_WRONLY));
    assert!(timeout(SECOND, &mut opening).await.is_err());
    c.net.clear_intercept();
    c.net.release();
    a.put((node, opening.await), 0, "new").await;
    sleep(SECOND).await;
    assert_eq!(load(&b, ROOT, "f").await, b"new");
}

#[tokio::test(start_paused = true)]
async fn a_downgrade_waits_for_the_reply_to_a_command() {
    let c = Cluster::new(1).await;
    let (a, _b) = (c.mount("a").await, c.mount("b").await);
    save(&a, ROOT, "one", "1").await;
    save(&a, ROOT, "two", "2").await;
    a.syncfs().await.unwrap();

    c.net.intercept(|e| if (e.service, e.direction) == (Service::Meta, Direction::Reply) { Verdict::Hold } else { Verdict::Deliver });
    let (parent, flags) = (ROOT, libc::RENAME_EXCHANGE);
    let exchange = a.rename(holdfast_fs_vfs::RenameArgs { parent, name: name("one"), new_parent: parent, new_name: name("two"), flags });
    let answer_late = async {
        sleep(8 * SECOND).await;
        assert_eq!(downgrades(&a), 0);
        c.net.clear_intercept();
        c.net.release();
    };
    join(exchange, answer_late).await.0.unwrap();
    sleep(12 * SECOND).await;
    assert_eq!(downgrades(&a), 3);
}

#[tokio::test(start_paused = true)]
async fn a_file_with_mapped_stores_is_downgraded_after_the_writes_to_other_files() {
    let c = Cluster::new(1).await;
    let (a, _b) = (c.mount("a").await, c.mount("b").await);
    let (index, data) = (a.file("index").await, a.file("data").await);
    a.put(index, 0, "empty").await;
    assert_eq!(a.write(WriteArgs { from_cache: true, ..a.args(index, 0, "entry") }).await, Ok(5));
    a.fsync(index.1, false).await.unwrap();
    let devices = c.fake.hold(Point::Write);
    a.put(data, 0, vec![7; 1 << 20]).await;
    a.release(index.1);

    sleep(8 * SECOND).await;
    assert_eq!(downgrades(&a), 1, "only the root");
    drop(devices);
    sleep(2 * SECOND).await;
    assert_eq!((downgrades(&a), a.dirty_bytes()), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_busy_directory_is_not_downgraded_and_a_later_removal_upgrades_in_groups() {
    let c = Cluster::new(1).await;
    let (a, _b) = (c.mount("a").await, c.mount("b").await);
    let dir = a.mkdir(ROOT, "build").await;
    for number in 0..500 {
        save(&a, dir, &number.to_string(), "object").await;
        sleep(SECOND / 50).await;
    }
    sleep(2 * SECOND).await;

    let calls = count_calls(&c);
    save(&a, dir, "500", "object").await;
    assert_eq!(calls.load(SeqCst), 0, "the directory is still delegated");
    sleep(5 * SECOND).await;
    assert_eq!(downgrades(&a), 503);

    let calls = count_calls(&c);
    for number in 0..=500 {
        a.unlink(dir, name(&number.to_string())).await.unwrap();
    }
    a.syncfs().await.unwrap();
    assert!(calls.load(SeqCst) <= 20, "{calls:?} calls");
}
