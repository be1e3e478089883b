//! An emulated cloud volume: a loop device on a file that `holdfast bench serve` delays.
//!
//! Reads and writes share one budget. The bytes are in memory, so the machine's disk adds no limit.

use crate::options::Common;
use crate::place::Scratch;
use crate::process::{PATIENCE, Server, Stop};
use anyhow::{Context, ensure};
use holdfast_objstore_base::units::{GIB, KIB, MIB, parse_size};
use std::fmt;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::time::{Duration, Instant};

/// A larger request counts as several I/Os, as on EBS SSD volumes.
const IO_BYTES: u64 = 256 * KIB;
const LATENCY: Duration = Duration::from_micros(400);
/// Idle time that later requests may use. It hides the emulator's own overhead.
const BURST: Duration = Duration::from_millis(5);
const MEMORY: &str = "/dev/shm";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    iops: Option<u64>,
    bps: Option<u64>,
}

impl FromStr for Limits {
    type Err = String;

    fn from_str(text: &str) -> Result<Limits, String> {
        let mut limits = Limits::default();
        for part in text.to_ascii_lowercase().split(',') {
            let invalid = || format!("cannot use '{part}'; write limits such as iops=1014,bps=254M, with at least 10 IOPS and 1M");
            let (key, value) = part.split_once('=').ok_or_else(invalid)?;
            let (slot, value) = match key.trim() {
                "iops" => (&mut limits.iops, value.trim().parse().ok().filter(|iops| *iops >= 10)),
                "bps" => (&mut limits.bps, parse_size(value.trim().trim_end_matches("/s")).ok().filter(|bps| *bps >= MIB)),
                _ => return Err(invalid()),
            };
            *slot = Some(value.ok_or_else(invalid)?);
        }
        Ok(limits)
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [self.iops.map(|iops| format!("iops={iops}")), self.bps.map(|bps| format!("bps={}M", bps as f64 / MIB as f64))];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(","))
    }
}

/// Computes when the requests of a volume complete.
pub struct Pacer {
    limits: Limits,
    busy_until: Instant,
}

impl Pacer {
    pub fn new(limits: Limits, now: Instant) -> Pacer {
        Pacer { limits, busy_until: now }
    }

    pub fn transfer(&mut self, bytes: usize, now: Instant) -> Instant {
        let seconds = |amount: f64, limit: Option<u64>| limit.map_or(0.0, |limit| amount / limit as f64);
        let cost = seconds((bytes as f64 / IO_BYTES as f64).max(1.0), self.limits.iops).max(seconds(bytes as f64, self.limits.bps));
        self.busy_until = self.busy_until.max(now.checked_sub(BURST).unwrap_or(now)) + Duration::from_secs_f64(cost);
        self.busy_until.max(now + LATENCY)
    }

    /// A flush only waits for the queued requests.
    pub fn flush(&self) -> Instant {
        self.busy_until
    }
}

pub struct Volume {
    pub device: PathBuf,
    pub bytes: u64,
    // Fields drop in order: the filesystem, the loop device, its server, and the server's directories.
    filesystem: Scratch,
    _attached: File,
    _server: Server,
    _scratch: [Scratch; 2],
}

impl Volume {
    /// Creates a volume of `wanted` bytes, or less if memory is short. Its mount points are in `dir`.
    pub fn create(dir: &Path, limits: Limits, wanted: u64, common: &Common) -> anyhow::Result<Volume> {
        // SAFETY: geteuid has no preconditions.
        ensure!(unsafe { libc::geteuid() } == 0, "--volume needs root, because it creates a loop device");
        let (filesystem, served, memory) = (Scratch::make(dir)?, Scratch::make(dir)?, Scratch::make(Path::new(MEMORY))?);
        let available = crate::machine::free_bytes(&memory.path)?.min(crate::machine::memory_bytes() / 2);
        ensure!(available >= GIB, "--volume needs 1 GiB free in {MEMORY}");
        let bytes = wanted.max(4 * GIB).min(available) / MIB * MIB;
        let mut disk = File::create(memory.path.join("disk"))?;
        // In a virtual machine, touching memory for the first time can be slower than the volume.
        let zeros = vec![0; MIB as usize];
        for _ in 0..wanted.min(bytes) / MIB {
            common.stop.check()?;
            disk.write_all(&zeros)?;
        }
        disk.set_len(bytes)?;
        let point = served.dir("volume")?;
        let mut serve = Command::new(&common.binary);
        serve.args(["bench", "serve", &format!("--volume={limits}")]).args([&memory.path, &point]);
        let server = Server::start(&mut serve, &served.path.join("log"), &common.stop)?;
        let device = PathBuf::from(run("losetup --find --show --direct-io=on", &[&point.join("disk")])?.trim());
        let attached = File::open(&device);
        // The kernel defers the detach until the last close, so the device goes away with its last user.
        run("losetup --detach", &[&device])?;
        Ok(Volume { device, bytes, filesystem, _attached: attached?, _server: server, _scratch: [served, memory] })
    }

    /// Formats the volume with ext4 and returns its mount point.
    pub fn mount(&self) -> anyhow::Result<PathBuf> {
        let point = self.filesystem.dir("ext4")?;
        // Lazy initialisation would use the budget during the measurements.
        run("mkfs.ext4 -q -F -m 0 -N 8192 -J size=32 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0", &[&self.device])?;
        run("mount -t ext4", &[&self.device, &point])?;
        Ok(point)
    }
}

/// These commands are not interrupted, because a half-done one could not be undone.
fn run(words: &str, paths: &[&Path]) -> anyhow::Result<String> {
    let mut words = words.split(' ');
    let mut command = Command::new(words.next().context("no program")?);
    command.env("PATH", std::env::var("PATH").unwrap_or("/usr/bin".into()) + ":/usr/sbin:/sbin");
    Stop::default().run(command.args(words).args(paths), PATIENCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_in_common_spellings() {
        for text in ["iops=1014,bps=254M", "BPS = 254 MiB/s, IOPS = 1014"] {
            assert_eq!(text.parse::<Limits>().unwrap().to_string(), "iops=1014,bps=254M");
        }
        for text in ["", "iops=1,014", "bps=254", "iops=0", "speed=1"] {
            assert!(text.parse::<Limits>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_tighter_limit_applies_and_idle_credit_is_bounded() {
        for (limits, bytes, ms) in [("iops=1000", 4096, 100), ("iops=1000,bps=1G", 1 << 20, 400), ("iops=1000,bps=100M", 1 << 20, 1000)] {
            let start = Instant::now();
            let (mut pacer, later) = (Pacer::new(limits.parse().unwrap(), start), start + Duration::from_secs(60));
            let ends: Vec<Instant> = (0..100).map(|_| pacer.transfer(bytes, later)).collect();
            assert!(ends[0] >= later + LATENCY);
            assert_eq!(ends[99] - later, Duration::from_millis(ms) - BURST);
        }
    }
}
