//! Clones, recursive deletions and renames, command by command.

use super::lock::retained;
use super::world::{OWNER, World, name};
use crate::commands::bucket::deletion::LockSearch;
use crate::commands::bucket::{job, shared};
use crate::state::keys;
use crate::tracking::snapshot;
use crate::{access_key, check, read};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::access::{AccessKey, Permissions, StoredKey};
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::{BucketId, Code};

fn clone_now(source: BucketId, n: &str, allow_keys: bool) -> Command {
    Command::Bucket(BucketChange::Clone { source, from: CloneFrom::Now { snapshot: name(&format!("for-{n}")) }, name: name(n), allow_keys })
}

fn deletion(bucket: BucketId, locks_checked_at: u64) -> Command {
    Command::Bucket(BucketChange::Delete { bucket, locks_checked_at, keep_keys: false })
}

fn rename(bucket: BucketId, n: &str, allow_keys: bool) -> Command {
    Command::Bucket(BucketChange::Rename { bucket, name: name(n), policy: None, allow_keys })
}

fn is_refused(reply: Reply, because: &str) -> bool {
    matches!(reply, Reply::Error(MetaError::Invalid(why)) if why.contains(because))
}

impl World {
    /// Without a snapshot, of the present state.
    pub fn begin_clone(&mut self, source: BucketId, snapshot: Option<Name>, n: &str) -> Bucket {
        let of_snapshot = |snapshot| BucketChange::Clone { source, from: CloneFrom::Snapshot(snapshot), name: name(n), allow_keys: false };
        match self.serve(snapshot.map_or_else(|| clone_now(source, n, false), |snapshot| Command::Bucket(of_snapshot(snapshot)))) {
            Reply::Bucket(bucket) => bucket,
            other => panic!("{other:?}"),
        }
    }

    fn job_step(&mut self, bucket: BucketId) -> Reply {
        self.serve(Command::Bucket(BucketChange::Step { bucket }))
    }

    /// Returns the number of steps.
    pub fn finish_job(&mut self, bucket: BucketId) -> usize {
        let is_last = |_: &usize| match self.job_step(bucket) {
            Reply::Reaped { done } => done,
            other => panic!("{other:?}"),
        };
        (1..).find(is_last).unwrap()
    }

    pub fn delete_recursively(&mut self, bucket: BucketId) {
        let checked_at = LockSearch::new(&self.kv, bucket).unwrap().checked_at;
        assert_eq!(self.serve(deletion(bucket, checked_at)), Reply::Done);
        self.finish_job(bucket);
        // One check for each file would take too long.
        let checked = std::mem::replace(&mut self.checked, false);
        self.reap_all(4096);
        self.checked = checked;
        self.purge(Command::Snapshot(SnapshotChange::Purge));
    }

    fn named(&self, n: &str) -> MetaResult<BucketId> {
        read::bucket(&self.kv, n.as_bytes()).unwrap().map(|bucket| bucket.id)
    }

    /// The rows that belong to buckets, files, stripes in use, uploads, versions, snapshots and quotas.
    fn content_rows(&self) -> Vec<Vec<u8>> {
        let families = [keys::BUCKET..keys::RETIRED, keys::UPLOAD..keys::TRUSTED_TIME, keys::SNAPSHOT..u8::MAX];
        self.kv.0.keys().filter(|key| families.iter().any(|range| range.contains(&key[0]))).cloned().collect()
    }

    fn add_key(&mut self, id: &str, buckets: &[&str]) {
        let permissions = Permissions { buckets: Some(buckets.iter().map(|bucket| bucket.to_string()).collect()), ..Default::default() };
        let key = AccessKey { id: id.into(), permissions, ..Default::default() };
        assert_eq!(self.serve(Command::CreateAccessKey(Box::new(StoredKey { key, ..Default::default() }))), Reply::Done);
    }

    fn buckets_of_key(&self, id: &str) -> Vec<String> {
        access_key(&self.kv, id).unwrap().unwrap().key.permissions.buckets.unwrap().into_iter().collect()
    }

