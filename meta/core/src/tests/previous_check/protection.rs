//! Checks snapshots and backup holds, and adds their stripe references.

use super::data::{Live, Stripes, refer};
use super::{Report, number};
use crate::hold::{BackupHold, Late};
use crate::snapshot::space::{Held, only_in_snapshots};
use crate::snapshot::{self, Expiry, Schedule, Snapshot, Totals, saved};
use crate::{KvRead, keys};
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::meta::Home;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(r: &mut Report, stripes: &Stripes, live: &mut Live) {
    let stored = match snapshot::totals(r.kv) {
        Ok(stored) => stored,
        Err(e) => return r.say(e.to_string()),
    };
    let numbers = snapshots(r);
    let held = saved_rows(r, stripes, &numbers);
    let mut counted = Totals { snapshots: numbers.len() as u64, snapshot_bytes: 0, ..stored };
    for (id, bytes) in &held {
        *live.entry(*id).or_default() += bytes;
        counted.snapshot_bytes += stripes.get(id).map_or(0, |stripe| only_in_snapshots(stripe.meta.len, stripe.live, *bytes));
    }
    let recorded: Live = r.all::<Held>(keys::HELD).into_iter().map(|(key, held)| (stripe_id(&key), held.0)).collect();
    r.expect(recorded == held, || "the stripe references of snapshots and their saved rows disagree".into());
    holds(r, stripes, live, &mut counted);
    let is_numbered = numbers.last().is_none_or(|last| *last <= stored.last_snapshot);
    r.expect(stored == counted && is_numbered, || format!("the totals of snapshots and holds say {stored:?}, counted are {counted:?}"));
}

fn stripe_id(key: &[u8]) -> StripeId {
    key.last_chunk().map(|id| StripeId::from_bytes(*id)).unwrap_or_default()
}

fn has_row(kv: &dyn KvRead, key: &[u8]) -> bool {
    kv.get(key).is_ok_and(|value| value.is_some())
}

/// The numbers of all snapshots, including deleted ones that are not purged.
fn snapshots(r: &mut Report) -> BTreeSet<u64> {
    let families = [keys::SNAPSHOT, keys::SNAPSHOT_NAME, keys::SNAPSHOT_TAG];
    let rows = families.map(|family| r.all::<Snapshot>(family).into_iter().map(|(key, row)| (keys::key(family, &[&key]), row)).collect());
    let [listed, ..]: &[BTreeMap<Vec<u8>, Snapshot>; 3] = &rows;
    r.expect(rows.iter().all(|family| family.len() == listed.len()), || "the snapshots and their names or tags disagree".into());
    for snapshot in listed.values() {
        let is_whole = snapshot::keys_of(snapshot).iter().zip(&rows).all(|(key, family)| family.get(key) == Some(snapshot));
        let has_bucket = has_row(r.kv, &keys::bucket(snapshot.bucket));
        r.expect(is_whole && has_bucket, || format!("snapshot {} lacks its name, its tag or its bucket", snapshot.number));
    }
    for (_, schedule) in r.all::<Schedule>(keys::SCHEDULE) {
        r.expect(has_row(r.kv, &keys::bucket(schedule.bucket)), || format!("{} has a schedule and does not exist", schedule.bucket));
    }
    for (_, Expiry { snapshot, .. }) in r.all::<Expiry>(keys::SNAPSHOT_EXPIRY) {
        let is_listed = listed.get(&snapshot::keys_of(&snapshot)[0]) == Some(&snapshot);
        r.expect(is_listed, || format!("snapshot {} has a lifetime and does not exist", snapshot.number));
    }
    let deleted = r.all::<Snapshot>(keys::SNAPSHOT_DELETED);
    listed.values().chain(deleted.iter().map(|(_, snapshot)| snapshot)).map(|snapshot| snapshot.number).collect()
}

/// The stripe references of all saved rows.
fn saved_rows(r: &mut Report, stripes: &Stripes, numbers: &BTreeSet<u64>) -> Live {
    let (mut held, rows) = (Live::new(), r.raw(keys::SAVED));
    let indexed = r.raw(keys::SAVED_BY).len();
    r.expect(indexed == rows.len(), || format!("snapshots list {indexed} rows and have saved {}", rows.len()));
    for (key, value) in rows {
        let found = saved::original(&keys::key(keys::SAVED, &[&key]))
            .and_then(|(key, number)| Ok((if value.is_empty() { Vec::new() } else { saved::pieces(&key, &value)? }, key, number)));
        match found {
            Ok((pieces, key, number)) => {
                let who = format!("row {key:02x?} of snapshot {number}");
                r.expect(numbers.contains(&number) && has_row(r.kv, &saved::index_key(number, &key)), || format!("{who} is not listed"));
                pieces.iter().for_each(|piece| refer(r, stripes, &mut held, piece.stripe, piece.at, piece.len, &who));
            }
            Err(e) => r.say(e.to_string()),
        }
    }
    held
}

fn holds(r: &mut Report, stripes: &Stripes, live: &mut Live, counted: &mut Totals) {
    let holds = r.all::<BackupHold>(keys::HOLD);
    let mut bytes: BTreeMap<u64, u64> = holds.iter().map(|(_, hold)| (hold.id, 0)).collect();
    let with_shards = |key: &[u8]| stripes.get(&stripe_id(key)).filter(|stripe| stripe.has_shards());
    let mut packed: BTreeSet<StripeId> =
        stripes.iter().filter(|(_, stripe)| stripe.has_shards() && stripe.home != Home::Shards).map(|(id, _)| *id).collect();
    for (key, _) in r.raw(keys::KEPT) {
        let (id, len) = (stripe_id(&key), with_shards(&key).map_or(0, |stripe| u64::from(stripe.meta.len)));
        let is_valid = len > 0 && (packed.remove(&id) || live.insert(id, len).is_none());
        r.expect(is_valid, || format!("a backup hold keeps {id}, which is missing or in use"));
        *bytes.entry(number(&key, 0)).or_default() += len;
    }
    r.expect(packed.is_empty(), || "a packed stripe has shards that no backup hold keeps".into());
    let stored: BTreeMap<u64, u64> = holds.iter().map(|(_, hold)| (hold.id, hold.bytes)).collect();
    r.expect(stored == bytes, || "the backup holds and the stripes that they keep disagree".into());
    let late = r.all::<Late>(keys::LATE);
    r.expect(late.iter().all(|(key, _)| with_shards(key).is_some()), || "a stripe that is exempt from backup holds is missing".into());
    (counted.holds, counted.hold_bytes, counted.late_stripes) = (holds.len() as u64, bytes.values().sum(), late.len() as u64);
}
