//! Checks object versions against their buckets, directory entries and inodes.

use super::cursor::Cursor;
use super::inodes::{Claim, Claims};
use super::sort::Sorter;
use super::{Report, number, pair};
use crate::files::dir;
use crate::state::keys;
use crate::state::record::BucketRecord;
use crate::tracking::versions::trusted_time::TrustedTime;
use crate::tracking::versions::{Head, Settings, Version};
use holdfast_objstore_proto::caller::Caller;
use holdfast_objstore_proto::meta::{Lifecycle, ObjectLock, Pass, Versioning};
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
        if let Some(root) = root {
            let entry = dir::find(r.kv, *root, row.get(4..).unwrap_or_default()).ok().flatten().map(|entry| entry.ino);
            r.expect(entry == head.current.ino, || complaint(row, "disagree with the directory entry"));
        }
        heads.push(pair(bucket_of(row).into(), head.number), &(row.to_vec(), head));
    });

    let mut older = Cursor::new(keys::VERSION);
    let mut callers = Cursor::new(keys::VERSION_CALLER);
    heads.sorted().finish(|_, (row, head)| {
        check_key(r, &row, &head, &buckets[&bucket_of(&row)], &mut older, claims);
        check_callers(r, &row, &head, &mut callers);
    });
    older.finish(r);
    callers.finish(r);

    r.count::<crate::files::paths::Pass>(keys::NAME_PASS);
    r.count::<crate::tracking::finished::Unfinished>(keys::UNFINISHED);
    r.count::<crate::tracking::finished::walk::Walk>(keys::TREE_WALK);

    r.each(keys::OLD_VERSIONS, |r, row, _: crate::tracking::usage::OldVersions| {
        let has_versions = crate::tracking::versions::has_any(r.kv, BucketId(bucket_of(row))).unwrap_or(false);
        r.expect(has_versions, || format!("bucket {} counts old versions and has none", bucket_of(row)));
    });
    r.each(keys::SHARED_VERSIONS, |r, row, shared: crate::tracking::usage::SharedVersions| {
        let old = crate::tracking::usage::old_versions(r.kv, BucketId(bucket_of(row))).unwrap_or_default();
        r.expect((1..=old.files).contains(&shared.0), || {
            format!("bucket {} counts {} shared versions among {}", bucket_of(row), shared.0, old.files)
        });
    });
}

fn check_key(
    r: &mut Report,
    row: &[u8],
    head: &Head,
    (flat_root, settings): &(Option<InodeId>, Settings),
    older: &mut Cursor,
    claims: &mut Claims,
) {
    let bucket = BucketId(bucket_of(row));
    let (mut has_null, mut has_lock) = (false, false);

    let mut add = |r: &mut Report, version: &Version, is_current| {
        has_null |= head.null == Some(version.sequence);
        has_lock |= version.lock != ObjectLock::default();
        if let (Some(ino), None) = (version.ino, flat_root) {
            claims.push(ino.0, &Claim::TreeVersion(bucket));
            let is_listed = r.has(&crate::tracking::versions::tree::version_row(ino, row.get(4..).unwrap_or_default(), version.sequence));
            r.expect(is_listed, || complaint(row, "name an inode that does not list them"));
        } else if let Some(ino) = version.ino {
            claims.push(ino.0, &Claim::Version { bucket, is_current });
        }
    };

    add(r, &head.current, true);
    let mut is_ordered = head.current.superseded.is_none()
        && (1..=settings.last_sequence).contains(&head.number)
        && head.current.sequence <= settings.last_sequence;

    let prefix = keys::versions(bucket, head.number);
    while let Some((key, version)) = older.record_of::<Version>(r, &prefix[1..]) {
        r.expect(key.len() == 20 && !number(&key, 12) == version.sequence, || format!("version {key:02x?} is under another key"));
        is_ordered &= version.sequence < head.current.sequence && version.superseded.is_some();
        add(r, &version, false);
    }

    r.expect(is_ordered, || complaint(row, "are out of order"));
    r.expect(head.null.is_none() || has_null, || complaint(row, "lack their null version"));
    r.expect(settings.has_lock || !has_lock, || complaint(row, "cannot have locks"));
}

fn check_callers(r: &mut Report, row: &[u8], head: &Head, callers: &mut Cursor) {
    let bucket = BucketId(bucket_of(row));
    let prefix = keys::versions(bucket, head.number);
    while let Some((key, _)) = callers.record_of::<Caller>(r, &prefix[1..]) {
        let sequence = number(&key, 12);
        let exists = sequence == head.current.sequence || r.has(&keys::version(bucket, head.number, sequence));
        r.expect(exists, || complaint(row, "have a caller without its version"));
    }
}

/// The settings of each bucket that has any, and the root of a flat one.
fn settings(r: &mut Report) -> BTreeMap<u32, (Option<InodeId>, Settings)> {
    let buckets: BTreeMap<_, _> = r.all::<BucketRecord>(keys::BUCKET).into_iter().collect();
    let mut rules: BTreeMap<_, _> = r.all::<Lifecycle>(keys::LIFECYCLE).into_iter().collect();
    let mut passes: BTreeMap<_, _> = r.all::<Pass>(keys::LIFECYCLE_PASS).into_iter().collect();
    let has_time = !r.all::<TrustedTime>(keys::TRUSTED_TIME).is_empty();
    let mut found = BTreeMap::new();
    for (key, settings) in r.all::<Settings>(keys::VERSIONING) {
        let root = buckets.get(&key).map(BucketRecord::flat_root);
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
