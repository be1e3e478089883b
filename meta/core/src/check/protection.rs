//! Checks snapshots and backup holds, and adds their stripe references.

use super::stripes::{Claim, Claimed, Claims, Referrer};
use super::{Report, number};
use crate::KvRead;
use crate::state::keys;
use crate::state::record::StripeRecord;
use crate::storage::hold::{BackupHold, Late};
use crate::tracking::snapshot::space::{Held, only_in_snapshots};
use crate::tracking::snapshot::{self, Expiry, Schedule, Snapshot, Totals, saved};
use holdfast_objstore_proto::meta::Home;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Protection {
    stored: Totals,
    counted: Totals,
    /// The bytes that each hold keeps, as stored and as counted.
    stored_holds: BTreeMap<u64, u64>,
    counted_holds: BTreeMap<u64, u64>,
}

impl Protection {
    pub fn claim(r: &mut Report, claims: &mut Claims) -> Self {
        let (stored, numbers) = (r.ok(snapshot::totals(r.kv)).unwrap_or_default(), snapshots(r));
        r.expect(numbers.last().is_none_or(|last| *last <= stored.last_snapshot), || "a snapshot's number was never given".into());
        saved_rows(r, claims, &numbers);
        r.each(keys::HELD, |r, key, held: Held| claims.push_key(r, key, Claim::Held(held.0)));
        r.each_raw(keys::KEPT, |r, key, _| claims.push_key(r, key.get(8..).unwrap_or_default(), Claim::Kept { hold: number(key, 0) }));
        let late_stripes = r.each(keys::LATE, |r, key, _: Late| claims.push_key(r, key, Claim::Late));
        let mut stored_holds = BTreeMap::new();
        let holds = r.each(keys::HOLD, |_, _, hold: BackupHold| _ = stored_holds.insert(hold.id, hold.bytes));
        let counted = Totals { snapshots: numbers.len() as u64, snapshot_bytes: 0, holds, hold_bytes: 0, late_stripes, ..stored };
        Self { stored, counted, counted_holds: stored_holds.keys().map(|id| (*id, 0)).collect(), stored_holds }
    }

    /// Returns the bytes that are live only because of a hold.
    pub fn check_stripe(&mut self, r: &mut Report, stripe: &StripeRecord, claimed: &Claimed) -> u64 {
        let (id, len) = (stripe.meta.id, u64::from(stripe.meta.len));
        r.expect(claimed.held == claimed.saved, || format!("the references of snapshots to {id} and their saved rows disagree"));
        self.counted.snapshot_bytes += claimed.saved.map_or(0, |bytes| only_in_snapshots(stripe.meta.len, stripe.live, bytes));
        let is_packed = stripe.has_shards() && stripe.home != Home::Shards;
        let Some(hold) = claimed.keeper else {
            r.expect(!is_packed, || format!("{id} is packed, and has shards that no backup hold keeps"));
            return 0;
        };
        r.expect(is_packed || claimed.referenced.is_none(), || format!("a backup hold keeps {id}, which is in use"));
        match self.counted_holds.get_mut(&hold) {
            Some(bytes) => *bytes += len,
            None => r.say(format!("{id} is kept by hold {hold}, which does not exist")),
        }
        self.counted.hold_bytes += len;
        if is_packed { 0 } else { len }
    }

    pub fn finish(self, r: &mut Report) {
        let Self { stored, counted, stored_holds, counted_holds } = self;
        r.expect(stored_holds == counted_holds, || "the backup holds and the stripes that they keep disagree".into());
        r.expect(stored == counted, || format!("the totals of snapshots and holds say {stored:?}, counted are {counted:?}"));
    }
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

/// Claims the stripe references of all saved rows.
fn saved_rows(r: &mut Report, claims: &mut Claims, numbers: &BTreeSet<u64>) {
    let rows = r.each_raw(keys::SAVED, |r, key, value| {
        let Some((key, number)) = r.ok(saved::original(&keys::key(keys::SAVED, &[key]))) else { return };
        // The index of each snapshot is in the same order as the saved rows.
        let is_listed = numbers.contains(&number) && r.has(&saved::index_key(number, &key));
        r.expect(is_listed, || format!("row {key:02x?} of snapshot {number} is not listed"));
        if !value.is_empty() {
            for piece in r.ok(saved::pieces(&key, value)).unwrap_or_default() {
                claims.push(piece.stripe, Claim::Reference { by: Referrer::Snapshot(number), at: piece.at, len: piece.len });
            }
        }
    });
    let indexed = r.each_raw(keys::SAVED_BY, |_, _, _| {});
    r.expect(indexed == rows, || format!("snapshots list {indexed} rows and have saved {rows}"));
}
