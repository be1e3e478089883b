//! The time against which locks, objects, snapshots and backups expire. It ignores a jump of the leader's clock until that has lasted a day.
//!
//! The leader reports how much time its monotonic clock has counted. A wall clock that agrees with those reports is trusted at once.
//! Downtime looks like a jump, so it delays expiry until the cluster has run for a day. Nothing ever expires early because of that.

use crate::state::fail::Done;
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{DAY_NS, Reply, TimeNs};
use serde::{Deserialize, Serialize};

/// How often the leader reports.
pub const CLOCK_REPORT_NS: TimeNs = 5 * 60 * 1_000_000_000;
/// A smaller difference is not a jump. It covers the time between two reports, a failover, and the skew between hosts.
const TOLERANCE_NS: TimeNs = 3 * CLOCK_REPORT_NS;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustedTime {
    /// As of the last report.
    pub time: TimeNs,
    pub jump: Option<Jump>,
}

/// A difference between the wall clock and the trusted time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Jump {
    /// The part of the difference that has been there since it was first seen.
    pub offset_ns: TimeNs,
    pub lasted_ns: TimeNs,
}

impl TrustedTime {
    /// The time to compare expiry dates with, while the wall clock shows `now`.
    pub fn limit(&self, now: TimeNs) -> TimeNs {
        now.min(self.time.saturating_add(TOLERANCE_NS))
    }

    fn advanced(self, elapsed_ns: TimeNs, now: TimeNs) -> Self {
        let time = self.time.saturating_add(elapsed_ns);
        let offset_ns = now.saturating_sub(time);
        if offset_ns.saturating_abs() <= TOLERANCE_NS {
            return Self { time: now, jump: None };
        }
        let jump = match self.jump.filter(|jump| jump.offset_ns.signum() == offset_ns.signum()) {
            None => Jump { offset_ns, lasted_ns: 0 },
            Some(jump) => Jump {
                offset_ns: std::cmp::min_by_key(jump.offset_ns, offset_ns, |offset| offset.unsigned_abs()),
                lasted_ns: jump.lasted_ns.saturating_add(elapsed_ns),
            },
        };
        if jump.lasted_ns < DAY_NS {
            return Self { time, jump: Some(jump) };
        }
        Self { time: time.saturating_add(jump.offset_ns), jump: None }.advanced(0, now)
    }
}

/// `None` until the first object lock, lifecycle rule, snapshot schedule or backup hold.
pub fn trusted_time(kv: &(impl KvRead + ?Sized)) -> Result<Option<TrustedTime>, StateError> {
    load(kv, &keys::family(keys::TRUSTED_TIME))
}

/// The time to compare expiry dates with.
pub fn for_expiry(kv: &(impl KvRead + ?Sized), now: TimeNs) -> Result<TimeNs, StateError> {
    Ok(trusted_time(kv)?.map_or(now, |trusted| trusted.limit(now)))
}

/// The time from which a period counts. A clock that is behind must not shorten the period.
pub(crate) fn for_start(kv: &(impl KvRead + ?Sized), now: TimeNs) -> Result<TimeNs, StateError> {
    Ok(trusted_time(kv)?.map_or(now, |trusted| trusted.time.max(now)))
}

pub(crate) fn start(tx: &mut Tx, now: TimeNs) -> Result<(), StateError> {
    if trusted_time(tx)?.is_none() {
        tx.put(keys::family(keys::TRUSTED_TIME), encode(&TrustedTime { time: now, jump: None }));
    }
    Ok(())
}

/// Applies `ReportClock`.
pub(crate) fn report(tx: &mut Tx, ctx: Ctx, elapsed_ns: u64) -> Done<Reply> {
    if let Some(trusted) = trusted_time(tx)? {
        let elapsed_ns = TimeNs::try_from(elapsed_ns).unwrap_or(TimeNs::MAX);
        tx.put(keys::family(keys::TRUSTED_TIME), encode(&trusted.advanced(elapsed_ns, ctx.now)));
    }
    Ok(Reply::Done)
}
