//! The ages of events by the leader's monotonic clock. An event's own time may be wrong, and so may the wall clock.
//!
//! The leader has not seen the events of earlier terms arrive. They are at least as old as its term, and their own times count only once
//! the wall clock is trusted.

use holdfast_meta_core::events::{Log, Stored};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::expiry::SteadyClock;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{DAY_NS, TimeNs};
use std::collections::{BTreeMap, VecDeque};

/// Expired events gather for up to this long, so that a steady writer causes few commands.
const SLACK_NS_MAX: u64 = 60_000_000_000;
/// A mark also covers this part of its log's age, which keeps their number at a few thousand.
const AGE_PARTS: u64 = 512;

pub(super) struct Ages {
    steady: SteadyClock,
    /// The clocks at the start of the round.
    now_ns: u64,
    wall_ns: TimeNs,
    trusted_from_ns: u64,
    /// Oldest first.
    marks: BTreeMap<BucketId, VecDeque<Mark>>,
}

/// The events with numbers below `below` were recorded by the monotonic time `by_ns`.
struct Mark {
    below: u64,
    by_ns: u64,
    is_of_earlier_term: bool,
}

pub(super) fn period_ns(log: &Log) -> u64 {
    log.keep_ns.unwrap_or(DAY_NS).unsigned_abs()
}

fn slack_ns(log: &Log) -> u64 {
    SLACK_NS_MAX.min(period_ns(log) / 8)
}

impl Ages {
    /// `logs` are those at the start of the term.
    pub fn new(clock: &dyn Clock, logs: &[Log]) -> Self {
        let now_ns = clock.boot_ns();
        let inherited = |log: &Log| (log.bucket, VecDeque::from([Mark { below: log.next, by_ns: now_ns, is_of_earlier_term: true }]));
        Self { steady: SteadyClock::new(clock), now_ns, wall_ns: 0, trusted_from_ns: u64::MAX, marks: logs.iter().map(inherited).collect() }
    }

    /// Call it after reading the logs.
    pub fn begin_round(&mut self, clock: &dyn Clock, logs: &[Log]) {
        // In this order, a jump between the readings makes the wall clock untrusted.
        self.wall_ns = TimeNs::try_from(clock.wall_ns()).unwrap_or(TimeNs::MAX);
        self.trusted_from_ns = self.steady.trusted_from_ns(clock);
        self.now_ns = clock.boot_ns();

        let mut earlier = std::mem::take(&mut self.marks);
        for log in logs.iter().filter(|log| log.oldest.is_some()) {
            let mut marks = earlier.remove(&log.bucket).unwrap_or_default();
            let age_ns = marks.front().map_or(0, |oldest| self.now_ns.saturating_sub(oldest.by_ns));
            let by_ns = self.now_ns.saturating_add(slack_ns(log).max(age_ns / AGE_PARTS));
            match marks.back_mut() {
                Some(last) if last.by_ns > self.now_ns => (last.below, last.by_ns) = (log.next, last.by_ns.min(by_ns)),
                Some(last) if last.below >= log.next => {}
                _ => marks.push_back(Mark { below: log.next, by_ns, is_of_earlier_term: false }),
            }
            self.marks.insert(log.bucket, marks);
        }
    }

    /// The log has no event with a lower number.
    pub fn forget_below(&mut self, bucket: BucketId, number: u64) {
        if let Some(marks) = self.marks.get_mut(&bucket) {
            marks.drain(..marks.partition_point(|mark| mark.below <= number));
        }
    }

    /// The monotonic time at which the log's oldest event is trimmed for its age.
    pub fn due_ns(&self, log: &Log) -> Option<u64> {
        self.expiry_ns(log.bucket, log.first, log.oldest?.saturating_add_unsigned(slack_ns(log)), period_ns(log))
    }

    pub fn is_due(&self, log: &Log) -> bool {
        self.due_ns(log).is_some_and(|due_ns| due_ns <= self.now_ns)
    }

    pub fn is_older(&self, bucket: BucketId, stored: &Stored, period_ns: u64) -> bool {
        self.expiry_ns(bucket, stored.number, stored.event.time, period_ns).is_some_and(|expiry_ns| expiry_ns <= self.now_ns)
    }

    /// `None` for an event that is newer than the round.
    fn expiry_ns(&self, bucket: BucketId, number: u64, time: TimeNs, period_ns: u64) -> Option<u64> {
        let marks = self.marks.get(&bucket)?;
        let mark = marks.get(marks.partition_point(|mark| mark.below <= number))?;
        let counted_ns = mark.by_ns.saturating_add(period_ns);
        if !mark.is_of_earlier_term {
            return Some(counted_ns);
        }
        let left_ns = time.saturating_add_unsigned(period_ns).saturating_sub(self.wall_ns).max(0).unsigned_abs();
        Some(counted_ns.min(self.now_ns.saturating_add(left_ns).max(self.trusted_from_ns)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_NS: u64 = 60_000_000_000;
    const DAY: u64 = 24 * 60;

    /// The minutes of the monotonic clock, and the days by which the wall clock is ahead.
    struct At(u64, i64);

    impl Clock for At {
        fn wall_ns(&self) -> u64 {
            (1000 * DAY_NS + self.1 * DAY_NS) as u64 + self.boot_ns()
        }

        fn boot_ns(&self) -> u64 {
            self.0 * MINUTE_NS
        }
    }

    fn log(age_days: i64) -> Log {
        Log { next: 1, oldest: Some((1000 - age_days) * DAY_NS), keep_ns: Some(7 * DAY_NS), ..Log::default() }
    }

    /// The day on which a new leader trims the event, if its wall clock is ahead by `error(day)`.
    fn day_of_trimming(age_days: i64, error: impl Fn(u64) -> i64) -> Option<u64> {
        let logs = [log(age_days)];
        let mut ages = Ages::new(&At(0, error(0)), &logs);
        (0..100_u64).find(|day| {
            ages.begin_round(&At(day * DAY + 2, error(*day)), &logs);
            ages.is_due(&logs[0])
        })
    }

    #[test]
    fn the_times_of_an_earlier_term_count_once_the_clock_has_run_for_a_day() {
        assert_eq!([30, 5, 0].map(|age| day_of_trimming(age, |_| 0)), [Some(1), Some(2), Some(7)]);
        for error in [-30, 30] {
            for wrong_day in [0, 3] {
                assert_eq!(day_of_trimming(1, |day| if day == wrong_day { error } else { 0 }), Some(6), "{error} on day {wrong_day}");
            }
        }
        // An event from a clock that was far ahead does not keep the later ones.
        assert_eq!(day_of_trimming(-365, |_| 0), Some(7));
    }

    #[test]
    fn a_long_period_needs_few_marks() {
        let mut logs = [Log { keep_ns: Some(365 * DAY_NS), ..log(0) }];
        let mut ages = Ages::new(&At(0, 0), &[]);
        for minute in (0..365 * DAY).step_by(10) {
            logs[0].next += 1;
            ages.begin_round(&At(minute, 0), &logs);
        }
        assert!(ages.marks[&logs[0].bucket].len() < 3000);
        assert_eq!(ages.due_ns(&logs[0]), Some((365 * DAY + 1) * MINUTE_NS));
    }
}
