//! Chooses whether a client sends its parity or has the nodes compute it. Pure: the caller supplies the time.
//!
//! Nodes that compute parity relieve the client's link, and load their own links and processors. Only a measurement shows which is the
//! limit. The client starts direct. While its stripes queue up, it tries the other way at random intervals, which grow while the verdict
//! stays the same. The nodes' way needs a tenth more throughput than the direct one, both to be chosen and to be kept.
//!
//! Throughput is measured in *periods*. Only time with a backlog counts, so a light writer never starts a trial.
//!
//! On a busy machine, noise would win trials. The nodes' way is therefore tried, chosen and kept only on a full link. The early trial
//! begins before anything is known about the link, but its verdict needs a full link too.

use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use std::time::Duration;
use tokio::time::Instant;

const GAIN_MIN: f64 = 1.1;
/// Shards are acknowledged in bursts, so a shorter period would mostly measure where its borders fall.
const PERIOD_STRIPES: u64 = 4;
const PERIOD_MIN: Duration = Duration::from_millis(100);
/// A sample of the link takes system calls.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// The least periods between two trials. A trial lasts about two periods, at as little as half of the rate.
const INTERVAL_MIN: u64 = 8;
const INTERVAL_MAX: u64 = 128;
/// The first backlog gets a trial at once, because most copies over a slow link end before an interval does. Its baseline includes the
/// time to connect. On a link above this rate, that error decides the verdict, and an interval passes quickly. The trial is then dropped.
const EARLY_BYTES_PER_SECOND_MAX: f64 = 160e6;
/// The stripes whose end gives the early trial its baseline.
const BASELINE_STRIPES: u32 = 2;
/// The best direct rate counts this much less after each period.
const BEST_RATE_KEPT: f64 = 0.97;
/// The end of a burst can exceed a node's memory, and is declined before the accepted stripes are stored.
const DECLINES_MAX: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Direct,
    Nodes,
}

/// What became of parity that was left to the nodes, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Stored,
    Declined,
    Late,
}

/// A stripe between [`Chooser::begin`] and [`Chooser::end`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Flight {
    pub way: Way,
    pub is_alone: bool,
    /// The number of trials that had begun before it, without one whose baseline it belongs to.
    trials: u64,
}

/// A shard that has been stored.
#[derive(Debug, Clone, Copy)]
pub(super) struct Progress {
    /// An equal part of its stripe's data, for data and parity shards alike.
    pub bytes: u64,
    /// What the client has sent of it.
    pub sent_bytes: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Period {
    bytes: u64,
    sent_bytes: u64,
    time: Duration,
    samples: u32,
    /// The samples that found the link full.
    full_samples: u32,
}

impl Period {
    fn plus(self, other: Period) -> Period {
        Period {
            bytes: self.bytes + other.bytes,
            sent_bytes: self.sent_bytes + other.sent_bytes,
            time: self.time + other.time,
            samples: self.samples + other.samples,
            full_samples: self.full_samples + other.full_samples,
        }
    }

    fn had_full_link(self) -> bool {
        3 * self.full_samples > 2 * self.samples
    }

    /// Nodes that catch up with the parity of earlier stripes must not make the path look faster than the link.
    fn rate(self) -> f64 {
        self.bytes.min(self.sent_bytes) as f64 / self.time.as_secs_f64().max(1e-6)
    }
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Steady {
        periods_left: u64,
    },
    /// New stripes take the other way, and `earlier` ones are still in flight. Without a baseline, their end gives it.
    Changing {
        earlier: u32,
        baseline: Option<f64>,
    },
    Trial {
        baseline: f64,
    },
}

#[derive(Debug)]
pub(super) struct Chooser {
    rng: Rng,
    /// The last verdict.
    chosen: Way,
    phase: Phase,
    interval: u64,
    trials: u64,
    /// In a row.
    declines: u32,
    in_flight: u32,
    /// The running trial has not waited for an interval.
    is_early: bool,
    /// During the baseline of the running trial.
    had_full_link: bool,
    sampled_at: Option<Instant>,
    /// Of the recent periods since the last verdict. A stall of a disk must not make the direct way look limited.
    best_rate: f64,
    /// The size of the largest recent stripes.
    stripe_bytes: u64,
    /// `None` without a backlog.
    counted_until: Option<Instant>,
    period: Period,
    previous: Period,
    /// When stripes last began to be in flight, and the bytes that were sent and stored since. The link is at least that fast.
    burst: Option<(Instant, u64)>,
}

impl Chooser {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        Self {
            chosen: Way::Direct,
            phase: Phase::Steady { periods_left: INTERVAL_MIN + rng.below(INTERVAL_MIN) },
            rng,
            interval: INTERVAL_MIN,
            trials: 0,
            declines: 0,
            in_flight: 0,
            is_early: false,
            had_full_link: false,
            sampled_at: None,
            best_rate: 0.0,
            stripe_bytes: 0,
            counted_until: None,
            period: Period::default(),
            previous: Period::default(),
            burst: None,
        }
    }

