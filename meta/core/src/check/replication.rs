//! Checks replicas, points and pins against their buckets and snapshots, and the two maps of files against each other.

use super::{Report, number};
use crate::commands::replication::files::{LocalFile, local_key};
use crate::commands::replication::{Goal, Pins, Point, Replica, Round, Site};
use crate::state::keys;
use crate::tracking::snapshot::{Snapshot, keys_of};
use holdfast_objstore_proto::access::CopiedKeys;
use holdfast_objstore_proto::replication::{BucketSettings, FileId};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::collections::{BTreeMap, BTreeSet};

fn bucket_of(key: &[u8]) -> BucketId {
    BucketId(key.first_chunk().map_or(0, |id| u32::from_be_bytes(*id)))
}

pub(super) fn check(r: &mut Report) {
    let mut points = BTreeSet::new();
    r.each(keys::POINT, |r, _, Point { snapshot, .. }| {
        points.insert((snapshot.bucket, snapshot.number));
        let exists = r.get::<Snapshot>(&keys_of(&snapshot)[0]).as_ref() == Some(&snapshot);
        r.expect(exists, || format!("snapshot {} belongs to a replication and does not exist", snapshot.number));
    });

    let (mut shown, mut needed) = (BTreeMap::new(), Vec::new());
    r.each(keys::SITE, |r, key, site: Site| {
        let (bucket, exists) = (bucket_of(key), r.has(&keys::bucket(bucket_of(key))));
        r.expect(exists, || format!("{bucket} is replicated and does not exist"));
        shown.extend(site.shown.map(|number| (bucket, number)));
    });

    r.each(keys::PINS, |_, _, pins: Pins| needed.extend(pins.points.iter().map(|(_, number)| (pins.bucket, *number))));
    r.each(keys::ROUND, |r, key, round: Round| {
        let bucket = bucket_of(key);
        let has_holding = round.holding.is_none_or(|ino| r.inode(ino).is_some_and(|inode| inode.is_dir() && inode.nlink > 0));
        r.expect(has_holding && shown.contains_key(&bucket), || format!("the sync of {bucket} lacks its replica or its directory"));
        if let Goal::RollBack { from, to } = round.goal {
            needed.extend([(bucket, from), (bucket, to)]);
        }
    });

    r.each(keys::REPLICA, |r, _, Replica { bucket, is_promoted, base, held, .. }| {
        let newest = shown.remove(&bucket);
        r.expect(newest.is_none() == is_promoted, || format!("the replica {bucket} and its newest snapshot disagree"));
        needed.extend(held.into_iter().chain(newest).chain(newest.map(|_| base)).map(|number| (bucket, number)));
    });
    r.expect(shown.is_empty(), || "a bucket is read-only and is no replica".into());
    for (bucket, number) in needed.into_iter().filter(|point| !points.contains(point)) {
        r.say(format!("the replication of {bucket} needs snapshot {number}, which does not belong to it"));
    }

    r.each(keys::COPIED_KEYS, |r, key, _: CopiedKeys| {
        let exists = r.has(&keys::bucket(bucket_of(key)));
        r.expect(exists, || format!("{} has copied keys and does not exist", bucket_of(key)));
    });
    r.each(keys::PROMOTIONS, |r, key, _: crate::commands::replication::Promotions| {
        let exists = r.has(&keys::bucket(bucket_of(key)));
        r.expect(exists, || format!("{} has promotions and does not exist", bucket_of(key)));
    });

    r.count::<BucketSettings>(keys::SOURCE_SETTINGS);
    files(r);
}

/// Inodes arrive roughly in the order of their ids, so these lookups are mostly sequential.
fn files(r: &mut Report) {
    let mut mapped = 0;
    r.each(keys::ORIGIN, |r, key, id: FileId| {
        let ino = InodeId(number(key, 0));
        match r.inode(ino) {
            Some(inode) => mapped += u64::from(r.get::<LocalFile>(&local_key(inode.bucket, id)).is_some_and(|local| local.ino == ino)),
            None => r.say(format!("{ino} has an origin and does not exist")),
        }
    });
    let ids = r.count::<LocalFile>(keys::LOCAL_FILE);
    r.expect(ids == mapped, || format!("replicas map {ids} ids to inodes, of which {mapped} have that origin"));
}
