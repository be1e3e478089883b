//! Usage and quotas, command by command. `check` recounts after each one.

mod live_only;
mod owners;
mod random;

use crate::check;
use crate::state::keys;
use crate::tests::world::{OWNER, World, name};
use crate::tracking::quota::{self, Work};
use crate::tracking::usage::census;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::{BucketId, InodeId, UploadId};

impl World {
    fn try_limit(&mut self, path: &str, bytes: u64, files: u64) -> Reply {
        self.serve(Command::Quota(QuotaChange::Set { bucket: self.tree.id, path: name(path), bytes: Some(bytes), files: Some(files) }))
    }

    fn limit(&mut self, path: &str, bytes: u64, files: u64) {
        assert_eq!(self.try_limit(path, bytes, files), Reply::Done);
    }

    /// The bytes and files of a bucket.
    fn used(&self, bucket: BucketId) -> (u64, u64) {
        let used = quota::account(&self.kv, bucket, ProjectId::NONE).unwrap().unwrap().usage.used;
        (used.bytes, used.files)
    }

    fn used_below(&self, dir: InodeId) -> Option<(u64, u64)> {
        let view = quota::view(&self.kv, self.tree.id, &QuotaTarget::Inode(dir)).unwrap();
        view.directory.map(|(_, usage)| (usage.used.bytes, usage.used.files))
    }

    /// Whether there was anything to do.
    fn count_once(&mut self) -> bool {
        let change = match quota::work(&self.kv).unwrap() {
            Some(Work::BeginCensus) => QuotaChange::BeginCensus,
            Some(Work::Count) => QuotaChange::Count,
            Some(Work::MarkCounted(bucket, project)) => QuotaChange::Counted { bucket, project },
            Some(Work::CountOwners(bucket)) => QuotaChange::CountOwners { bucket, rows_max: 2 },
            None => return false,
        };
        assert!(!matches!(self.serve(Command::Quota(change)), Reply::Error(_)));
        true
    }

    /// Returns the number of commands.
    fn count_all(&mut self) -> usize {
        (0..).find(|_| !self.count_once()).unwrap()
    }

    fn begin_counted_upload(&mut self, bucket: BucketId, key: &str) -> UploadId {
        let Reply::Upload(id) = self.run(Command::CreateUpload { bucket, key: name(key), info: Default::default() }) else { panic!() };
        id
    }

    fn many_files(&mut self, dir: InodeId, count: usize) {
        let checked = std::mem::replace(&mut self.checked, false);
        for n in 0..count {
            let file = self.file(dir, &format!("many{n}"));
            self.truncate(file, 1);
        }
        self.checked = checked;
    }
}

fn empty_part(bucket: BucketId, upload: UploadId, number: u16, size: u64) -> Command {
    Command::PutPart { bucket, upload, number, size, etag: "e".into(), checksums: vec![], extents: vec![], stripes: vec![], inline: vec![] }
}

fn completion(bucket: BucketId, upload: UploadId, ino: InodeId) -> Command {
    let (parts, info, condition) = (vec![(1, "e".into())], Default::default(), Default::default());
    Command::CompleteUpload { bucket, upload, ino, parts, info, owner: OWNER, part_bytes_min: 0, condition }
}

fn moving(from_dir: InodeId, from: &str, to_dir: InodeId, to: &str) -> Command {
    Command::Rename { from_dir, from: name(from), to_dir, to: name(to), mode: RenameMode::Replace }
}

fn extension(ino: InodeId, len: u64) -> Command {
    Command::ChangeRange(ChangeRange { ino, offset: 0, len, content: RangeContent::Unchanged, keep_size: false, mtime: 0 })
}

#[test]
fn usage_counts_sizes_inodes_unlinked_files_and_parts_but_no_snapshots() {
    let mut w = World::new();
    let (root, bucket) = (w.tree.root, w.tree.id);
    assert_eq!(w.used(bucket), (0, 0));
    let (file, _) = (w.file(root, "f"), w.make(root, "l", Kind::Symlink));
    w.write(file, 1000, 24);
    w.attr_of(Command::Link { dir: root, name: name("g"), ino: file });
    w.put_ok(bucket, "d/e", 6);
    assert_eq!(w.used(bucket), (1030, 4));
    w.snapshot("s");
    w.remove("f");
    w.remove("g");
    assert_eq!(w.used(bucket), (1030, 4), "it may be open");
    w.reap_all(16);
    assert_eq!(w.used(bucket), (6, 3));

    let (upload, aborted) = (w.begin_counted_upload(bucket, "u"), w.begin_counted_upload(bucket, "v"));
    for (id, number, size) in [(upload, 1, 50), (upload, 1, 100), (upload, 2, 200), (aborted, 1, 400)] {
        w.run(empty_part(bucket, id, number, size));
    }
    assert_eq!(w.used(bucket), (706, 3));
    let ino = w.ino();
    w.run(completion(bucket, upload, ino));
    w.run(Command::AbortUpload { bucket, upload: aborted });
    assert_eq!(w.used(bucket), (106, 4));
}