    pub fn chosen(&self) -> Way {
        self.chosen
    }

    /// The way of a stripe that begins behind others.
    pub fn way(&self) -> Way {
        match (self.phase, self.chosen) {
            (Phase::Steady { .. }, chosen) => chosen,
            (_, Way::Direct) => Way::Nodes,
            (_, Way::Nodes) => Way::Direct,
        }
    }

    /// A lone stripe goes direct, because that takes fewer steps and the link is free.
    pub fn begin(&mut self, now: Instant, bytes: u64) -> Flight {
        self.count_time(now);
        let is_alone = self.in_flight == 0;

        // Two full stripes show a stream. The second then takes the nodes' way, and still counts for the baseline.
        let is_backlog = self.in_flight >= BASELINE_STRIPES || !is_alone && bytes >= STRIPE_BYTES_MAX.into();
        let mut trials = self.trials;
        if self.trials == 0 && is_backlog {
            self.begin_trial(self.in_flight.max(BASELINE_STRIPES), None);
            trials += u64::from(self.in_flight >= BASELINE_STRIPES);
        }

        if is_alone {
            self.burst = Some((now, 0));
        } else {
            self.counted_until = Some(now);
        }
        self.in_flight += 1;
        self.stripe_bytes = bytes.max(self.stripe_bytes / 8 * 7);
        Flight { way: if is_alone { Way::Direct } else { self.way() }, is_alone, trials }
    }

    pub fn progress(&mut self, now: Instant, Progress { bytes, sent_bytes }: Progress, is_link_full: impl FnOnce() -> bool) {
        self.burst.iter_mut().for_each(|(_, sent)| *sent += sent_bytes);
        if self.is_too_fast_to_judge(now) {
            self.begin_interval();
        }
        if self.counted_until.is_none() {
            return;
        }

        self.count_time(now);
        self.period.bytes += bytes;
        self.period.sent_bytes += sent_bytes;
        if self.sampled_at.is_none_or(|at| now >= at + SAMPLE_INTERVAL) {
            self.sampled_at = Some(now);
            self.period.samples += 1;
            self.period.full_samples += u32::from(is_link_full());
        }
        if self.period.bytes < PERIOD_STRIPES * self.stripe_bytes || self.period.time < PERIOD_MIN {
            return;
        }

        self.best_rate = self.period.rate().max(BEST_RATE_KEPT * self.best_rate);
        let recent = self.previous.plus(self.period);
        match self.phase {
            Phase::Changing { .. } => return,
            Phase::Steady { periods_left: left @ 2.. } => self.phase = Phase::Steady { periods_left: left - 1 },
            Phase::Steady { .. } if self.chosen == Way::Direct && !recent.had_full_link() => {}
            Phase::Steady { .. } => {
                self.had_full_link = recent.had_full_link();
                let baseline = if self.chosen == Way::Direct { self.best_rate } else { recent.rate() };
                self.begin_trial(self.in_flight, Some(baseline));
            }
            Phase::Trial { baseline } => {
                let tried = self.period.rate();
                let (direct, nodes) = if self.chosen == Way::Direct { (baseline, tried) } else { (tried, baseline) };
                // Without the parity, the disks may be the limit. One of the two ways is therefore enough.
                let had_full_link = self.had_full_link || self.period.had_full_link();
                self.choose(if had_full_link && nodes >= GAIN_MIN * direct { Way::Nodes } else { Way::Direct });
            }
        }
        self.previous = std::mem::take(&mut self.period);
    }

