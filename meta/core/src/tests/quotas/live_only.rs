//! Bucket quotas that leave out old versions.

use super::random::{sum, tree};
use crate::tests::rng::Rng;
use crate::tests::world::{World, name};
use crate::tracking::quota;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::*;

const REFUSED: Reply = Reply::Error(MetaError::QuotaExceeded);

fn choose(w: &mut World, bucket: BucketId, bytes: Option<u64>, basis: QuotaBasis) -> Reply {
    w.serve(Command::Quota(QuotaChange::SetBucket { bucket, bytes, files: None, basis }))
}

fn versioned_tree() -> (World, BucketId) {
    let mut w = World::new();
    let bucket = w.tree.id;
    w.run(Command::Protect { bucket, change: ProtectionChange::EnableVersioning });
    (w, bucket)
}

fn put(w: &mut World, key: &str, len: u32) -> Reply {
    let put = w.put(w.tree.id, key, len);
    w.run(Command::PutObject(put))
}

fn delete(w: &mut World, key: &str) -> Reply {
    w.run(Command::DeleteObject { bucket: w.tree.id, key: name(key), condition: Condition::default() })
}

fn limited_bytes(w: &World) -> u64 {
    quota::view(&w.kv, w.tree.id, &QuotaTarget::Inode(w.tree.root)).unwrap().bucket.used.bytes
}

#[test]
fn versions_lock_nobody_out_of_a_quota_that_leaves_them_out() {
    let (mut w, bucket) = versioned_tree();
    w.limit("", 20, 0);
    assert!(put(&mut w, "k", 10) != REFUSED && put(&mut w, "k", 10) != REFUSED);
    delete(&mut w, "k");
    assert_eq!(put(&mut w, "other", 1), REFUSED);

    assert_eq!(choose(&mut w, bucket, None, QuotaBasis::LiveOnly), Reply::Done);
    for _ in 0..5 {
        assert!(matches!(put(&mut w, "k", 20), Reply::PutVersion { .. }));
    }
    assert_eq!(put(&mut w, "other", 1), REFUSED);
    assert_eq!((w.used(bucket).0, limited_bytes(&w)), (120, 20));

    assert_eq!(choose(&mut w, bucket, None, QuotaBasis::WithVersions), Reply::Done);
    assert_eq!((put(&mut w, "k", 1), limited_bytes(&w)), (REFUSED, 120));
}

#[test]
fn a_version_that_is_uncovered_must_fit() {
    let (mut w, bucket) = versioned_tree();
    assert_eq!(choose(&mut w, bucket, Some(20), QuotaBasis::LiveOnly), Reply::Done);
    put(&mut w, "k", 15);
    let Reply::MarkerAdded(marker) = delete(&mut w, "k") else { panic!("no marker") };
    put(&mut w, "other", 15);

    let change = VersionChange::Delete { condition: Condition::default(), governance: Governance::Respect };
    let uncover = Command::ChangeVersion { bucket, key: name("k"), version: Some(marker), change };
    assert_eq!(w.run(uncover.clone()), REFUSED);
    delete(&mut w, "other");
    assert_eq!(w.run(uncover), Reply::VersionRemoved { was_marker: true });
    assert_eq!(limited_bytes(&w), 15);
}

#[test]
fn the_choice_needs_a_tree_a_limit_and_level_10_and_ends_with_the_last_limit() {
    let mut old = World::at_level(FormatLevel::V9);
    let bucket = old.tree.id;
    assert_eq!(choose(&mut old, bucket, Some(1), QuotaBasis::LiveOnly), Reply::Error(MetaError::NeedsUpgrade));

    let (mut w, bucket) = versioned_tree();
    let flat = w.bucket("flat", Shape::Flat).id;
    assert!(matches!(choose(&mut w, flat, Some(1), QuotaBasis::LiveOnly), Reply::Error(MetaError::Invalid(_))));
    assert!(matches!(choose(&mut w, bucket, None, QuotaBasis::LiveOnly), Reply::Error(MetaError::Invalid(_))));

    let basis = |w: &World| quota::version_usage(&w.kv, bucket).unwrap().basis;
    choose(&mut w, bucket, Some(1), QuotaBasis::LiveOnly);
    w.limit("", 2, 0);
    assert_eq!(basis(&w), QuotaBasis::LiveOnly);
    w.limit("", 0, 0);
    assert_eq!(basis(&w), QuotaBasis::WithVersions);
}

#[test]
fn a_put_is_refused_exactly_when_the_named_files_would_exceed_the_limit() {
    const LIMIT: u64 = 150;
    let (mut refused, mut accepted) = (0, 0);
    for seed in 0..4 {
        let ((mut w, bucket), mut rng) = (versioned_tree(), Rng::new(seed));
        choose(&mut w, bucket, Some(LIMIT), QuotaBasis::LiveOnly);

        for round in 0..60 {
            w.checked = round % 10 == 0;
            let (key, len) = (*rng.pick(&["a", "b", "c", "d"]), 1 + rng.below(100));
            let others = Vec::from_iter(tree(&w, w.tree.root, "").into_iter().filter(|(path, _)| path != key));

            if rng.below(4) == 0 {
                delete(&mut w, key);
            } else {
                let is_refused = put(&mut w, key, len as u32) == REFUSED;
                assert_eq!(is_refused, sum(&others).0 + len > LIMIT, "seed {seed}, round {round}");
                refused += u32::from(is_refused);
                accepted += u32::from(!is_refused);
            }
            assert_eq!(limited_bytes(&w), sum(&tree(&w, w.tree.root, "")).0, "seed {seed}, round {round}");
        }
    }
    assert!(refused > 0 && accepted > 0, "{refused} {accepted}");
}