    fn search_locks(&self, bucket: BucketId) -> MetaResult<u64> {
        let mut search = LockSearch::new(&self.kv, bucket).unwrap();
        while !search.is_done() {
            search.step(&self.kv, self.now).unwrap()?;
        }
        Ok(search.checked_at)
    }

    /// A tree that takes several steps: a deep path, a wide directory, a long file, and a hard link across them.
    fn fill_tree(&mut self) {
        self.checked = false;
        let root = self.tree.root;
        let (first, wide) = (self.file(root, "first"), self.dir(root, "wide"));
        self.write(first, 0, 100);
        for n in 0..600 {
            let file = self.file(wide, &format!("f{n}"));
            self.write(file, 0, 10);
        }
        let deepest = (0..300).fold(root, |dir, _| self.dir(dir, "d"));
        self.run(Command::Link { dir: deepest, name: name("again"), ino: first });
        let long = self.file(root, "long");
        self.scatter(long, 0, 700, 4096, CHUNK_BYTES);
        self.checked = true;
    }
}

#[test]
fn a_clone_appears_complete_copies_no_data_and_outlives_its_source() {
    let mut w = World::new();
    w.fill_tree();
    let (home, stored) = (w.tree.clone(), w.stats().bytes);
    let long = w.map(w.look(home.root, "long").unwrap().ino);
    let clone = w.begin_clone(home.id, None, "copy");
    assert_eq!(w.job_step(clone.id), Reply::Reaped { done: false });
    assert_eq!(w.named("copy"), Err(MetaError::NoSuchBucket));
    let create = Command::CreateBucket { name: name("copy"), shape: Shape::Flat, code: Code::new(1, 0), owner: OWNER, mode: 0 };
    w.fails_like(create, MetaError::BucketState(String::new()));
    let put = w.put(clone.id, "early", 0);
    w.fails(Command::PutObject(put), MetaError::NoSuchBucket);
    assert!(is_refused(w.serve(deletion(home.id, 0)), "being cloned"));
    assert!(is_refused(w.serve(Command::Snapshot(SnapshotChange::Delete { bucket: home.id, name: name("for-copy") })), "being cloned"));
    w.remove("long");
    assert!(w.finish_job(clone.id) > 4);
    assert_eq!((w.named("copy"), w.stats().bytes, snapshot::newest(&w.kv, home.id).unwrap()), (Ok(clone.id), stored, None));

    w.delete_recursively(home.id);
    assert_eq!((w.stats().bytes, w.map(w.look(clone.root, "long").unwrap().ino)), (stored, long));
    let deepest = (0..300).fold(clone.root, |dir, _| w.look(dir, "d").unwrap().ino);
    assert_eq!(w.look(deepest, "again"), w.look(clone.root, "first").filter(|first| first.nlink == 2));
    assert_eq!(w.names(w.look(clone.root, "wide").unwrap().ino), Vec::from_iter((0..600).map(|n| format!("f{n}"))));
    w.delete_recursively(clone.id);
    assert_eq!((w.stats().bytes, w.content_rows()), (0, vec![]));
}

#[test]
fn deleting_an_unfinished_clone_at_any_step_leaves_nothing() {
    let mut w = World::new();
    w.fill_tree();
    let rows = w.content_rows();
    for steps in 0..6 {
        w.checked = false;
        let clone = w.begin_clone(w.tree.id, None, "copy");
        (0..steps).for_each(|_| assert_eq!(w.job_step(clone.id), Reply::Reaped { done: false }));
        w.delete_recursively(clone.id);
        assert_eq!((w.content_rows() == rows, check(&w.kv)), (true, vec![]), "after {steps} steps");
    }
}

