//! The speed of an emulated device, and the times at which its requests complete.

use holdfast_objstore_base::units::{KIB, MIB, parse_size};
use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};

/// A larger request counts as several I/Os, as on EBS SSD volumes.
const IO_BYTES: u64 = 256 * KIB;
const LATENCY: Duration = Duration::from_micros(400);
/// Idle time that later requests may use. It hides the emulator's own overhead.
const BURST: Duration = Duration::from_millis(5);
/// A hard disk reaches a place this near without a seek: it is about one track.
const NEAR_BYTES: u64 = MIB;
const DELAY_MAX: Duration = Duration::from_secs(1);
/// A disk that reorders serves its oldest request once that has waited for this many seek times.
const STARVED_SEEKS: u32 = 60;

/// A general-purpose cloud volume at its base rate, a hard disk of 7,200 rpm, and an NVMe drive without power-loss protection.
const PROFILES: [(&str, &str); 3] = [
    ("cloud", "iops=3000,bps=125M,latency=1ms"),
    ("hdd", "bps=180M,seek=8ms,flush=8ms"),
    ("nvme", "iops=200000,bps=2G,latency=80us,flush=700us"),
];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    iops: Option<u64>,
    bps: Option<u64>,
    /// The least time of a request. Requests overlap meanwhile.
    latency: Option<Duration>,
    /// Added to a request that is not near the one before. The device does nothing else meanwhile.
    seek: Option<Duration>,
    /// The time of a flush that follows writes. The device does nothing else meanwhile.
    flush: Option<Duration>,
    /// The device serves the nearest of this many waiting requests. It passes over a gap at its streaming rate, and seeks to go back.
    queue: Option<u8>,
}

impl Limits {
    pub fn latency(&self) -> Duration {
        self.latency.unwrap_or(LATENCY)
    }

    pub fn seeks(&self) -> bool {
        self.seek.is_some_and(|seek| !seek.is_zero())
    }

    pub fn reorders(&self) -> bool {
        self.seeks() && self.queue.is_some()
    }

    fn set(&mut self, part: &str) -> Option<()> {
        if let Some((_, profile)) = PROFILES.iter().find(|(name, _)| *name == part.trim()) {
            return profile.split(',').try_for_each(|part| self.set(part));
        }
        let (key, value) = part.split_once('=').map(|(key, value)| (key.trim(), value.trim()))?;
        match key {
            "iops" => self.iops = Some(value.parse().ok().filter(|iops| *iops >= 10)?),
            "bps" => self.bps = Some(parse_size(value.trim_end_matches("/s")).ok().filter(|bps| *bps >= MIB)?),
            "latency" => self.latency = Some(short_time(value).ok()?),
            "seek" => self.seek = Some(short_time(value).ok()?),
            "flush" => self.flush = Some(short_time(value).ok()?),
            "queue" => self.queue = Some(value.parse().ok().filter(|depth| *depth >= 1)?),
            _ => return None,
        }
        Some(())
    }
}

/// A time of up to a second, such as `0.7ms` or `80 us`.
pub fn short_time(text: &str) -> Result<Duration, String> {
    let text = text.trim().to_lowercase();
    let in_unit = |(unit, ns): (&str, f64)| Some(text.strip_suffix(unit)?.trim().parse::<f64>().ok()? * ns);
    let ns =
        [("us", 1e3), ("µs", 1e3), ("μs", 1e3), ("ms", 1e6), ("s", 1e9)].into_iter().find_map(in_unit).or((text == "0").then_some(0.0));
    let time = ns.filter(|ns| (0.0..=DELAY_MAX.as_nanos() as f64).contains(ns)).map(|ns| Duration::from_micros((ns / 1e3).round() as u64));
    time.ok_or_else(|| "write a time of up to a second with its unit, such as 0.7ms or 80us".into())
}

impl FromStr for Limits {
    type Err = String;

