//! Checks the access keys, the re-encodings, and the cluster map against its secrets and its OSD bitmap.

use super::Report;
use crate::settings::cluster::UsableOsds;
use crate::state::keys;
use crate::state::record::BucketRecord;
use crate::storage::reencoding::Reencoding;
use holdfast_objstore_proto::access::{KeyPolicy, KeyValidity, S3Settings, StoredKey};
use holdfast_objstore_proto::cluster::{ClusterMap, Secrets};
use std::collections::BTreeMap;

pub(super) fn check(report: &mut Report) {
    for (id, stored) in report.all::<StoredKey>(keys::ACCESS_KEY) {
        report.expect(id == stored.key.id.as_bytes(), || format!("the access key {} is stored under another id", stored.key.id));
    }
    for (id, _) in report.all::<KeyPolicy>(keys::KEY_POLICY) {
        let id = String::from_utf8_lossy(&id);
        report.expect(matches!(crate::access_key(report.kv, &id), Ok(Some(_))), || format!("the deleted access key {id} has a policy"));
    }
    for (id, _) in report.all::<crate::settings::access_keys::KeyChanged>(keys::KEY_CHANGED) {
        let id = String::from_utf8_lossy(&id);
        report.expect(matches!(crate::access_key(report.kv, &id), Ok(Some(_))), || {
            format!("the deleted access key {id} has a time of change")
        });
    }
    for (id, validity) in report.all::<KeyValidity>(keys::KEY_VALIDITY) {
        let id = String::from_utf8_lossy(&id);
        report.expect(matches!(crate::access_key(report.kv, &id), Ok(Some(_))), || format!("the deleted access key {id} has a validity"));
        report.expect(!validity.is_unlimited(), || format!("the access key {id} has an empty validity"));
    }
    for (id, _) in report.all::<crate::settings::access_keys::KeyUsed>(keys::KEY_USED) {
        let id = String::from_utf8_lossy(&id);
        report.expect(matches!(crate::access_key(report.kv, &id), Ok(Some(_))), || format!("the deleted access key {id} has a last use"));
    }

    report.all::<S3Settings>(keys::S3_SETTINGS);
    report.all::<crate::AutomaticCodes>(keys::AUTOMATIC_CODES);
    report.all::<u8>(keys::REPAIR_SHARE);
    report.all::<holdfast_objstore_proto::disks::DiskRecord>(keys::DISK);
    report.all::<holdfast_objstore_proto::outage::OutagePolicy>(keys::OUTAGE_POLICY);
    report.all::<holdfast_objstore_proto::topology::Topology>(keys::TOPOLOGY);

    let buckets: BTreeMap<_, _> = report.all::<BucketRecord>(keys::BUCKET).into_iter().collect();
    for (id, row) in report.all::<Reencoding>(keys::REENCODING) {
        report.expect(buckets.get(&id).is_some_and(|bucket| bucket.code == row.code), || {
            format!("the re-encoding {id:02x?} contradicts its bucket")
        });
    }

    let maps = report.all::<ClusterMap>(keys::CLUSTER_MAP);
    let secrets = report.all::<Secrets>(keys::CLUSTER_SECRETS);
    let usable = report.all::<UsableOsds>(keys::USABLE_OSDS);
    match (&maps[..], &secrets[..], &usable[..]) {
        ([], [], []) => {}
        ([(_, map)], [_], [(_, usable)]) => {
            if let Err(why) = map.validate() {
                report.say(format!("cluster map: {why}"));
            }
            report.expect(*usable == UsableOsds::of(map), || "the bitmap of usable OSDs differs from the cluster map".into());
        }
        _ => report.say("the cluster map, its secrets and its OSD bitmap must have one row each"),
    }
}
