//! Space credits: device space that the leader sets aside for writes that remote mounts have acknowledged but not yet stored.

use crate::Meta;
use holdfast_objstore_proto::Code;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Longer than a default lease, after which a dead mount's credit is free again.
const WAIT_MAX: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(100);

/// In device bytes, including parity and copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceCredit {
    /// The limit on this session's buffered writes.
    pub own_bytes: u64,
    /// Reserved by all other sessions.
    pub others_bytes: u64,
}

/// The data that fits in `device_bytes` with `code`.
pub fn user_bytes(device_bytes: u64, code: Code) -> u64 {
    device_bytes / code.n() as u64 * u64::from(code.k)
}

/// Delays an unbuffered write of `bytes` while it would take space that other sessions have reserved. Their credits shrink with the
/// free space, which makes them write back. `free` returns the free space for `code`, in user bytes.
pub async fn wait_for_unreserved_space(meta: &dyn Meta, code: Code, bytes: u64, free: impl Fn() -> u64) {
    for _ in 0..WAIT_MAX.as_millis() / POLL.as_millis() {
        let reserved = meta.space_credit().map_or(0, |credit| user_bytes(credit.others_bytes, code));
        if reserved == 0 || free() >= reserved.saturating_add(bytes) {
            return;
        }
        tokio::time::sleep(POLL).await;
    }
}
