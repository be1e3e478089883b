//! How the rows of a recovery root become the state of a new single process.

use crate::commands::replication::Replica;
use crate::state::keys;
use crate::state::record::{decode, encode};
use crate::storage::hold::{self, BackupHold};
use bytes::Bytes;

/// The families that describe the nodes of the lost cluster.
const MEMBERSHIP: [u8; 7] = [
    keys::CLUSTER_MAP,
    keys::CLUSTER_SECRETS,
    keys::USABLE_OSDS,
    keys::AUTOMATIC_CODES,
    keys::UNCONFIRMED,
    keys::OUTAGE_POLICY,
    keys::TOPOLOGY,
];

/// `None` drops the row. A value that does not decode is left for the check to report.
pub fn recovered_value(key: &[u8], value: Bytes) -> Option<Bytes> {
    if key.first().is_some_and(|family| MEMBERSHIP.contains(family)) {
        return None;
    }
    // The round was only waiting for this root.
    if key.first() == Some(&keys::REPLICA)
        && let Ok(mut replica) = decode::<Replica>(&value)
        && let Some(asked) = replica.unconfirmed.as_ref().map(|round| round.asked)
    {
        replica.confirm(asked);
        return Some(encode(&replica));
    }
    // The holds of earlier roots may have ended since this one was captured, and their data may be gone.
    if let Some(earlier) = hold::hold_in_row(key, &value).filter(|hold| hold.is_for_recovery() && hold.is_complete) {
        return Some(encode(&BackupHold { is_released: true, ..earlier }));
    }
    Some(hold::restored_value(key, value))
}
