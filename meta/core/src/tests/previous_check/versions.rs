//! Checks object versions against their buckets, directory entries and inodes.

use super::names::Inodes;
use super::{Report, number};
use crate::record::BucketRecord;
use crate::versions::trusted_time::TrustedTime;
use crate::versions::{Head, Settings, Version};
use crate::{dir, keys};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{InodeFlags, Lifecycle, ObjectLock, Pass, Shape, Versioning};
use std::collections::{BTreeMap, BTreeSet};

fn bucket_of(key: &[u8]) -> u32 {
    key.first_chunk().map_or(0, |id| u32::from_be_bytes(*id))
}

/// Returns the inodes of noncurrent versions. Each has a link without a directory entry.
pub(super) fn check(r: &mut Report, inodes: &Inodes) -> Vec<InodeId> {
    let buckets = settings(r);
    let mut older: BTreeMap<(u32, u64), Vec<Version>> = BTreeMap::new();
    for (key, version) in r.all::<Version>(keys::VERSION) {
        r.expect(key.len() == 20 && !number(&key, 12) == version.sequence, || format!("version {key:02x?} is under another key"));
        older.entry((bucket_of(&key), number(&key, 4))).or_default().push(version);
    }
    let (mut noncurrent, mut recorded) = (Vec::new(), BTreeSet::new());
    for (row, head) in r.all::<Head>(keys::VERSION_HEAD) {
        let (id, key) = (bucket_of(&row), row.get(4..).unwrap_or_default());
        let complaint = |what: &str| format!("the versions of {:?} in bucket {id} {what}", String::from_utf8_lossy(key));
        let Some((root, settings)) = buckets.get(&id).filter(|(_, settings)| settings.is_versioned()) else {
            r.say(complaint("are in no bucket with versioning"));
            continue;
        };
        let entry = dir::find(r.kv, *root, key).ok().flatten().map(|entry| entry.ino);
        r.expect(entry == head.current.ino, || complaint("disagree with the directory entry"));
        let older = older.remove(&(id, head.number)).unwrap_or_default();
        let is_ordered = head.current.superseded.is_none()
            && (1..=settings.last_sequence).contains(&head.number)
            && head.current.sequence <= settings.last_sequence
            && older.iter().all(|version| version.sequence < head.current.sequence && version.superseded.is_some());
        r.expect(is_ordered, || complaint("are out of order"));
        let all = || older.iter().chain([&head.current]);
        r.expect(head.null.is_none_or(|null| all().any(|version| version.sequence == null)), || complaint("lack their null version"));
        r.expect(settings.has_lock || all().all(|version| version.lock == ObjectLock::default()), || complaint("cannot have locks"));
        for ino in all().filter_map(|version| version.ino) {
            let is_own = inodes.get(&ino).is_some_and(|inode| inode.bucket.0 == id) && recorded.insert(ino);
            r.expect(is_own, || complaint(&format!("name {ino}, which is missing or not theirs")));
        }
        noncurrent.extend(older.iter().filter_map(|version| version.ino));
    }
    r.expect(older.is_empty(), || "there are versions without a key".into());
    for (ino, inode) in inodes {
        r.expect(inode.flags.intersects(InodeFlags::VERSION) == recorded.contains(ino), || format!("the version flag of {ino} is wrong"));
    }
    noncurrent
}

/// The root and the settings of each bucket that has settings.
fn settings(r: &mut Report) -> BTreeMap<u32, (InodeId, Settings)> {
    let buckets: BTreeMap<_, _> = r.all::<BucketRecord>(keys::BUCKET).into_iter().collect();
    let mut rules: BTreeMap<_, _> = r.all::<Lifecycle>(keys::LIFECYCLE).into_iter().collect();
    let mut passes: BTreeMap<_, _> = r.all::<Pass>(keys::LIFECYCLE_PASS).into_iter().collect();
    let has_time = !r.all::<TrustedTime>(keys::TRUSTED_TIME).is_empty();
    let mut found = BTreeMap::new();
    for (key, settings) in r.all::<Settings>(keys::VERSIONING) {
        let root = buckets.get(&key).filter(|bucket| bucket.shape == Shape::Flat || !settings.is_versioned()).map(|bucket| bucket.root);
        let is_valid = root.is_some()
            && rules.remove(&key).is_some() == settings.lifecycle.is_some()
            && passes.remove(&key).is_none_or(|pass| Some(pass.revision) == settings.lifecycle)
            && (!settings.has_lock || settings.versioning == Versioning::Enabled)
            && (has_time || !settings.has_lock && settings.lifecycle.is_none());
        r.expect(is_valid, || format!("the versioning, lock and lifecycle settings of bucket {} are invalid", bucket_of(&key)));
        found.extend(root.map(|root| (bucket_of(&key), (root, settings))));
    }
    r.expect(rules.is_empty() && passes.is_empty(), || "there are lifecycle rules without a bucket".into());
    found
}
