//! A mount's allowance for long inline writes. Each heartbeat reports what the mount has wanted, and its reply replaces the allowance.

use holdfast_objstore_proto::stripe::SYNCED_INLINE_BYTES_MAX;

/// A smaller allowance is not worth an extra heartbeat. The leader is then holding the mount back.
const RENEWED_BYTES_MIN: u64 = 4 * SYNCED_INLINE_BYTES_MAX as u64;

#[derive(Default)]
pub(super) struct InlineAllowance {
    /// `None` while the leader knows of no demand.
    granted: Option<u64>,
    left: u64,
    /// Since the last update, also what was refused.
    wanted: u64,
    has_asked: bool,
}

impl InlineAllowance {
    pub fn take(&mut self, bytes: u64) -> bool {
        self.wanted += bytes;
        self.left.checked_sub(bytes).map(|left| self.left = left).is_some()
    }

    /// Whether the next heartbeat should leave now. That is so at most once between two replies.
    pub fn take_request(&mut self) -> bool {
        let is_due = self.granted.is_none_or(|granted| granted >= RENEWED_BYTES_MIN && self.left < granted / 2);
        is_due && !std::mem::replace(&mut self.has_asked, true)
    }

    /// For an update.
    pub fn take_wanted(&mut self) -> u64 {
        std::mem::take(&mut self.wanted)
    }

    /// `was_wanted` keeps the mount from asking after each write while the leader grants nothing.
    pub fn renew(&mut self, bytes: u64, was_wanted: bool) {
        self.granted = (was_wanted || bytes > 0).then_some(bytes);
        self.left = bytes;
        self.has_asked = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: u64 = SYNCED_INLINE_BYTES_MAX as u64;

    /// The writes that went inline, and those that caused a heartbeat.
    fn write(allowance: &mut InlineAllowance, count: usize) -> (usize, Vec<usize>) {
        let outcomes = Vec::from_iter((0..count).map(|_| (allowance.take(WRITE), allowance.take_request())));
        (outcomes.iter().filter(|(is_inline, _)| *is_inline).count(), (0..count).filter(|n| outcomes[*n].1).collect())
    }

    #[test]
    fn a_mount_asks_at_its_first_write_and_when_half_is_spent() {
        let mut allowance = InlineAllowance::default();
        assert_eq!(write(&mut allowance, 3), (0, vec![0]));
        assert_eq!(allowance.take_wanted(), 3 * WRITE);

        allowance.renew(8 * WRITE, true);
        assert_eq!(write(&mut allowance, 20), (8, vec![4]));
        assert_eq!(allowance.take_wanted(), 20 * WRITE);
    }

    #[test]
    fn a_small_or_refused_allowance_causes_no_heartbeats() {
        for (bytes, inline) in [(0, 0), (3 * WRITE, 3)] {
            let mut allowance = InlineAllowance::default();
            allowance.renew(bytes, true);
            assert_eq!(write(&mut allowance, 20), (inline, vec![]));
        }
    }
}
