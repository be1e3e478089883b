//! A wait for one mount does not spread to work that does not need that mount.

use super::downgrades::{load, save};
use super::{CODE, Cluster, LEASE, SECOND};
use crate::rig::*;
use futures::future::join;
use holdfast_fs_vfs::{MknodArgs, NodeId, ROOT, RenameArgs};
use holdfast_meta_client::{Meta, MetaService, NoEvents};
use holdfast_objstore_base::failpoint::must_reach;
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_proto::meta::{Command, Kind, ListItem, ListQuery, Owner, Shape};
use holdfast_objstore_proto::{BucketId, OsdId};
use std::pin::pin;
use std::sync::Arc;
use tokio::time::{sleep, timeout};

const MIB: usize = 1 << 20;
const PLENTY: u64 = 1 << 40;

async fn promptly<T>(call: impl Future<Output = T>) -> T {
    timeout(LEASE / 2, call).await.expect("the call needs no waiting change")
}

async fn waits<T>(call: impl Future<Output = T>) -> bool {
    timeout(2 * LEASE, call).await.is_err()
}

async fn copy_in(mount: &Mount, dir: NodeId, name: &str) -> NodeId {
    let file = mount.make(dir, name, libc::O_WRONLY).await;
    mount.put(file, 0, noise(1, MIB)).await;
    mount.flush(file.1).await.unwrap();
    mount.release(file.1);
    file.0
}

/// The kernel forgets a deleted file.
async fn remove(mount: &Mount, dir: NodeId, entry: &str) {
    let node = promptly(mount.find(dir, entry)).await.unwrap().attr.node;
    promptly(mount.unlink(dir, name(entry))).await.unwrap();
    mount.forget(&[(node, u64::MAX)]);
}

async fn list(mount: &Mount, dir: NodeId) -> Vec<String> {
    let mut names = promptly(mount.names(dir)).await.split_off(2);
    names.sort();
    names
}

async fn enter(mount: &Mount, dir: &str) -> NodeId {
    promptly(mount.find(ROOT, dir)).await.unwrap().attr.node
}

async fn make_directory(mount: &Mount, dir: &str, files: &[&str]) -> NodeId {
    let dir = mount.mkdir(ROOT, dir).await;
    for file in files {
        save(mount, dir, file, "old").await;
    }
    mount.syncfs().await.unwrap();
    dir
}

/// Both mounts create files in `dir` until they have shares of it.
async fn contend(mounts: [&Mount; 2], dir: NodeId) -> Vec<String> {
    let mut names = Vec::new();
    while mounts.iter().any(|mount| mount.metrics().vfs_claimed_names.get() == 0) {
        assert!(names.len() < 100, "the directory is not shared");
        names.push(format!("small{}", names.len()));
        save(mounts[names.len() % 2], dir, &names[names.len() - 1], "small").await;
    }
    names
}

async fn keys(s3: &dyn Meta, bucket: BucketId, prefix: &str) -> Vec<String> {
    let query = ListQuery { prefix: name(prefix), delimiter: Some(name("/")), after: None, keys_max: 100 };
    let text = |(ListItem::Object { key, .. } | ListItem::CommonPrefix(key))| String::from_utf8(key.to_vec()).unwrap();
    s3.list(bucket, query).await.unwrap().items.into_iter().map(text).collect()
}

impl Cluster {
    async fn fill_until_stalled(&self, mounts: &[&Mount]) {
        self.fake.set_bytes_max(0);
        sleep(10 * SECOND).await;
        assert!(mounts.iter().all(|mount| mount.awaits_space()));
    }

    async fn gateway(&self) -> Arc<dyn Meta> {
        self.remote("s3").connect("s3", false, Arc::new(NoEvents)).await.unwrap()
    }

    /// Gives the space back, and checks that nothing is lost.
    async fn relieve(&self, mounts: &[&Mount]) {
        self.fake.set_bytes_max(PLENTY);
        for mount in mounts {
            assert_eq!((soon(mount.syncfs()).await, mount.sessions_ended()), (Ok(()), 0));
        }
        assert_eq!(self.leader().check(), Ok(Vec::new()));
    }
}

