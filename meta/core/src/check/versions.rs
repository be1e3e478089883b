//! Checks object versions against their buckets, directory entries and inodes.

use super::cursor::Cursor;
use super::inodes::{Claim, Claims};
use super::sort::Sorter;
use super::{Report, number, pair};
use crate::record::BucketRecord;
use crate::versions::trusted_time::TrustedTime;
use crate::versions::{Head, Settings, Version};
use crate::{dir, keys};
use holdfast_objstore_proto::meta::{Lifecycle, ObjectLock, Pass, Shape, Versioning};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::collections::BTreeMap;

fn bucket_of(key: &[u8]) -> u32 {
    key.first_chunk().map_or(0, |id| u32::from_be_bytes(*id))
}

fn complaint(row: &[u8], what: &str) -> String {
    format!("the versions of {:?} in bucket {} {what}", String::from_utf8_lossy(row.get(4..).unwrap_or_default()), bucket_of(row))
}

pub(super) fn check(r: &mut Report, claims: &mut Claims) {
    let (buckets, mut heads) = (settings(r), Sorter::new(r.space));
    r.each(keys::VERSION_HEAD, |r, row, head: Head| {
        let Some((root, _)) = buckets.get(&bucket_of(row)).filter(|(_, settings)| settings.is_versioned()) else {
            return r.say(complaint(row, "are in no bucket with versioning"));
        };
        let entry = dir::find(r.kv, *root, row.get(4..).unwrap_or_default()).ok().flatten().map(|entry| entry.ino);
        r.expect(entry == head.current.ino, || complaint(row, "disagree with the directory entry"));
        heads.push(pair(bucket_of(row).into(), head.number), &(row.to_vec(), head));
    });
    let mut older = Cursor::new(keys::VERSION);
    heads.sorted().finish(|_, (row, head)| check_key(r, &row, &head, &buckets[&bucket_of(&row)].1, &mut older, claims));
    older.finish(r);
}

fn check_key(r: &mut Report, row: &[u8], head: &Head, settings: &Settings, older: &mut Cursor, claims: &mut Claims) {
    let bucket = BucketId(bucket_of(row));
    let (mut has_null, mut has_lock) = (false, false);
    let mut add = |version: &Version, is_current| {
        has_null |= head.null == Some(version.sequence);
        has_lock |= version.lock != ObjectLock::default();
        if let Some(ino) = version.ino {
            claims.push(ino.0, &Claim::Version { bucket, is_current });
        }
    };
    add(&head.current, true);
    let mut is_ordered = head.current.superseded.is_none()
        && (1..=settings.last_sequence).contains(&head.number)
        && head.current.sequence <= settings.last_sequence;
    let prefix = keys::versions(bucket, head.number);
    while let Some((key, version)) = older.record_of::<Version>(r, &prefix[1..]) {
        r.expect(key.len() == 20 && !number(&key, 12) == version.sequence, || format!("version {key:02x?} is under another key"));
        is_ordered &= version.sequence < head.current.sequence && version.superseded.is_some();
        add(&version, false);
    }
    r.expect(is_ordered, || complaint(row, "are out of order"));
    r.expect(head.null.is_none() || has_null, || complaint(row, "lack their null version"));
    r.expect(settings.has_lock || !has_lock, || complaint(row, "cannot have locks"));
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
