//! Snapshots and restores with mounts that buffer and queue their changes.

use crate::rig::{Mount, Rig, WHO, name, soon};
use bytes::Bytes;
use holdfast_fs_vfs::{Config, CopyArgs, Error, NodeId, ROOT, RenameArgs, SetAttrArgs, SetXattrArgs};
use holdfast_meta_client::MetaError;
use holdfast_meta_server::RestoreCounts;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::meta::{Command, Kind, Owner, PutObject, Reply, XattrCondition};
use std::cell::Cell;
use std::collections::BTreeMap;

/// Mode, links, one extended attribute and contents, by path.
type Tree = BTreeMap<String, (u32, u32, Option<Bytes>, Option<Vec<u8>>)>;

fn files(tree: &Tree) -> u64 {
    tree.values().filter(|(.., data)| data.is_some()).count() as u64
}

impl Rig {
    async fn snapshot(&self, n: &str) {
        soon(self.service.create_snapshot(&name("home"), name(n))).await.unwrap();
    }

    async fn restore(&self, n: &str, path: &str) -> (String, RestoreCounts) {
        let restore = soon(self.service.restore_snapshot(&name("home"), n.as_bytes(), &name(path))).await.unwrap();
        (String::from_utf8(restore.before.name.to_vec()).unwrap(), restore.outcome.unwrap())
    }

    async fn put_object(&self, key: &str, data: Vec<u8>) {
        let Ok(Reply::Inodes(inodes)) = self.admin.submit(Command::GrantInodes { count: 1 }).await else { panic!() };
        let Ok(Reply::Stripes(stripes)) = self.admin.submit(Command::GrantStripes { count: 1 }).await else { panic!() };
        let (stripe, len) = (stripes.first, data.len() as u32);
        let put = PutObject {
            bucket: self.bucket,
            key: name(key),
            ino: inodes.first,
            size: len.into(),
            extents: vec![holdfast_objstore_proto::meta::Extent { offset: 0, len, stripe, stripe_offset: 0 }],
            stripes: Vec::new(),
            inline: vec![holdfast_objstore_proto::meta::Inline { stripe, data: data.into() }],
            info: Default::default(),
            owner: Owner { uid: 0, gid: 0 },
            condition: Default::default(),
            copy_from: None,
        };
        assert!(matches!(soon(self.admin.submit(Command::PutObject(put))).await, Ok(_) | Err(MetaError::KeyConflict(_))));
    }
}

impl Mount {
    async fn at(&self, path: &str) -> Option<NodeId> {
        let mut node = ROOT;
        for part in path.split('/').filter(|part| !part.is_empty()) {
            node = self.find(node, part).await?.attr.node;
        }
        Some(node)
    }

    async fn write_file(&self, dir: NodeId, n: &str, offset: u64, data: &[u8]) {
        let file = match self.find(dir, n).await {
            Some(entry) => (entry.attr.node, self.open_as(entry.attr.node, libc::O_RDWR).await),
            None => self.make(dir, n, libc::O_RDWR).await,
        };
        self.put(file, offset, data.to_vec()).await;
        self.flush(file.1).await.unwrap();
        self.release(file.1);
    }

    async fn tree(&self, path: &str) -> Tree {
        let (mut tree, mut todo) = (Tree::new(), vec![(String::new(), self.at(path).await.unwrap())]);
        while let Some((path, node)) = todo.pop() {
            let (attr, xattr) = (self.getattr(node, None).await.unwrap().attr, self.getxattr(node, b"user.x").await.ok());
            let data = if attr.kind == Kind::File { Some(self.all(node).await) } else { None };
            for child in if data.is_none() { self.names(node).await.split_off(2) } else { Vec::new() } {
                todo.push((format!("{path}/{child}"), self.find(node, &child).await.unwrap().attr.node));
            }
            tree.insert(path, (attr.mode, attr.nlink, xattr, data));
        }
        tree
    }
}