#[tokio::test(start_paused = true)]
async fn two_stalled_mounts_list_and_delete_in_their_common_directory() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = make_directory(&a, "d", &["old1", "old2", "old3"]).await;
    assert_eq!(enter(&b, "d").await, dir);
    let small = contend([&a, &b], dir).await;
    for (mount, file) in [(&a, "a1"), (&b, "b1"), (&a, "a2"), (&b, "b2")] {
        copy_in(mount, dir, file).await;
    }
    c.fill_until_stalled(&[&a, &b]).await;
    assert_eq!(c.leader().contended().into_values().map(|holders| holders.len()).max(), Some(2));

    remove(&a, dir, "old1").await;
    remove(&b, dir, "old2").await;
    remove(&a, dir, "a1").await;

    let mut expected = [small, ["a2", "b1", "b2", "old3"].map(String::from).into()].concat();
    expected.sort();
    for mount in [&a, &b] {
        assert_eq!(list(mount, dir).await, expected);
        assert_eq!(promptly(mount.size(dir)).await, expected.len() as u64);
    }
    assert!(waits(a.find(dir, "b1")).await);

    c.relieve(&[&a, &b]).await;
    assert_eq!(list(&b, dir).await, expected);
    assert!(b.all(b.find(dir, "a2").await.unwrap().attr.node).await == noise(1, MIB));
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_learns_of_no_sync_refuses_a_rename_that_it_cannot_commit() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    a.commit_at_close();
    let dir = make_directory(&a, "d", &["moved", "old"]).await;
    let rename = || a.rename(RenameArgs { parent: dir, name: name("moved"), new_parent: dir, new_name: name("renamed"), flags: 0 });
    copy_in(&a, dir, "new").await;
    c.fill_until_stalled(&[&a]).await;

    assert_eq!(promptly(rename()).await, Err(holdfast_fs_vfs::Error::NoSpace));
    remove(&a, dir, "old").await;
    assert_eq!(list(&a, dir).await, ["moved", "new"]);

    c.relieve(&[&a]).await;
    assert_eq!((rename().await, a.has_unsynced()), (Ok(()), false));
}

#[tokio::test(start_paused = true)]
async fn old_files_beside_the_waiting_ones_can_be_read_listed_and_deleted() {
    let _reached = must_reach(&["vfs.waiting_names_reported"]);
    let mut c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let dir = make_directory(&a, "d", &["moved", "old1", "old2", "old3"]).await;
    copy_in(&a, dir, "new").await;
    a.mkdir(dir, "sub").await;
    a.rename(RenameArgs { parent: dir, name: name("moved"), new_parent: dir, new_name: name("renamed"), flags: 0 }).await.unwrap();
    c.fill_until_stalled(&[&a]).await;
    let b = c.mount("b").await;
    assert_eq!(enter(&b, "d").await, dir);

    // A request for a waiting change keeps no other request waiting.
    let mut blocked = pin!(b.find(dir, "new"));
    assert!(waits(&mut blocked).await);
    assert_eq!(promptly(load(&b, dir, "old1")).await, b"old");
    assert_eq!(list(&b, dir).await, ["new", "old1", "old2", "old3", "renamed", "sub"]);
    remove(&b, dir, "old1").await;
    promptly(b.mkdir(dir, "other")).await;
    assert!(waits(b.find(dir, "moved")).await);
    assert!(waits(b.mknod(WHO, MknodArgs { parent: dir, name: name("sub"), kind: Kind::File, mode: 0o644, rdev: 0 })).await);

    assert!(a.find(dir, "old1").await.is_none() && a.find(dir, "other").await.is_some() && a.find(dir, "moved").await.is_none());
    promptly(a.rmdir(dir, name("sub"))).await.unwrap();
    assert_eq!(list(&b, dir).await, ["new", "old2", "old3", "other", "renamed"]);

    c.cut_power();
    c.start().await;
    remove(&b, dir, "old2").await;
    for mount in [&a, &b] {
        assert_eq!(list(mount, dir).await, ["new", "old3", "other", "renamed"]);
        let attr = mount.getattr(dir, None).await.unwrap().attr;
        assert_eq!((attr.size, attr.nlink), (4, 3));
    }

    c.relieve(&[&a]).await;
    assert!(b.all(soon(blocked).await.unwrap().attr.node).await == noise(1, MIB));
}