    /// A delay has stalled the writer, so the first one ends the nodes' way.
    pub fn note(&mut self, outcome: Outcome) {
        if self.way() == Way::Direct {
            return;
        }

        self.declines = if outcome == Outcome::Stored { 0 } else { self.declines + 1 };
        if outcome == Outcome::Late || self.declines >= DECLINES_MAX {
            self.choose(Way::Direct);
        }
    }

    pub fn end(&mut self, now: Instant, flight: Flight) {
        self.count_time(now);
        self.in_flight -= 1;

        match self.phase {
            Phase::Changing { .. } if flight.trials == self.trials => {}
            Phase::Changing { earlier: 1, baseline } => {
                let so_far = std::mem::take(&mut self.period);
                self.had_full_link |= so_far.had_full_link();
                self.phase = Phase::Trial { baseline: baseline.unwrap_or(so_far.rate()) };
            }
            Phase::Changing { earlier, baseline } => self.phase = Phase::Changing { earlier: earlier - 1, baseline },
            Phase::Steady { .. } | Phase::Trial { .. } => {}
        }

        if self.in_flight == 0 {
            self.counted_until = None;
        }
    }

    fn count_time(&mut self, now: Instant) {
        if let Some(until) = &mut self.counted_until {
            self.period.time += now.saturating_duration_since(*until);
            *until = now;
        }
    }

    fn begin_trial(&mut self, earlier: u32, baseline: Option<f64>) {
        debug_assert!(self.in_flight > 0, "only a backlog begins a trial");
        self.trials += 1;
        self.is_early = baseline.is_none();
        self.phase = Phase::Changing { earlier, baseline };
    }

    /// A stripe can end before its last shards, so the first bytes of a burst may have been sent before it.
    fn is_too_fast_to_judge(&self, now: Instant) -> bool {
        let Some((since, sent)) = self.burst.filter(|(_, sent)| self.is_early && *sent >= 2 * self.stripe_bytes) else { return false };
        sent as f64 > EARLY_BYTES_PER_SECOND_MAX * now.saturating_duration_since(since).as_secs_f64()
    }

    fn choose(&mut self, way: Way) {
        self.interval = if way == self.chosen { (2 * self.interval).min(INTERVAL_MAX) } else { INTERVAL_MIN };
        self.chosen = way;
        self.begin_interval();
    }