#[tokio::test]
async fn a_snapshot_has_the_unsynced_changes_of_every_mount() {
    let rig = Rig::new().await;
    let (a, b) = (rig.mount().await, rig.mount().await);
    let open = b.make(ROOT, "open", libc::O_RDWR).await;
    b.put(open, 5, "buffered").await;
    a.write_file(a.mkdir(ROOT, "dir").await, "closed", 0, b"queued").await;
    rig.snapshot("s").await;
    b.put(open, 0, "later").await;
    a.unlink(a.at("dir").await.unwrap(), name("closed")).await.unwrap();
    assert_eq!(a.all(a.at(".snapshots/s/open").await.unwrap()).await, b"\0\0\0\0\0buffered");
    assert_eq!(b.all(b.at(".snapshots/s/dir/closed").await.unwrap()).await, b"queued");
    assert_eq!(a.names(ROOT).await, [".", "..", "open", "dir"]);
}

#[tokio::test]
async fn busy_writers_neither_delay_a_snapshot_nor_tear_it() {
    let rig = Rig::new().await;
    let (a, b, reader) = (rig.mount().await, rig.mount().await, rig.mount().await);
    let (log, table) = (a.make(ROOT, "log", libc::O_RDWR).await, b.make(ROOT, "table", libc::O_RDWR).await);
    let (count, deep) = (Cell::new(0u64), a.mkdir(ROOT, "deep").await);

    let write = async {
        let mut dir = deep;
        loop {
            let next = (count.get() + 1).to_be_bytes().to_vec();
            a.put(log, 0, next.clone()).await;
            tokio::task::yield_now().await;
            b.put(table, 0, next).await;
            count.set(count.get() + 1);
            dir = a.mkdir(dir, "d").await;
        }
    };

    let snapshots = async {
        for n in 0..10 {
            let started = count.get();
            while count.get() < started + 3 {
                tokio::task::yield_now().await;
            }
            let completed = count.get();
            rig.snapshot(&format!("s{n}")).await;
            let read = async |file| {
                u64::from_be_bytes(reader.all(reader.at(&format!(".snapshots/s{n}/{file}")).await.unwrap()).await.try_into().unwrap())
            };
            let (log, table) = (read("log").await, read("table").await);
            assert!(table >= completed && (table..=table + 1).contains(&log), "log {log}, table {table}, {completed} had completed");
        }
    };

    tokio::select! {
        () = write => {}
        () = snapshots => {}
    }
}

#[tokio::test]
async fn an_entry_of_the_same_name_wins_and_the_directory_can_be_renamed() {
    let rig = Rig::new().await;
    let mount = rig.mount().await;
    let other = rig.mount_with(64 << 20, Config { snapdir: Some(name("old")), ..Config::default() }).await;
    assert_eq!(mount.at(".snapshots").await, None);
    rig.snapshot("s").await;
    assert_eq!((mount.names(mount.at(".snapshots").await.unwrap()).await.len(), other.at(".snapshots").await), (3, None));
    let own = other.mkdir(ROOT, ".snapshots").await;
    assert_eq!(mount.at(".snapshots").await, Some(own));
    assert!(other.at("old/s").await.unwrap().is_in_snapshots());
}

