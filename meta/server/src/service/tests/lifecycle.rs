//! Lifecycle rules in a tree: wrong clocks, renamed directories and the roots of mounts.

use super::rig::*;
use crate::Service;
use holdfast_meta_client::Use;
use holdfast_meta_core::read;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// Only the wall clock moves.
struct Wall(AtomicI64);

impl Clock for Wall {
    fn wall_ns(&self) -> u64 {
        self.0.load(Ordering::SeqCst) as u64
    }
    fn boot_ns(&self) -> u64 {
        0
    }
}

/// A tree whose files under `trash/` expire after 30 days.
struct Scene {
    service: Arc<Service>,
    wall: Arc<Wall>,
    mount: Client,
    gateway: Client,
    bucket: Bucket,
    trash: InodeId,
}

impl Scene {
    async fn new() -> Self {
        Self::at(FormatLevel::NEWEST).await
    }

    async fn at(level: FormatLevel) -> Self {
        let wall = Arc::new(Wall(AtomicI64::new(20_000 * DAY_NS + DAY_NS / 2)));
        let service = Service::in_memory_with(crate::Config { level: CurrentLevel::new(level), ..config() }, wall.clone());
        let mount = Client::mount(&service, "mount").await;
        let gateway = Client::gateway(&service).await;
        let trash = mount.create(home(&mount).await, "trash", Kind::Dir).await.unwrap().ino;
        let bucket = gateway.meta.bucket(n("home")).await.unwrap();
        let filter = Filter { prefix: n("trash/"), ..Filter::default() };
        let rules = vec![Rule { filter, current: Some(CurrentExpiry::Days(30)), ..Rule::default() }];
        let change = ProtectionChange::Lifecycle(Some(Lifecycle { rules, document: n("<xml/>") }));
        gateway.meta.submit(Command::Protect { bucket: bucket.id, change }).await.unwrap();
        Self { service, wall, mount, gateway, bucket, trash }
    }

    fn now(&self) -> TimeNs {
        self.wall.0.load(Ordering::SeqCst)
    }

    fn shift_clock(&self, days: i64) {
        self.wall.0.fetch_add(days * DAY_NS, Ordering::SeqCst);
    }

    /// Lets days pass, runs the rules, and returns how many files they delete.
    async fn expired_after(&self, days: i64) -> u32 {
        self.shift_clock(days);
        self.service.core.propose_own(Command::ReportClock { elapsed_ns: (days * DAY_NS) as u64 }).await.unwrap();
        let mut expired = 0;
        while let Some(step) = self.next_step() {
            let Ok(Reply::Expired { count }) = self.gateway.meta.submit(Command::Expire(Box::new(step))).await else { panic!() };
            expired += count;
        }
        expired
    }

    fn next_step(&self) -> Option<Expire> {
        let (bucket, pass) = self.service.core.view(|kv| read::due_passes(kv, self.now(), DAY_NS).map(Ok)).unwrap().pop()?;
        self.service.core.view(|kv| read::plan_expiry(kv, bucket, &pass, self.now(), DAY_NS)).unwrap()
    }

    /// The files outlast 30 more days, and all go at the following midnight.
    async fn assert_full_period(&self, files: u32) {
        assert_eq!([self.expired_after(1).await, self.expired_after(29).await, self.expired_after(1).await], [0, 0, files]);
    }

    async fn put(&self, key: &'static str) {
        let Command::PutObject(mut put) = self.gateway.put(self.bucket.id, key).await else { unreachable!() };
        put.info.etag = Some("md5".into());
        self.gateway.meta.submit(Command::PutObject(put)).await.unwrap();
    }

    async fn delete(&self, key: &'static str) {
        let command = Command::DeleteObject { bucket: self.bucket.id, key: n(key), condition: Condition::default() };
        self.gateway.meta.submit(command).await.unwrap();
    }

    async fn queue(&self, at: TimeNs, change: Change) {
        self.mount.meta.acquire(change.subject(), Use::Write).await.unwrap();
        let Ok(Reply::Batch(outcomes)) = self.mount.meta.submit(Command::Batch(vec![Step { at, change }])).await else { panic!() };
        assert!(!matches!(outcomes[0], Outcome::Failed(_)), "{outcomes:?}");
    }

