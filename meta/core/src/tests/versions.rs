//! Object versions against a model, and what their reads and writes cost.

use super::rng::Rng;
use super::scale::Counting;
use super::world::{World, name, shown};
use crate::{apply, read};
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::{BucketId, InodeId};
use std::collections::BTreeMap;

impl World {
    pub fn protect(&mut self, bucket: BucketId, change: ProtectionChange) {
        assert_eq!(self.run(Command::Protect { bucket, change }), Reply::Protected);
    }

    pub fn versioned(&mut self, n: &str) -> BucketId {
        let bucket = self.bucket(n, Shape::Flat).id;
        self.protect(bucket, ProtectionChange::EnableVersioning);
        bucket
    }

    pub fn commit_version(&mut self, put: PutObject) -> (VersionId, InodeId) {
        match self.run(Command::PutObject(put)) {
            Reply::Put { attr, .. } => (VersionId::Null, attr.ino),
            Reply::PutVersion { attr, version, .. } => (version.unwrap_or(VersionId::Null), attr.ino),
            other => panic!("{other:?}"),
        }
    }

    pub fn put_version(&mut self, bucket: BucketId, key: &str) -> (VersionId, InodeId) {
        let put = self.put(bucket, key, 100);
        self.commit_version(put)
    }

    pub fn add_marker(&mut self, bucket: BucketId, key: &str) -> VersionId {
        match self.run(Command::DeleteObject { bucket, key: name(key), condition: Condition::default() }) {
            Reply::MarkerAdded(id) => id,
            other => panic!("{other:?}"),
        }
    }

    pub fn change_version(&mut self, bucket: BucketId, key: &str, id: VersionId, change: VersionChange) -> Reply {
        self.run(Command::ChangeVersion { bucket, key: name(key), version: Some(id), change })
    }

    pub fn remove_version(&mut self, bucket: BucketId, key: &str, id: VersionId, governance: Governance) -> Reply {
        self.change_version(bucket, key, id, VersionChange::Delete { condition: Condition::default(), governance })
    }

    /// All pages of a listing.
    fn version_items(&self, bucket: BucketId, mut query: VersionQuery) -> Vec<VersionItem> {
        let mut items = Vec::new();
        loop {
            let page = read::list_versions(&self.kv, bucket, &query).unwrap().unwrap();
            assert!(page.items.len() == query.items_max || page.next.is_none());
            assert!(!page.items.is_empty() || query.after.is_none(), "a listing was truncated at its end");
            items.extend(page.items);
            match page.next {
                None => return items,
                after => query.after = after,
            }
        }
    }

    /// The ids of a key's versions, newest first.
    pub fn version_ids(&self, bucket: BucketId, of: &str) -> Vec<VersionId> {
        let items = self.version_items(bucket, VersionQuery { prefix: name(of), items_max: 1000, ..Default::default() });
        items
            .iter()
            .filter_map(|item| if let VersionItem::Version { key, id, .. } = item { (key == of).then_some(*id) } else { None })
            .collect()
    }
}

/// For each key, its versions from the newest. A delete marker has no inode.
type Model = BTreeMap<&'static str, Vec<(VersionId, Option<InodeId>)>>;

const KEYS: [&str; 8] = ["a", "a\0", "a\0b", "a/", "a/b", "a/c/d", "a0", "b"];

fn compare(w: &World, bucket: BucketId, model: &Model, rng: &mut Rng) {
    let (prefix, delimiter) = (*rng.pick(&["", "a", "a/", "c"]), *rng.pick(&["", "/"]));
    let mut expected = Vec::new();
    for (key, versions) in model.iter().filter(|(key, versions)| key.starts_with(prefix) && !versions.is_empty()) {
        match key[prefix.len()..].find(delimiter).filter(|_| !delimiter.is_empty()) {
            Some(at) => expected.push((name(&key[..=prefix.len() + at]), None)),
            None => expected.extend(versions.iter().enumerate().map(|(age, (id, ino))| (name(key), Some((*id, age == 0, ino.is_some()))))),
        }
    }
    expected.dedup();
    let query = VersionQuery { prefix: name(prefix), delimiter: Some(name(delimiter)), after: None, items_max: 1 + rng.below(5) as usize };
    let listed = w.version_items(bucket, query).into_iter().map(|item| match item {
        VersionItem::Version { key, id, is_latest, object, .. } => (key, Some((id, is_latest, object.is_some()))),
        VersionItem::CommonPrefix(prefix) => (prefix, None),
    });
    assert_eq!(Vec::from_iter(listed), expected);
    let current = model.iter().filter(|(_, versions)| versions.first().is_some_and(|(_, ino)| ino.is_some()));
    assert_eq!(shown(&w.list(bucket, "", "", None, 100)), Vec::from_iter(current.map(|(key, _)| *key)));
    for (key, versions) in model {
        let found = |id| read::version(&w.kv, bucket, &name(key), id).unwrap().ok().map(|object| object.attr.ino);
        assert_eq!(found(None), versions.first().and_then(|(_, ino)| *ino));
        assert!(versions.iter().all(|(id, ino)| found(Some(*id)) == *ino));
    }
}

