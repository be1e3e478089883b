//! Stored times that lie in the future, because a clock was ahead and has been corrected.

use crate::{KvRead, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::TimeNs;

/// More than the skew between hosts with working clocks, and than the time for which a mount queues a change.
const AHEAD_MAX_NS: TimeNs = 600 * 1_000_000_000;

/// Whether a command at `now` should disregard `stored`. Below format level 3 it never does, because all replicas must agree.
pub(crate) fn is_from_wrong_clock(kv: &impl KvRead, stored: TimeNs, now: TimeNs) -> bool {
    stored.saturating_sub(now) > AHEAD_MAX_NS && format_level(kv).is_ok_and(|level| level >= FormatLevel::V3)
}
