//! Shared delegations, glimpses and the queue, against a real metadata replica on the simulated network.

use crate::remote::{Cluster, open};
use crate::rig::*;
use holdfast_fs_vfs::{Config, Error, FileAttr, NodeId, ROOT, RenameArgs, SetAttrArgs, SetTime};
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_proto::meta::{Command, Kind, ListQuery, MetaError, Reply};
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Direction, Verdict};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// The calls that tar makes for one file. The contents are the name.
async fn unpack(m: &Mount, dir: NodeId, file: &str) -> NodeId {
    assert!(m.find(dir, file).await.is_none());
    let f = m.make(dir, file, libc::O_WRONLY | libc::O_EXCL).await;
    m.put(f, 0, name(file)).await;
    m.setattr(WHO, f.0, SetAttrArgs { mtime: Some(SetTime::At(7)), ..Default::default() }).await.unwrap();
    m.setattr(WHO, f.0, SetAttrArgs { mode: Some(0o640), ..Default::default() }).await.unwrap();
    m.flush(f.1).await.unwrap();
    m.release(f.1);
    f.0
}

async fn rename(m: &Mount, dir: NodeId, from: &str, to: &str) {
    m.rename(RenameArgs { parent: dir, name: name(from), new_parent: dir, new_name: name(to), flags: 0 }).await.unwrap();
}

async fn walk(m: &Mount) -> Vec<(String, FileAttr, Vec<u8>)> {
    let (mut dirs, mut all) = (vec![ROOT], Vec::new());
    while let Some(dir) = dirs.pop() {
        for entry in m.names(dir).await.into_iter().skip(2) {
            let attr = m.find(dir, &entry).await.unwrap().attr;
            dirs.extend((attr.kind == Kind::Dir).then_some(attr.node));
            let contents = match attr.kind {
                Kind::File => m.all(attr.node).await,
                Kind::Symlink => m.readlink(attr.node).await.unwrap().to_vec(),
                _ => Vec::new(),
            };
            all.push((entry, attr, contents));
        }
        assert!(m.find(dir, "absent").await.is_none());
    }
    all
}

fn count_requests(c: &Cluster) -> Arc<AtomicUsize> {
    let count = Arc::new(AtomicUsize::new(0));
    let counter = count.clone();
    c.net.intercept(move |e| {
        counter.fetch_add(usize::from((e.service, e.direction) == (Service::Meta, Direction::Request)), SeqCst);
        Verdict::Deliver
    });
    count
}

