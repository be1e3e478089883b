//! The points that stay until an operator releases them.
//!
//! A round that destroys much by itself lists its predecessor in the replica's row. The leader holds further points with the pins of
//! reserved tokens, which every release with replication respects. Such a pin also covers the newest point.

use super::{Replica, all_pins};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::BucketId;

/// Real tokens are numbered from zero.
const RESERVED_TOKENS: u64 = 1 << 63;

/// The token that holds the point with this snapshot number.
pub fn hold_token(number: u64) -> u64 {
    RESERVED_TOKENS | number
}

/// The snapshot number of the point that a reserved token holds.
pub fn held_by(token: u64) -> Option<u64> {
    token.checked_sub(RESERVED_TOKENS)
}

/// The snapshot numbers of the points that the leader holds.
pub fn leader_holds(kv: &dyn KvRead, bucket: BucketId) -> Result<Vec<u64>, StateError> {
    Ok(all_pins(kv, Some(bucket))?.iter().filter_map(|pins| held_by(pins.token)).collect())
}

/// The snapshot numbers of all held points, oldest first.
pub fn held_points(kv: &dyn KvRead, replica: &Replica) -> Result<Vec<u64>, StateError> {
    let mut held = leader_holds(kv, replica.bucket)?;
    held.extend(&replica.held);
    held.sort_unstable();
    held.dedup();
    Ok(held)
}
