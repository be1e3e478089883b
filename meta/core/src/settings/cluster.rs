//! The cluster map and its secrets in the replicated state.
//!
//! The leader decides every change and commits the whole map by compare-and-swap. A third row lists the OSDs that new stripe records
//! may rely on, so that publishing never decodes the map. A single-process cluster has none of these rows.

use crate::state::fail::{Done, invalid, refused};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError, format_level};
use bytes::Bytes;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::cluster::{ClusterMap, MapUpdate, OsdState, Secrets};
use holdfast_objstore_proto::meta::Reply;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub fn cluster_map(kv: &dyn KvRead) -> Result<Option<ClusterMap>, StateError> {
    load(kv, &[keys::CLUSTER_MAP])
}

pub fn cluster_secrets(kv: &dyn KvRead) -> Result<Option<Secrets>, StateError> {
    load(kv, &[keys::CLUSTER_SECRETS])
}

pub(crate) fn update(tx: &mut Tx, update: &MapUpdate) -> Done<Reply> {
    if format_level(tx)? < FormatLevel::V2 {
        return invalid("a cluster of several hosts needs format level 2: run holdfast admin upgrade");
    }

    let stored = cluster_map(tx)?.map(|map| map.version);
    if stored.unwrap_or_default() != update.previous {
        return Ok(Reply::Swapped { swapped: false });
    }
    if update.map.version <= update.previous {
        return invalid("a new cluster map needs a higher version");
    }

    if update.map.code.needs_level_3() && format_level(tx)? < FormatLevel::V3 {
        return invalid("more than 16 data shards need format level 3: run holdfast admin upgrade");
    }
    if update.map.tokens.values().any(|token| token.scope().is_some()) && format_level(tx)? < FormatLevel::V3 {
        return invalid("scoped tokens need format level 3: run holdfast admin upgrade");
    }
    if update.map.tokens.values().any(|token| token.admin_rights().is_some()) && format_level(tx)? < FormatLevel::V4 {
        return invalid("admin tokens need format level 4: run holdfast admin upgrade");
    }
    if update.map.tokens.values().any(|token| token.is_mounts_only() || token.replicated_buckets().is_some())
        && !format_level(tx)?.has(Feature::ScopedTokens)
    {
        return invalid("tokens that only obtain mounts need format level 5: run holdfast admin upgrade");
    }
    if update.map.tokens.values().any(|token| token.squashes_root()) && !format_level(tx)?.has(Feature::RootSquash) {
        return invalid("tokens that squash root need format level 9: run holdfast admin upgrade");
    }
    update.map.validate().or_else(invalid)?;
    match &update.secrets {
        Some(secrets) => tx.put(vec![keys::CLUSTER_SECRETS], encode(secrets)),
        None if stored.is_none() => return invalid("the first cluster map needs the cluster's secrets"),
        None => {}
    }

    tx.put(vec![keys::CLUSTER_MAP], encode(&update.map));
    tx.put(vec![keys::USABLE_OSDS], encode(&UsableOsds::of(&update.map)));
    Ok(Reply::Swapped { swapped: true })
}

/// A bitmap of the OSDs that are in the map and not sealed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsableOsds(Bytes);

impl UsableOsds {
    pub fn of(map: &ClusterMap) -> UsableOsds {
        let mut bits = Vec::new();
        for (id, _) in map.osds.iter().filter(|(_, osd)| osd.state != OsdState::Sealed) {
            let byte = usize::from(id.0 / 8);
            bits.resize(byte + 1, 0u8);
            bits[byte] |= 1 << (id.0 % 8);
        }
        UsableOsds(bits.into())
    }

    pub fn load(kv: &dyn KvRead) -> Result<Option<UsableOsds>, StateError> {
        load(kv, &[keys::USABLE_OSDS])
    }

    fn contains(&self, osd: OsdId) -> bool {
        self.0.get(usize::from(osd.0 / 8)).is_some_and(|byte| byte >> (osd.0 % 8) & 1 == 1)
    }

    /// The record to store for a new stripe. Shards on unusable OSDs count as missing, which queues them for repair.
    pub fn admit(&self, stripe: &Arc<StripeMeta>) -> Done<Arc<StripeMeta>> {
        let unusable = stripe.osds.iter().enumerate().filter(|(_, osd)| !self.contains(**osd));
        let missing = unusable.fold(stripe.missing, |bits, (shard, _)| bits | 1 << shard);
        if missing == stripe.missing || stripe.is_external() {
            return Ok(stripe.clone());
        }
        if missing.count_ones() > u32::from(stripe.code.m) {
            return refused(format!("{} was written to OSDs that have left the cluster", stripe.id));
        }
        Ok(Arc::new(StripeMeta { missing, ..StripeMeta::clone(stripe) }))
    }

    /// Whether repair moved shards to usable OSDs only.
    pub fn allows_move(&self, old: &StripeMeta, new: &StripeMeta) -> bool {
        let stayed = |shard: usize| old.code == new.code && old.osds.get(shard) == new.osds.get(shard);
        new.osds.iter().enumerate().all(|(shard, osd)| self.contains(*osd) || stayed(shard))
    }
}
