//! The closed files of an evicted or stopped mount return, or stay in their archive.

use super::acls::acl;
use super::locks::{byte, lock};
use super::{Cluster, LEASE, SECOND, open};
use crate::rig::*;
use holdfast_fs_vfs::locks::LockMode::Exclusive;
use holdfast_fs_vfs::{Archives, Config, Error, HandleId, NodeId, Origin, ROOT, RenameArgs, Rescue, SetAttrArgs, SetTime, SetXattrArgs};
use holdfast_meta_core::read;
use holdfast_meta_server::Release;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_client::fake::Point;
use holdfast_objstore_proto::meta::{XATTR_ACCESS_ACL, XATTR_DEFAULT_ACL, XattrCondition};
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Direction, Verdict};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

type File = (NodeId, HandleId);

/// Longer than every limit of a stop.
const HOUR: Duration = Duration::from_secs(3600);

/// The archives of one machine.
#[derive(Debug, Default)]
struct Machine {
    archives: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
    is_full: AtomicBool,
    /// How long its disk takes for an archive.
    save_time: Mutex<Duration>,
}

impl Machine {
    fn paths(&self) -> Vec<String> {
        self.archives.lock().values().flat_map(|archive| Rescue::read_archive(&archive[..]).unwrap().paths()).collect()
    }
}

impl Archives for Machine {
    fn save(&self, _: Origin, rescue: Arc<Rescue>) -> BoxFuture<'static, std::io::Result<String>> {
        if self.is_full.load(Ordering::Relaxed) {
            return Box::pin(ready(Err(std::io::ErrorKind::StorageFull.into())));
        }

        let (name, mut archive) = (format!("{}-{}", rescue.name(), rescue.may_return()), Vec::new());
        rescue.write_archive(&mut archive).unwrap();
        let (archives, time) = (self.archives.clone(), *self.save_time.lock());
        Box::pin(async move {
            sleep(time).await;
            archives.lock().insert(name.clone(), archive);
            Ok(name)
        })
    }

    fn claim(&self, _: Origin) -> BoxFuture<'static, Vec<(String, Rescue)>> {
        let all = self.archives.lock().clone().into_iter().map(|(name, archive)| (name, Rescue::read_archive(&archive[..]).unwrap()));
        Box::pin(ready(all.filter(|(_, rescue)| rescue.may_return()).collect()))
    }

    fn remove(&self, name: String) -> BoxFuture<'static, ()> {
        self.archives.lock().remove(&name);
        Box::pin(ready(()))
    }
}

/// The mount `a` has archives, and has just created `dir` with the file `old`. Both are committed.
struct Scene {
    c: Cluster,
    machine: Arc<Machine>,
    a: Mount,
    b: Mount,
    dir: NodeId,
}

impl Scene {
    async fn new() -> Self {
        Self::with(Config::default()).await
    }

    async fn with(config: Config) -> Self {
        let (c, machine) = (Cluster::new(1).await, Arc::new(Machine::default()));
        let (a, b) = (c.mount_with("a", 256 << 20, Config { archives: Some(machine.clone()), ..config }).await, c.mount("b").await);
        let dir = a.mkdir(ROOT, "dir").await;
        save(&a, dir, "old", "old contents").await;
        a.syncfs().await.unwrap();
        Self { c, machine, a, b, dir }
    }

    /// The mount has heard nothing of the cut yet, so its programs go on.
    fn cut(&self) {
        self.c.net.isolate("a");
    }

    /// A listing on `b` evicts `a`.
    async fn list(&self) -> Vec<String> {
        sleep(2 * LEASE).await;
        let mut names = self.b.names(self.on_b("dir").await.unwrap()).await;
        names.retain(|name| !name.starts_with('.'));
        names.sort();
        names
    }

    async fn heal(&self) {
        self.c.net.heal();
        sleep(2 * LEASE).await;
        assert_eq!(self.a.metrics().vfs_evictions.get(), 1);
    }

