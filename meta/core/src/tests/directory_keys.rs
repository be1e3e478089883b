//! With object lock, the key `directory/` of a tree has versions and locks as in a flat bucket.

use super::lock::retained;
use super::rng::Rng;
use super::world::{World, name};
use crate::read;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::*;

const KEYS: [&str; 3] = ["a/", "a/b/", "a/b/file"];

fn lock(w: &mut World, bucket: BucketId) {
    w.protect(bucket, ProtectionChange::EnableVersioning);
    let default = DefaultRetention { mode: RetentionMode::Governance, period: RetentionPeriod::Days(1) };
    w.protect(bucket, ProtectionChange::Lock(Some(default)));
}

fn put(w: &mut World, bucket: BucketId, key: &str, label: &str) -> VersionId {
    let mut put = w.put(bucket, key, 0);
    put.info.headers = vec![("x-amz-meta-label".into(), label.into())];
    w.commit_version(put).0
}

fn label(w: &World, key: &str, id: Option<VersionId>) -> Option<String> {
    read::version(&w.kv, w.tree.id, &name(key), id).unwrap().ok().map(|object| object.info.headers[0].1.clone())
}

/// The listed object, the current version and every version of a key, without ids and times.
fn seen(w: &World, bucket: BucketId, key: &str) -> String {
    let ids = [None].into_iter().chain(w.version_ids(bucket, key).into_iter().map(Some));
    let versions = ids.map(|id| read::version(&w.kv, bucket, &name(key), id).unwrap().ok().map(|v| (v.attr.size, v.info, v.lock)));
    format!("{:?} {:?}", w.resolve(bucket, key).map(|(_, info)| info), Vec::from_iter(versions))
}

/// Returns whether the request was refused.
fn random_request(w: &mut World, bucket: BucketId, rng: &mut Rng) -> bool {
    let key = *rng.pick(&KEYS);
    let ids = w.version_ids(bucket, key);

    let change = match rng.below(10) {
        0 | 1 if w.resolve(bucket, key).is_ok() => {
            w.add_marker(bucket, key);
            return false;
        }
        2 => {
            let mut put = w.put(bucket, key, 0);
            put.info.headers.push((LOCK_HEADER.into(), serde_json::to_string(&retained(RetentionMode::Governance, 3)).unwrap()));
            w.commit_version(put);
            return false;
        }
        choice if choice == 3 || ids.is_empty() => {
            put(w, bucket, key, &rng.below(3).to_string());
            return false;
        }
        4 => VersionChange::Header { name: TAGS_HEADER.into(), value: Some(rng.below(3).to_string()) },
        5 => VersionChange::LegalHold(rng.below(3) == 0),
        6 => VersionChange::Delete { condition: Condition::default(), governance: Governance::Respect },
        _ => VersionChange::Delete { condition: Condition::default(), governance: Governance::Bypass },
    };

    matches!(w.change_version(bucket, key, *rng.pick(&ids), change), Reply::Error(_))
}

#[test]
fn random_requests_on_directory_keys_end_as_in_a_flat_bucket() {
    for seed in 0..8 {
        let mut w = World::new();
        let buckets = [w.tree.id, w.bucket("flat", Shape::Flat).id];
        buckets.into_iter().for_each(|bucket| lock(&mut w, bucket));
        let mut rng = Rng::new(seed);
        for step in 0..60 {
            let request = rng.next();
            let [tree, flat] = buckets.map(|bucket| {
                let is_refused = random_request(&mut w, bucket, &mut Rng::new(request));
                (is_refused, KEYS.map(|key| seen(&w, bucket, key)))
            });
            assert_eq!(tree, flat, "seed {seed}, step {step}");
        }
    }
}

#[test]
fn a_mount_removes_no_locked_version_of_a_directory_key_and_its_directory_returns_private() {
    let mut w = World::new();
    let Bucket { id: bucket, root, .. } = w.tree;
    lock(&mut w, bucket);
    let version = put(&mut w, bucket, "a/", "kept");
    let ino = w.look(root, "a").unwrap().ino;
    w.attr_of(Command::SetAttr { ino, change: AttrChange { mode: Some(0o750), ..Default::default() } });
    let rename = Command::Rename { from_dir: root, from: name("a"), to_dir: root, to: name("b"), mode: RenameMode::Replace };
    for command in [Command::Rmdir { dir: root, name: name("a") }, rename] {
        assert!(!matches!(w.run(command), Reply::Error(_)));
        assert_eq!(label(&w, "a/", None), None);
        assert_eq!(label(&w, "a/", Some(version)).unwrap(), "kept");
        assert!(matches!(w.remove_version(bucket, "a/", version, Governance::Respect), Reply::Error(MetaError::Locked(_))));
        let marker = w.version_ids(bucket, "a/")[0];
        assert_eq!(w.remove_version(bucket, "a/", marker, Governance::Respect), Reply::VersionRemoved { was_marker: true });
        assert_eq!(w.version_ids(bucket, "a/"), [version]);
        assert_eq!(w.look(root, "a").unwrap().mode, 0o750);
    }
    assert_eq!(label(&w, "b/", Some(VersionId::Null)).unwrap(), "kept");

    // A directory object that moves onto a key with versions keeps its listed id after a PUT.
    put(&mut w, bucket, "b/", "moved");
    w.run(Command::Rename { from_dir: root, from: name("b"), to_dir: root, to: name("a"), mode: RenameMode::Replace });
    let moved = w.version_ids(bucket, "a/")[0];
    put(&mut w, bucket, "a/", "last");
    assert_eq!([Some(version), Some(moved), None].map(|id| label(&w, "a/", id).unwrap()), ["kept", "moved", "last"]);
}

#[test]
fn a_directory_key_from_level_6_becomes_the_null_version() {
    let mut w = World::at_level(FormatLevel::V6);
    let bucket = w.tree.id;
    lock(&mut w, bucket);
    assert_eq!(put(&mut w, bucket, "a/", "old"), VersionId::Null);
    assert!(!crate::tracking::versions::has_any(&w.kv, bucket).unwrap());
    assert_eq!(w.serve(Command::RaiseFormatLevel { level: 7 }), Reply::Done);
    let new = put(&mut w, bucket, "a/", "new");
    let marker = w.add_marker(bucket, "a/");
    assert_eq!(w.version_ids(bucket, "a/"), [marker, new, VersionId::Null]);
    assert_eq!(label(&w, "a/", Some(VersionId::Null)).unwrap(), "old");
    w.pass_time(2 * DAY_NS);
    for id in [new, marker, VersionId::Null] {
        assert!(matches!(w.remove_version(bucket, "a/", id, Governance::Respect), Reply::VersionRemoved { .. }));
    }
    assert_eq!(w.run(Command::DeleteBucket { name: name("home") }), Reply::Done);
}