    async fn queue_create(&self, at: TimeNs, name: &'static str) -> InodeId {
        let ino = self.mount.ids.inode().await.unwrap();
        let target = Name::new();
        self.queue(
            at,
            Change::Create { dir: self.trash, name: n(name), ino, kind: Kind::File, mode: 0o644, owner: OWNER, rdev: 0, target },
        )
        .await;
        ino
    }

    async fn rename(&self, (from_dir, from): (InodeId, &'static str), (to_dir, to): (InodeId, &'static str), mode: RenameMode) {
        self.mount.meta.submit(Command::Rename { from_dir, from: n(from), to_dir, to: n(to), mode }).await.unwrap();
    }

    fn find(&self, dir: InodeId, name: &'static str) -> Option<Attr> {
        let entries = self.service.core.view(|kv| read::readdir(kv, dir, 0, 100)).unwrap();
        entries.into_iter().find(|(entry, _)| entry.name == name).map(|(_, attr)| attr)
    }
}

#[tokio::test]
async fn a_mount_whose_clock_is_behind_shortens_no_period() {
    let s = Scene::new().await;
    let behind = s.now() - 40 * DAY_NS;
    let write = |ino| {
        let (extents, stripes, inline) = Default::default();
        Publish { ino, number: 1, extents, stripes, inline, size: 1, mtime: behind, ctime: behind, clear_suid: false }
    };
    let touch = AttrChange { mtime: Some(0), ctime: Some(behind), ..AttrChange::default() };
    s.queue_create(behind, "empty").await;
    s.queue(behind, Change::Publish(write(s.queue_create(behind, "queued").await))).await;
    s.queue(behind, Change::SetAttr { ino: s.queue_create(behind, "queued touch").await, change: touch }).await;
    s.queue(behind, Change::Link { dir: s.trash, name: n("link"), ino: s.queue_create(behind, "linked").await }).await;
    s.mount.meta.submit(Command::Publish(write(s.mount.file(s.trash, "synced").await))).await.unwrap();
    s.mount.meta.submit(Command::Write(WriteMode::Append, write(s.mount.file(s.trash, "appended").await))).await.unwrap();
    s.mount.meta.submit(Command::SetAttr { ino: s.mount.file(s.trash, "touched").await, change: touch }).await.unwrap();
    assert_eq!(s.find(s.trash, "synced").unwrap().mtime, behind);
    // Removing one name of the linked file changes its ctime, so the other name stays.
    s.assert_full_period(7).await;
}

#[tokio::test]
async fn a_range_that_a_late_clock_changes_starts_a_full_period() {
    let s = Scene::new().await;
    let ino = s.mount.file(s.trash, "copied into").await;
    s.shift_clock(20);
    let change = ChangeRange { ino, offset: 0, len: 1, content: RangeContent::Hole, keep_size: false, mtime: s.now() - 40 * DAY_NS };
    s.mount.meta.submit(Command::ChangeRange(change)).await.unwrap();
    s.assert_full_period(1).await;
}

#[tokio::test]
async fn a_mount_keeps_its_times_while_they_change_no_expiry() {
    let s = Scene::new().await;
    let earlier_today = s.now() - DAY_NS / 4;
    s.queue_create(earlier_today, "skewed").await;
    s.wall.0.store(20_001 * DAY_NS + 1000, Ordering::SeqCst);
    let before_midnight = s.now() - 2000;
    s.queue_create(before_midnight, "queued").await;
    assert_eq!(["skewed", "queued"].map(|name| s.find(s.trash, name).unwrap().ctime), [earlier_today, before_midnight]);
}

#[tokio::test]
async fn files_written_while_the_leaders_clock_is_behind_get_the_full_period() {
    let s = Scene::new().await;
    s.expired_after(50).await;
    s.shift_clock(-40);
    s.mount.file(s.trash, "written").await;
    s.shift_clock(40);
    s.assert_full_period(1).await;
}