#[test]
fn a_quota_refuses_growth_but_nothing_acknowledged_and_no_deletion() {
    let mut w = World::new();
    let (root, bucket) = (w.tree.root, w.tree.id);
    w.limit("", 100, 2);
    let file = w.file(root, "f");
    w.put_ok(bucket, "o", 100);
    let (create, put, upload) = (w.create(root, "g", Kind::Dir), w.put(bucket, "o", 101), w.begin_counted_upload(bucket, "u"));
    for command in [create, Command::PutObject(put), extension(file, 1), empty_part(bucket, upload, 1, 1)] {
        w.fails(command, MetaError::QuotaExceeded);
    }
    w.put_ok(bucket, "o", 100);
    w.write(file, 0, 500);
    let ino = w.ino();
    let change =
        Change::Create { dir: root, name: name("queued"), ino, kind: Kind::File, mode: 0, owner: OWNER, rdev: 0, target: name("") };
    assert_eq!(w.run(Command::Batch(vec![Step { at: 0, change }])), Reply::Batch(vec![Outcome::Done]));
    w.reap_all(16);
    assert_eq!(w.used(bucket), (600, 3));
    w.truncate(file, 400);
    w.remove("f");
    assert!(w.delete(bucket, "o").is_some());
    w.reap_all(16);
    w.put_ok(bucket, "p", 100);
}

#[test]
fn old_versions_count_until_they_are_removed() {
    let mut w = World::new();
    let bucket = w.bucket("flat", Shape::Flat).id;
    w.run(Command::Protect { bucket, change: ProtectionChange::EnableVersioning });
    w.serve(Command::Quota(QuotaChange::Set { bucket, path: name(""), bytes: Some(20), files: None }));
    let put = |w: &mut World| {
        let put = w.put(bucket, "k", 10);
        w.run(Command::PutObject(put))
    };
    let (Reply::PutVersion { version, .. }, _) = (put(&mut w), put(&mut w)) else { panic!() };
    assert_eq!(put(&mut w), Reply::Error(MetaError::QuotaExceeded));
    assert!(matches!(w.run(Command::DeleteObject { bucket, key: name("k"), condition: Condition::default() }), Reply::MarkerAdded(_)));
    let change = VersionChange::Delete { condition: Condition::default(), governance: Governance::Respect };
    w.run(Command::ChangeVersion { bucket, key: name("k"), version, change });
    w.reap_all(16);
    assert_eq!(w.used(bucket), (10, 1));
}

#[test]
fn a_directory_quota_covers_its_tree_and_keeps_names_from_crossing_its_border() {
    let mut w = World::new();
    let (root, bucket) = (w.tree.root, w.tree.id);
    let (teams, outside) = (w.dir(root, "teams"), w.file(root, "outside"));
    let ml = w.dir(teams, "ml");
    let inside = w.put_ok(bucket, "teams/ml/a/b", 10).0.ino;
    w.limit("teams/ml", 30, 0);
    assert_eq!((w.used_below(ml), w.used_below(teams), w.count_all()), (Some((10, 2)), None, 0));
    w.put_ok(bucket, "teams/ml/c/d", 20);
    let (put, upload) = (w.put(bucket, "teams/ml/e/f", 1), w.begin_counted_upload(bucket, "teams/ml/u"));
    w.fails(Command::PutObject(put), MetaError::QuotaExceeded);
    w.fails(empty_part(bucket, upload, 1, 1), MetaError::QuotaExceeded);
    w.put_ok(bucket, "teams/other", 1000);

    let links = [(ml, outside), (root, inside)].map(|(dir, ino)| Command::Link { dir, name: name("x"), ino });
    for command in links.into_iter().chain([moving(root, "outside", ml, "x"), moving(ml, "a", root, "x")]) {
        w.fails(command, MetaError::CrossesQuota);
    }
    for path in ["teams", "teams/ml/a"] {
        assert_eq!(
            w.try_limit(path, 1, 1),
            Reply::Error(MetaError::Invalid("directory quotas cannot be nested, and /teams/ml has one".into()))
        );
    }
    assert_eq!(["gone", "outside"].map(|path| w.try_limit(path, 1, 1)), [MetaError::NotFound, MetaError::NotDir].map(Reply::Error));

    assert!(matches!(w.run(moving(teams, "ml", root, "moved")), Reply::Renamed { .. }));
    let project = quota::project_at(&w.kv, bucket, b"moved").unwrap().unwrap().unwrap();
    assert_eq!(quota::Paths::default().of(&w.kv, bucket, project, ml).unwrap(), "/moved");
    w.limit("moved", 0, 0);
    assert!(matches!(w.run(moving(ml, "a", root, "x")), Reply::Renamed { .. }));
    w.limit("moved", 0, 9);
    assert_eq!(w.used_below(ml), Some((20, 2)));
}