#[tokio::test]
async fn a_copy_from_a_snapshot_shares_its_data_and_outlives_it() {
    let rig = Rig::new().await;
    let (mount, data) = (rig.mount().await, vec![7; 1 << 20]);
    mount.write_file(ROOT, "f", 0, &data).await;
    rig.snapshot("s").await;
    mount.unlink(ROOT, name("f")).await.unwrap();
    let (old, copy, stripes) = (mount.at(".snapshots/s/f").await.unwrap(), mount.file("copy").await, rig.fake.stripes().len());
    let from = mount.open_as(old, libc::O_RDONLY).await;
    assert_eq!(mount.copy_file_range(CopyArgs { from, from_offset: 0, to: copy.1, to_offset: 0, len: 1 << 20 }).await, Ok(1 << 20));
    rig.service.delete_snapshot(&name("home"), b"s").await.unwrap();
    soon(async {
        while rig.service.returning() > 0 || mount.getattr(old, None).await != Err(Error::Stale) {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!((mount.at(".snapshots/s").await, rig.fake.stripes().len()), (None, stripes));
    assert_eq!(mount.all(copy.0).await, data);
}

#[tokio::test]
async fn a_restore_of_a_path_changes_nothing_else_and_can_be_undone() {
    let rig = Rig::new().await;
    let mount = rig.mount().await;
    let (outer, sparse) = (mount.mkdir(ROOT, "outer").await, mount.file("sparse").await);
    let project = mount.mkdir(outer, "project").await;
    for n in ["same", "changed", "removed"] {
        mount.write_file(project, n, 0, n.as_bytes()).await;
    }
    for chunk in 0..300 {
        mount.put(sparse, chunk << 22, vec![chunk as u8; 10]).await;
    }
    rig.snapshot("s").await;
    let (wanted, same) = (mount.tree("outer/project").await, mount.at("outer/project/same").await);
    mount.write_file(project, "changed", 0, b"new").await;
    mount.unlink(project, name("removed")).await.unwrap();
    mount.write_file(mount.mkdir(project, "added").await, "inside", 0, b"new").await;
    mount.write_file(outer, "outside", 0, b"new").await;
    mount.resize(sparse.0, 0).await;
    let replaced = mount.tree("outer").await;

    let (before, counts) = rig.restore("s", "/outer/project/").await;
    assert_eq!(counts, RestoreCounts { restored: 2, removed: 2, unchanged: 1, skipped: 0 });
    assert_eq!((mount.tree("outer/project").await, mount.at("outer/project/same").await), (wanted, same));
    assert!(mount.at("outer/outside").await.is_some());
    rig.restore(&before, "outer").await;
    assert_eq!(mount.tree("outer").await, replaced);

    rig.restore("s", "sparse").await;
    let node = mount.at("sparse").await.unwrap();
    assert_eq!(mount.get((node, mount.open_as(node, libc::O_RDONLY).await), 299 << 22, 99).await, [43; 10]);
    let missing = rig.service.restore_snapshot(&name("home"), b"s", &name("outer/none")).await;
    assert!(matches!(missing, Err(MetaError::Invalid(_))) && rig.service.snapshots(&name("home")).unwrap().len() == 4);
}

/// Changes that the tree's state forbids fail, and that is ignored.
async fn change(rig: &Rig, mount: &Mount, rng: &mut Rng) {
    let (names, dirs) = (["a", "b", "c"], ["", "d", "d/d"]);
    let [n, to] = [0; 2].map(|_| names[rng.below(3) as usize]);
    let [path, other] = [0; 2].map(|_| dirs[rng.below(3) as usize]);

    let (Some(dir), Some(other)) = (mount.at(path).await, mount.at(other).await) else {
        let parent = mount.at("d").await.unwrap_or(ROOT);
        mount.mkdir(parent, "d").await;
        return;
    };

    let (file, data) = (mount.find(dir, n).await.map(|entry| entry.attr.node), vec![rng.next_u64() as u8; 1 + rng.below(100_000) as usize]);
    match (rng.below(12), file) {
        (0, Some(file)) => mount.resize(file, rng.below(50_000)).await,
        (1 | 2, Some(_)) => mount.unlink(dir, name(n)).await.unwrap(),
        (3, Some(file)) => drop(mount.link(file, other, name(to)).await),
        (4, Some(_)) => {
            let _ = mount.rename(RenameArgs { parent: dir, name: name(n), new_parent: other, new_name: name(to), flags: 0 }).await;
        }
        (5, _) => {
            drop(mount.setattr(WHO, file.unwrap_or(dir), SetAttrArgs { mode: Some(rng.below(0o777) as u32), ..Default::default() }).await)
        }
        (6, _) => {
            let set = SetXattrArgs {
                name: name("user.x"),
                value: data[..1].to_vec().into(),
                condition: XattrCondition::Always,
                clear_sgid: false,
            };
            mount.setxattr(file.unwrap_or(dir), set).await.unwrap();
        }
        (7, _) => drop(mount.rmdir(dir, name("d")).await),
        (8, _) => rig.put_object(format!("{path}/{n}").trim_start_matches('/'), data[..data.len().min(1000)].to_vec()).await,
        _ => mount.write_file(dir, n, rng.below(50_000), &data).await,
    }
}

#[tokio::test]
async fn two_mounts_and_s3_agree_with_their_snapshots_through_restores_and_deletions() {
    let (home, mut restores) = (name("home"), 0);
    for seed in 0..4 {
        let (rig, mut rng) = (Rig::with_inline_room(1 << 20).await, Rng::new(seed));
        let (mounts, mut kept) = ([rig.mount().await, rig.mount().await], Vec::<(String, Tree)>::new());

        for step in 0..200 {
            let (mount, chosen) = (&mounts[rng.below(2) as usize], rng.below(kept.len().max(1) as u64) as usize);
            match rng.below(30) {
                0..=2 => {
                    // The bucket is read afterwards, so that only the snapshot makes the mounts commit.
                    rig.snapshot(&format!("s{step}")).await;
                    kept.push((format!("s{step}"), mount.tree("").await));
                }
                3 if !kept.is_empty() => {
                    let replaced = mount.tree("").await;
                    let (before, counts) = rig.restore(&kept[chosen].0, "").await;
                    assert!(counts.skipped == 0 && mount.tree("").await == kept[chosen].1, "seed {seed}, step {step}: {counts:?}");
                    let again = rig.service.plan_restore(&home, kept[chosen].0.as_bytes(), &name("")).await.unwrap();
                    assert_eq!((again.changes, again.counts.unchanged), (vec![], files(&kept[chosen].1)), "seed {seed}, step {step}");
                    kept.push((before, replaced));
                    restores += 1;
                }
                4..=6 if !kept.is_empty() => {
                    let (n, tree) = kept.remove(chosen);
                    assert!(mount.tree(&format!(".snapshots/{n}")).await == tree, "seed {seed}, step {step}: {n} has changed");
                    rig.service.delete_snapshot(&home, n.as_bytes()).await.unwrap();
                }
                7 => {
                    rig.pack().await;
                    rig.collect().await;
                }
                _ => change(&rig, mount, &mut rng).await,
            }
        }

        for (n, tree) in kept {
            assert!(mounts[0].tree(&format!(".snapshots/{n}")).await == tree, "seed {seed}: {n} has changed");
        }
        assert_eq!(rig.service.read(|kv| Ok(holdfast_meta_core::check(kv))).unwrap(), Vec::<String>::new());
    }

    assert!(restores > 5, "{restores}");
}

#[tokio::test]
async fn a_restore_keeps_an_unchanged_file_with_its_other_names() {
    let rig = Rig::new().await;
    let mount = rig.mount().await;
    let (dir, file) = (mount.mkdir(ROOT, "dir").await, mount.file("outside").await);
    mount.link(file.0, dir, name("inside")).await.unwrap();
    rig.snapshot("s").await;
    assert_eq!(rig.restore("s", "dir").await.1, RestoreCounts { unchanged: 1, ..Default::default() });
    assert_eq!(mount.at("dir/inside").await, Some(file.0));
}

#[tokio::test]
async fn a_snapshot_cannot_be_deleted_while_it_is_restored() {
    let (rig, home) = (Rig::new().await, name("home"));
    rig.snapshot("s").await;
    let (_, deleted) = tokio::join!(biased; rig.restore("s", ""), rig.service.delete_snapshot(&home, b"s"));
    assert!(matches!(deleted, Err(MetaError::Invalid(_))), "{deleted:?}");
    rig.service.delete_snapshot(&home, b"s").await.unwrap();
}

impl Mount {
    async fn move_in_root(&self, from: &str, to: &str) {
        self.rename(RenameArgs { parent: ROOT, name: name(from), new_parent: ROOT, new_name: name(to), flags: 0 }).await.unwrap();
    }
}

#[tokio::test]
async fn a_second_restore_replaces_nothing() {
    let rig = Rig::new().await;
    let mount = rig.mount().await;
    let dir = mount.mkdir(ROOT, "dir").await;
    mount.write_file(dir, "linked", 0, b"old").await;
    mount.link(mount.at("dir/linked").await.unwrap(), ROOT, name("link")).await.unwrap();
    mount.write_file(ROOT, "edited", 0, b"old").await;
    rig.snapshot("s").await;
    mount.write_file(ROOT, "edited", 0, b"new").await;
    mount.write_file(dir, "linked", 0, b"new").await;
    mount.move_in_root("dir", "moved").await;
    assert_eq!(rig.restore("s", "").await.1, RestoreCounts { restored: 4, removed: 2, unchanged: 0, skipped: 0 });
    let restored = (mount.at("edited").await, mount.at("dir/linked").await);
    assert_eq!(rig.restore("s", "").await.1, RestoreCounts { unchanged: 3, ..Default::default() });
    assert_eq!((mount.at("edited").await, mount.at("link").await), restored);

    // Neither the size nor the time shows this change.
    let mtime = mount.getattr(restored.0.unwrap(), None).await.unwrap().attr.mtime;
    mount.write_file(ROOT, "edited", 0, b"new").await;
    let set = SetAttrArgs { mtime: Some(holdfast_fs_vfs::SetTime::At(mtime)), ..Default::default() };
    mount.setattr(WHO, restored.0.unwrap(), set).await.unwrap();
    assert_eq!((rig.restore("s", "").await.1.restored, mount.all(mount.at("edited").await.unwrap()).await), (1, b"old".to_vec()));
}

#[tokio::test]
async fn a_lost_name_is_linked_to_the_file_that_stayed() {
    let rig = Rig::new().await;
    let mount = rig.mount().await;
    let (dir, file) = (mount.mkdir(ROOT, "dir").await, mount.file("a").await);
    mount.link(file.0, dir, name("b")).await.unwrap();
    rig.snapshot("s").await;
    mount.unlink(ROOT, name("a")).await.unwrap();
    assert_eq!(rig.restore("s", "").await.1, RestoreCounts { restored: 1, unchanged: 1, ..Default::default() });
    assert_eq!([mount.at("a").await, mount.at("dir/b").await], [Some(file.0); 2]);
}

#[tokio::test]
async fn a_restore_replaces_nothing_above_its_path() {
    let (rig, home) = (Rig::new().await, name("home"));
    let mount = rig.mount().await;
    mount.write_file(mount.mkdir(mount.mkdir(ROOT, "app").await, "conf").await, "f", 0, b"old").await;
    rig.snapshot("s").await;
    mount.move_in_root("app", "app-v2").await;
    mount.write_file(ROOT, "app", 0, b"in the way").await;
    let refused = rig.service.restore_snapshot(&home, b"s", &name("app/conf/f")).await;
    assert!(matches!(&refused, Err(MetaError::Invalid(why)) if why.contains("app is a file now")), "{refused:?}");
    assert_eq!((mount.all(mount.at("app").await.unwrap()).await, rig.service.snapshots(&home).unwrap().len()), (b"in the way".to_vec(), 1));
    mount.unlink(ROOT, name("app")).await.unwrap();
    assert_eq!(rig.restore("s", "app/conf/f").await.1.restored, 3);
}

#[tokio::test]
async fn a_directory_comes_back_with_its_quota() {
    let (rig, home) = (Rig::new().await, name("home"));
    let mount = rig.mount().await;
    let limits =
        || rig.service.quotas(None, 9).unwrap().into_iter().map(|quota| (quota.path, quota.usage.limits.bytes)).collect::<Vec<_>>();
    mount.mkdir(mount.mkdir(ROOT, "teams").await, "a").await;
    rig.service.set_quota(&home, name("teams/a"), Some(1000), None).await.unwrap();
    rig.snapshot("s").await;
    mount.move_in_root("teams", "groups").await;
    let (before, _) = rig.restore("s", "").await;
    assert_eq!(limits(), [("/teams/a".into(), Some(1000))]);
    rig.restore(&before, "").await;
    assert_eq!(limits(), [("/groups/a".into(), Some(1000))]);

    mount.rmdir(mount.at("groups").await.unwrap(), name("a")).await.unwrap();
    mount.mkdir(mount.mkdir(ROOT, "teams").await, "a").await;
    rig.service.delete_snapshot(&home, before.as_bytes()).await.unwrap();
    rig.restore("s", "teams").await;
    assert_eq!((limits(), rig.service.check().unwrap()), (vec![("/teams/a".into(), Some(1000))], vec![]));
}