#[test]
fn an_emptied_clone_can_be_deleted_like_any_bucket() {
    let mut w = World::new();
    w.put_ok(w.tree.id, "k", 10);
    let (rows, clone) = (w.content_rows(), w.begin_clone(w.tree.id, None, "copy"));
    w.finish_job(clone.id);
    w.delete(clone.id, "k");
    assert_eq!(w.run(Command::DeleteBucket { name: name("copy") }), Reply::Done);
    w.finish_job(clone.id);
    w.purge(Command::Snapshot(SnapshotChange::Purge));
    w.reap_all(4096);
    assert_eq!(w.content_rows(), rows);
}

#[test]
fn a_clone_has_the_current_versions_and_no_access_rule_lock_or_quota() {
    let mut w = World::new();
    let source = w.locked(None);
    let root = read::bucket(&w.kv, b"locked").unwrap().unwrap().root;
    w.run(Command::SetXattr(SetXattr::new(root, XATTR_BUCKET_POLICY, Some(name("{}")))));
    w.serve(Command::Quota(QuotaChange::Set { bucket: source, path: name(""), bytes: Some(1000), files: None }));
    w.put_locked(source, "gone", retained(RetentionMode::Compliance, 9));
    w.add_marker(source, "gone");
    w.put_version(source, "a//b/");
    let mut public = w.put(source, "a//b/", 7);
    let info = public.info.clone();
    public.info.headers.push((ACL_HEADER.into(), "public-read".into()));
    w.commit_version(public);

    let clone = w.begin_clone(source, None, "copy");
    w.finish_job(clone.id);
    assert_eq!((w.names(clone.root), w.resolve(clone.id, "a//b/").unwrap().1), (vec!["a//b/".to_string()], info));
    assert_eq!(read::xattrs(&w.kv, clone.root).unwrap(), Ok(Xattrs::default()));
    w.put_ok(clone.id, "beyond the quota", 5000);
    assert!(w.delete(clone.id, "a//b/").is_some());
}

#[test]
fn a_deletion_frees_the_name_at_once_and_removes_everything() {
    let mut w = World::new();
    let (home, dir) = (w.tree.id, w.dir(w.tree.root, "limited"));
    let file = w.file(dir, "f");
    w.run(Command::Link { dir: w.tree.root, name: name("outside"), ino: file });
    w.serve(Command::Quota(QuotaChange::Set { bucket: home, path: name("limited"), bytes: Some(1 << 30), files: None }));
    w.write(file, 0, 10);
    w.snapshot("s");
    w.write(file, 0, 10);
    w.serve(Command::Snapshot(SnapshotChange::Schedule { bucket: home, every_ns: DAY_NS, keep_ns: Some(DAY_NS) }));
    w.delete_recursively(home);

    let flat = w.bucket("flat", Shape::Flat).id;
    w.put_ok(flat, "before versioning", 10);
    w.protect(flat, ProtectionChange::EnableVersioning);
    let rules = vec![Rule { current: Some(CurrentExpiry::Days(1)), ..Rule::default() }];
    w.protect(flat, ProtectionChange::Lifecycle(Some(Lifecycle { rules, document: name("<xml/>") })));
    w.checked = false;
    for n in 0..300 {
        w.put_version(flat, "many");
        w.add_marker(flat, &format!("marker {n}"));
        w.run(Command::CreateUpload { bucket: flat, key: name("upload"), info: ObjectInfo::default() });
    }
    w.checked = true;
    assert_eq!(w.serve(deletion(flat, 0)), Reply::Done);
    assert!(read::due_passes(&w.kv, w.now + 2 * DAY_NS, DAY_NS).unwrap().is_empty());
    let late = w.put(flat, "late", 0);
    w.fails(Command::PutObject(late), MetaError::NoSuchBucket);
    let successor = w.bucket("flat", Shape::Flat).id;
    w.put_ok(successor, "stays", 10);
    w.finish_job(flat);
    assert!(w.resolve(successor, "stays").is_ok());
    w.checked = false;
    w.delete_recursively(successor);
    assert_eq!((w.stats().bytes, w.content_rows(), check(&w.kv)), (0, vec![], vec![]));
}