#[test]
fn versions_follow_the_model() {
    for seed in 0..8 {
        let (mut w, mut rng, mut model) = (World::new(), Rng::new(seed), Model::new());
        let (bucket, mut state) = (w.bucket("flat", Shape::Flat).id, Versioning::Off);
        let mut issued = Vec::new();

        for step in 0..120 {
            let key = *rng.pick(&KEYS);
            let versions = model.entry(key).or_default();
            let added = match rng.below(10) {
                0 if step > 15 => {
                    state = *rng.pick(&[Versioning::Enabled, Versioning::Enabled, Versioning::Suspended]);
                    w.protect(
                        bucket,
                        if state == Versioning::Enabled { ProtectionChange::EnableVersioning } else { ProtectionChange::SuspendVersioning },
                    );
                    None
                }
                0..5 => Some(w.put_version(bucket, key)).map(|(id, ino)| (id, Some(ino))),
                5..7 if state == Versioning::Off => {
                    assert_eq!(w.delete(bucket, key), versions.pop().and_then(|(_, ino)| ino));
                    None
                }
                5..7 => Some((w.add_marker(bucket, key), None)),
                _ => {
                    // Sometimes the id belongs to another key, or is gone.
                    let own = versions.get(rng.below(versions.len() as u64 + 1) as usize).map(|(id, _)| *id);
                    let id = own.or(issued.last().copied()).unwrap_or(VersionId::Null);
                    let was_marker = versions.contains(&(id, None));
                    assert_eq!(w.remove_version(bucket, key, id, Governance::Respect), Reply::VersionRemoved { was_marker });
                    versions.retain(|(other, _)| *other != id);
                    None
                }
            };

            if let Some((id, ino)) = added {
                assert_eq!(id == VersionId::Null, state != Versioning::Enabled);
                assert!(id == VersionId::Null || !issued.contains(&id));
                issued.push(id);
                versions.retain(|(other, _)| *other != id);
                versions.insert(0, (id, ino));
            }

            // Ids stay unique although the clock stands still or goes back.
            w.now -= rng.below(3) as i64 * 10;
            compare(&w, bucket, &model, &mut rng);
            w.reap_all(8);
        }

        for (key, id) in model.iter().flat_map(|(key, versions)| versions.iter().map(move |(id, _)| (key, id))) {
            w.fails(Command::DeleteBucket { name: name("flat") }, MetaError::BucketNotEmpty);
            w.remove_version(bucket, key, *id, Governance::Respect);
        }

        assert_eq!(w.run(Command::DeleteBucket { name: name("flat") }), Reply::Done);
        w.reap_all(8);
        assert_eq!((w.stats().inodes, w.stats().live), (1, 0));
    }
}

#[test]
fn conditions_treat_a_delete_marker_as_absent() {
    let mut w = World::new();
    let bucket = w.versioned("flat");
    w.put_version(bucket, "k");
    let create = |w: &mut World| PutObject { condition: Condition { absent: true, etag: None }, ..w.put(bucket, "k", 1) };
    let refused = create(&mut w);
    w.fails(Command::PutObject(refused), MetaError::PreconditionFailed);
    let other = Condition { absent: false, etag: Some("other".into()) };
    w.fails(Command::DeleteObject { bucket, key: name("k"), condition: other }, MetaError::PreconditionFailed);
    w.add_marker(bucket, "k");
    let accepted = create(&mut w);
    w.commit_version(accepted);
    assert_eq!(w.version_ids(bucket, "k").len(), 3);
}

#[test]
fn a_tree_refuses_versioning_below_level_6() {
    let mut w = World::at_level(holdfast_objstore_base::level::FormatLevel::V5);
    w.fails_like(Command::Protect { bucket: w.tree.id, change: ProtectionChange::EnableVersioning }, MetaError::BucketState(String::new()));
}

#[test]
fn a_damaged_old_version_is_reported_with_its_id() {
    let mut w = World::new();
    let bucket = w.versioned("flat");
    let put = w.put(bucket, "k", 100);
    let lost = put.stripes[0].id;
    let (id, _) = w.commit_version(put);
    w.put_version(bucket, "k");
    let (found, count) = read::unreadable(&w.kv, &|stripe| super::unreadable::whole_if(stripe.id == lost, stripe), 10).unwrap();
    assert_eq!((count, &found[0].path[..]), (1, format!("k?versionId={id}").as_bytes()));
}

#[test]
fn listing_reads_the_same_with_one_and_with_a_thousand_old_versions() {
    let costs = [1, 1000].map(|old_versions| {
        let mut w = World::new();
        w.checked = false;
        let bucket = w.versioned("flat");
        for key in ["a", "d/1", "z"] {
            for _ in 0..=old_versions {
                w.put_version(bucket, key);
            }
        }
        for deleted in 0..old_versions {
            w.add_marker(bucket, &format!("d/{deleted}-deleted"));
        }

        let put = Command::PutObject(w.put(bucket, "a", 100));
        let request = Request { session: w.session, epoch: w.epoch, seq: w.seq + 1, acked: 0, command: put, callers: None };
        let mut kv = Counting { kv: &mut w.kv, read: 0.into(), written: 0 };

        assert_eq!(read::list(&kv, bucket, &ListQuery { keys_max: 1000, ..Default::default() }).unwrap().unwrap().items.len(), 3);
        let list = kv.read.take();

        let after = Some(VersionMarker { key: name("a"), version: None });
        let page = VersionQuery { delimiter: Some(name("/")), after, items_max: 2, ..Default::default() };
        assert_eq!(read::list_versions(&kv, bucket, &page).unwrap().unwrap().items.len(), 2);
        let list_versions = kv.read.take();

        assert!(read::version(&kv, bucket, &name("a"), None).unwrap().is_ok());
        let get = kv.read.take();

        assert!(matches!(apply(&mut kv, w.index + 1, w.now, &request).unwrap(), Reply::PutVersion { .. }));
        (list, list_versions, get, kv.read.take(), kv.written)
    });
    assert_eq!(costs[0], costs[1]);
}
