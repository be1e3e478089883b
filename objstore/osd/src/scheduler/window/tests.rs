//! Property tests of the window, above models of devices.

use super::*;
use holdfast_objstore_base::rng::Rng;

/// A device with a saturating stream. Times are in seconds.
#[derive(Clone, Copy)]
struct Device {
    bytes_per_second: f64,
    requests_per_second: f64,
    /// Of a large transfer without a queue. Transfers overlap during this time.
    latency: f64,
    /// Work completes only at multiples of this time.
    burst: Option<f64>,
}

struct Run {
    window: Window,
    rng: Rng,
    start: Instant,
    now: f64,
    /// The pause between two small requests.
    think: f64,
    has_stalls: bool,
    has_only_commits: bool,
}

struct Outcome {
    /// The stream's rate, over its rate with the open window.
    kept: f64,
    median_wait: f64,
    /// The part of the time in which the window was narrow.
    narrow: f64,
}

impl Device {
    fn nvme(rng: &mut Rng) -> Self {
        let bytes_per_second = 1e6 * (800 + rng.below(6000)) as f64;
        Self { bytes_per_second, requests_per_second: 1e6, latency: 1e-6 * (50 + rng.below(400)) as f64, burst: None }
    }

    fn volume(rng: &mut Rng) -> Self {
        Self { bytes_per_second: 1e6 * (125 + rng.below(900)) as f64, ..Self::nvme(rng) }
    }

    fn open_bytes(self) -> f64 {
        0.04 * self.bytes_per_second
    }

    /// A window has three pieces.
    fn rate(self, window_bytes: f64) -> f64 {
        self.bytes_per_second.min(self.requests_per_second * window_bytes / 3.0).min(window_bytes / self.latency)
    }
}

impl Run {
    fn new(seed: u64) -> Self {
        Self {
            window: Window::default(),
            rng: Rng::new(seed),
            start: Instant::now(),
            now: 0.0,
            think: 0.01,
            has_stalls: false,
            has_only_commits: false,
        }
    }

    fn serve(&mut self, device: Device, seconds: f64) -> Outcome {
        let (mut bytes, mut busy, mut narrow, mut small_at, mut waits) = (0.0, 0.0, 0.0, self.now, Vec::new());
        while busy < seconds {
            let limit = self.window.limit_bytes();
            let window_bytes = limit.map_or(f64::MAX, |limit| limit as f64).min(device.open_bytes());
            let wait = window_bytes / device.rate(window_bytes);
            let took = wait / 3.0 * (80 + self.rng.below(41)) as f64 / 100.0;
            let stall = if self.has_stalls && (self.rng.below(1_000_000) as f64) < 0.5e6 * took { 0.7 } else { 0.0 };

            bytes += window_bytes / 3.0;
            busy += took;
            narrow += limit.map_or(0.0, |_| took);
            self.now += took + stall;
            let seen_at = device.burst.map_or(self.now, |burst| (self.now / burst).ceil() * burst);
            self.window.note_large(self.start + Duration::from_secs_f64(seen_at), window_bytes as u64 / 3);

            if self.now >= small_at {
                let note = if self.has_only_commits { Window::note_small } else { Window::note_small_transfer };
                note(&mut self.window, Duration::from_secs_f64(wait + stall));
                waits.push(wait);
                small_at = self.now + wait + self.think;
            }
        }

        waits.sort_by(f64::total_cmp);
        Outcome { kept: bytes / busy / device.rate(device.open_bytes()), median_wait: waits[waits.len() / 2], narrow: narrow / busy }
    }
}

#[test]
fn small_requests_become_quick_on_nvme_also_with_a_processor_that_stalls() {
    for seed in 0..30 {
        let mut run = Run { has_stalls: seed % 2 == 1, ..Run::new(seed) };
        let device = Device::nvme(&mut run.rng);

        let Outcome { kept, median_wait, narrow } = run.serve(device, 30.0);
        assert!(kept > 0.98 && median_wait <= QUICK.as_secs_f64() && narrow > 0.9, "seed {seed}: {kept} {median_wait} {narrow}");
    }
}

#[test]
fn a_stream_keeps_its_rate_on_volumes_with_limited_iops_bursts_or_a_long_path() {
    for seed in 0..120 {
        let mut run = Run { has_stalls: seed % 5 == 0, ..Run::new(seed) };
        let mut device = Device { burst: run.rng.coin().then_some(0.1), ..Device::volume(&mut run.rng) };
        match seed % 3 {
            0 => device.requests_per_second = (100 + run.rng.below(3000)) as f64,
            1 => device.latency = 1e-3 * (1 + run.rng.below(40)) as f64,
            _ => {}
        }

        let kept = run.serve(device, 90.0).kept;
        assert!(kept >= 0.85, "seed {seed}: {kept}");
    }
}

#[test]
fn the_window_opens_when_only_the_commits_of_the_stream_remain() {
    for seed in 0..10 {
        let mut run = Run::new(seed);
        let device = Device::nvme(&mut run.rng);
        assert!(run.serve(device, 3.0).narrow > 0.5, "seed {seed}");

        (run.think, run.has_only_commits) = (0.5, true);
        run.serve(device, 4.0);
        assert_eq!(run.serve(device, 30.0).narrow, 0.0, "seed {seed}");
    }
}

#[test]
fn the_first_slow_transfer_brings_back_the_last_limit() {
    for seed in 0..10 {
        let mut run = Run::new(seed);
        let device = Device::nvme(&mut run.rng);
        run.serve(device, 3.0);

        run.now += 60.0;
        let Outcome { kept, median_wait, narrow } = run.serve(device, 0.3);
        assert!(kept > 0.98 && median_wait <= QUICK.as_secs_f64() && narrow > 0.9, "seed {seed}: {kept} {median_wait} {narrow}");
    }
}

#[test]
fn a_remembered_limit_does_not_hold_back_a_device_that_has_changed() {
    for seed in 0..10 {
        let mut run = Run::new(seed);
        let quick = Device::nvme(&mut run.rng);
        run.serve(quick, 3.0);

        run.now += 60.0;
        let kept = run.serve(Device { latency: 0.02, ..quick }, 90.0).kept;
        assert!(kept >= 0.85, "seed {seed}: {kept}");
    }
}

#[test]
fn a_volume_that_regains_its_burst_credits_is_filled_again() {
    for seed in 0..10 {
        let mut run = Run::new(seed);
        let slow = Device { latency: 0.004, ..Device::volume(&mut run.rng) };
        let fast = Device { bytes_per_second: 8.0 * slow.bytes_per_second, ..slow };
        run.serve(slow, 10.0);
        run.serve(fast, 25.0);

        let kept = run.serve(fast, 30.0).kept;
        assert!(kept >= 0.85, "seed {seed}: {kept}");
    }
}