#[test]
fn no_deletion_or_rename_gets_past_object_lock() {
    let held = ObjectLock { retention: None, legal_hold: Some(true) };
    for lock in [retained(RetentionMode::Compliance, 1), retained(RetentionMode::Governance, 1), held] {
        let mut w = World::new();
        let bucket = w.locked(None);
        w.checked = false;
        let (locked, _) = w.put_locked(bucket, "z", lock);
        for _ in 0..300 {
            w.put_version(bucket, "a");
            w.put_version(bucket, "z");
        }
        assert!(matches!(w.search_locks(bucket), Err(MetaError::Invalid(why)) if why.contains("\"z\"")), "{lock:?}");
        assert!(is_refused(w.serve(rename(bucket, "other", true)), "object lock"));
        // A caller that has not searched gets no further than the lock.
        assert_eq!(w.serve(deletion(bucket, LockSearch::new(&w.kv, bucket).unwrap().checked_at)), Reply::Done);
        let stopped = (0..20).map(|_| w.job_step(bucket)).last();
        assert!(matches!(stopped, Some(Reply::Error(MetaError::Locked(_)))), "{stopped:?}");
        let history = crate::tracking::versions::History::load(&w.kv, bucket, w.tree.root, &name("z")).unwrap();
        assert!(history.find(&w.kv, Some(locked)).unwrap().is_some());
        w.pass_time(2 * DAY_NS);
        assert_eq!((0..20).map(|_| w.job_step(bucket)).last() == Some(Reply::Reaped { done: true }), lock != held);
    }
}

#[test]
fn a_lock_that_is_set_after_the_search_refuses_the_deletion() {
    let mut w = World::new();
    let bucket = w.locked(None);
    let (version, _) = w.put_version(bucket, "k");
    let checked_at = w.search_locks(bucket).unwrap();
    w.change_version(bucket, "k", version, VersionChange::LegalHold(true));
    assert!(is_refused(w.serve(deletion(bucket, checked_at)), "was changed") && w.resolve(bucket, "k").is_ok());
    w.change_version(bucket, "k", version, VersionChange::LegalHold(false));
    assert_eq!(w.serve(deletion(bucket, w.search_locks(bucket).unwrap())), Reply::Done);
}

#[test]
fn no_key_gains_access_through_a_name() {
    let mut w = World::new();
    let home = w.tree.id;
    w.add_key("owner", &["home", "other"]);
    w.add_key("stale", &["new"]);
    assert!(is_refused(w.serve(rename(home, "new", false)), "stale") && is_refused(w.serve(clone_now(home, "new", false)), "stale"));
    assert_eq!((w.serve(rename(home, "other", false)), w.buckets_of_key("owner")), (Reply::Done, vec!["other".into()]));
    assert_eq!((w.serve(rename(home, "new", true)), w.buckets_of_key("owner")), (Reply::Done, vec!["new".into()]));
    assert_eq!((w.named("new"), w.named("home")), (Ok(home), Err(MetaError::NoSuchBucket)));
    w.delete_recursively(home);
    assert_eq!((w.buckets_of_key("owner"), w.buckets_of_key("stale")), (vec![], vec![]));

    let kept = w.bucket("kept", Shape::Tree).id;
    w.add_key("keeper", &["kept"]);
    w.serve(Command::Bucket(BucketChange::Delete { bucket: kept, locks_checked_at: 0, keep_keys: true }));
    assert_eq!(w.buckets_of_key("keeper"), ["kept"]);
}

