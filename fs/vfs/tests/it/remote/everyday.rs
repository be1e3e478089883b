//! What everyday programs cost on a remote mount, and what they keep when it fails.

use super::shares::{File, create};
use super::{Cluster, LEASE, SECOND};
use crate::rig::*;
use futures::future::join;
use holdfast_fs_vfs::{DirItem, Error, NodeId, ROOT, ReadArgs, ReadKind, RenameArgs, SetAttrArgs, SetXattrArgs};
use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_proto::meta::XattrCondition;
use holdfast_objstore_rpc::sim::Faults;
use tokio::time::sleep;

/// Too long to travel inside a command.
const STORED: usize = 100_000;

impl Cluster {
    /// Commands and reads.
    pub(super) fn counts(&self) -> [u64; 2] {
        [self.service().metrics().commands.get(), self.service().metrics().reads.get()]
    }

    pub(super) fn since(&self, before: [u64; 2]) -> [u64; 2] {
        [0, 1].map(|n| self.counts()[n] - before[n])
    }

    /// Ten directories of `count` files.
    async fn tree(&self, count: usize) {
        let writer = self.mount("writer").await;
        for dir in 0..10 {
            let dir = writer.mkdir(ROOT, &dir.to_string()).await;
            for file in 0..count {
                writer.save(dir, &file.to_string(), file.to_string().as_bytes()).await;
            }
        }
        writer.shutdown().await.unwrap();
    }
}

impl Mount {
    async fn parent_of(&self, dir: NodeId) -> NodeId {
        let mut parent = None;
        let mut fill = |item: &DirItem| {
            if &item.name[..] == b".." {
                parent = Some(item.node);
            }
            true
        };
        self.readdir(dir, 0, &mut fill).await.unwrap();
        parent.unwrap()
    }

    pub(super) async fn close(&self, file: File) {
        self.flush(file.1).await.unwrap();
        self.release(file.1);
    }

    pub(super) async fn save(&self, dir: NodeId, name: &str, data: &[u8]) -> NodeId {
        let file = self.make(dir, name, libc::O_WRONLY | libc::O_EXCL).await;
        self.put(file, 0, data.to_vec()).await;
        self.close(file).await;
        file.0
    }

    pub(super) async fn mv(&self, from: (NodeId, &str), to: (NodeId, &str), flags: u32) -> Result<(), Error> {
        self.rename(RenameArgs { parent: from.0, name: name(from.1), new_parent: to.0, new_name: name(to.1), flags }).await
    }

    pub(super) async fn node(&self, dir: NodeId, name: &str) -> NodeId {
        self.find(dir, name).await.unwrap().attr.node
    }

    pub(super) async fn contents(&self, dir: NodeId, name: &str) -> Vec<u8> {
        self.all(self.node(dir, name).await).await
    }

    /// The cookie, name and inode of each entry.
    async fn entries(&self, dir: NodeId) -> Vec<(u64, String, NodeId)> {
        let mut all: Vec<(u64, String, NodeId)> = Vec::new();
        loop {
            let known = all.len();
            let after = all.last().map_or(2, |last| last.0);
            let mut fill = |item: &DirItem| {
                all.push((item.next, String::from_utf8(item.name.to_vec()).unwrap(), item.node));
                true
            };
            self.readdirplus(dir, after, &mut fill).await.unwrap();
            if all.len() == known {
                return all;
            }
        }
    }

    async fn unnamed(&self, data: &[u8]) -> File {
        let made = self.tmpfile(WHO, ROOT, 0o600, libc::O_RDWR).await.unwrap();
        let file = (made.entry.attr.node, made.open.handle);
        self.put(file, 0, data.to_vec()).await;
        file
    }
}

#[tokio::test(start_paused = true)]
async fn moves_and_replacements_share_commits() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let dir = a.mkdir(ROOT, "d").await;
    let before = c.counts();
    for n in 0..300 {
        a.save(ROOT, "t", &noise(n, 300)).await;
        a.mv((ROOT, "t"), (if n % 2 == 0 { dir } else { ROOT }, &(n % 20).to_string()), 0).await.unwrap();
    }
    a.sync_all().await.unwrap();
    let counts = c.since(before);
    assert!(counts[0] <= 6 && counts[1] <= 3, "{counts:?}");
    let b = c.mount("b").await;
    assert_eq!(b.contents(b.node(ROOT, "d").await, "18").await, noise(298, 300));
    assert_eq!(b.contents(ROOT, "19").await, noise(299, 300));
    assert_eq!((b.size(ROOT).await, b.size(dir).await), (11, 10));
}