    fn from_str(text: &str) -> Result<Limits, String> {
        let mut limits = Limits::default();
        for part in text.to_ascii_lowercase().split(',') {
            limits.set(part).ok_or_else(|| {
                format!(
                    "cannot use '{part}'; write cloud, hdd, nvme, or limits such as iops=1014,bps=254M, with at least 10 IOPS and 1M. \
                     latency, seek and flush take times such as 0.7ms, and queue 1 to 255 requests"
                )
            })?;
        }
        if limits.queue.is_some() && !limits.seeks() {
            return Err("queue needs a seek time, as in hdd,queue=32".into());
        }
        Ok(limits)
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rates = [self.iops.map(|iops| format!("iops={iops}")), self.bps.map(|bps| format!("bps={}M", bps as f64 / MIB as f64))];
        let times = [("latency", self.latency), ("seek", self.seek), ("flush", self.flush)];
        let times = times.map(|(key, time)| time.map(|time| format!("{key}={}ms", time.as_micros() as f64 / 1e3)));
        f.write_str(
            &rates
                .into_iter()
                .chain(times)
                .chain([self.queue.map(|depth| format!("queue={depth}"))])
                .flatten()
                .collect::<Vec<_>>()
                .join(","),
        )
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Access {
    Read { offset: u64, bytes: u64 },
    Write { offset: u64, bytes: u64 },
    Flush,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Counters {
    pub seeks: u64,
    /// Only those that took time.
    pub flushes: u64,
    pub bytes: u64,
    pub busy_us: u64,
}

/// Computes when the requests of a device complete.
pub struct Pacer {
    limits: Limits,
    busy_until: Instant,
    /// The end of the last request.
    position: u64,
    has_unflushed: bool,
    pub counters: Counters,
}

fn time_for(amount: f64, per_second: Option<u64>) -> Duration {
    Duration::from_secs_f64(per_second.map_or(0.0, |limit| amount / limit as f64))
}

impl Pacer {
    pub fn new(limits: Limits, now: Instant) -> Pacer {
        Pacer { limits, busy_until: now, position: 0, has_unflushed: false, counters: Counters::default() }
    }

    /// Serves a request after all earlier ones, and returns its end.
    pub fn serve(&mut self, access: Access, arrived: Instant) -> Instant {
        let positioning = self.positioning(access);
        let (Access::Read { offset, bytes } | Access::Write { offset, bytes }) = access else {
            self.has_unflushed = false;
            if !positioning.is_zero() {
                self.counters.flushes += 1;
                self.occupy(arrived, positioning);
            }
            return self.busy_until;
        };
        self.position = offset + bytes;
        self.has_unflushed |= matches!(access, Access::Write { .. });
        self.counters.seeks += u64::from(Some(positioning) == self.limits.seek);
        self.counters.bytes += bytes;
        let transfer = time_for((bytes as f64 / IO_BYTES as f64).max(1.0), self.limits.iops).max(time_for(bytes as f64, self.limits.bps));
        let credit = if positioning.is_zero() && !self.limits.reorders() { BURST } else { Duration::ZERO };
        self.occupy(arrived.checked_sub(credit).unwrap_or(arrived), positioning + transfer);
        self.busy_until.max(arrived + self.limits.latency())
    }

    /// Serves one of the `waiting` requests, which are in the order of their arrival.
    pub fn serve_nearest<T>(&mut self, waiting: &mut VecDeque<(Access, Instant, T)>) -> Option<(Instant, T)> {
        let oldest = waiting.front()?.1;
        let is_starved = self.busy_until >= oldest + STARVED_SEEKS * self.limits.seek.unwrap_or_default();
        let depth = if is_starved { 1 } else { self.limits.queue.map_or(1, usize::from) };
        let nearest = (0..waiting.len().min(depth)).min_by_key(|at| self.positioning(waiting[*at].0))?;
        let (access, _, waiter) = waiting.remove(nearest)?;
        // The disk has had work since the oldest arrived, however late the emulator's thread woke.
        Some((self.serve(access, oldest), waiter))
    }

    /// The time before the transfer, or that of a flush.
    fn positioning(&self, access: Access) -> Duration {
        let (Access::Read { offset, .. } | Access::Write { offset, .. }) = access else {
            return self.limits.flush.filter(|_| self.has_unflushed).unwrap_or_default();
        };
        let seek = self.limits.seek.unwrap_or_default();
        if self.limits.reorders() && self.limits.bps.is_some() {
            return offset.checked_sub(self.position).map_or(seek, |gap| time_for(gap as f64, self.limits.bps).min(seek));
        }
        if offset.abs_diff(self.position) > NEAR_BYTES { seek } else { Duration::ZERO }
    }

    fn occupy(&mut self, earliest: Instant, time: Duration) {
        self.busy_until = self.busy_until.max(earliest) + time;
        self.counters.busy_us += time.as_micros() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_in_common_spellings() {
        for text in ["iops=1014,bps=254M", "BPS = 254 MiB/s, IOPS = 1014"] {
            assert_eq!(text.parse::<Limits>().unwrap().to_string(), "iops=1014,bps=254M");
        }
        for text in [
            "",
            "iops=1,014",
            "bps=254",
            "iops=0",
            "speed=1",
            "ssd",
            "seek=8",
            "flush=2s",
            "flush=-1ms",
            "flush=nanms",
            "queue=32",
            "hdd,queue=0",
        ] {
            assert!(text.parse::<Limits>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_profile_can_be_amended_and_reaches_the_emulator_unchanged() {
        assert_eq!("HDD, bps=60M, flush = 700 µs".parse::<Limits>().unwrap().to_string(), "bps=60M,seek=8ms,flush=0.7ms");
        for (name, _) in PROFILES {
            let limits: Limits = name.parse().unwrap();
            assert_eq!(limits.to_string().parse(), Ok(limits));
        }
    }

    #[test]
    fn the_tighter_limit_applies_and_idle_credit_is_bounded() {
        for (limits, bytes, ms) in [("iops=1000", 4096, 100), ("iops=1000,bps=1G", 1 << 20, 400), ("iops=1000,bps=100M", 1 << 20, 1000)] {
            let start = Instant::now();
            let (mut pacer, later) = (Pacer::new(limits.parse().unwrap(), start), start + Duration::from_secs(60));
            let ends: Vec<Instant> = (0..100).map(|_| pacer.serve(Access::Read { offset: 0, bytes }, later)).collect();
            assert!(ends[0] >= later + LATENCY);
            assert_eq!(ends[99] - later, Duration::from_millis(ms) - BURST);
        }
    }

    #[test]
    fn only_a_far_request_seeks_and_only_a_flush_after_a_write_takes_time() {
        let now = Instant::now();
        let mut pacer = Pacer::new("bps=1000M,seek=8ms,flush=3ms".parse().unwrap(), now);
        let ends = [
            pacer.serve(Access::Read { offset: 0, bytes: MIB }, now),
            pacer.serve(Access::Flush, now),
            pacer.serve(Access::Write { offset: MIB, bytes: MIB }, now),
            pacer.serve(Access::Read { offset: 100 * MIB, bytes: MIB }, now),
            pacer.serve(Access::Flush, now),
            pacer.serve(Access::Flush, now),
        ];
        assert_eq!(ends.map(|end| (end - now).as_millis()), [1, 1, 2, 11, 14, 14]);
        assert_eq!((pacer.counters.seeks, pacer.counters.flushes, pacer.counters.bytes), (1, 1, 3 * MIB));
    }

    /// The offsets of reads in MiB, in the order of service and each with its end in ms.
    fn reordered(limits: &str, offsets: impl IntoIterator<Item = u64>) -> Vec<(u64, u128)> {
        let now = Instant::now();
        let mut pacer = Pacer::new(limits.parse::<Limits>().unwrap().to_string().parse().unwrap(), now);
        let mut waiting = offsets.into_iter().map(|mib| (Access::Read { offset: mib * MIB, bytes: MIB }, now, mib)).collect();
        std::iter::from_fn(|| pacer.serve_nearest(&mut waiting)).map(|(end, mib)| (mib, (end - now).as_millis())).collect()
    }

    #[test]
    fn a_queue_serves_the_nearest_request_and_starves_none() {
        let offsets = [100, 0, 101, 3, 99];
        assert_eq!(reordered("bps=1000M,seek=8ms,queue=32", offsets), [(0, 1), (3, 4), (100, 13), (101, 14), (99, 23)]);
        assert_eq!(reordered("bps=1000M,seek=8ms,queue=1", offsets), [(100, 9), (0, 18), (101, 27), (3, 36), (99, 45)]);
        assert_eq!(reordered("bps=1000M,seek=8ms,queue=32", [9000].into_iter().chain(0..1000))[480], (9000, 489));
    }
}