#[tokio::test]
async fn the_files_of_a_renamed_directory_get_the_full_period() {
    let s = Scene::new().await;
    let root = s.bucket.root;
    for key in ["project/a", "project/deep/b", "swapped/c"] {
        s.put(key).await;
    }
    s.mount.create(s.trash, "empty", Kind::Dir).await.unwrap();
    assert_eq!(s.expired_after(100).await, 0);
    s.rename((root, "project"), (s.trash, "project"), RenameMode::Replace).await;
    s.rename((s.trash, "empty"), (root, "swapped"), RenameMode::Exchange).await;
    // A change of its entries overwrites the times that the rename has left in the directory.
    s.mount.file(s.find(s.trash, "project").unwrap().ino, "new").await;
    let object = s.gateway.meta.version(s.bucket.id, n("trash/project/deep/b"), None).await.unwrap();
    assert_eq!(object.expiry.unwrap().at, 20_131 * DAY_NS);
    s.assert_full_period(4).await;
    assert_eq!(s.service.check().unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn a_queued_move_of_a_directory_starts_the_period() {
    let s = Scene::new().await;
    s.put("project/a").await;
    s.expired_after(100).await;
    s.mount.meta.acquire(s.trash, Use::Write).await.unwrap();
    let change = Change::Move { from_dir: s.bucket.root, from: n("project"), to_dir: s.trash, to: n("project"), replacement: None };
    s.queue(s.now(), change).await;
    s.assert_full_period(1).await;
}

#[tokio::test]
async fn a_queued_rename_of_a_directory_starts_the_period_and_later_entries_do_not() {
    let s = Scene::new().await;
    let root = s.bucket.root;
    s.put("project/a").await;
    s.expired_after(100).await;
    s.mount.meta.submit(Command::Rmdir { dir: root, name: n("trash") }).await.unwrap();
    s.queue(s.now(), Change::Rename { dir: root, from: n("project"), to: n("trash") }).await;
    assert_eq!(s.expired_after(30).await, 0);
    s.put("trash/later").await;
    assert_eq!(s.expired_after(1).await, 1);
}

#[tokio::test]
async fn a_directory_costs_one_more_command_only_at_its_first_rename_of_a_day() {
    let s = Scene::new().await;
    let root = s.bucket.root;
    s.put("a/file").await;
    let marks = || {
        let rename = Command::Rename { from_dir: root, from: n("a"), to_dir: root, to: n("b"), mode: RenameMode::Replace };
        s.service.core.view(|kv| read::arrivals(kv, &rename, &[], s.now(), DAY_NS)).unwrap().len()
    };
    let when_new = marks();
    s.expired_after(1).await;
    let next_day = marks();
    s.rename((root, "a"), (root, "b"), RenameMode::Replace).await;
    s.rename((root, "b"), (root, "a"), RenameMode::Replace).await;
    assert_eq!([when_new, next_day, marks()], [0, 1, 0]);
}

#[tokio::test]
async fn an_open_directory_outlasts_its_last_key() {
    let s = Scene::new().await;
    for key in ["trash/expired/deep/a", "trash/deleted/a", "trash/marker/", "trash/unused/a"] {
        s.put(key).await;
    }
    for name in ["expired", "deleted", "marker"] {
        s.mount.meta.opened(s.find(s.trash, name).unwrap().ino).await.unwrap();
    }
    for key in ["trash/deleted/a", "trash/marker/"] {
        s.gateway.meta.submit(Command::DeleteObject { bucket: s.bucket.id, key: n(key), condition: Condition::default() }).await.unwrap();
    }
    assert_eq!(s.expired_after(31).await, 2);
    let sizes = ["expired", "deleted", "marker", "unused"].map(|name| s.find(s.trash, name).map(|dir| dir.size));
    assert_eq!(sizes, [Some(0), Some(0), Some(0), None]);
}

#[tokio::test]
async fn a_directory_in_which_a_mount_has_changed_a_file_outlasts_its_last_key_while_the_bucket_is_mounted() {
    const FIRST_KEYS: [&str; 7] =
        ["trash/created/a", "trash/queued/a", "trash/moved/a", "trash/written/a", "trash/expired/a", "trash/unused/a", "trash/later/a"];
    let s = Scene::new().await;
    s.mount.meta.opened(s.bucket.root).await.unwrap();
    for key in FIRST_KEYS {
        s.put(key).await;
    }
    let names = ["created", "queued", "moved", "written", "expired", "unused", "later"];
    let [created, queued, moved, written, expired, _, later] = names.map(|name| s.find(s.trash, name).unwrap().ino);

    for dir in [created, expired, later] {
        s.mount.file(dir, "own").await;
        s.mount.unlink(dir, "own").await.unwrap();
    }
    s.put("linked").await;
    let ino = s.find(s.bucket.root, "linked").unwrap().ino;
    s.mount.meta.acquire(ino, Use::Write).await.unwrap();
    s.queue(s.now(), Change::Link { dir: queued, name: n("own"), ino }).await;
    s.put("outside").await;
    s.rename((s.bucket.root, "outside"), (moved, "a"), RenameMode::Replace).await;
    s.mount.write(s.find(written, "a").unwrap().ino, 10).await;

    for key in ["trash/queued/own", "trash/created/a", "trash/queued/a", "trash/moved/a", "trash/written/a", "trash/unused/a"] {
        s.delete(key).await;
    }
    s.mount.meta.closed(s.bucket.root);
    s.delete("trash/later/a").await;
    s.mount.meta.opened(s.bucket.root).await.unwrap();
    assert_eq!(s.expired_after(31).await, 1);
    assert_eq!(names.map(|name| s.find(s.trash, name).map(|dir| dir.size)), [Some(0), Some(0), Some(0), Some(0), Some(0), None, None]);
    assert_eq!(s.service.check().unwrap(), Vec::<String>::new());
}

#[tokio::test]
async fn the_directories_that_s3_has_left_do_not_block_the_deletion_of_their_bucket() {
    // Release 0.6.0 also left a directory that had returned with a version.
    let s = Scene::at(FormatLevel::V7).await;
    let Bucket { id: bucket, root, .. } = s.bucket;
    let submit = async |command| s.gateway.meta.submit(command).await;
    let delete_bucket = async || submit(Command::DeleteBucket { name: n("home") }).await;
    let delete_versions = async |key| {
        let query = VersionQuery { prefix: n(key), items_max: 10, ..VersionQuery::default() };
        for item in s.gateway.meta.list_versions(bucket, query).await.unwrap().items {
            let VersionItem::Version { key, id, .. } = item else { panic!() };
            let change = VersionChange::Delete { condition: Condition::default(), governance: Governance::Respect };
            submit(Command::ChangeVersion { bucket, key, version: Some(id), change }).await.unwrap();
        }
    };
    submit(Command::Protect { bucket, change: ProtectionChange::EnableVersioning }).await.unwrap();

    // One directory is kept for a mount, and `trash` returns with a version.
    s.mount.meta.opened(root).await.unwrap();
    for key in ["used/deep/a", "used/deep/b", "trash/a", "hidden"] {
        s.put(key).await;
    }
    s.mount.unlink(s.find(s.find(root, "used").unwrap().ino, "deep").unwrap().ino, "a").await.unwrap();
    s.mount.unlink(s.trash, "a").await.unwrap();
    s.mount.meta.submit(Command::Rmdir { dir: root, name: n("trash") }).await.unwrap();
    s.delete("hidden").await;
    delete_versions("used/").await;
    delete_versions("trash/").await;
    s.mount.meta.closed(root);
    s.service.raise_format_level(FormatLevel::NEWEST).await.unwrap();

    // A deletion that fails removes nothing.
    let remaining = || ["used", "trash"].map(|name| s.find(root, name).is_some());
    assert_eq!((delete_bucket().await, remaining()), (Err(MetaError::BucketNotEmpty), [true, true]));
    delete_versions("hidden").await;
    s.mount.create(root, "own", Kind::Dir).await.unwrap();
    assert_eq!((delete_bucket().await, remaining()), (Err(MetaError::BucketNotEmpty), [true, true]));
    s.mount.meta.submit(Command::Rmdir { dir: root, name: n("own") }).await.unwrap();
    assert_eq!(delete_bucket().await, Ok(Reply::Done));
    assert_eq!(s.service.check().unwrap(), Vec::<String>::new());
}