#[tokio::test(start_paused = true)]
async fn a_replacement_whose_data_is_lost_leaves_the_old_file() {
    // After a few failed flushes, the mount still sends the file again.
    for (point, failures, is_lost) in [(Point::Write, 2, true), (Point::Flush, 100, true), (Point::Flush, 2, false)] {
        let c = Cluster::new(1).await;
        let a = c.mount("a").await;
        a.save(ROOT, "doc", b"old").await;
        a.sync_all().await.unwrap();
        a.save(ROOT, "t", &noise(1, STORED)).await;
        for _ in 0..failures {
            c.fake.fail_next(point, holdfast_objstore_client::Error::Fenced { stripe: Default::default() });
        }
        a.mv((ROOT, "t"), (ROOT, "doc"), 0).await.unwrap();

        let (synced, expected) = if is_lost { (Err(Error::Io), b"old".to_vec()) } else { (Ok(()), noise(1, STORED)) };
        assert_eq!(a.fsyncdir(ROOT).await, synced, "after {failures} failures");
        assert!(c.mount("b").await.contents(ROOT, "doc").await == expected);
        assert!(a.contents(ROOT, "doc").await == expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_replacement_with_more_extents_than_one_publish_is_whole() {
    let c = Cluster::new(1).await;
    let a = c.mount_with("a", 256 << 20, holdfast_fs_vfs::Config { batch_extents_max: 2, ..Default::default() }).await;
    a.save(ROOT, "doc", b"old").await;
    let file = a.make(ROOT, "t", libc::O_WRONLY).await;
    for n in 0..8 {
        a.put_direct(file, n << 20, vec![7; STORED]).await;
    }
    a.close(file).await;
    a.mv((ROOT, "t"), (ROOT, "doc"), 0).await.unwrap();
    a.fsyncdir(ROOT).await.unwrap();
    c.net.crash("a");
    sleep(2 * LEASE).await;
    let doc = c.mount("b").await.contents(ROOT, "doc").await;
    assert_eq!((doc.len(), doc.iter().filter(|byte| **byte == 7).count()), ((7 << 20) + STORED, 8 * STORED));
}

#[tokio::test(start_paused = true)]
async fn two_mounts_cannot_move_two_directories_into_each_other() {
    for seed in 0..8 {
        let c = Cluster::new(seed).await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        let (x, y) = (a.mkdir(ROOT, "x").await, b.mkdir(ROOT, "y").await);
        assert_eq!((a.node(ROOT, "y").await, b.node(ROOT, "x").await), (y, x));
        let moved = join(a.mv((ROOT, "x"), (y, "x"), 0), b.mv((ROOT, "y"), (x, "y"), 0)).await;
        assert!(matches!(moved, (Ok(()), Err(Error::Invalid)) | (Err(Error::Invalid), Ok(()))), "{moved:?}");
        assert_eq!(a.entries(ROOT).await.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_moves_one_level_without_a_commit_and_further_with_one() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let job = a.mkdir(ROOT, "job").await;
    let attempts = a.mkdir(job, "attempts").await;
    let before = c.counts();
    let mut tasks = Vec::new();
    for n in 0..50 {
        let task = a.mkdir(attempts, "attempt").await;
        a.save(task, "part", b"x").await;
        a.mv((attempts, "attempt"), (job, &n.to_string()), 0).await.unwrap();
        tasks.push(task);
    }
    a.mv((job, "1"), (tasks[0], "inner"), 0).await.unwrap();
    assert_eq!(c.since(before)[0], 0);
    assert_eq!([a.parent_of(tasks[0]).await, a.parent_of(tasks[1]).await], [job, tasks[0]]);
    assert_eq!(a.getattr(job, None).await.unwrap().attr.nlink, 52);

    assert_eq!(a.mv((job, "0"), (tasks[0], "itself"), 0).await, Err(Error::Invalid));
    assert_eq!(a.mv((job, "0"), (tasks[1], "below itself"), 0).await, Err(Error::Invalid));
    a.mv((tasks[0], "inner"), (ROOT, "far"), 0).await.unwrap();
    assert_eq!(a.parent_of(tasks[1]).await, ROOT);
    let b = c.mount("b").await;
    assert_eq!(b.node(ROOT, "job").await, job);
    assert_eq!(b.entries(job).await, a.entries(job).await);
    assert_eq!(b.getattr(job, None).await.unwrap().attr.nlink, 52);
    assert_eq!(c.service().check().unwrap(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn temporary_files_share_commits_and_store_nothing() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let before = c.counts();
    for n in 0..200 {
        let file = if n % 2 == 0 {
            a.unnamed(&noise(n, STORED)).await
        } else {
            let file = a.make(ROOT, "t", libc::O_RDWR).await;
            a.unlink(ROOT, name("t")).await.unwrap();
            a.put(file, 0, noise(n, STORED)).await;
            file
        };
        assert_eq!(a.get(file, 0, 1 << 20).await, noise(n, STORED));
        a.close(file).await;
        a.forget(&[(file.0, 1)]);
    }
    sleep(10 * SECOND).await;
    let counts = c.since(before);
    assert!(counts[0] <= 8 && counts[1] <= 3, "{counts:?}");
    assert_eq!((c.fake.stripes().len(), a.dirty_bytes()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn an_open_file_without_a_name_outlives_the_reaper_and_a_failover() {
    let mut c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let unlinked = a.make(ROOT, "t", libc::O_RDWR).await;
    a.put(unlinked, 0, "unlinked").await;
    a.unlink(ROOT, name("t")).await.unwrap();
    let unnamed = a.unnamed(b"unnamed").await;
    let linked = a.unnamed(b"linked").await;
    a.link(linked.0, ROOT, name("early")).await.unwrap();
    a.close(linked).await;
    sleep(10 * SECOND).await;
    c.cut_power();
    c.start().await;
    sleep(10 * SECOND).await;
    a.put(unlinked, 8, "!").await;
    a.fsync(unlinked.1, false).await.unwrap();
    assert_eq!(a.get(unlinked, 0, 99).await, b"unlinked!");
    a.link(unnamed.0, ROOT, name("late")).await.unwrap();
    a.close(unnamed).await;
    let b = c.mount("b").await;
    assert_eq!((b.contents(ROOT, "early").await, b.contents(ROOT, "late").await), (b"linked".to_vec(), b"unnamed".to_vec()));
    assert_eq!(a.metrics().vfs_evictions.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn overwriting_and_allocating_files_and_labelling_new_ones_share_commits() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let mut nodes = Vec::new();
    for n in 0..100 {
        nodes.push(a.save(ROOT, &n.to_string(), &noise(n, 500)).await);
    }
    a.sync_all().await.unwrap();

    let before = c.counts();
    for node in &nodes {
        let file = (*node, a.open_as(*node, libc::O_RDWR | libc::O_TRUNC).await);
        a.fallocate(file.1, 0, 0, 10).await.unwrap();
        a.put(file, 2, "new").await;
        assert_eq!(a.get(file, 0, 99).await, b"\0\0new\0\0\0\0\0");
        a.close(file).await;
    }

    for (n, node) in nodes.iter_mut().enumerate() {
        *node = a.save(ROOT, &format!("new{n}"), b"").await;
        for key in ["user.a", "user.b"] {
            let args = SetXattrArgs { name: name(key), value: name(key), condition: XattrCondition::IfAbsent, clear_sgid: false };
            a.setxattr(*node, args).await.unwrap();
        }
        a.removexattr(*node, name("user.a")).await.unwrap();
        assert_eq!(a.listxattr(*node, || false).await, Ok(vec![name("user.b")]));
    }

    a.sync_all().await.unwrap();
    let counts = c.since(before);
    assert!(counts[0] <= 3 && counts[1] == 0, "{counts:?}");

    let b = c.mount("b").await;
    assert_eq!(b.contents(ROOT, "99").await, b"\0\0new\0\0\0\0\0");
    assert_eq!(b.listxattr(b.node(ROOT, "new99").await, || false).await, Ok(vec![name("user.b")]));
}

#[tokio::test(start_paused = true)]
async fn a_listing_of_new_directories_needs_no_commit_and_has_the_committed_cookies() {
    for seed in 0..10 {
        let c = Cluster::new(seed).await;
        let a = c.mount("a").await;
        let dirs = [a.mkdir(ROOT, "0").await, a.mkdir(ROOT, "1").await];
        let mut rng = Rng::new(seed);
        let before = c.counts();
        for _ in 0..150 {
            let [(dir, entry), (to_dir, to)] = [(); 2].map(|()| (dirs[rng.below(2) as usize], rng.below(12).to_string()));
            match (a.find(dir, &entry).await, rng.below(4)) {
                (None, _) => _ = a.save(dir, &entry, b"x").await,
                (Some(_), 0) => a.unlink(dir, name(&entry)).await.unwrap(),
                (Some(_), _) if (dir, &entry) != (to_dir, &to) => a.mv((dir, &entry), (to_dir, &to), 0).await.unwrap(),
                (Some(_), _) => {}
            }
            a.entries(dir).await;
        }
        let listed = [a.entries(dirs[0]).await, a.entries(dirs[1]).await];
        assert_eq!(c.since(before), [0, 0]);
        let b = c.mount("b").await;
        assert_eq!([b.entries(b.node(ROOT, "0").await).await, b.entries(b.node(ROOT, "1").await).await], listed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_rereads_from_memory_and_sees_every_change() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let mut data = noise(1, 1 << 20);
    let node = a.save(ROOT, "db", &data).await;
    a.sync_all().await.unwrap();
    let file = (node, a.open_as(node, libc::O_RDWR).await);
    let mut reads = Vec::new();
    for _ in 0..2 {
        for at in (0..50).map(|n| n * 7919 % 250 * 4100) {
            assert_eq!(a.get(file, at as u64, 4100).await, data[at..at + 4100]);
        }
        reads.push(c.fake.counts().reads);
    }
    assert!(reads[0] > 0 && reads[1] == reads[0], "{reads:?}");
    a.read_for(ReadArgs { node, handle: file.1, offset: 0, len: 4096 }, ReadKind::Direct).await.unwrap();
    assert_eq!(c.fake.counts().reads, reads[0] + 1);

    let other = (b.node(ROOT, "db").await, b.open_as(node, libc::O_RDWR).await);
    b.put(other, 10, "theirs").await;
    a.put(file, 20, "ours").await;
    data[10..16].copy_from_slice(b"theirs");
    data[20..24].copy_from_slice(b"ours");
    assert_eq!(a.get(file, 0, 4100).await, data[..4100]);
}

#[tokio::test(start_paused = true)]
async fn small_files_are_read_back_without_a_request_until_another_mount_changes_them() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let mut nodes = Vec::new();
    for n in 0..50 {
        nodes.push(a.save(ROOT, &n.to_string(), &noise(n, 3000)).await);
    }
    a.sync_all().await.unwrap();
    for (flags, offset) in [(0, 3000), (libc::O_TRUNC, 0)] {
        for node in &nodes {
            let file = (*node, a.open_as(*node, libc::O_WRONLY | flags).await);
            a.put(file, offset as u64, "more").await;
            a.close(file).await;
        }
        a.sync_all().await.unwrap();
        let before = c.counts();
        for (n, node) in (0..).zip(&nodes) {
            assert_eq!(a.all(*node).await, [&noise(n, 3000)[..offset], &b"more"[..]].concat());
        }
        assert_eq!(c.since(before)[1], 0);
    }
    let other = (b.node(ROOT, "0").await, b.open_as(nodes[0], libc::O_WRONLY).await);
    b.put(other, 0, "c").await;
    assert_eq!(a.all(nodes[0]).await, b"core");

    a.drop_blocks();
    let before = c.counts();
    assert_eq!(a.all(nodes[40]).await, b"more");
    assert!(c.since(before)[1] > 0);
}

#[tokio::test(start_paused = true)]
async fn written_stripes_are_kept_once_the_mount_has_read_some_back() {
    read_back_twice(Cluster::new(1).await).await;
}

#[tokio::test(start_paused = true)]
async fn shared_stripes_are_kept_once_the_mount_has_read_some_back() {
    let c = Cluster::new(1).await;
    c.fake.set_stripe_bytes(16 << 20);
    read_back_twice(c).await;
}

async fn read_back_twice(c: Cluster) {
    let a = c.mount("a").await;
    for round in 0..2 {
        let mut nodes = Vec::new();
        for n in 0..5 {
            let file = a.make(ROOT, &format!("{round}.{n}"), libc::O_RDWR).await;
            a.put(file, 0, noise(n, STORED)).await;
            a.close(file).await;
            nodes.push(file.0);
        }
        a.sync_all().await.unwrap();
        let (before, reads) = (c.counts(), c.fake.counts().reads);
        for (n, node) in (0..).zip(nodes) {
            let file = (node, a.open_as(node, libc::O_RDWR).await);
            assert_eq!(a.get(file, 0, 128 << 10).await, noise(n, STORED));
            a.close(file).await;
        }
        assert_eq!([c.since(before)[1] == 0, c.fake.counts().reads == reads], [round == 1; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_walk_asks_about_once_per_directory_however_many_files_it_has() {
    for count in [20, 200] {
        let c = Cluster::new(1).await;
        c.tree(count).await;

        for job in ["read", "stat", "chown", "remove"] {
            let a = c.mount(job).await;
            let before = c.counts();
            for (_, _, dir) in a.entries(ROOT).await {
                let names = if job == "stat" {
                    Vec::from_iter((0..count).map(|n| n.to_string()))
                } else {
                    a.entries(dir).await.into_iter().map(|entry| entry.1).collect()
                };
                for entry in names {
                    let node = a.node(dir, &entry).await;
                    match job {
                        "read" => assert_eq!(a.all(node).await, entry.as_bytes()),
                        "chown" => _ = a.setattr(WHO, node, SetAttrArgs { uid: Some(1), ..Default::default() }).await.unwrap(),
                        "remove" => a.unlink(dir, name(&entry)).await.unwrap(),
                        _ => {}
                    }
                }
            }

            let reads = c.since(before)[1];
            println!("{job} of {count}: {reads} reads");
            assert!(reads <= if job == "stat" { 80 } else { 45 }, "{job} of {count}: {reads} reads");
            a.shutdown().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_file_costs_one_read_and_a_guess_recalls_nobody() {
    let c = Cluster::new(1).await;
    c.tree(40).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = b.node(ROOT, "0").await;
    let before = c.counts();
    assert_eq!(b.contents(dir, "39").await, b"39");
    assert_eq!(c.since(before), [0, 1]);

    let recalls = c.service().metrics().recalls.get();
    for (_, _, node) in a.entries(a.node(ROOT, "0").await).await.into_iter().take(39) {
        a.setattr(WHO, node, SetAttrArgs { uid: Some(1), ..Default::default() }).await.unwrap();
    }
    assert!(a.metrics().vfs_guesses_used.get() > 30);
    assert_eq!(c.service().metrics().recalls.get(), recalls);
}

#[tokio::test(start_paused = true)]
async fn renames_and_removals_in_a_shared_directory_wait_for_no_commit() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    for n in 0..8 {
        create(&a, &format!("first-a{n}")).await;
        create(&b, &format!("first-b{n}")).await;
    }
    let before = c.counts();
    let work = async |mount: &Mount, who: &str| {
        for n in 0..100 {
            create(mount, &format!("{who}{n}.tmp")).await;
            mount.mv((ROOT, &format!("{who}{n}.tmp")), (ROOT, &format!("{who}{n}")), 0).await.unwrap();
            if n % 2 == 1 {
                mount.unlink(ROOT, name(&format!("{who}{}", n - 1))).await.unwrap();
            }
        }
    };
    join(work(&a, "a"), work(&b, "b")).await;
    assert!(c.since(before)[0] <= 20, "{:?}", c.since(before));
    assert_eq!((a.size(ROOT).await, b.size(ROOT).await), (116, 116));
    assert!(b.find(ROOT, "a98").await.is_none() && b.find(ROOT, "a99.tmp").await.is_none());
    assert_eq!(b.contents(ROOT, "a99").await, b"a99.tmp");

    for n in 0..10 {
        let (from_a, from_b, to) = (format!("a{}", 2 * n + 1), format!("b{}", 2 * n + 1), format!("won{n}"));
        let moved =
            join(a.mv((ROOT, &from_a), (ROOT, &to), libc::RENAME_NOREPLACE), b.mv((ROOT, &from_b), (ROOT, &to), libc::RENAME_NOREPLACE))
                .await;
        assert!(matches!(moved, (Ok(()), Err(Error::Exists)) | (Err(Error::Exists), Ok(()))), "{moved:?}");
    }
    assert_eq!((a.entries(ROOT).await.len(), b.size(ROOT).await), (116, 116));
}

#[tokio::test(start_paused = true)]
async fn a_read_that_races_with_an_emptying_brings_no_old_bytes_back() {
    let c = Cluster::new(1).await;
    c.tree(20).await;
    c.net.set_faults(Faults { delay_max: SECOND / 50, ..Faults::default() });
    let mount = c.mount("a").await;
    for dir in 0..10 {
        let dir = mount.node(ROOT, &dir.to_string()).await;
        for (index, (_, name, node)) in mount.entries(dir).await.into_iter().enumerate() {
            let file = (node, mount.open_as(node, libc::O_RDWR).await);
            // The change of mode takes the write delegation, so that the truncation is queued at once.
            mount.setattr(WHO, node, SetAttrArgs { mode: Some(0o600), ..SetAttrArgs::default() }).await.unwrap();
            let empty = async {
                sleep(SECOND / 1000 * (index as u32 % 3)).await;
                mount.resize(node, 0).await;
            };
            join(mount.get(file, 0, 2), empty).await;
            mount.resize(node, 2).await;
            mount.fsync(file.1, false).await.unwrap();
            assert_eq!(mount.get(file, 0, 2).await, [0, 0], "{name}");
            mount.close(file).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn statfs_of_a_delegated_directory_asks_nothing_until_the_bucket_has_a_quota() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let dir = a.mkdir(ROOT, "d").await;
    a.syncfs().await.unwrap();
    assert_eq!(c.messages_during(async { assert_eq!(a.statfs_at(dir).await.blocks, a.statfs().blocks) }).await, 0);
    assert_eq!(c.service().set_quota(&name("home"), name(""), Some(4 << 20), None).await, Ok(true));
    assert_eq!(a.statfs_at(dir).await.blocks, 1024);
    a.mkdir(dir, "delegated again").await;
    assert_eq!(a.statfs_at(dir).await.blocks, 1024);
}

#[tokio::test(start_paused = true)]
async fn a_disk_image_that_zeroes_each_new_cluster_commits_only_for_syncs_and_real_punches() {
    const CLUSTER: u64 = 64 << 10;
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let image = a.file("image").await;
    a.resize(image.0, 50 * CLUSTER).await;
    a.put(image, 0, "header").await;
    a.fsync(image.1, false).await.unwrap();
    let before = c.counts();
    for cluster in 1..200 {
        a.fallocate(image.1, libc::FALLOC_FL_ZERO_RANGE, cluster * CLUSTER, CLUSTER).await.unwrap();
        a.put(image, cluster * CLUSTER, "data").await;
    }
    assert_eq!(c.since(before)[0], 0);
    a.fsync(image.1, false).await.unwrap();
    let mut expected = a.all(image.0).await;
    assert_eq!(expected.len() as u64, 200 * CLUSTER);

    a.fallocate(image.1, libc::FALLOC_FL_ZERO_RANGE, 2, 100).await.unwrap();
    expected[2..102].fill(0);
    let map_reads = a.metrics().vfs_map_reads.get();
    assert_eq!(a.get(image, 150 * CLUSTER, 4).await, b"data");
    assert_eq!(a.metrics().vfs_map_reads.get(), map_reads);
    assert_eq!(a.get(image, 0, 4).await, b"he\0\0");
    c.net.isolate("a");
    assert!(c.mount("b").await.contents(ROOT, "image").await == expected);
}
