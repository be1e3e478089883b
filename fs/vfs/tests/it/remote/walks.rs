//! What walks cost on a remote mount: large directories, files that another mount holds, and trees.

use super::{Cluster, SECOND};
use crate::rig::*;
use futures::future::join;
use holdfast_fs_vfs::{Config, DirItem, Error, NodeId, ROOT, ReadArgs, ReadKind, SetAttrArgs, SetTime};
use holdfast_objstore_base::failpoint::must_reach;
use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_proto::meta::Kind;
use tokio::time::{Instant, sleep};

impl Cluster {
    /// The commands and reads of `work`.
    async fn calls_of(&self, work: impl Future<Output = ()>) -> u64 {
        let before = self.counts();
        work.await;
        self.since(before).iter().sum()
    }

    /// Recalls and glimpses.
    fn callbacks(&self) -> u64 {
        self.service().metrics().recalls.get() + self.service().metrics().glimpses.get()
    }

    /// `tree` has `branches` directories, and each of those has 20 directories of 15 files.
    async fn deep_tree(&self, branches: usize) {
        let writer = self.mount("writer").await;
        let tree = writer.mkdir(ROOT, "tree").await;
        for branch in 0..branches {
            let branch = writer.mkdir(tree, &branch.to_string()).await;
            for leaf in 0..20 {
                writer.fill_directory(branch, &leaf.to_string(), 15).await;
            }
        }
        writer.shutdown().await.unwrap();
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Job {
    Stat,
    Read,
    Remove,
}

impl Mount {
    /// Each file is named after its number, and contains its name.
    async fn fill_directory(&self, parent: NodeId, name: &str, count: usize) -> NodeId {
        let dir = self.mkdir(parent, name).await;
        for file in 0..count {
            self.save(dir, &file.to_string(), file.to_string().as_bytes()).await;
        }
        dir
    }

    /// Like the kernel, it asks for attributes only with the first page.
    async fn listing(&self, dir: NodeId) -> Vec<(String, Kind)> {
        let mut items = Vec::new();
        let mut fill = |item: &DirItem| {
            items.push((item.next, String::from_utf8(item.name.to_vec()).unwrap(), item.kind));
            true
        };
        self.readdirplus(dir, 2, &mut fill).await.unwrap();

        let after = items.last().map_or(2, |last| last.0);
        let mut fill = |item: &DirItem| {
            items.push((item.next, String::from_utf8(item.name.to_vec()).unwrap(), item.kind));
            true
        };
        self.readdir(dir, after, &mut fill).await.unwrap();
        items.into_iter().map(|(_, name, kind)| (name, kind)).collect()
    }

    async fn work_on(&self, dir: NodeId, file: &str, job: Job) {
        let found = self.find(dir, file).await.unwrap().attr;
        assert_eq!(found.size, file.len() as u64);
        match job {
            Job::Stat => {}
            Job::Read => assert_eq!(self.all(found.node).await, file.as_bytes()),
            Job::Remove => self.unlink(dir, name(file)).await.unwrap(),
        }
    }

    /// Goes depth first, and stops after `files_left` files.
    async fn walk(&self, dir: NodeId, job: Job, files_left: &mut usize) {
        for (entry, kind) in self.listing(dir).await {
            if *files_left == 0 {
                return;
            }
            if kind != Kind::Dir {
                self.work_on(dir, &entry, job).await;
                *files_left -= 1;
                continue;
            }

            Box::pin(self.walk(self.node(dir, &entry).await, job, files_left)).await;
            if job == Job::Remove {
                self.rmdir(dir, name(&entry)).await.unwrap();
            }
        }
    }

    async fn walk_all(&self, dir: NodeId, job: Job, files: usize) {
        let mut files_left = files + 1;
        self.walk(dir, job, &mut files_left).await;
        assert_eq!(files_left, 1);
    }

    /// Looks up the files of these directories of a deep tree, and lists none.
    async fn examine(&self, tree: NodeId, paths: &[[String; 2]]) {
        for [branch, leaf] in paths {
            let dir = self.node(self.node(tree, branch).await, leaf).await;
            for file in 0..15 {
                self.work_on(dir, &file.to_string(), Job::Stat).await;
            }
        }
    }

    async fn chmod(&self, dir: NodeId, file: usize, mode: u32) {
        let node = self.node(dir, &file.to_string()).await;
        self.setattr(WHO, node, SetAttrArgs { mode: Some(mode), ..Default::default() }).await.unwrap();
    }
}

/// Lists a directory on a new mount, and changes each entry. Returns the calls, and the directory's size afterwards.
async fn change_each(c: &Cluster, dir: &str, is_shuffled: bool, change: impl AsyncFn(&Mount, NodeId, &str)) -> (u64, u64) {
    // Nothing is packed here, so each file with data takes a place among the inline ones.
    let mount = c.mount_with(dir, 256 << 20, Config { inline_cache_bytes_max: 16 << 20, ..Config::default() }).await;
    let dir = mount.node(ROOT, dir).await;
    let work = async {
        let mut files = mount.listing(dir).await;
        if is_shuffled {
            // The order of a shell's pattern is unrelated to that of the listing.
            let mut rng = Rng::new(1);
            files.sort_by_cached_key(|_| rng.next_u64());
        }
        for (file, _) in files {
            change(&mount, dir, &file).await;
        }
        mount.sync_all().await.unwrap();
    };

    let counts = (c.calls_of(work).await, mount.size(dir).await);
    mount.shutdown().await.unwrap();
    println!("calls and size: {counts:?}");
    counts
}

async fn remove_and_move(thousands: u64) {
    let c = Cluster::new(1).await;
    let writer = c.mount("writer").await;
    let target = writer.mkdir(ROOT, "target").await;
    for dir in ["old", "new"] {
        let dir = writer.mkdir(ROOT, dir).await;
        for file in 0..1000 * thousands {
            writer.close(writer.make(dir, &file.to_string(), libc::O_WRONLY).await).await;
        }
        writer.sync_all().await.unwrap();
    }
    writer.shutdown().await.unwrap();

    let remove = async |mount: &Mount, dir: NodeId, file: &str| {
        mount.node(dir, file).await;
        mount.unlink(dir, name(file)).await.unwrap();
    };
    let (calls, size) = change_each(&c, "old", false, remove).await;
    assert!(calls <= 33 * thousands && size == 0, "{calls} calls");

    let move_away = async |mount: &Mount, dir: NodeId, file: &str| {
        assert_eq!(mount.node(ROOT, "target").await, target);
        mount.node(dir, file).await;
        mount.mv((dir, file), (target, file), 0).await.unwrap();
    };
    let (calls, size) = change_each(&c, "new", true, move_away).await;
    assert!(calls <= 50 * thousands && size == 0, "{calls} calls");
}

#[tokio::test(start_paused = true)]
async fn a_large_directory_keeps_its_guesses_while_its_files_leave() {
    remove_and_move(3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "full: 60,000 files"]
async fn ten_times_the_files_cost_no_more_calls_each() {
    remove_and_move(30).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_move_keeps_its_guesses_until_it_stops() {
    let c = Cluster::new(1).await;
    let writer = c.mount("writer").await;
    let target = writer.mkdir(ROOT, "target").await;
    writer.fill_directory(ROOT, "new", 1000).await;
    writer.shutdown().await.unwrap();

    let mount = c.mount_with("mover", 256 << 20, Config { inline_cache_bytes_max: 16 << 20, ..Config::default() }).await;
    let dir = mount.node(ROOT, "new").await;
    assert_eq!(mount.node(ROOT, "target").await, target);
    let mut files = mount.listing(dir).await;
    let mut rng = Rng::new(1);
    files.sort_by_cached_key(|_| rng.next_u64());

    let move_slowly = async |files: &[(String, Kind)]| {
        for (file, _) in files {
            mount.node(dir, file).await;
            mount.mv((dir, file), (target, file), 0).await.unwrap();
            sleep(SECOND / 50).await;
        }
    };
    move_slowly(&files[..200]).await;
    let before = c.counts();
    move_slowly(&files[200..900]).await;
    let [_, reads] = c.since(before);
    assert!(reads <= 10, "{reads} reads");

    sleep(6 * SECOND).await;
    let downgrades = mount.metrics().vfs_downgrades.get();
    assert!(downgrades >= 1000, "{downgrades} downgrades");
}

#[tokio::test(start_paused = true)]
async fn a_slow_move_keeps_no_guesses_in_other_directories() {
    let c = Cluster::new(1).await;
    let reader = c.mount("reader").await;
    let writer = c.mount("writer").await;
    writer.mkdir(ROOT, "target").await;
    writer.fill_directory(ROOT, "new", 1000).await;
    writer.fill_directory(ROOT, "other", 100).await;
    writer.shutdown().await.unwrap();

    let mount = c.mount("mover").await;
    let (dir, target, other) = (mount.node(ROOT, "new").await, mount.node(ROOT, "target").await, mount.node(ROOT, "other").await);
    let mut files = mount.listing(dir).await;
    let mut rng = Rng::new(1);
    files.sort_by_cached_key(|_| rng.next_u64());
    mount.listing(other).await;

    for (step, (file, _)) in files[..600].iter().enumerate() {
        mount.node(dir, file).await;
        mount.mv((dir, file), (target, file), 0).await.unwrap();
        if step == 300 {
            for file in 0..30 {
                mount.chmod(other, file, 0o600).await;
            }
        }
        sleep(SECOND / 50).await;
    }

    let callbacks = c.callbacks();
    reader.walk_all(reader.node(ROOT, "other").await, Job::Read, 100).await;
    assert_eq!(c.callbacks(), callbacks);
}

#[tokio::test(start_paused = true)]
async fn a_large_directory_keeps_its_guesses_while_results_are_saved_in_it() {
    let c = Cluster::new(1).await;
    let writer = c.mount("writer").await;
    writer.fill_directory(ROOT, "raw", 3000).await;
    writer.shutdown().await.unwrap();

    let convert = async |mount: &Mount, dir: NodeId, file: &str| {
        mount.work_on(dir, file, Job::Read).await;
        mount.save(dir, &format!("{file}.txt"), b"result").await;
    };
    let (calls, size) = change_each(&c, "raw", true, convert).await;
    assert!(calls <= 500 && size == 6000, "{calls} calls");
}

#[tokio::test(start_paused = true)]
async fn a_single_lookup_in_a_large_directory_guesses_nothing() {
    let c = Cluster::new(1).await;
    let writer = c.mount("writer").await;
    writer.fill_directory(ROOT, "d", 1000).await;
    writer.shutdown().await.unwrap();

    let a = c.mount("a").await;
    let dir = a.node(ROOT, "d").await;
    assert_eq!(c.calls_of(a.work_on(dir, "900", Job::Stat)).await, 1);
    a.listing(dir).await;
    let grants = c.service().metrics().grants.get();
    assert_eq!(c.calls_of(a.work_on(dir, "800", Job::Stat)).await, 1);
    assert_eq!(c.service().metrics().grants.get(), grants + 1);
}

#[tokio::test(start_paused = true)]
async fn delegations_change_hands_in_batches() {
    let _reached = must_reach(&["vfs.hint_followed"]);
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    a.fill_directory(ROOT, "d", 1000).await;
    a.sync_all().await.unwrap();

    let dir = b.node(ROOT, "d").await;
    for (job, calls_max) in [(Job::Stat, 100), (Job::Read, 50), (Job::Remove, 100)] {
        let callbacks = c.callbacks();
        let work = async {
            for file in 0..1000 {
                b.work_on(dir, &file.to_string(), job).await;
            }
        };

        let calls = c.calls_of(work).await;
        let callbacks = c.callbacks() - callbacks;
        println!("{job:?}: {calls} calls, {callbacks} callbacks");
        assert!(calls <= calls_max && callbacks <= calls_max / 2, "{job:?}: {calls} calls, {callbacks} callbacks");
    }
    assert!(a.find(dir, "999").await.is_none() && a.size(dir).await == 0);
}

#[tokio::test(start_paused = true)]
async fn guesses_pass_the_mounts_own_files_in_a_shared_directory() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = a.fill_directory(ROOT, "d", 1000).await;
    let same_dir = b.node(ROOT, "d").await;
    for file in 1000..2000 {
        b.save(same_dir, &file.to_string(), file.to_string().as_bytes()).await;
    }
    b.sync_all().await.unwrap();

    // The kernel asks for the attributes of a directory before it looks up a name there.
    sleep(6 * SECOND).await;
    assert_eq!(a.size(dir).await, 2000);
    let work = async {
        for file in 1000..2000 {
            a.work_on(dir, &file.to_string(), Job::Stat).await;
        }
    };
    let calls = c.calls_of(work).await;
    println!("{calls} calls");
    assert!(calls <= 150, "{calls} calls");
}

#[tokio::test(start_paused = true)]
async fn files_that_are_opened_for_writing_in_a_row_change_hands_in_batches() {
    let _reached = must_reach(&["vfs.opens_guessed"]);
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir_on_a = a.fill_directory(ROOT, "d", 1000).await;
    a.sync_all().await.unwrap();
    let dir = b.node(ROOT, "d").await;
    b.walk_all(dir, Job::Read, 1000).await;

    let callbacks = c.callbacks();
    let work = async {
        for file in 0..900 {
            b.release(b.open_as(b.node(dir, &file.to_string()).await, libc::O_RDWR).await);
        }
    };
    let calls = c.calls_of(work).await;
    let callbacks = c.callbacks() - callbacks;
    assert!(calls <= 200 && callbacks <= 70, "{calls} calls, {callbacks} callbacks");

    // A guessed open reports its loss like any other. The files far ahead of the walk report none.
    for file in 900..910 {
        let node = b.node(dir, &file.to_string()).await;
        b.put((node, b.open_as(node, libc::O_WRONLY).await), 0, "lost").await;
    }
    c.lose("b").await;

    for (files, expected) in [(900..910, Err(Error::Io)), (926..1000, Ok(1))] {
        for file in files {
            let node = a.node(dir_on_a, &file.to_string()).await;
            let handle = a.open_as(node, libc::O_WRONLY).await;
            assert_eq!(a.write(a.args((node, handle), 0, "x")).await, expected, "{file}");
            a.release(handle);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_tree_that_another_mount_has_seen_is_removed_with_few_calls_per_directory() {
    let c = Cluster::new(1).await;
    c.deep_tree(10).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    b.walk_all(ROOT, Job::Stat, 3000).await;

    let calls = c.calls_of(a.walk_all(ROOT, Job::Remove, 3000)).await;
    println!("{calls} calls");
    assert!(calls <= 600, "{calls} calls");
    assert!(b.find(ROOT, "tree").await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_hint_leaves_open_and_dirty_files_alone() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = a.fill_directory(ROOT, "d", 60).await;
    a.sync_all().await.unwrap();
    let mut open = Vec::new();
    for (file, flags) in [("50", libc::O_RDONLY), ("51", libc::O_WRONLY)] {
        let node = a.node(dir, file).await;
        open.push((node, a.open_as(node, flags).await));
    }
    a.put(open[1], 0, "dirty").await;

    b.node(ROOT, "d").await;
    for file in 0..50 {
        b.chmod(dir, file, 0o600).await;
    }
    assert!(a.metrics().vfs_hinted.get() > 30);

    let own_changes = async {
        a.setattr(WHO, open[0].0, SetAttrArgs { mode: Some(0o600), ..Default::default() }).await.unwrap();
        a.put(open[1], 5, "!").await;
    };
    assert_eq!(c.calls_of(own_changes).await, 0);
    assert_eq!(b.contents(dir, "51").await, b"dirty!");
}

#[tokio::test(start_paused = true)]
async fn mounts_that_change_alternate_files_soon_keep_their_own() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = a.fill_directory(ROOT, "d", 400).await;
    a.sync_all().await.unwrap();
    b.listing(b.node(ROOT, "d").await).await;

    let change = async |mount: &Mount, first: usize, mode: u32| {
        for file in (first..400).step_by(2) {
            mount.chmod(dir, file, mode).await;
        }
    };
    let mut counts = Vec::new();
    for round in 0..6 {
        let before = c.counts();
        join(change(&a, 0, 0o600 + round), change(&b, 1, 0o600 + round)).await;
        counts.push(c.since(before)[1]);
    }
    println!("{counts:?}");
    assert_eq!(counts[3..], [0; 3], "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn guesses_and_hints_neither_wait_for_a_silent_mount_nor_end_its_session() {
    let c = Cluster::new(1).await;
    c.deep_tree(2).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let tree = a.node(ROOT, "tree").await;
    let dir = a.node(a.node(tree, "1").await, "19").await;
    a.save(dir, "new", b"new").await;
    a.chmod(a.node(a.node(tree, "1").await, "18").await, 14, 0o600).await;
    a.sync_all().await.unwrap();
    c.net.isolate("a");

    // The walk stops just before the file that the silent mount holds.
    let (began, callbacks) = (Instant::now(), c.callbacks());
    b.walk(ROOT, Job::Read, &mut (38 * 15 + 14)).await;
    assert!(began.elapsed() < SECOND && b.metrics().vfs_guesses_used.get() > 0);
    assert_eq!(c.callbacks(), callbacks);

    c.net.heal();
    assert_eq!(
        (b.contents(b.node(b.node(b.node(ROOT, "tree").await, "1").await, "19").await, "new").await, a.sessions_ended()),
        (b"new".to_vec(), 0)
    );
}

#[tokio::test(start_paused = true)]
async fn files_that_a_lingering_mount_has_read_are_removed_in_batches() {
    let _reached = must_reach(&["meta.revoked_for_guess"]);
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = b.fill_directory(ROOT, "d", 600).await;
    let log = a.file("log").await;
    a.walk_all(a.node(ROOT, "d").await, Job::Read, 600).await;
    let spared = a.node(dir, "500").await;
    sleep(10 * SECOND).await;
    a.put(log, 0, "pending").await;
    c.net.isolate("a");
    sleep(60 * SECOND).await;

    let remove = async {
        for file in 0..500 {
            b.work_on(dir, &file.to_string(), Job::Remove).await;
        }
    };
    let calls = c.calls_of(remove).await;
    assert!(calls <= 50, "{calls} calls");
    b.chmod(dir, 500, 0o600).await;

    c.net.heal();
    assert_eq!(a.getattr(spared, None).await.unwrap().attr.mode & 0o777, 0o600);
    assert!(a.find(dir, "499").await.is_none());
    assert_eq!((a.fsync(log.1, false).await, a.sessions_ended()), (Ok(()), 0));
}

#[tokio::test(start_paused = true)]
async fn a_cold_walk_waits_for_few_of_its_directories() {
    let _reached = must_reach(&["vfs.listed_ahead"]);
    let c = Cluster::new(1).await;
    c.deep_tree(20).await;

    // Without listing ahead, each of the 420 directories costs one call, or two with its maps or upgrades.
    for (job, calls_max) in [(Job::Stat, 140), (Job::Read, 280), (Job::Remove, 350)] {
        let a = c.mount(&format!("{job:?}")).await;
        let calls = c.calls_of(a.walk_all(ROOT, job, 6000)).await;
        println!("{job:?}: {calls} calls");
        assert!(calls <= calls_max, "{job:?}: {calls} calls");
        a.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn threads_that_look_up_sorted_paths_get_several_directories_with_each_miss() {
    let c = Cluster::new(1).await;
    c.deep_tree(20).await;
    let mut paths = Vec::from_iter((0..400).map(|leaf| [leaf / 20, leaf % 20].map(|part| part.to_string())));
    paths.sort();

    let a = c.mount("a").await;
    let tree = a.node(ROOT, "tree").await;

    // One by one, the directories would take 420 calls.
    let threads = futures::future::join_all(paths.chunks(50).map(|part| a.examine(tree, part)));
    let calls = c.calls_of(async { drop(threads.await) }).await;
    println!("{calls} calls");
    assert!(calls <= 200, "{calls} calls");
}

/// Examines the tree, and then replaces one file in ten of the first `leaves` directories, in the order of their names.
/// Returns the reads that the replacing takes.
async fn check_out(c: &Cluster, mount: &Mount, branches: usize, leaves: usize) -> u64 {
    mount.walk_all(ROOT, Job::Stat, 300 * branches).await;
    let tree = mount.node(ROOT, "tree").await;
    let mut paths = Vec::from_iter((0..20 * branches).map(|leaf| [leaf / 20, leaf % 20].map(|part| part.to_string())));
    paths.sort();

    let (before, mut rng) = (c.counts(), Rng::new(1));
    for [branch, leaf] in &paths[..leaves] {
        let dir = mount.node(mount.node(tree, branch).await, leaf).await;
        for file in (0..15).filter(|_| rng.below(10) == 0) {
            mount.work_on(dir, &file.to_string(), Job::Remove).await;
            mount.save(dir, &file.to_string(), file.to_string().as_bytes()).await;
        }
    }
    c.since(before)[1]
}

#[tokio::test(start_paused = true)]
async fn scattered_changes_get_their_write_delegations_by_regions() {
    let c = Cluster::new(1).await;
    c.deep_tree(12).await;

    // One by one, the 360 files and their directories would take 550 requests.
    let reads = check_out(&c, &c.mount("a").await, 12, 240).await;
    assert!(reads <= 60, "{reads} reads");
}

#[tokio::test(start_paused = true)]
async fn a_region_takes_nothing_from_another_mount_and_is_soon_given_up() {
    let c = Cluster::new(1).await;
    c.deep_tree(6).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let branch = async |name: &str| b.node(b.node(ROOT, "tree").await, name).await;
    b.walk_all(branch("3").await, Job::Stat, 300).await;

    let callbacks = c.callbacks();
    check_out(&c, &a, 6, 60).await;
    assert_eq!(c.calls_of(b.walk_all(branch("3").await, Job::Stat, 300)).await, 0);

    sleep(6 * SECOND).await;
    b.walk_all(ROOT, Job::Stat, 1800).await;
    assert_eq!(c.callbacks(), callbacks);
}

#[tokio::test(start_paused = true)]
async fn a_walk_that_stops_early_has_fetched_at_most_a_tenth_more() {
    let c = Cluster::new(1).await;
    c.deep_tree(10).await;
    for leaves in [3, 30, 110] {
        let a = c.mount(&leaves.to_string()).await;
        let before = c.service().metrics().grants.get();
        a.walk(ROOT, Job::Stat, &mut (15 * leaves - 1)).await;
        sleep(SECOND).await;

        let needed = (1 + 10 + 20 * leaves.div_ceil(20) + 15 * leaves) as u64;
        let grants = c.service().metrics().grants.get() - before;
        assert!((needed..=needed + needed / 10).contains(&grants), "{grants} delegations for {needed} entries");
        a.shutdown().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn many_walks_stay_within_the_leaders_table() {
    const GRANTS_MAX: usize = 2000;
    let c = Cluster::configured(1, |config| config.leases.grants_max = GRANTS_MAX).await;
    c.deep_tree(2).await;
    let walk = async |number: usize| {
        let mount = c.mount_with(&number.to_string(), 16 << 20, Config::default()).await;
        mount.walk_all(ROOT, Job::Stat, 600).await;
        assert!(c.service().metrics().grants_held.get() <= GRANTS_MAX as i64);
        mount
    };
    futures::future::join_all((0..10).map(walk)).await;
}

#[tokio::test(start_paused = true)]
async fn an_unlink_in_a_shared_directory_claims_what_the_kernel_has_found() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let dir = a.fill_directory(ROOT, "d", 420).await;
    b.node(ROOT, "d").await;
    let remove = async |mount: &Mount, files: std::ops::Range<usize>| {
        for file in files {
            mount.work_on(dir, &file.to_string(), Job::Remove).await;
        }
    };
    for file in 400..410 {
        remove(&a, file..file + 1).await;
        remove(&b, file + 10..file + 11).await;
    }

    let before = c.counts();
    join(remove(&a, 0..100), async {
        for file in 0..100 {
            b.save(dir, &format!("new{file}"), b"").await;
        }
    })
    .await;
    let reads = c.since(before)[1];
    println!("{reads} reads");
    assert!(reads <= 2 * 100 + 100 + 20, "{reads} reads");

    // The name leads to another file by the time of the unlink.
    let old = a.node(dir, "200").await;
    b.mv((dir, "200"), (dir, "kept"), 0).await.unwrap();
    b.save(dir, "200", b"other").await;
    a.getattr(old, None).await.unwrap();
    a.unlink(dir, name("200")).await.unwrap();
    assert!(b.find(dir, "200").await.is_none());
    assert_eq!(b.contents(dir, "kept").await, b"200");
}

#[tokio::test(start_paused = true)]
async fn pages_outlast_a_new_link_but_no_change_of_the_data() {
    let _reached = must_reach(&["vfs.pages_retained"]);
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let node = b.save(ROOT, "f", b"old").await;
    let mtime = a.find(ROOT, "f").await.unwrap().attr.mtime;
    let has_dropped_pages = || std::mem::take(&mut *a.kernel.notes.lock()).contains(&Note::Inode(node, 0, 0));
    let open_and_fill = async || {
        let handle = a.open_as(node, libc::O_RDONLY).await;
        a.read_for(ReadArgs { node, handle, offset: 0, len: 4096 }, ReadKind::Fill).await.unwrap();
        handle
    };

    a.release(open_and_fill().await);
    b.link(node, ROOT, name("first")).await.unwrap();
    assert!(a.kernel.notes.lock().contains(&Note::Inode(node, -1, 0)));
    let handle = open_and_fill().await;
    assert!(!has_dropped_pages());

    // A mapping reads its pages without a request.
    sleep(2 * SECOND).await;
    b.link(node, ROOT, name("second")).await.unwrap();
    assert!(has_dropped_pages());
    a.release(handle);

    // The size and the time stay the same. A second recall must not make the old pages current.
    sleep(2 * SECOND).await;
    a.release(open_and_fill().await);
    let file = (node, b.open_as(node, libc::O_WRONLY).await);
    b.put(file, 0, "new").await;
    b.close(file).await;
    b.setattr(WHO, node, SetAttrArgs { mtime: Some(SetTime::At(mtime)), ..Default::default() }).await.unwrap();
    assert_eq!(a.getattr(node, None).await.unwrap().attr.mtime, mtime);
    b.link(node, ROOT, name("third")).await.unwrap();
    assert!(!has_dropped_pages());
    a.open_as(node, libc::O_RDONLY).await;
    assert!(has_dropped_pages());
}
