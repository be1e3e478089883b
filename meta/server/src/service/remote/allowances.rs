//! Divides the room for long inline writes among the mounts that want it.
//!
//! The leader sends each inline byte three times: to two followers, and in a pack. That is a gain for one busy mount, which waits for
//! round trips. Several would only queue in the log, ahead of everybody's short commits, so they get nothing.
//! Modest mounts share half of the table per second.
//! No guarantee depends on an allowance. A mount without one writes stripes.

use holdfast_objstore_proto::SessionId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A mount that has wanted nothing for this long has no share.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);
/// A mount counts as busy for two heartbeats after it has wanted half of its share.
const BUSY_FOR: Duration = Duration::from_secs(2);

/// The part of the table of staged bytes that long writes may use.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    pub bytes_max: u64,
    pub free_bytes: u64,
}

#[derive(Default)]
pub(crate) struct InlineAllowances(BTreeMap<SessionId, Account>);

/// A token bucket that holds the mount's share, and refills in one second.
struct Account {
    bytes: u64,
    renewed_at: Instant,
    wanted_at: Instant,
    busy_at: Option<Instant>,
}

impl Account {
    fn is_busy(&self, now: Instant) -> bool {
        self.busy_at.is_some_and(|at| now - at < BUSY_FOR)
    }
}

impl InlineAllowances {
    /// Charges what the session has wanted since its last heartbeat, and returns its allowance until the next one.
    pub fn renew(&mut self, session: SessionId, wanted_bytes: u64, room: Room, now: Instant) -> u64 {
        if wanted_bytes > 0 {
            let new = Account { bytes: u64::MAX, renewed_at: now, wanted_at: now, busy_at: None };
            self.0.entry(session).or_insert(new).wanted_at = now;
        } else if !self.0.contains_key(&session) {
            return 0;
        }
        self.0.retain(|_, account| now - account.wanted_at < FORGOTTEN_AFTER);

        let mounts = self.0.len() as u64;
        let is_other_busy = self.0.iter().any(|(id, other)| *id != session && other.is_busy(now));
        let Some(account) = self.0.get_mut(&session) else { return 0 };

        let share = room.bytes_max / mounts;
        let left = account.bytes.min(share).saturating_sub(wanted_bytes);
        if wanted_bytes > 0 && left < share / 2 {
            account.busy_at = Some(now);
        }

        let earned = (share as f64 * (now - account.renewed_at).as_secs_f64()) as u64;
        account.bytes = if is_other_busy { left.saturating_add(earned).min(share) } else { share };
        account.renewed_at = now;
        if is_other_busy && account.is_busy(now) { 0 } else { account.bytes.min(room.free_bytes / mounts) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const EMPTY: Room = Room { bytes_max: 8 * MIB, free_bytes: 8 * MIB };

    /// Each mount wants `rates[n]` bytes per second, and sends ten heartbeats a second. Returns what each sends inline in the fifth second.
    fn inline_per_second(rates: &[u64], room: Room) -> Vec<u64> {
        let (mut allowances, start) = (InlineAllowances::default(), Instant::now());
        let mut sent = vec![0; rates.len()];
        for tick in 0..50 {
            for (n, rate) in rates.iter().enumerate() {
                let allowed = allowances.renew(SessionId(n as u64), rate / 10, room, start + Duration::from_millis(100 * tick));
                sent[n] += if tick >= 40 { allowed.min(rate / 10) } else { 0 };
            }
        }
        sent
    }

    #[test]
    fn a_busy_mount_writes_inline_only_while_no_other_is_busy() {
        assert_eq!(inline_per_second(&[40 * MIB, 0, 0], EMPTY), [40 * MIB, 0, 0]);
        assert_eq!(inline_per_second(&[30 * MIB, 100_000], EMPTY), [30 * MIB, 100_000]);

        for mounts in [2, 8, 100] {
            assert_eq!(inline_per_second(&vec![40 * MIB; mounts], EMPTY), vec![0; mounts]);
        }
    }

    #[test]
    fn a_modest_mount_keeps_its_share_beside_busy_ones() {
        assert_eq!(inline_per_second(&[40 * MIB, 40 * MIB, 100_000], EMPTY), [0, 0, 100_000]);
    }

    #[test]
    fn a_half_full_table_allows_nothing() {
        assert_eq!(inline_per_second(&[40 * MIB], Room { free_bytes: 0, ..EMPTY }), [0]);
    }

    #[test]
    fn a_mount_that_has_gone_loses_its_share() {
        let (mut allowances, start) = (InlineAllowances::default(), Instant::now());
        allowances.renew(SessionId(1), u64::MAX, EMPTY, start);
        assert_eq!(allowances.renew(SessionId(2), MIB, EMPTY, start), 3 * MIB);
        assert_eq!(allowances.renew(SessionId(2), MIB, EMPTY, start + FORGOTTEN_AFTER), 8 * MIB);
        assert_eq!(allowances.0.len(), 1);
    }
}