#[test]
fn a_rename_replaces_the_policy_that_its_caller_has_seen() {
    let mut w = World::new();
    let (bucket, root) = (w.tree.id, w.tree.root);
    w.bucket("taken", Shape::Flat);
    assert_eq!(w.serve(rename(bucket, "taken", false)), Reply::Error(MetaError::BucketExists));
    assert!(is_refused(w.serve(rename(bucket, ".hidden", false)), "dot"));
    w.run(Command::SetXattr(SetXattr::new(root, XATTR_BUCKET_POLICY, Some(name("for home")))));
    assert!(is_refused(w.serve(rename(bucket, "new", false)), "policy"));
    let policy = Some(PolicyChange { old: name("for home"), new: name("for new") });
    assert_eq!(w.serve(Command::Bucket(BucketChange::Rename { bucket, name: name("new"), policy, allow_keys: false })), Reply::Done);
    assert_eq!(read::xattrs(&w.kv, root).unwrap().unwrap().get(XATTR_BUCKET_POLICY), Some(&name("for new")));
}

#[test]
fn a_clone_is_known_to_share_its_stripes_also_in_packs_and_keeps_them_in_its_code() {
    let mut w = World::new();
    let (home, file) = (w.tree.id, w.file(w.tree.root, "f"));
    let (large, small) = (w.write(file, 0, 1 << 20), w.write_inline(file, 1 << 20, 100));
    let clone = w.begin_clone(home, None, "copy").id;
    w.finish_job(clone);
    let later = w.write(file, 0, 1 << 20);
    let member = PackMember { stripe: small, len: 100, at: 0, from: Home::Staged { index: w.staged[&small].0 } };
    let pack = w.stripe(100);
    assert_eq!(w.run(Command::Pack(Pack { bucket: home, members: vec![member], stripe: pack.clone() })), Reply::Packed { moved: 1 });
    assert_eq!([large, pack.id, later].map(|id| shared::contains(&w.kv, clone, id).unwrap()), [true, true, false]);

    w.serve(Command::ChangeCodes(CodeChange::Bucket(clone, Code::new(2, 1))));
    assert_eq!(read::stripe_keeper(&w.kv, large).unwrap(), Some(home));
    w.delete_recursively(home);
    let keepers = read::stripes_with_buckets(&w.kv, None, usize::MAX).unwrap();
    assert_eq!((Vec::from_iter(keepers.iter().map(|(_, keeper)| *keeper)), job::jobs(&w.kv).unwrap()), (vec![clone; 3], vec![]));
}

#[test]
fn the_small_stripes_of_a_deleted_source_are_packed_in_the_code_of_its_clone() {
    let mut w = World::new();
    let (home, file) = (w.tree.id, w.file(w.tree.root, "f"));
    w.write_inline(file, 0, 100);
    let clone = w.begin_clone(home, None, "copy");
    w.finish_job(clone.id);
    w.delete_recursively(home);
    let found = read::gather_staged(&w.kv, read::PackBounds { bytes_max: 1 << 20, members_max: 8 }).unwrap().unwrap().unwrap();
    assert_eq!((found.bucket, found.code), (home, Some(clone.code)));
}

#[test]
fn a_clone_decides_the_code_of_a_pack_whose_first_member_it_lacks() {
    let mut w = World::new();
    let (home, dir) = (w.tree.id, w.tree.root);
    for n in ["orphan", "kept"] {
        let file = w.file(dir, n);
        w.write_inline(file, 0, 100);
    }
    w.run(Command::Unlink { dir, name: name("orphan") });
    let clone = w.begin_clone(home, None, "copy");
    w.finish_job(clone.id);
    assert_eq!(w.serve(deletion(home, w.search_locks(home).unwrap())), Reply::Done);
    w.finish_job(home);
    let found = read::gather_staged(&w.kv, read::PackBounds { bytes_max: 1 << 20, members_max: 8 }).unwrap().unwrap().unwrap();
    assert!(!shared::contains(&w.kv, clone.id, found.places[0].stripe).unwrap());
    assert_eq!((found.places.len(), found.code), (2, Some(clone.code)));
}