    async fn on_b(&self, path: &str) -> Option<NodeId> {
        let mut node = ROOT;
        for part in path.split('/') {
            node = self.b.find(node, part).await?.attr.node;
        }
        Some(node)
    }

    async fn read(&self, path: &str) -> Option<Vec<u8>> {
        Some(self.b.all(self.on_b(path).await?).await)
    }
}

async fn close(mount: &Mount, (_, handle): File) {
    mount.flush_for(0, handle).await.unwrap();
    mount.release(handle);
}

async fn save(mount: &Mount, dir: NodeId, name: &str, data: impl Into<bytes::Bytes>) -> NodeId {
    let file = mount.make(dir, name, libc::O_WRONLY | libc::O_TRUNC).await;
    mount.put(file, 0, data).await;
    close(mount, file).await;
    file.0
}

async fn rename(mount: &Mount, (parent, from): (NodeId, &str), (new_parent, to): (NodeId, &str)) {
    mount.rename(RenameArgs { parent, name: name(from), new_parent, new_name: name(to), flags: 0 }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_moved_tree_returns_with_its_links_owners_modes_times_and_attributes() {
    let s = Scene::new().await;
    let (a, root) = (&s.a, holdfast_fs_vfs::Caller::default());
    s.cut();

    let tree = a.mkdir(s.dir, "tree").await;
    let sub = a.mkdir(tree, "sub").await;
    let long = save(a, sub, "long.part", noise(1, 9 << 20)).await;
    rename(a, (sub, "long.part"), (sub, "long")).await;
    let empty = a.make(tree, "empty", libc::O_WRONLY).await;
    close(a, empty).await;
    let sparse = a.make(tree, "sparse", libc::O_WRONLY).await;
    a.put(sparse, 3 << 20, "tail").await;
    close(a, sparse).await;
    a.link(long, tree, name("hard")).await.unwrap();
    a.symlink(WHO, tree, name("soft"), name("sub/long")).await.unwrap();
    save(a, tree, "deleted", "short-lived").await;
    a.unlink(tree, name("deleted")).await.unwrap();
    for (node, mode) in [(long, 0o4750), (sub, 0o2710)] {
        let xattr = SetXattrArgs { name: name("user.tag"), value: name("red"), condition: XattrCondition::Always, clear_sgid: false };
        a.setxattr(node, xattr).await.unwrap();
        let (atime, mtime) = (Some(SetTime::At(5)), Some(SetTime::At(7)));
        a.setattr(root, node, SetAttrArgs { mode: Some(mode), uid: Some(12), gid: Some(34), atime, mtime, ..Default::default() })
            .await
            .unwrap();
    }

    assert_eq!(s.list().await, ["old"]);
    s.heal().await;

    assert!(s.read("dir/tree/sub/long").await == Some(noise(1, 9 << 20)));
    assert!(s.read("dir/tree/sparse").await == Some([&vec![0; 3 << 20][..], b"tail"].concat()));
    assert_eq!((s.read("dir/tree/empty").await, s.on_b("dir/tree/deleted").await), (Some(Vec::new()), None));
    assert_eq!((s.on_b("dir/tree/hard").await, s.on_b("dir/tree/sub/long.part").await), (s.on_b("dir/tree/sub/long").await, None));
    assert_eq!(s.b.readlink(s.on_b("dir/tree/soft").await.unwrap()).await, Ok(name("sub/long")));
    for (path, mode) in [("dir/tree/hard", 0o4750), ("dir/tree/sub", 0o2710)] {
        let node = s.on_b(path).await.unwrap();
        let attr = s.b.getattr(node, None).await.unwrap().attr;
        assert_eq!((attr.mode, attr.uid, attr.gid, attr.atime, attr.mtime, attr.nlink), (mode, 12, 34, 5, 7, 2), "{path}");
        assert_eq!(s.b.getxattr(node, b"user.tag").await, Ok(name("red")));
    }

    assert_eq!((s.machine.paths(), a.syncfs().await, a.dropped_writes()), (Vec::new(), Ok(()), 0));
    assert!(a.find(s.dir, "tree").await.is_some());
}

#[tokio::test(start_paused = true)]
async fn files_return_with_the_acls_that_they_had_whatever_their_directory_passes_on_by_then() {
    let s = Scene::new().await;
    let a = &s.a;
    s.cut();

    let [team, plain] = [a.mkdir(s.dir, "team").await, a.mkdir(s.dir, "plain").await];
    let early = save(a, team, "early", "1").await;
    a.set_acl(team, XATTR_DEFAULT_ACL, Some(acl(0o770, Some(7)))).await;
    let sub = a.mkdir(team, "sub").await;
    let inherited = save(a, sub, "inherited", "2").await;
    a.setattr(WHO, inherited, SetAttrArgs { mode: Some(0o600), ..Default::default() }).await.unwrap();
    a.set_acl(sub, XATTR_DEFAULT_ACL, None).await;
    let moved = save(a, team, "moved", "3").await;
    rename(a, (team, "moved"), (plain, "moved")).await;
    let own = save(a, team, "own", "4").await;
    a.set_acl(own, XATTR_ACCESS_ACL, Some(acl(0o660, Some(8)))).await;

    let expected = [
        ("team", team, (0o755, None, Some(acl(0o770, Some(7))))),
        ("team/early", early, (0o644, None, None)),
        ("team/sub", sub, (0o750, Some(acl(0o750, Some(7))), None)),
        ("team/sub/inherited", inherited, (0o600, Some(acl(0o600, Some(7))), None)),
        ("plain/moved", moved, (0o640, Some(acl(0o640, Some(7))), None)),
        ("team/own", own, (0o660, Some(acl(0o660, Some(8))), None)),
    ];
    for (path, node, access) in &expected {
        assert_eq!(a.access_of(*node).await, *access, "{path}");
    }

    assert_eq!(s.list().await, ["old"]);
    s.heal().await;
    for (path, _, access) in &expected {
        let node = s.on_b(&format!("dir/{path}")).await.unwrap();
        assert_eq!(s.b.access_of(node).await, *access, "{path}");
    }
    assert!(s.machine.paths().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_mount_counts_every_kind_of_acknowledged_step() {
    let s = Scene::new().await;
    let (a, sub) = (&s.a, s.a.mkdir(s.dir, "sub").await);
    let chmod = |mode| SetAttrArgs { mode: Some(mode), ..Default::default() };
    let first = save(a, s.dir, "first", "1").await;
    let early = a.make(s.dir, "early.part", libc::O_WRONLY).await;
    a.link(first, sub, name("link")).await.unwrap();
    rename(a, (s.dir, "first"), (s.dir, "old")).await;
    rename(a, (s.dir, "old"), (s.dir, "second")).await;
    rename(a, (s.dir, "early.part"), (sub, "early")).await;
    rename(a, (s.dir, "sub"), (s.dir, "moved")).await;
    a.unlink(sub, name("link")).await.unwrap();
    a.mkdir(sub, "gone").await;
    a.rmdir(sub, name("gone")).await.unwrap();
    let unnamed = a.tmpfile(WHO, sub, 0o600, libc::O_WRONLY).await.unwrap();
    a.release(unnamed.open.handle);
    for (node, mode) in [(sub, 0o700), (sub, 0o750), (early.0, 0o600)] {
        a.setattr(WHO, node, chmod(mode)).await.unwrap();
    }
    a.put(early, 0, "committed, ").await;
    a.syncfs().await.unwrap();

    s.cut();
    a.put(early, 11, "and kept").await;
    close(a, early).await;
    save(a, s.dir, "new", "in dir").await;
    save(a, sub, "new", "in sub").await;
    s.list().await;
    s.heal().await;

    for (path, text) in [("dir/new", "in dir"), ("dir/moved/new", "in sub"), ("dir/moved/early", "committed, and kept")] {
        assert_eq!(s.read(path).await, Some(text.into()), "{path}");
    }
    assert_eq!(s.machine.paths(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_file_stays_in_its_archive_if_anything_that_it_depends_on_has_changed() {
    for case in ["other writer", "removal", "rename", "update", "log", "replacement", "open", "reopened", "operator", "on-loss stop"] {
        let s = Scene::with(Config { stops_after_eviction: case == "on-loss stop", ..Config::default() }).await;
        let (a, old) = (&s.a, s.a.find(s.dir, "old").await.unwrap().attr.node);
        let update = (old, a.open_as(old, libc::O_RDWR).await);
        let log = a.make(s.dir, ".log", libc::O_WRONLY).await;
        a.fsync(log.1, false).await.unwrap();
        s.cut();

        let new = a.make(s.dir, "new", libc::O_WRONLY).await;
        a.put(new, 0, "new contents").await;
        a.flush_for(0, new.1).await.unwrap();
        if case != "open" {
            a.release(new.1);
        }
        match case {
            "removal" => a.unlink(s.dir, name("old")).await.unwrap(),
            "rename" => rename(a, (s.dir, "old"), (s.dir, "renamed")).await,
            "update" => a.put(update, 0, "OLD").await,
            "reopened" => a.put((new.0, a.open_as(new.0, libc::O_WRONLY).await), 12, " and more").await,
            "log" => a.put(log, 0, "record").await,
            "replacement" => rename(a, (s.dir, "new"), (s.dir, "old")).await,
            "operator" => assert_eq!(s.c.leader().evict(a.session_id(), Release::Now, LEASE).await, Ok(true)),
            _ => {}
        }
        assert_eq!(s.list().await, ["old"], "{case}");
        if case == "other writer" {
            let dir = s.on_b("dir").await.unwrap();
            save(&s.b, dir, "new", "theirs").await;
            s.b.unlink(dir, name("new")).await.unwrap();
        }
        s.heal().await;

        assert_eq!((s.list().await, s.read("dir/old").await), (vec!["old".into()], Some("old contents".into())), "{case}");
        assert_eq!(s.machine.paths(), [if case == "replacement" { "dir/old" } else { "dir/new" }], "{case}");
        assert!(a.dropped_writes() > 0, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_locked_file_an_emptied_one_and_one_below_a_lost_rename_stay_and_others_return() {
    let s = Scene::new().await;
    let (a, other, outer) = (&s.a, s.a.mkdir(ROOT, "other").await, s.a.mkdir(ROOT, "outer").await);
    let inner = a.mkdir(outer, "inner").await;
    let locked = a.make(other, "locked", libc::O_RDWR).await;
    a.syncfs().await.unwrap();
    lock(a, byte(locked, 1, 0, Exclusive)).await.unwrap();
    s.cut();

    a.put(locked, 0, "log").await;
    close(a, locked).await;
    save(a, other, "free", "arrives").await;
    let old = a.find(s.dir, "old").await.unwrap().attr.node;
    let emptied = (old, a.open_as(old, libc::O_WRONLY | libc::O_TRUNC).await);
    a.put(emptied, 0, "rewritten").await;
    close(a, emptied).await;
    rename(a, (outer, "inner"), (outer, "renamed")).await;
    save(a, inner, "below", "elsewhere").await;
    s.list().await;
    s.heal().await;

    assert_eq!(s.machine.paths(), ["dir/old", "other/locked", "outer/renamed/below"]);
    assert_eq!((s.read("other/free").await, s.read("other/locked").await), (Some("arrives".into()), Some(Vec::new())));
    assert_eq!((s.read("dir/old").await, s.on_b("outer/inner/below").await), (Some("old contents".into()), None));
}

#[tokio::test(start_paused = true)]
async fn after_a_lost_reply_a_whole_file_needs_nothing_and_a_deleted_one_does_not_return() {
    let s = Scene::new().await;
    save(&s.a, s.dir, "long", noise(1, 1 << 20)).await;
    s.a.syncfs().await.unwrap();

    s.c.net.intercept(
        |sent| if sent.service == Service::Meta && sent.direction == Direction::Reply { Verdict::Drop } else { Verdict::Deliver },
    );
    save(&s.a, s.dir, "whole", noise(2, 1 << 20)).await;
    save(&s.a, s.dir, "deleted", "contents").await;
    sleep(SECOND).await;
    s.cut();
    s.c.net.intercept(|_| Verdict::Deliver);

    assert_eq!(s.list().await, ["deleted", "long", "old", "whole"]);
    s.b.unlink(s.on_b("dir").await.unwrap(), name("deleted")).await.unwrap();
    s.heal().await;
    assert_eq!((s.list().await, s.machine.paths()), (["long", "old", "whole"].map(String::from).to_vec(), vec!["dir/deleted".into()]));
}

#[tokio::test(start_paused = true)]
async fn a_file_that_the_first_command_of_a_lost_batch_has_committed_is_not_archived() {
    let s = Scene::with(Config { batch_extents_max: 2, ..Config::default() }).await;
    let (vfs, before) = (Arc::downgrade(&s.a.vfs), s.a.metrics().vfs_publishes.get());

    // The update needs several commands.
    let old = s.a.find(s.dir, "old").await.unwrap().attr.node;
    let update = (old, s.a.open_as(old, libc::O_WRONLY).await);
    for number in 0..8 {
        s.a.put_direct(update, number << 20, noise(number, 1 << 20)).await;
    }
    save(&s.a, s.dir, "whole", "committed").await;
    close(&s.a, update).await;

    s.c.net.intercept(move |sent| {
        let has_published = vfs.upgrade().is_some_and(|vfs| vfs.metrics().vfs_publishes.get() > before);
        if has_published && sent.service == Service::Meta { Verdict::Drop } else { Verdict::Deliver }
    });
    sleep(2 * SECOND).await;
    s.cut();
    s.c.net.clear_intercept();
    assert_eq!(s.list().await, ["old", "whole"]);
    s.heal().await;

    assert!(s.read("dir/old").await.unwrap().len() < 8 << 20, "a later command is lost");
    assert_eq!((s.read("dir/whole").await, s.machine.paths()), (Some("committed".into()), Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn the_rest_of_a_directory_returns_after_a_partly_acknowledged_batch() {
    let s = Scene::with(Config { batch_extents_max: 2, ..Config::default() }).await;
    let long = save(&s.a, ROOT, "long", "old contents").await;
    s.a.syncfs().await.unwrap();
    let (vfs, before) = (Arc::downgrade(&s.a.vfs), s.a.metrics().vfs_publishes.get());

    // The first command ends within the update.
    let update = (long, s.a.open_as(long, libc::O_WRONLY).await);
    for number in 0..8 {
        s.a.put_direct(update, number << 20, noise(number, 1 << 20)).await;
    }
    let sub = s.a.mkdir(s.dir, "sub").await;
    save(&s.a, s.dir, "first", "committed").await;
    close(&s.a, update).await;
    save(&s.a, s.dir, "second", "returns").await;
    save(&s.a, sub, "third", "returns too").await;

    s.c.net.intercept(move |sent| {
        let has_published = vfs.upgrade().is_some_and(|vfs| vfs.metrics().vfs_publishes.get() > before);
        if has_published && sent.service == Service::Meta { Verdict::Drop } else { Verdict::Deliver }
    });
    sleep(2 * SECOND).await;
    s.cut();
    s.c.net.clear_intercept();
    assert_eq!(s.list().await, ["first", "old", "sub"]);
    s.heal().await;

    assert_eq!((s.read("dir/second").await, s.read("dir/sub/third").await), (Some("returns".into()), Some("returns too".into())));
    assert_eq!((s.read("dir/first").await, s.machine.paths()), (Some("committed".into()), Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn a_returning_file_never_has_its_name_without_its_data() {
    let s = Scene::new().await;
    s.cut();
    let sub = s.a.mkdir(s.dir, "sub").await;
    save(&s.a, sub, "refused", "stays").await;
    save(&s.a, sub, "accepted", "returns").await;
    s.list().await;

    // An eviction can follow any message, and leave the committed state of that moment.
    let (leader, seen) = (s.c.leader(), Arc::new(Mutex::new(BTreeSet::new())));
    let (bucket, states) = (leader.bucket(&name("home")).unwrap().id, seen.clone());
    s.c.net.intercept(move |_| {
        for path in ["dir/sub/refused", "dir/sub/accepted"] {
            if let Ok(Ok((attr, _))) = leader.read(|kv| read::resolve(kv, bucket, &name(path))) {
                states.lock().insert((path, attr.size));
            }
        }
        Verdict::Deliver
    });
    s.c.fake.garble_next_flush();
    s.c.net.rejoin("a");
    sleep(2 * LEASE).await;
    s.c.net.clear_intercept();

    assert_eq!(*seen.lock(), BTreeSet::from([("dir/sub/accepted", 7)]));
    assert_eq!((s.machine.paths(), s.c.leader().check()), (vec!["dir/sub/refused".into()], Ok(Vec::new())));
}

#[tokio::test(start_paused = true)]
async fn the_close_of_a_linked_file_commits_its_name_if_the_leader_could_free_it() {
    let s = Scene::new().await;
    for (entry, is_synced) in [("brief", false), ("synced", true)] {
        let made = s.a.tmpfile(WHO, s.dir, 0o600, libc::O_WRONLY).await.unwrap();
        let file = (made.entry.attr.node, made.open.handle);
        s.a.put(file, 0, "contents").await;
        if is_synced {
            s.a.fsync(file.1, false).await.unwrap();
        }

        s.a.link(file.0, s.dir, name(entry)).await.unwrap();
        close(&s.a, file).await;
        assert_eq!(s.a.has_unsynced(), !is_synced, "{entry}");
    }

    s.cut();
    assert_eq!((s.list().await.len(), s.read("dir/synced").await), (3, Some("contents".into())));
}

#[tokio::test(start_paused = true)]
async fn a_complete_return_leaves_the_paths_of_an_earlier_eviction() {
    let s = Scene::new().await;
    let old = s.a.find(s.dir, "old").await.unwrap().attr.node;
    let update = (old, s.a.open_as(old, libc::O_WRONLY).await);
    s.cut();
    s.a.put(update, 0, "OLD").await;
    s.list().await;
    assert_eq!(s.read("dir/old").await, Some("old contents".into()));
    s.heal().await;
    assert_eq!(s.a.fsync(update.1, false).await, Err(Error::Io));
    s.a.release(update.1);
    let earlier = s.a.lost_paths();
    assert_eq!((earlier.count, s.a.dropped_writes()), (1, 1));

    save(&s.a, s.dir, "before", "committed").await;
    s.a.syncfs().await.unwrap();
    s.cut();
    save(&s.a, s.dir, "new", "returns").await;
    assert_eq!(s.list().await, ["before", "old"]);
    s.c.net.heal();
    sleep(2 * LEASE).await;

    assert_eq!(s.read("dir/new").await, Some("returns".into()));
    assert_eq!((s.a.lost_paths(), s.a.dropped_writes()), (earlier, 1));
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_a_slow_archive_and_a_sync_gives_up() {
    for case in ["shutdown", "second interrupt", "after an eviction"] {
        let s = Scene::new().await;
        *s.machine.save_time.lock() = HOUR;
        s.cut();
        save(&s.a, s.dir, "new", "contents").await;

        if case == "after an eviction" {
            s.list().await;
            s.heal().await;
            assert_eq!(timeout(3 * LEASE, s.a.sync_keeping_errors()).await, Ok(Err(Error::Io)));
            assert_eq!(s.machine.paths(), [""; 0]);
        }
        if case == "second interrupt" {
            s.a.save_closed_files().await;
        } else {
            assert_eq!(s.a.shutdown().await, Err(Error::Io), "{case}");
        }
        assert_eq!(s.machine.paths(), ["dir/new"], "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_return_that_hangs_delays_programs_for_a_while_and_no_stop() {
    let s = Scene::new().await;
    s.cut();
    save(&s.a, s.dir, "new", "contents").await;
    s.list().await;

    let _hung = s.c.fake.hold(Point::Write);
    s.c.net.heal();
    s.c.fake.parked(Point::Write, 1).await;
    assert!(timeout(LEASE, s.a.find(s.dir, "old")).await.is_err(), "a program would miss the file");
    assert_eq!(timeout(2 * LEASE, s.a.find(s.dir, "new")).await, Ok(None));

    assert_eq!(timeout(LEASE, s.a.shutdown()).await, Ok(Err(Error::Io)));
    assert_eq!(s.machine.paths(), ["dir/new"]);
}

#[tokio::test(start_paused = true)]
async fn files_return_after_the_leader_has_restarted_and_without_an_archive() {
    let mut s = Scene::new().await;
    s.machine.is_full.store(true, Ordering::Relaxed);
    s.cut();
    save(&s.a, s.dir, "new", noise(1, 1 << 20)).await;
    sleep(2 * LEASE).await;

    s.c.cut_power();
    s.c.fake.crash();
    s.c.start().await;
    s.heal().await;
    assert!(s.read("dir/new").await == Some(noise(1, 1 << 20)));
    assert_eq!((s.a.unsaved_paths(), s.machine.paths()), (Vec::new(), Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn a_file_that_can_neither_return_nor_be_saved_stays_in_memory() {
    let s = Scene::new().await;
    s.machine.is_full.store(true, Ordering::Relaxed);
    s.cut();
    save(&s.a, s.dir, "new", "mine").await;
    s.list().await;
    save(&s.b, s.on_b("dir").await.unwrap(), "new", "theirs").await;
    s.heal().await;
    assert_eq!((s.a.unsaved_paths(), s.read("dir/new").await), (vec!["dir/new".into()], Some("theirs".into())));
    assert!(!s.a.is_ready_to_seal(), "a reload would drop the file");

    s.machine.is_full.store(false, Ordering::Relaxed);
    sleep(LEASE).await;
    assert_eq!((s.a.unsaved_paths(), s.machine.paths()), (Vec::new(), vec!["dir/new".into()]));
}

#[tokio::test(start_paused = true)]
async fn the_next_writable_mount_puts_back_what_a_stop_in_an_outage_has_saved() {
    let s = Scene::new().await;
    s.cut();
    save(&s.a, ROOT, "new", noise(1, 1 << 20)).await;
    assert_eq!((s.a.shutdown().await, s.machine.paths()), (Err(Error::Io), vec!["new".into()]));

    let config = Config { archives: Some(s.machine.clone()), ..Config::default() };
    let reader = s.c.mount_with("reader", 64 << 20, Config { starts_read_only: true, ..config.clone() }).await;
    assert_eq!((reader.find(ROOT, "new").await, s.machine.paths().len()), (None, 1));

    let next = s.c.mount_with("next", 64 << 20, config).await;
    assert!(next.get(open(&next, "new").await, 0, 2 << 20).await == noise(1, 1 << 20));
    assert_eq!(s.machine.paths(), [""; 0]);
}