#[tokio::test(start_paused = true)]
async fn s3_waits_only_for_keys_and_listings_that_waiting_changes_would_alter() {
    let c = Cluster::new(1).await;
    let (a, s3) = (c.mount("a").await, c.gateway().await);
    let bucket = a.bucket().id;
    let dir = make_directory(&a, "d", &["old1", "old2"]).await;
    copy_in(&a, dir, "new").await;
    c.fill_until_stalled(&[&a]).await;

    assert_eq!(promptly(s3.resolve(bucket, name("d/old1"))).await.unwrap().0.size, 3);
    promptly(s3.submit(Command::DeleteObject { bucket, key: name("d/old1"), condition: Default::default() })).await.unwrap();
    assert_eq!(promptly(keys(&*s3, bucket, "d/o")).await, ["d/old2"]);
    assert_eq!(promptly(keys(&*s3, bucket, "")).await, ["d/"]);

    let read = join(s3.resolve(bucket, name("d/new")), keys(&*s3, bucket, "d/"));
    let relief = async {
        sleep(LEASE / 2).await;
        c.relieve(&[&a]).await;
    };
    let ((object, listed), ()) = join(read, relief).await;
    assert_eq!((object.unwrap().0.size, listed), (MIB as u64, vec!["d/new".to_string(), "d/old2".to_string()]));
}

/// A mount in the leader's process never downgrades.
#[tokio::test(start_paused = true)]
async fn a_directory_without_queued_changes_is_given_up_at_once() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount_on_leader().await, c.mount("b").await);
    let dir = make_directory(&a, "d", &[]).await;
    let apart = make_directory(&a, "apart", &["old"]).await;
    copy_in(&a, dir, "new").await;
    c.fill_until_stalled(&[&a]).await;

    assert_eq!(list(&b, ROOT).await, ["apart", "d"]);
    assert_eq!(enter(&b, "apart").await, apart);
    assert_eq!(list(&b, apart).await, ["old"]);
    remove(&b, apart, "old").await;
    c.relieve(&[&a]).await;
}

#[tokio::test(start_paused = true)]
async fn a_queued_change_of_permissions_keeps_others_out_of_the_directory() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = make_directory(&a, "d", &["old"]).await;
    enter(&b, "d").await;
    copy_in(&a, dir, "new").await;
    for change in [
        holdfast_fs_vfs::SetAttrArgs { mtime: Some(holdfast_fs_vfs::SetTime::Now), ..Default::default() },
        holdfast_fs_vfs::SetAttrArgs { mode: Some(0o700), ..Default::default() },
    ] {
        a.setattr(WHO, dir, change).await.unwrap();
    }
    c.fill_until_stalled(&[&a]).await;

    let mut stat = pin!(b.getattr(dir, None));
    assert!(waits(&mut stat).await);
    c.relieve(&[&a]).await;
    assert_eq!(stat.await.unwrap().attr.mode & 0o777, 0o700);
}

#[tokio::test(start_paused = true)]
async fn the_schedule_of_another_bucket_goes_on() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let create =
        Command::CreateBucket { name: name("other"), shape: Shape::Tree, code: CODE, owner: Owner { uid: 0, gid: 0 }, mode: 0o755 };
    c.gateway().await.submit(create).await.unwrap();
    let apart = make_directory(&b, "apart", &[]).await;
    copy_in(&a, make_directory(&a, "d", &[]).await, "new").await;
    c.fill_until_stalled(&[&a]).await;

    let snapshots = |bucket| Vec::from_iter(c.leader().snapshots(&name(bucket)).unwrap().into_iter().map(|snapshot| snapshot.name));
    for bucket in ["home", "other"] {
        c.leader().schedule_snapshots(&name(bucket), 10 * SECOND, Some(10 * SECOND)).await.unwrap();
    }
    sleep(LEASE).await;
    let early = snapshots("other");
    sleep(12 * LEASE).await;
    assert!(!early.is_empty() && !snapshots("other").is_empty() && snapshots("other").iter().all(|late| !early.contains(late)));
    assert!(snapshots("home").is_empty());
    promptly(b.mkdir(apart, "beside the waiting snapshot")).await;

    c.relieve(&[&a]).await;
    sleep(LEASE).await;
    assert!(!snapshots("home").is_empty());
}