#[test]
fn deleting_a_source_starts_a_scan_for_its_clone_if_either_code_was_changed() {
    for changes_source in [false, true] {
        let mut w = World::new();
        let (home, file) = (w.tree.id, w.file(w.tree.root, "f"));
        let stripe = w.write(file, 0, 1 << 20);
        let clone = w.begin_clone(home, None, "copy").id;
        w.finish_job(clone);
        let changed = if changes_source { home } else { clone };
        w.serve(Command::ChangeCodes(CodeChange::Bucket(changed, Code::new(2, 1))));
        let pending = |w: &World| crate::storage::reencoding::pending_reencodings(&w.kv).unwrap();
        let since = pending(&w)[0].1;
        w.serve(Command::ChangeCodes(CodeChange::Reencoded(changed, since)));
        w.delete_recursively(home);
        assert_eq!(Vec::from_iter(pending(&w).into_iter().map(|(bucket, _)| bucket)), [clone]);
        assert_eq!(read::stripe_keeper(&w.kv, stripe).unwrap(), Some(clone));
    }
}

#[test]
fn only_the_service_changes_buckets_and_only_at_level_4() {
    let mut w = World::new();
    w.fails(deletion(w.tree.id, 0), MetaError::NotPermitted);
    let mut w = World::at_level(FormatLevel::V3);
    for command in [deletion(w.tree.id, 0), rename(w.tree.id, "new", false), clone_now(w.tree.id, "new", false)] {
        assert_eq!(w.serve(command), Reply::Error(MetaError::NeedsUpgrade));
    }
}

#[test]
fn a_flat_bucket_becomes_a_tree_exactly_if_the_check_finds_nothing() {
    const KEYS: [(&str, u32); 7] = [("a/b/c", 9), ("a/", 0), ("a", 1), ("a.b", 2), ("a/b/", 3), ("d/e/", 0), ("a//b", 4)];
    for subset in 0..1 << KEYS.len() {
        let mut w = World::new();
        let flat = w.bucket("flat", Shape::Flat);
        for (_, (key, size)) in KEYS.iter().enumerate().filter(|(n, _)| subset >> n & 1 == 1) {
            let put = w.put(flat.id, key, *size);
            w.run(Command::PutObject(put));
        }
        let mut paths = crate::commands::bucket::paths::PathCheck::new(flat.root, None);
        paths.step(&w.kv).unwrap().unwrap();
        let from = CloneFrom::Now { snapshot: name("now") };
        let change = BucketChange::CloneAsTree { source: flat.id, from, name: name("paths"), allow_keys: false };
        let Reply::Bucket(clone) = w.serve(Command::Bucket(change)) else { panic!("the clone did not begin") };
        w.finish_job(clone.id);
        assert_eq!(w.named("paths").is_ok(), paths.unfit.count == 0, "{subset:b}: {:?}", paths.unfit);
        assert_eq!(snapshot::list(&w.kv, flat.id, u64::MAX, 1).unwrap(), []);
        if paths.unfit.count == 0 {
            let listed = |bucket| super::world::shown(&w.list(bucket, "", "", None, 10));
            assert_eq!((clone.shape, listed(clone.id)), (Shape::Tree, listed(flat.id)));
        }
    }
}

#[test]
fn a_cloned_file_keeps_its_etag_until_it_is_written() {
    for level in [FormatLevel::V4, FormatLevel::V5] {
        let mut w = World::at_level(level);
        let etag = |w: &World, bucket| w.resolve(bucket, "f").unwrap().1.etag.unwrap();
        let file = w.file(w.tree.root, "f");
        w.write(file, 0, 100);
        let (original, mut bucket) = (etag(&w, w.tree.id), w.tree.id);
        for n in ["first", "second"] {
            bucket = w.begin_clone(bucket, None, n).id;
            w.finish_job(bucket);
            assert_eq!(etag(&w, bucket) == original, level == FormatLevel::V5);
        }
        let copy = w.resolve(bucket, "f").unwrap().0.ino;
        w.truncate(copy, 50);
        w.truncate(file, 60);
        assert!(etag(&w, bucket) != original && etag(&w, bucket) != etag(&w, w.tree.id));
    }
}
