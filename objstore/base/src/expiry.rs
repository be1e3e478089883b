//! Keeps a wall clock that is briefly wrong from expiring something early.
//!
//! Both types compare the wall clock with the monotonic one. They live in memory, so a restart only delays an expiry.
//! What expires in a logged command uses the trusted time of `meta/core` instead.

use crate::clock::Clock;
use std::collections::BTreeMap;
use std::time::Duration;

/// An operator has this long to correct a wrong clock.
pub const CLOCK_DOUBT: Duration = Duration::from_secs(24 * 3600);
/// A smaller step of the wall clock is not a jump.
const STEP_MAX_NS: u128 = 15 * 60 * 1_000_000_000;

/// Trusts the wall clock once it has run for [`CLOCK_DOUBT`] without a jump.
#[derive(Debug, Clone, Copy)]
pub struct SteadyClock {
    since_ns: u64,
    /// The wall clock minus the monotonic one.
    offset_ns: i128,
}

impl SteadyClock {
    pub fn new(clock: &dyn Clock) -> Self {
        let since_ns = clock.boot_ns();
        Self { since_ns, offset_ns: i128::from(clock.wall_ns()) - i128::from(since_ns) }
    }

    /// The monotonic time from which the present setting of the wall clock is trusted.
    pub fn trusted_from_ns(&mut self, clock: &dyn Clock) -> u64 {
        let present = Self::new(clock);
        if present.offset_ns.abs_diff(self.offset_ns) > STEP_MAX_NS {
            *self = present;
        }
        self.since_ns.saturating_add(CLOCK_DOUBT.as_nanos() as u64)
    }

    pub fn is_trusted(&mut self, clock: &dyn Clock) -> bool {
        self.trusted_from_ns(clock) <= clock.boot_ns()
    }
}

/// For a periodic sweep over items that another host has dated. Either clock may have been wrong.
///
/// An item that is overdue by its date is due once the sweeps have seen it for its whole period, or have found it overdue for `doubt`.
pub struct Sightings<K> {
    period: Duration,
    doubt: Duration,
    items: BTreeMap<K, Sighting>,
}

struct Sighting {
    first_ns: u64,
    overdue_since_ns: Option<u64>,
    is_in_sweep: bool,
}

impl<K: Ord> Sightings<K> {
    pub fn new(period: Duration, doubt: Duration) -> Self {
        Self { period, doubt, items: BTreeMap::new() }
    }

    /// An item whose period starts again needs a new key.
    pub fn is_due(&mut self, key: K, is_overdue: bool, clock: &dyn Clock) -> bool {
        let now_ns = clock.boot_ns();
        let item = self.items.entry(key).or_insert(Sighting { first_ns: now_ns, overdue_since_ns: None, is_in_sweep: true });
        item.is_in_sweep = true;
        item.overdue_since_ns = is_overdue.then(|| item.overdue_since_ns.unwrap_or(now_ns));

        let elapsed = |since_ns| Duration::from_nanos(now_ns.saturating_sub(since_ns));
        item.overdue_since_ns.is_some_and(|since_ns| elapsed(item.first_ns) >= self.period || elapsed(since_ns) >= self.doubt)
    }

    /// Forgets the items that were not seen since the previous call.
    pub fn end_sweep(&mut self) {
        self.items.retain(|_, item| std::mem::take(&mut item.is_in_sweep));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_NS: u64 = 3600 * 1_000_000_000;

    /// The hours of the monotonic clock, and the hours by which the wall clock is ahead.
    struct At(u64, i64);

    impl Clock for At {
        fn wall_ns(&self) -> u64 {
            (500_000 + self.0).saturating_add_signed(self.1) * HOUR_NS
        }

        fn boot_ns(&self) -> u64 {
            self.0 * HOUR_NS
        }
    }

    #[test]
    fn a_wall_clock_is_trusted_a_day_after_its_last_jump() {
        let mut steady = SteadyClock::new(&At(0, 0));
        let readings = [At(23, 0), At(24, 0), At(25, 720), At(48, 720), At(49, 720), At(50, -720), At(51, 0), At(75, 0)];
        assert_eq!(readings.map(|at| steady.is_trusted(&at)), [false, true, false, false, true, false, false, true]);
    }

    #[test]
    fn an_overdue_item_is_due_after_its_period_or_a_day_of_doubt() {
        let mut sightings = Sightings::new(3 * CLOCK_DOUBT, CLOCK_DOUBT);
        let mut see = |key, is_overdue, hour| sightings.is_due(key, is_overdue, &At(hour, 0));
        assert_eq!([see("old", true, 0), see("old", true, 23), see("old", true, 24)], [false, false, true]);
        let corrected = [(false, 0), (true, 1), (false, 2), (true, 30), (false, 71), (true, 72)];
        assert_eq!(corrected.map(|(is_overdue, hour)| see("new", is_overdue, hour)), [false, false, false, false, false, true]);

        sightings.end_sweep();
        assert!(sightings.is_due("old", true, &At(73, 0)));
        sightings.end_sweep();
        assert_eq!(Vec::from_iter(sightings.items.keys()), [&"old"]);
    }
}