#[test]
fn a_quota_ends_with_its_directory() {
    let mut w = World::new();
    let root = w.tree.root;
    w.dir(root, "d");
    w.limit("d", 1, 1);
    w.run(Command::Rmdir { dir: root, name: name("d") });
    assert!(!quota::is_limited(&w.kv, w.tree.id).unwrap());
    w.reap_all(16);
    w.run(Command::DeleteBucket { name: name("home") });
    assert_eq!(w.kv.0.range(vec![keys::ACCOUNT]..=vec![keys::CENSUS]).count(), 0);
}

#[test]
fn a_large_tree_is_counted_in_steps_while_its_names_move() {
    let mut w = World::new();
    let root = w.tree.root;
    let top = w.dir(root, "top");
    w.many_files(top, 1100);
    let late = w.dir(top, "late");
    w.many_files(late, 3);
    w.limit("top", 0, 1 << 20);
    assert_eq!([top, late, root].map(|dir| w.used_below(dir)), [Some((512, 512)), Some((512, 512)), None]);
    // The first takes a cookie that the count has passed. The others leave a directory that it has not reached.
    assert!(matches!(w.run(moving(top, "many1099", top, "many0")), Reply::Renamed { .. }));
    assert!(matches!(w.run(moving(late, "many0", top, "up")), Reply::Renamed { .. }));
    w.fails(moving(late, "many1", root, "out"), MetaError::CrossesQuota);
    assert_eq!(w.count_all(), 3);
    w.reap_all(16);
    assert_eq!(w.used_below(top), Some((1102, 1103)));
}

#[test]
fn data_from_level_2_is_counted_in_steps_while_it_changes() {
    let mut w = World::at_level(FormatLevel::V2);
    let (root, bucket) = (w.tree.root, w.tree.id);
    let first = w.file(root, "first");
    w.many_files(root, census::STEP_ROWS);
    let (last, upload) = (w.file(root, "last"), w.begin_counted_upload(bucket, "u"));
    w.run(empty_part(bucket, upload, 1, 100));
    assert_eq!((w.try_limit("", 1, 1), w.count_once()), (Reply::Error(MetaError::NeedsUpgrade), false));
    assert_eq!(w.kv.0.range(vec![keys::ACCOUNT]..=vec![keys::CENSUS]).count(), 0, "release 1b00535 can read the state");

    w.serve(Command::RaiseFormatLevel { level: 3 });
    assert!(w.count_once() && w.count_once());
    assert!(matches!(w.try_limit("", 1, 1), Reply::Error(MetaError::Retry(_))));
    w.truncate(first, 10_000);
    w.truncate(last, 20_000);
    w.run(empty_part(bucket, upload, 2, 200));
    let new = w.bucket("new", Shape::Flat).id;
    w.put_ok(new, "k", 7);
    assert_eq!(w.count_all(), 2);
    assert_eq!((w.used(bucket), w.used(new)), ((30_300 + 2048, 2050), (7, 1)));
}

#[test]
fn the_check_reports_a_wrong_counter() {
    let mut w = World::new();
    let key = keys::account(w.tree.id, ProjectId::NONE);
    let stale = w.kv.0[&key].clone();
    w.file(w.tree.root, "f");
    w.kv.0.insert(key, stale);
    assert!(matches!(&check(&w.kv)[..], [complaint] if complaint.contains("a recount gives")));
}

