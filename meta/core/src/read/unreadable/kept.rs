//! The snapshots and backup holds that keep lost stripes. The cluster reports lost data until they are gone.

use super::{Unreadable, each};
use crate::kv::rows;
use crate::record::{BucketRecord, StripeRecord, load};
use crate::snapshot::{Snapshot, saved};
use crate::{KvRead, StateError, hold, keys};
use holdfast_objstore_proto::meta::Name;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Lists the newest snapshot that has a damaged old version of a file. Older snapshots can share that version.
pub(super) fn snapshots(kv: &dyn KvRead, lost: &BTreeSet<StripeId>) -> Result<Vec<Unreadable>, StateError> {
    let (mut sums, mut outcome) = (BTreeMap::<u64, (u64, u64)>::new(), Ok(()));
    let mut count = |key: &[u8], value: &[u8]| -> Result<(), StateError> {
        let (key, number) = saved::original(key)?;
        let (bytes, size) = sums.entry(number).or_default();
        for piece in saved::pieces(&key, value)? {
            *size += u64::from(piece.len);
            *bytes += if lost.contains(&piece.stripe) { u64::from(piece.len) } else { 0 };
        }
        Ok(())
    };
    kv.scan(&[keys::SAVED, keys::CHUNK], &[keys::SAVED, keys::CHUNK + 1], &mut |key, value| {
        outcome = if value.is_empty() { Ok(()) } else { count(key, value) };
        if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    outcome?;
    let (mut listed, mut found) = (Vec::new(), Vec::new());
    each(kv, keys::SNAPSHOT, |_, snapshot: Snapshot| listed.push(snapshot))?;
    for snapshot in listed {
        if let Some(&(bytes, size)) = sums.get(&snapshot.number).filter(|(bytes, _)| *bytes > 0)
            && let Some(bucket) = load::<BucketRecord>(kv, &keys::bucket(snapshot.bucket))?
        {
            let path = [&b".snapshots/"[..], &snapshot.name[..]].concat();
            found.push(Unreadable { bucket: bucket.name, path, bytes, size, upload: false });
        }
    }
    Ok(found)
}

/// A hold belongs to no bucket. It is listed by its id, under a name that no bucket can have.
pub(super) fn holds(kv: &dyn KvRead, is_lost: &dyn Fn(&StripeMeta) -> bool) -> Result<Vec<Unreadable>, StateError> {
    let mut found = Vec::new();
    for hold in hold::holds(kv)?.into_iter().filter(|hold| !hold.is_released) {
        let (prefix, mut bytes) = (keys::key(keys::KEPT, &[&hold.id.to_be_bytes()]), 0);
        for (key, _) in rows(kv, &prefix, &keys::end_of(&prefix), usize::MAX)? {
            if let Some(id) = key.last_chunk().map(|id| StripeId::from_bytes(*id)) {
                bytes += load::<StripeRecord>(kv, &keys::stripe(id))?
                    .filter(|record| is_lost(&record.meta))
                    .map_or(0, |record| u64::from(record.meta.len));
            }
        }
        if bytes > 0 {
            let (bucket, path) = (Name::from_static(b"(backup holds)"), hold.id.to_string().into_bytes());
            found.push(Unreadable { bucket, path, bytes, size: hold.bytes, upload: false });
        }
    }
    Ok(found)
}