#[tokio::test(start_paused = true)]
async fn a_second_pass_makes_no_request_on_either_mount_also_after_a_failover() {
    let mut c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = a.mkdir(ROOT, "d").await;
    a.setattr(WHO, dir, SetAttrArgs { mode: Some(0o2775), gid: Some(5), ..Default::default() }).await.unwrap();
    for file in ["one", "two", "three"] {
        let node = unpack(&a, dir, file).await;
        a.link(node, ROOT, name(file)).await.unwrap();
        a.mkdir(dir, &format!("{file}.d")).await;
        sleep(SECOND / 100).await;
    }
    a.symlink(WHO, dir, name("link"), name("one")).await.unwrap();
    rename(&a, dir, "one.d", "two.d").await;
    rename(&a, dir, "one", "two").await;
    a.unlink(dir, name("three")).await.unwrap();
    let tree = walk(&b).await;
    let own = walk(&a).await;
    assert_eq!((own.len(), tree.len()), (8, 8));
    own.iter().zip(&tree).for_each(|(own, committed)| assert_eq!(own, committed));
    c.cut_power();
    c.start().await;
    sleep(3 * SECOND).await;

    let requests = count_requests(&c);
    assert!(walk(&a).await == tree && walk(&b).await == tree);
    assert_eq!((requests.load(SeqCst), a.metrics().vfs_recalls.get()), (0, 0));
    let third = c.mount("c").await;
    third.unlink(ROOT, name("one")).await.unwrap();
    assert!(a.find(ROOT, "one").await.is_none() && b.find(ROOT, "one").await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_stat_from_elsewhere_leaves_the_writer_its_delegation_and_its_dirty_data() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let f = a.make(ROOT, "f", libc::O_RDWR).await;
    for size in 1..=5 {
        a.put(f, size - 1, "x").await;
        let seen = b.find(ROOT, "f").await.unwrap();
        assert_eq!((seen.attr, seen.attr_valid), (a.getattr(f.0, None).await.unwrap().attr, Duration::ZERO));
        assert_eq!(b.size(f.0).await, size);
    }
    assert_eq!((a.metrics().vfs_recalls.get(), a.metrics().vfs_publishes.get()), (0, 0));
    assert_eq!(b.all(f.0).await, b"xxxxx");
}

#[tokio::test(start_paused = true)]
async fn changes_in_a_new_directory_need_no_request_until_the_batch() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    unpack(&a, ROOT, "first").await;
    a.fsyncdir(ROOT).await.unwrap();
    let requests = count_requests(&c);
    let dir = a.mkdir(ROOT, "d").await;
    let file = unpack(&a, dir, "file").await;
    a.resize(file, 2).await;
    rename(&a, dir, "file", "moved").await;
    assert_eq!(a.all(file).await, b"fi");
    assert_eq!(a.rmdir(ROOT, name("d")).await, Err(Error::NotEmpty));
    a.unlink(ROOT, name("first")).await.unwrap();
    assert_eq!(requests.load(SeqCst), 0);
    sleep(SECOND).await;
    assert_eq!((requests.load(SeqCst), a.dirty_bytes()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_mount_returns_delegations_as_fast_as_it_creates_files() {
    let rig = Rig::configured(|config| config.leases.grants_max = 2400).await;
    let a = rig.mount_with(256 << 20, Config::default()).await;
    for batch in 0..50 {
        for n in 0..100 {
            a.release(a.file(&format!("{batch}.{n}")).await.1);
        }
        a.fsyncdir(ROOT).await.unwrap();
        assert!(rig.admin.delegations().may_queue, "the table is full after {batch} batches");
    }
}

#[tokio::test(start_paused = true)]
async fn s3_sees_queued_changes_at_once() {
    let c = Cluster::new(1).await;
    let (a, s3) = (c.mount("a").await, c.remote("s3").connect("s3", false, Arc::new(NoEvents)).await.unwrap());
    let (bucket, dir) = (a.bucket().id, a.mkdir(ROOT, "d").await);
    unpack(&a, dir, "one").await;
    assert_eq!(s3.resolve(bucket, name("d/one")).await.unwrap().0.size, 3);
    unpack(&a, dir, "two").await;
    assert_eq!(s3.list(bucket, ListQuery { keys_max: 9, ..Default::default() }).await.unwrap().items.len(), 2);
    rename(&a, ROOT, "d", "e").await;
    assert_eq!(s3.resolve(bucket, name("d/one")).await.err(), Some(MetaError::NotFound));
    rename(&a, ROOT, "e", "f").await;
    let deleted = s3.submit(Command::DeleteObject { bucket, key: name("f/two"), condition: Default::default() }).await;
    assert!(matches!(deleted, Ok(Reply::Removed { ino: Some(_) })) && a.find(dir, "two").await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_lost_mount_leaves_a_prefix_of_whole_files_and_fsync_reports_the_rest() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    for n in 0..40 {
        unpack(&a, ROOT, &n.to_string()).await;
        sleep(SECOND / 20).await;
    }
    let unfinished = a.make(ROOT, "unfinished", libc::O_RDWR).await;
    c.net.isolate("a");
    let tree = walk(&c.mount("b").await).await;
    assert!((20..40).contains(&tree.len()), "{} files", tree.len());
    for (n, (file, attr, contents)) in tree.iter().enumerate() {
        assert_eq!((file, attr.mode, attr.mtime, &contents[..]), (&n.to_string(), 0o640, 7, file.as_bytes()));
    }
    c.net.heal();
    assert_eq!((a.fsyncdir(ROOT).await, a.fsyncdir(ROOT).await), (Err(Error::Io), Ok(())));
    assert_eq!(a.fsync(unfinished.1, false).await, Err(Error::Io));
    assert_eq!(walk(&a).await, tree);
}

#[tokio::test(start_paused = true)]
async fn fsync_commits_the_path_of_a_file_and_dirsync_commits_every_change() {
    for dirsync in [false, true] {
        let c = Cluster::new(1).await;
        let a = c.mount_with("a", 256 << 20, Config { dirsync, ..Config::default() }).await;
        let f = a.make(a.mkdir(ROOT, "old").await, "f", libc::O_RDWR).await;
        a.fsync(f.1, false).await.unwrap();
        rename(&a, ROOT, "old", "new").await;
        a.fsync(f.1, false).await.unwrap();
        a.mkdir(ROOT, "unsynced").await;
        c.net.isolate("a");
        let names: Vec<_> = walk(&c.mount("b").await).await.into_iter().map(|entry| entry.0).collect();
        assert_eq!(names, if dirsync { &["new", "unsynced", "f"][..] } else { &["new", "f"] });
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_applies_once_and_keeps_its_delegations_through_a_failover() {
    for lost in [Direction::Request, Direction::Reply] {
        let mut c = Cluster::new(1).await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        let dir = a.mkdir(ROOT, "d").await;
        c.net.intercept(move |e| if (e.service, e.direction) == (Service::Meta, lost) { Verdict::Hold } else { Verdict::Deliver });
        sleep(SECOND).await;
        c.cut_power();
        unpack(&a, dir, "during").await;
        c.net.clear_intercept();
        c.start().await;
        assert_eq!(walk(&b).await[1].2, b"during");
        assert_eq!((a.fsyncdir(ROOT).await, a.metrics().vfs_evictions.get()), (Ok(()), 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_opened_under_a_delegation_outlives_its_name() {
    for (remover, dirsync) in [(0, false), (0, true), (1, false)] {
        let c = Cluster::new(1).await;
        let mounts = [c.mount_with("a", 256 << 20, Config { dirsync, ..Config::default() }).await, c.mount("b").await];
        unpack(&mounts[0], ROOT, "file").await;
        let f = open(&mounts[0], "file").await;
        mounts[remover].unlink(ROOT, name("file")).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(mounts[0].get(f, 0, 9).await, b"file");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_after_a_queued_utimes_keeps_its_own_time() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let node = unpack(&a, ROOT, "f").await;
    a.setattr(WHO, node, SetAttrArgs { mtime: Some(SetTime::At(8)), ..Default::default() }).await.unwrap();
    let f = open(&a, "f").await;
    a.put(f, 1, "more").await;
    a.release(f.1);
    assert!(b.find(ROOT, "f").await.unwrap().attr.mtime > 8);
}

#[tokio::test(start_paused = true)]
async fn the_inode_table_stays_within_its_budget_while_the_kernel_forgets_nothing() {
    let rig = Rig::new().await;
    let m = rig.mount_with(8 << 20, Config::default()).await;
    let mut nodes = Vec::new();
    for n in 0..5000 {
        nodes.push(m.symlink(WHO, ROOT, name(&n.to_string()), name("target")).await.unwrap().attr.node);
        tokio::task::yield_now().await;
        assert!(m.cache_bytes() < 5 << 20, "{} bytes after {n} inodes", m.cache_bytes());
    }
    assert_eq!(m.names(ROOT).await.len(), 5002);
    assert_eq!((m.size(nodes[0]).await, m.readlink(nodes[1]).await), (6, Ok(name("target"))));
    m.forget(&[(nodes[2], 1)]);
    assert_eq!(m.getattr(nodes[2], None).await, Err(Error::Stale));
}

#[tokio::test(start_paused = true)]
async fn a_failed_flush_in_a_batch_loses_one_file_and_reports_it() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["vfs.flush_failed"]);
    let rig = Rig::new().await;
    let m = rig.mount().await;
    let (lost, kept) = (unpack(&m, ROOT, "lost").await, unpack(&m, ROOT, "kept").await);
    // The flush of both files, then that of the first alone.
    for _ in 0..2 {
        rig.fake.fail_next(Point::Flush, holdfast_objstore_client::Error::Unavailable { up: 0, need: 6 });
    }
    assert_eq!(m.sync_all().await, Err(Error::Io));
    assert_eq!(m.fsync(m.open_as(lost, libc::O_RDONLY).await, false).await, Err(Error::Io));
    assert_eq!((m.all(lost).await, m.all(kept).await, m.metrics().vfs_evictions.get()), (vec![], b"kept".to_vec(), 0));
}

#[tokio::test(start_paused = true)]
async fn queued_changes_show_the_attributes_that_the_commit_stores() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    unpack(&a, ROOT, "first").await;
    a.fsyncdir(ROOT).await.unwrap();
    let requests = count_requests(&c);

    let dir = a.mkdir(ROOT, "d").await;
    a.setattr(WHO, dir, SetAttrArgs { mode: Some(0o2775), gid: Some(7), ..Default::default() }).await.unwrap();
    let ((file, handle), moved) = (a.make(dir, "file", libc::O_WRONLY).await, a.mkdir(dir, "moved").await);
    a.release(handle);
    let symlink = a.symlink(WHO, dir, name("symlink"), name("file")).await.unwrap().attr.node;
    for link in ["second", "third", "fourth"] {
        a.link(file, dir, name(link)).await.unwrap();
    }

    a.mkdir(dir, "replaced").await;
    a.mkdir(dir, "removed").await;
    sleep(SECOND / 100).await;
    rename(&a, dir, "moved", "replaced").await;
    rename(&a, dir, "symlink", "second").await;
    a.unlink(dir, name("third")).await.unwrap();
    a.rmdir(dir, name("removed")).await.unwrap();

    let mut queued = Vec::new();
    for node in [dir, file, moved, symlink] {
        queued.push(a.getattr(node, None).await.unwrap().attr);
    }
    assert_eq!(requests.load(SeqCst), 0);
    assert_eq!(queued.iter().map(|attr| (attr.nlink, attr.gid)).collect::<Vec<_>>(), [(3, 7), (2, 7), (2, 7), (1, 7)]);

    a.shutdown().await.unwrap();
    let committed = walk(&c.mount("b").await).await;
    for attr in queued {
        assert_eq!(committed.iter().map(|entry| &entry.1).find(|found| found.node == attr.node), Some(&attr));
    }
}