#[test]
fn a_file_leaves_a_quota_with_its_last_name_there() {
    let mut w = World::new();
    let root = w.tree.root;
    let [store, d, e] = ["store", "d", "e"].map(|n| w.dir(root, n));
    let file = w.file(store, "f");
    w.truncate(file, 100);
    for (dir, n) in [(d, "f"), (d, "g"), (e, "f")] {
        w.attr_of(Command::Link { dir, name: name(n), ino: file });
    }
    w.limit("d", 1000, 0);
    w.limit("e", 1000, 0);
    let used_after_unlink = |w: &mut World, dir, n| {
        w.run(Command::Unlink { dir, name: name(n) });
        [d, e].map(|dir| w.used_below(dir).unwrap().0)
    };
    assert_eq!(used_after_unlink(&mut w, d, "f"), [100, 0]);
    assert_eq!(used_after_unlink(&mut w, d, "g"), [0, 100]);
    assert_eq!(used_after_unlink(&mut w, e, "f"), [0, 0]);
    assert!(matches!(w.run(extension(file, 5000)), Reply::RangeChanged { .. }));
    assert_eq!(w.kv.0.range(vec![keys::QUOTA_LINKS]..vec![keys::QUOTA_SWEEP]).count(), 0);
}

#[test]
fn a_file_passes_to_its_other_quota_when_its_own_is_removed() {
    let mut w = World::new();
    let [d, e] = ["d", "e"].map(|n| w.dir(w.tree.root, n));
    let file = w.file(d, "f");
    w.attr_of(Command::Link { dir: e, name: name("f"), ino: file });
    for (path, files) in [("d", 9), ("e", 9), ("d", 0)] {
        w.limit(path, 0, files);
    }
    assert_eq!((w.count_all(), w.used_below(e)), (1, Some((0, 1))));
}

#[test]
fn the_check_reports_a_file_that_level_3_left_in_a_quota() {
    let mut w = World::at_level(FormatLevel::V3);
    let (d, file) = (w.dir(w.tree.root, "d"), w.file(w.tree.root, "f"));
    w.attr_of(Command::Link { dir: d, name: name("f"), ino: file });
    w.limit("d", 0, 9);
    w.checked = false;
    w.run(Command::Unlink { dir: d, name: name("f") });
    assert!(matches!(&check(&w.kv)[..], [complaint] if complaint.contains("the quota on /d") && complaint.contains("has no name")));
    let structure = check::check_with(&w.kv, check::Rules::Structure, &super::damage::MemScratch::default());
    assert_eq!(structure.unwrap(), [""; 0], "a backup of this state can be restored");
    w.checked = true;
    w.limit("d", 0, 0);
    w.limit("d", 0, 9);
    assert_eq!(w.used_below(d), Some((0, 0)));
}

#[test]
fn names_of_one_file_are_counted_once_while_the_walk_runs() {
    let mut w = World::new();
    let (top, file) = (w.dir(w.tree.root, "top"), w.file(w.tree.root, "f"));
    let link = |w: &mut World, n| _ = w.attr_of(Command::Link { dir: top, name: name(n), ino: file });
    link(&mut w, "early");
    w.many_files(top, 600);
    ["late", "removed", "replaced"].into_iter().for_each(|n| link(&mut w, n));
    w.limit("top", 0, 1 << 20);
    link(&mut w, "new");
    w.run(Command::Unlink { dir: top, name: name("removed") });
    w.run(moving(top, "early", top, "many599"));
    w.run(moving(top, "many598", top, "replaced"));
    w.count_all();
    w.reap_all(16);
    for (n, files) in [("late", 600), ("new", 600), ("many599", 599)] {
        w.run(Command::Unlink { dir: top, name: name(n) });
        assert_eq!(w.used_below(top).unwrap().1, files, "{n}");
    }
}

#[test]
fn a_file_gets_further_names_wherever_it_has_one() {
    for level in [FormatLevel::V4, FormatLevel::V5] {
        let mut w = World::at_level(level);
        let root = w.tree.root;
        let [a, b, c] = ["a", "b", "c"].map(|n| w.dir(root, n));
        let file = w.file(a, "f");
        let link = |dir, n| Command::Link { dir, name: name(n), ino: file };
        w.attr_of(link(b, "f"));
        w.attr_of(link(root, "f"));
        ["a", "b", "c"].into_iter().for_each(|path| w.limit(path, 100, 0));
        w.fails(link(c, "g"), MetaError::CrossesQuota);
        if level == FormatLevel::V4 {
            w.fails(link(b, "g"), MetaError::CrossesQuota);
            continue;
        }
        assert_eq!([a, b, root].map(|dir| w.attr_of(link(dir, "g")).nlink), [4, 5, 6]);
        w.remove("f");
        w.remove("g");
        w.fails(link(root, "h"), MetaError::CrossesQuota);
    }
}