    /// The interval is random, so that the trials of several clients do not coincide.
    fn begin_interval(&mut self) {
        self.is_early = false;
        self.declines = 0;
        self.best_rate = 0.0;
        self.phase = Phase::Steady { periods_left: self.interval + self.rng.below(self.interval) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const SHARDS: u64 = 6;
    const DATA_SHARDS: u64 = 4;
    const SEEDS: u64 = 40;

    fn stored(stripe_bytes: u64, is_sent: bool) -> Progress {
        Progress { bytes: stripe_bytes.div_ceil(SHARDS), sent_bytes: if is_sent { stripe_bytes / DATA_SHARDS } else { 0 } }
    }

    /// A writer that keeps `window` stripes in flight, on a path that stores one shard at a time.
    struct Writer {
        chooser: Chooser,
        rng: Rng,
        now: Instant,
        window: usize,
        stripe_bytes: u64,
        direct_bytes_per_second: f64,
        /// The percentage of the samples that find the link full.
        full_percent: u64,
        samples: u32,
        flights: VecDeque<Flight>,
    }

    impl Writer {
        fn new(seed: u64) -> Self {
            let mut rng = Rng::new(!seed);
            Self {
                chooser: Chooser::new(seed),
                now: Instant::now(),
                window: 2 + rng.below(7) as usize,
                stripe_bytes: 4 << (20 + rng.below(3)),
                direct_bytes_per_second: (10_000_000 + rng.below(140_000_000)) as f64,
                full_percent: 100,
                samples: 0,
                flights: VecDeque::new(),
                rng,
            }
        }

        /// The nodes' way has `gain` times the direct rate. Each shard's time varies by 15 %. Returns the part that took the nodes' way.
        fn write(&mut self, stripes: u32, gain: f64, outcome: Outcome) -> f64 {
            let mut on_nodes = 0;
            for _ in 0..stripes {
                while self.flights.len() < self.window {
                    self.flights.push_back(self.chooser.begin(self.now, self.stripe_bytes));
                }

                let flight = self.flights.pop_front().unwrap();
                let is_gaining = flight.way == Way::Nodes && outcome == Outcome::Stored;
                let rate = self.direct_bytes_per_second * if is_gaining { gain } else { 1.0 };
                for shard in 0..SHARDS {
                    let jitter = 0.85 + self.rng.below(300) as f64 / 1000.0;
                    self.now += Duration::from_secs_f64(jitter * (self.stripe_bytes / SHARDS) as f64 / rate);
                    self.chooser.progress(self.now, stored(self.stripe_bytes, shard < DATA_SHARDS || !is_gaining), || {
                        self.samples += 1;
                        self.rng.below(100) < self.full_percent
                    });
                }

                if flight.way == Way::Nodes {
                    on_nodes += 1;
                    self.chooser.note(outcome);
                }
                self.chooser.end(self.now, flight);
            }
            f64::from(on_nodes) / f64::from(stripes)
        }
    }

    #[test]
    fn a_stream_mostly_takes_the_faster_way_and_follows_a_change() {
        for seed in 0..SEEDS {
            let mut writer = Writer::new(seed);
            for (gain, is_better) in [(1.5, true), (0.75, false), (1.3, true), (1.0, false)] {
                // The longest interval passes first.
                writer.write(1500, gain, Outcome::Stored);
                let on_nodes = writer.write(2000, gain, Outcome::Stored);
                assert!(if is_better { on_nodes > 0.9 } else { on_nodes < 0.1 }, "seed {seed}, gain {gain}: {on_nodes}");
            }
        }
    }

    #[test]
    fn a_fast_path_drops_the_early_trial_and_gets_a_later_one() {
        for seed in 0..SEEDS {
            let mut writer = Writer { window: 4, direct_bytes_per_second: 800e6, ..Writer::new(seed) };
            assert_eq!(writer.write(32, 1.5, Outcome::Stored), 4.0 / 32.0, "seed {seed}");
            assert!(writer.write(2000, 1.5, Outcome::Stored) > 0.8, "seed {seed}");
        }
    }

    #[test]
    fn the_bytes_on_the_link_end_the_early_trial_although_the_data_is_slower() {
        for seed in 0..SEEDS {
            let mut writer = Writer { window: 4, direct_bytes_per_second: 150e6, ..Writer::new(seed) };
            assert_eq!(writer.write(32, 1.0, Outcome::Declined), 4.0 / 32.0, "seed {seed}");
            assert_eq!(writer.chooser.interval, INTERVAL_MIN, "seed {seed}: the trial has had no verdict");
        }
    }

    #[test]
    fn a_copy_over_a_gigabit_link_sends_the_parity_of_only_one_stripe() {
        for seed in 0..SEEDS {
            let mut writer = Writer { window: 4, direct_bytes_per_second: 80e6, ..Writer::new(seed) };
            assert_eq!(writer.write(32, 1.5, Outcome::Stored), 31.0 / 32.0, "seed {seed}");
        }
    }

    #[test]
    fn nodes_that_catch_up_do_not_make_a_gigabit_link_look_fast() {
        let (stripe_bytes, shard_time) = (16 << 20, Duration::from_millis(35));
        let (mut chooser, mut now) = (Chooser::new(1), Instant::now());
        let flights = [(); 8].map(|()| chooser.begin(now, stripe_bytes));
        let mut send = |chooser: &mut Chooser, shards: u32| {
            for _ in 0..shards {
                now += shard_time;
                chooser.progress(now, stored(stripe_bytes, true), || true);
            }
            now
        };

        // The link carries five stripes before the first two have ended.
        let baseline_end = send(&mut chooser, 22);
        flights[..2].iter().for_each(|flight| chooser.end(baseline_end, *flight));

        // The parity of those stripes makes the trial's 24 shards take only 0.4 s, which would be 167 MB/s.
        let trial_end = send(&mut chooser, 11);
        (0..12).for_each(|_| chooser.progress(trial_end, stored(stripe_bytes, false), || true));
        chooser.progress(trial_end + shard_time / 2, stored(stripe_bytes, true), || true);
        assert_eq!(chooser.chosen, Way::Nodes);
    }

    #[test]
    fn without_a_full_link_only_the_early_trial_runs_and_no_gain_wins_it() {
        for (seed, (rate, full_percent)) in (0..SEEDS).flat_map(|seed| [(seed, (80e6, 0)), (seed, (800e6, 20))]) {
            let mut writer = Writer { window: 4, direct_bytes_per_second: rate, full_percent, ..Writer::new(seed) };
            writer.write(32, 1.5, Outcome::Stored);
            assert_eq!(writer.chooser.chosen, Way::Direct, "seed {seed}");
            assert_eq!((writer.write(500, 1.5, Outcome::Stored), writer.chooser.trials), (0.0, 1), "seed {seed}");
        }
    }

    #[test]
    fn the_way_follows_a_link_that_fills_and_empties() {
        for seed in 0..SEEDS {
            let mut writer = Writer { full_percent: 0, ..Writer::new(seed) };
            writer.write(500, 1.5, Outcome::Stored);

            // The trial is overdue, so no interval passes first.
            writer.full_percent = 100;
            writer.write(30, 1.5, Outcome::Stored);
            assert_eq!((writer.chooser.chosen, writer.chooser.trials), (Way::Nodes, 2), "seed {seed}");

            writer.full_percent = 0;
            writer.write(500, 1.5, Outcome::Stored);
            assert_eq!((writer.chooser.chosen, writer.chooser.trials), (Way::Direct, 3), "seed {seed}");
        }
    }

    #[test]
    fn the_link_is_sampled_once_per_interval_and_only_with_a_backlog() {
        for (window, samples_min, samples_max) in [(4, 80, 100), (1, 0, 0)] {
            // One second has 1,500 shards.
            let mut writer = Writer { window, stripe_bytes: 4_000_000, direct_bytes_per_second: 1e9, ..Writer::new(1) };
            writer.write(250, 1.0, Outcome::Stored);
            assert!((samples_min..=samples_max).contains(&writer.samples), "{}", writer.samples);
        }
    }

    #[test]
    fn a_writer_without_a_backlog_never_tries() {
        for seed in 0..SEEDS {
            let mut writer = Writer { window: 1, ..Writer::new(seed) };
            assert_eq!((writer.write(2000, 1.5, Outcome::Stored), writer.chooser.trials), (0.0, 0), "seed {seed}");
        }
    }

    #[test]
    fn trials_become_rare_while_the_nodes_fail_and_never_end() {
        for (seed, outcome) in (0..SEEDS).flat_map(|seed| [(seed, Outcome::Declined), (seed, Outcome::Late)]) {
            let mut writer = Writer::new(seed);
            writer.write(100, 1.5, Outcome::Stored);
            writer.write(2000, 1.5, outcome);

            let on_nodes = writer.write(3000, 1.5, outcome);
            assert!(on_nodes > 0.0 && on_nodes < 0.025, "seed {seed}, {outcome:?}: {on_nodes}");
        }
    }

    #[test]
    fn any_order_of_events_leaves_no_change_waiting_for_a_stripe_that_has_ended() {
        for seed in 0..SEEDS {
            let (mut rng, mut chooser) = (Rng::new(seed), Chooser::new(seed));
            let (mut now, mut flights) = (Instant::now(), Vec::new());
            for _ in 0..20_000 {
                now += Duration::from_millis(rng.below(3) * rng.below(50));
                match rng.below(40) {
                    0 => chooser.note([Outcome::Stored, Outcome::Declined, Outcome::Late][rng.below(3) as usize]),
                    1..=8 if flights.len() < 8 => flights.push(chooser.begin(now, 1 + rng.below(16 << 20))),
                    9..=16 if !flights.is_empty() => chooser.end(now, flights.swap_remove(rng.below(flights.len() as u64) as usize)),
                    _ => chooser.progress(now, stored(rng.below(16 << 20), rng.below(3) > 0), || rng.below(8) > 0),
                }

                if let Phase::Changing { earlier, .. } = chooser.phase {
                    assert_eq!(earlier as usize, flights.iter().filter(|flight| flight.trials < chooser.trials).count(), "seed {seed}");
                    assert!(earlier > 0, "seed {seed}");
                }
            }
            assert!(chooser.trials > 1, "seed {seed}");
        }
    }
}
