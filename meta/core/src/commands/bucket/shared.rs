//! The stripes that a clone took from its source. Their records and their shards name only the bucket that wrote them.
//!
//! A clone has one row for each, until it is deleted. The rows are no references: they keep no stripe alive, and may outlast one.

use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{BucketRecord, Packed, decode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::{BucketId, Code, StripeId};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn add(tx: &mut Tx, clone: BucketId, stripe: StripeId) {
    tx.put(keys::shared_stripe(clone, stripe), Bytes::new());
}

/// Whether the bucket is a clone that took any data from its source.
pub fn has_any(kv: &dyn KvRead, bucket: BucketId) -> Result<bool, StateError> {
    let prefix = keys::key(keys::SHARED_STRIPE, &[&bucket.0.to_be_bytes()]);
    Ok(!rows(kv, &prefix, &keys::end_of(&prefix), 1)?.is_empty())
}

/// Whether the bucket is a clone that took this stripe, or a member of this pack.
pub fn contains(kv: &dyn KvRead, bucket: BucketId, stripe: StripeId) -> Result<bool, StateError> {
    // A clone has most members of a pack or none, so the first page nearly always decides.
    const PAGE: usize = 16;
    let has = |stripe| Ok::<_, StateError>(kv.get(&keys::shared_stripe(bucket, stripe))?.is_some());
    if has(stripe)? {
        return Ok(true);
    }
    if !has_any(kv, bucket)? {
        return Ok(false);
    }
    let (mut from, to) = (keys::packed_all(stripe), keys::end_of(&keys::packed_all(stripe)));
    loop {
        let page = rows(kv, &from, &to, PAGE)?;
        for (_, member) in &page {
            if has(decode::<Packed>(member)?.stripe)? {
                return Ok(true);
            }
        }
        let Some((last, _)) = page.get(PAGE - 1) else { return Ok(false) };
        from = [last, &[0][..]].concat();
    }
}

/// The buckets that list any stripe. One that was just deleted can be among them.
pub(crate) fn clones(kv: &dyn KvRead) -> Result<Vec<BucketId>, StateError> {
    let (mut clones, mut from) = (Vec::new(), keys::family(keys::SHARED_STRIPE));
    while let Some((key, _)) = rows(kv, &from, &[keys::SHARED_STRIPE + 1], 1)?.pop() {
        let id = key[1..].first_chunk().map_or(u32::MAX, |id| u32::from_be_bytes(*id));
        from = keys::end_of(&keys::key(keys::SHARED_STRIPE, &[&id.to_be_bytes()]));
        clones.push(BucketId(id));
    }
    Ok(clones)
}

/// For each of these stripes, the clones that took it.
pub(crate) fn clones_of_each(kv: &dyn KvRead, stripes: &[StripeId]) -> Result<Vec<Vec<BucketId>>, StateError> {
    let mut found = vec![Vec::new(); stripes.len()];
    let Some((first, last)) = stripes.iter().min().zip(stripes.iter().max()) else { return Ok(found) };
    for clone in clones(kv)? {
        if rows(kv, &keys::shared_stripe(clone, *first), &keys::end_of(&keys::shared_stripe(clone, *last)), 1)?.is_empty() {
            continue;
        }
        for (stripe, takers) in stripes.iter().zip(&mut found) {
            takers.extend(kv.get(&keys::shared_stripe(clone, *stripe))?.map(|_| clone));
        }
    }
    Ok(found)
}

/// The code for a copy of these stripes of a deleted bucket: that with the most parity among the clones that took any, or else the cluster's.
pub(crate) fn code_after_deletion(kv: &dyn KvRead, stripes: &[StripeId]) -> Result<Option<Code>, StateError> {
    let mut codes = Vec::new();
    for clone in BTreeSet::from_iter(clones_of_each(kv, stripes)?.into_iter().flatten()) {
        codes.extend(load::<BucketRecord>(kv, &keys::bucket(clone))?.map(|record| record.code));
    }
    match codes.into_iter().max_by_key(|code| code.m) {
        None => Ok(crate::cluster_map(kv)?.map(|map| map.code)),
        code => Ok(code),
    }
}

/// Finds the bucket whose code a stripe should have.
///
/// That is the bucket which wrote it. Once that is deleted, it is the oldest clone that has the stripe and whose code an operator has changed.
#[derive(Default)]
pub(crate) struct Keepers {
    exists: BTreeMap<BucketId, bool>,
    recoded: Option<Vec<BucketId>>,
}

impl Keepers {
    pub fn of(&mut self, kv: &dyn KvRead, stripe: StripeId, writer: BucketId) -> Result<BucketId, StateError> {
        let exists = self.exists.get(&writer).map_or_else(|| Ok(kv.get(&keys::bucket(writer))?.is_some()), |known| Ok(*known))?;
        self.exists.insert(writer, exists);
        if exists {
            return Ok(writer);
        }
        let recoded = self.recoded.take().map_or_else(|| recoded_clones(kv), Ok)?;
        for &clone in self.recoded.insert(recoded).iter() {
            if contains(kv, clone, stripe)? {
                return Ok(clone);
            }
        }
        Ok(writer)
    }
}

fn recoded_clones(kv: &dyn KvRead) -> Result<Vec<BucketId>, StateError> {
    let mut clones = Vec::new();
    for (key, _) in rows(kv, &[keys::REENCODING], &[keys::REENCODING + 1], usize::MAX)? {
        let bucket = BucketId(key.last_chunk().map_or(0, |id| u32::from_be_bytes(*id)));
        clones.extend(has_any(kv, bucket)?.then_some(bucket));
    }
    Ok(clones)
}
