//! The lifetime of the snapshot that a restore takes first. It needs format level 4, and ends by the trusted time.

use super::Snapshot;
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{decode, encode, load};
use crate::state::tx::Tx;
use crate::tracking::versions::trusted_time;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::TimeNs;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    pub snapshot: Snapshot,
    pub expires: TimeNs,
}

fn key(snapshot: &Snapshot) -> Vec<u8> {
    keys::snapshot_expiry(snapshot.number)
}

/// `None` for a snapshot that stays until it is deleted, or that its schedule deletes.
pub fn expiry_of(kv: &(impl KvRead + ?Sized), snapshot: &Snapshot) -> Result<Option<TimeNs>, StateError> {
    Ok(load::<Expiry>(kv, &key(snapshot))?.map(|expiry| expiry.expires))
}

/// The oldest `max` snapshots that have a lifetime.
pub fn expiries(kv: &(impl KvRead + ?Sized), max: usize) -> Result<Vec<Expiry>, StateError> {
    rows(kv, &[keys::SNAPSHOT_EXPIRY], &[keys::SNAPSHOT_EXPIRY + 1], max)?.iter().map(|(_, value)| decode(value)).collect()
}

pub(super) fn set(tx: &mut Tx, snapshot: Snapshot, keep_ns: TimeNs) -> Result<(), StateError> {
    trusted_time::start(tx, snapshot.created)?;
    let expires = trusted_time::for_start(tx, snapshot.created)?.saturating_add(keep_ns);
    tx.put(key(&snapshot), encode(&Expiry { snapshot, expires }));
    Ok(())
}

pub(super) fn remove(tx: &mut Tx, snapshot: &Snapshot) -> Result<(), StateError> {
    if expiry_of(tx, snapshot)?.is_some() {
        tx.delete(key(snapshot));
    }
    Ok(())
}