#[tokio::test(start_paused = true)]
async fn deleting_all_waiting_files_ends_the_wait() {
    let _reached = must_reach(&["vfs.deleted_data_dropped"]);
    for is_watched in [false, true] {
        let c = Cluster::new(1).await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        let dir = make_directory(&a, "d", &["old"]).await;
        let committed = a.make(dir, "committed", libc::O_WRONLY).await;
        a.fsyncdir(dir).await.unwrap();
        assert!(b.find(enter(&b, "d").await, "committed").await.is_some());

        let names = ["committed", "new1", "new2", "new3"];
        for name in &names[1..] {
            copy_in(&a, dir, name).await;
        }
        a.put(committed, 0, noise(2, MIB)).await;
        a.flush(committed.1).await.unwrap();
        a.release(committed.1);
        c.fill_until_stalled(&[&a]).await;
        if is_watched {
            assert_eq!(list(&b, dir).await.len(), 5);
        }

        for name in names {
            assert!(a.awaits_space());
            remove(&a, dir, name).await;
        }
        sleep(LEASE).await;
        assert!(!a.awaits_space() && !a.has_unsynced() && a.dirty_bytes() == 0);
        assert_eq!((list(&b, dir).await, a.syncfs().await, a.sessions_ended()), (vec!["old".to_string()], Ok(()), 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_file_never_appears_without_its_data() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let dir = make_directory(&a, "d", &["source"]).await;
    copy_in(&a, dir, "deleted").await;
    remove(&a, dir, "source").await;
    let devices = c.fake.hold(Point::Write);
    sleep(SECOND / 2).await;
    copy_in(&a, dir, "kept").await;
    c.fake.set_bytes_max(0);
    drop(devices);
    c.fill_until_stalled(&[&a]).await;

    remove(&a, dir, "deleted").await;
    sleep(LEASE).await;
    assert!(a.awaits_space());
    c.net.isolate("a");
    sleep(2 * LEASE).await;

    let b = c.mount("b").await;
    assert_eq!(soon(b.names(enter(&b, "d").await)).await, [".", "..", "source"]);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_file_that_another_mount_has_open_keeps_its_data() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let written = a.file("f").await;
    let read = b.open_as(b.find(ROOT, "f").await.unwrap().attr.node, libc::O_RDONLY).await;
    a.put(written, 0, noise(1, MIB)).await;
    a.flush(written.1).await.unwrap();
    a.release(written.1);
    c.fill_until_stalled(&[&a]).await;

    remove(&a, ROOT, "f").await;
    sleep(2 * LEASE).await;
    assert!(a.awaits_space());
    c.relieve(&[&a]).await;
    assert!(b.get((written.0, read), 0, u32::MAX).await == noise(1, MIB));
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_reaches_too_few_osds_is_named_and_delays_only_its_changes() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = make_directory(&a, "d", &["old1", "old2"]).await;
    enter(&b, "d").await;
    copy_in(&a, dir, "new").await;
    c.fake.set_up(1);
    let missing =
        || Vec::from_iter(c.leader().status().sessions.into_iter().flat_map(|s| s.missing_osds.into_iter().map(move |osd| (s.id, osd))));

    assert_eq!(list(&b, dir).await, ["new", "old1", "old2"]);
    assert_eq!(promptly(load(&b, dir, "old1")).await, b"old");
    remove(&b, dir, "old2").await;
    assert!(waits(b.find(dir, "new")).await);
    assert_eq!(missing(), Vec::from_iter((1..6).map(|osd| (a.session_id(), OsdId(osd)))));

    c.fake.set_up(6);
    c.relieve(&[&a]).await;
    sleep(LEASE).await;
    assert_eq!(missing(), []);
    assert_eq!(list(&a, dir).await, ["new", "old1"]);
}
