//! S3's deletions in a versioned tree have the results and the events that they have in a flat bucket.

use super::rng::Rng;
use super::world::{World, name};
use crate::events;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::events::{Action, EventChange};
use holdfast_objstore_proto::meta::*;

const KEYS: [&str; 4] = ["top", "a/one", "a/two", "a/b/deep"];

fn record_events(w: &mut World, bucket: BucketId) {
    assert_eq!(w.serve(Command::Events(Box::new(EventChange::Keep { bucket, keep_ns: Some(DAY_NS) }))), Reply::Done);
}

/// The events of objects. Ids differ between buckets, so each is replaced by its position among those of the log.
fn object_events(w: &World, bucket: BucketId) -> Vec<(Action, Name, Option<(u64, String)>, Option<usize>)> {
    let mut ids = vec![VersionId::Null];
    let mut position = |id| {
        ids.iter().position(|known| *known == id).unwrap_or_else(|| {
            ids.push(id);
            ids.len() - 1
        })
    };
    let events = events::stored_from(&w.kv, bucket, 0, usize::MAX).unwrap().into_iter().map(|stored| stored.event);
    events
        .filter(|event| event.is_object)
        .map(|event| (event.action, event.path, event.content, event.version.map(&mut position)))
        .collect()
}

fn random_request(w: &mut World, bucket: BucketId, rng: &mut Rng) {
    let key = *rng.pick(&KEYS);
    let ids = w.version_ids(bucket, key);
    let reply = match rng.below(16) {
        0 => return w.protect(bucket, ProtectionChange::SuspendVersioning),
        1 | 2 => return w.protect(bucket, ProtectionChange::EnableVersioning),
        3..=5 => w.run(Command::DeleteObject { bucket, key: name(key), condition: Condition::default() }),
        6..=8 if !ids.is_empty() => w.remove_version(bucket, key, ids[0], Governance::Respect),
        9 | 10 if !ids.is_empty() => w.remove_version(bucket, key, *rng.pick(&ids), Governance::Respect),
        _ => {
            let put = w.put(bucket, key, rng.below(100) as u32);
            w.run(Command::PutObject(put))
        }
    };
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
}

#[test]
fn random_requests_record_the_same_events_in_a_tree_as_in_a_flat_bucket() {
    for seed in 0..4 {
        let mut w = World::new();
        let buckets = [w.tree.id, w.bucket("flat", Shape::Flat).id];
        for bucket in buckets {
            record_events(&mut w, bucket);
            // Half of the histories have an object from before versioning.
            if seed % 2 == 0 {
                w.put_ok(bucket, KEYS[1], 1);
            }
            w.protect(bucket, ProtectionChange::EnableVersioning);
        }

        let mut rng = Rng::new(seed);
        for step in 0..80 {
            let request = rng.next();
            let [tree, flat] = buckets.map(|bucket| {
                random_request(&mut w, bucket, &mut Rng::new(request));
                object_events(&w, bucket)
            });
            assert_eq!(tree, flat, "seed {seed}, step {step}");
        }
        assert!(object_events(&w, buckets[0]).len() > 50);
    }
}

#[test]
fn a_marker_on_the_path_of_a_directory_has_no_event_and_level_7_keeps_its_events() {
    for (level, expected) in [
        (FormatLevel::V7, vec![Action::Created, Action::Removed]),
        (FormatLevel::V8, vec![Action::Created, Action::MarkerCreated, Action::Removed]),
    ] {
        let mut w = World::at_level(level);
        let bucket = w.tree.id;
        record_events(&mut w, bucket);
        w.protect(bucket, ProtectionChange::EnableVersioning);
        let (id, _) = w.put_version(bucket, "a/file");
        w.add_marker(bucket, "a");
        w.add_marker(bucket, "absent");
        w.remove_version(bucket, "a/file", id, Governance::Respect);
        assert_eq!(Vec::from_iter(object_events(&w, bucket).into_iter().map(|event| event.0)), expected);
    }
}

#[test]
fn a_directory_that_returns_with_a_version_leaves_with_it() {
    for (level, left) in [(FormatLevel::V7, vec!["a"]), (FormatLevel::V8, vec![])] {
        let mut w = World::at_level(level);
        let Bucket { id: bucket, root, .. } = w.tree;
        w.protect(bucket, ProtectionChange::EnableVersioning);
        let a = w.dir(root, "a");
        let b = w.dir(a, "b");
        w.attr_of(Command::SetAttr { ino: b, change: AttrChange { mode: Some(0o750), ..Default::default() } });
        let object = w.put(bucket, "a/", 0);
        w.commit_version(object);
        w.put_version(bucket, "a/b/file");
        w.put_version(bucket, "a/b/file");
        w.now += 10 * crate::finished::QUIET_NS;
        w.run(Command::Unlink { dir: b, name: name("file") });
        w.run(Command::Rmdir { dir: a, name: name("b") });
        w.run(Command::Rmdir { dir: root, name: name("a") });

        let [marker, newer, older] = w.version_ids(bucket, "a/b/file")[..] else { panic!() };
        for id in [marker, newer] {
            w.remove_version(bucket, "a/b/file", id, Governance::Respect);
            assert_eq!(w.look(w.look(root, "a").unwrap().ino, "b").unwrap().mode, 0o750);
            assert_eq!(w.resolve(bucket, "a/").is_ok(), level == FormatLevel::V7);
        }
        w.remove_version(bucket, "a/b/file", older, Governance::Respect);
        assert_eq!(w.names(root), left);
    }
}
