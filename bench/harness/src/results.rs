//! `results.json`: what was measured and where. The only thing a report is drawn from.
//!
//! What always holds: a percentage is there only between rungs of equal depth, engine and durability.
//! What it leaves out: how it looks (`draw`).

use crate::hardware::Hardware;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The whole file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Results {
    #[serde(default)]
    pub benchmark: Benchmark,
    pub environment: Environment,
    pub rows: Vec<Row>,
}

/// The command that wrote the results.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Benchmark {
    #[default]
    Ceiling,
    S3,
    Meta,
    Compare,
    Sharing,
}

/// Where and how it was measured.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Environment {
    pub kernel: String,
    pub cpu: String,
    pub cores: u32,
    pub memory_bytes: u64,
    /// Device below the data folder: name, model, size, scheduler.
    pub drive: String,
    /// Filesystem below the data folder.
    pub filesystem: String,
    pub transport: String,
    pub binding: String,
    pub code: String,
    /// The product's byte budget, if known.
    pub budget_bytes: Option<u64>,
    /// Bytes of the file (or of all files) of each job, the same on every rung.
    pub file_bytes: u64,
    pub rounds: u32,
    /// Measured time of one run, rounded up. `settings` has the exact value.
    pub round_seconds: u32,
    pub quick: bool,
    /// UTC, ISO 8601.
    pub date: String,
    pub version: String,
    pub fio: String,
    /// Where fio and the daemons ran; `unpinned`: as the scheduler chose.
    pub placement: String,
    /// The raw rung was not on the device of the data: nothing is compared.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_device: bool,
    /// What a reader must know to read the rows right, and what failed.
    pub notes: Vec<String>,
    #[serde(default)]
    pub drives: Vec<Drive>,
    /// The options that shaped the run, by flag name.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// The command line, quoted for a shell.
    #[serde(default)]
    pub command: String,
    /// The commit of the program that ran the benchmark. Empty if its build did not set `HOLDFAST_COMMIT`.
    #[serde(default)]
    pub commit: String,
    /// Only `bench ceiling` on a remote mount sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<Link>,
    /// Only `bench ceiling` sets it, for a running cluster on whose disks it cannot run fio.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hardware: Option<Hardware>,
}

/// What a remote mount can exchange with all nodes together, without their disks.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Link {
    pub send_mib_per_second: f64,
    pub receive_mib_per_second: f64,
}

/// Percentages of a [`Link`], in the direction that a job uses more.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct LinkUse {
    /// The job's own bytes.
    pub percent: f64,
    /// All bytes of the mount, with parity and read-ahead.
    pub busy_percent: f64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Drive {
    pub description: String,
    /// `write back`, `write through` or `unknown`.
    pub write_cache: String,
    /// Median time of an fdatasync after a 4 KiB direct overwrite.
    pub flush_us: Option<f64>,
}

/// One job on all rungs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Row {
    pub job: String,
    pub unit: String,
    /// Requests in flight.
    pub depth: u32,
    pub engine: String,
    /// What the mount had promised when an operation counted.
    pub durability: Durability,
    /// A written file on the device, without us.
    pub raw: Option<Stats>,
    /// The same file through a FUSE passthrough.
    pub pass: Option<Stats>,
    pub mount: Option<Stats>,
    /// Median of the mount over median of raw.
    pub percent: Option<f64>,
    /// Median of the mount over median of the passthrough.
    pub percent_of_pass: Option<f64>,
    /// CPU time of fio and the daemon per operation on the mount, µs, median of the rounds.
    pub cpu_us_per_op: Option<f64>,
    /// Load average (1 minute) as the runs began, median.
    pub load: f64,
    /// Part of the time some task waited for a CPU (PSI `some`), percent, median of the runs; fio's own are among them.
    pub cpu_pressure: Option<f64>,
    /// Rounds, from 1, in which others took CPU time away. They count; this says how far to trust them.
    pub flagged_rounds: Vec<u32>,
    #[serde(default)]
    pub title: String,
    /// Every target. The first is the reference for percentages.
    #[serde(default)]
    pub columns: Vec<Column>,
    /// With several devices, the divisor of their sum in `raw`.
    pub overhead: Option<f64>,
    /// The verdict of `bench compare`.
    pub regressed: Option<bool>,
    /// The measured sections of the fio job in the first round, each on one line.
    #[serde(default)]
    pub fio_options: Vec<String>,
    /// fio's I/O buffer on all targets. `None` for other benchmarks, and in results that predate the field.
    pub buffer: Option<Buffer>,
    /// What most likely kept the mount from going faster. Only `bench ceiling` sets it.
    pub limited_by: Option<String>,
    /// Of the mount's servers. Only `bench ceiling` sets it.
    pub busiest_thread: Option<BusiestThread>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<LinkUse>,
    /// The figures are the median latency of small requests beside a streaming writer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub under_load: bool,
    /// This field and the next need [`Environment::hardware`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ceiling: Option<Ceiling>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<CpuTime>,
}

/// What the hardware allows a job, by calculation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Ceiling {
    /// The least of the bounds, in the row's unit. A job under load has the latency of idle hardware.
    pub value: f64,
    pub set_by: Resource,
    pub bounds: Vec<Bound>,
    /// The mount's share of it.
    pub percent: Option<f64>,
    /// The cache that probably explains a share of over 110 %.
    pub cache: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Bound {
    pub resource: Resource,
    /// In the row's unit.
    pub allows: f64,
    pub arithmetic: String,
}

/// The waits of a request are one bound, which is named after their larger part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Resource {
    Disks,
    Link,
    RoundTrips,
    DiskLatency,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CpuTime {
    /// `MiB` or `op`.
    pub per: String,
    /// `None` if the mount is part of a node.
    pub mount_us: Option<f64>,
    pub nodes_us: f64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BusiestThread {
    pub name: String,
    /// The rate, in the row's unit, at which the thread would never rest.
    pub allows: f64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Buffer {
    /// The buffer is in huge pages, or no block is larger than a page.
    pub contiguous: bool,
    /// Why it is not contiguous.
    pub reason: Option<String>,
}

/// The unit of elapsed times.
pub const MILLISECONDS: &str = "ms";
/// The unit of latencies.
pub const MICROSECONDS: &str = "µs";
/// The unit of work counters.
pub const PER_OPERATION: &str = "per op";

impl Row {
    /// The job in words, or else its name.
    pub fn label(&self) -> &str {
        if self.title.is_empty() { &self.job } else { &self.title }
    }

    pub fn lower_is_better(&self) -> bool {
        [MILLISECONDS, MICROSECONDS, PER_OPERATION].contains(&self.unit.as_str())
    }

    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// The speed of `of` as a percentage of the speed of `reference`.
    pub fn speed(&self, of: Option<Stats>, reference: Option<Stats>) -> Option<f64> {
        let (above, below) = if self.lower_is_better() { (reference?, of?) } else { (of?, reference?) };
        (below.median > 0.0).then(|| tenth(above.median / below.median * 100.0))
    }
}

/// One job on one target. Single figures are medians of the rounds. docs/dev/BENCHMARKS.md defines the fields.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    pub stats: Option<Stats>,
    pub percent: Option<f64>,
    pub latency_us: BTreeMap<String, Latency>,
    pub timelines: Vec<Timeline>,
    pub device_bytes_per_byte: Option<f64>,
    pub settled_bytes_per_byte: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_seek: Option<f64>,
    pub client_cpu_us_per_op: Option<f64>,
    pub server_cpu_us_per_op: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commands_per_op: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_reads_per_op: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream_mib_per_second: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_round: Option<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// `None` in results that predate the field.
    pub mean: Option<f64>,
    pub p50: f64,
    pub p99: f64,
    pub p999: f64,
}

/// The throughput in consecutive intervals of one round.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Timeline {
    pub interval_ms: f64,
    pub rates: Vec<f64>,
}

/// Of the rounds, in the row's unit.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Stats {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

impl Stats {
    /// `None` without values.
    pub fn of(values: &[f64]) -> Option<Stats> {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let (&min, &max) = (sorted.first()?, sorted.last()?);
        Some(Stats { median: tenth(median(&sorted)), min: tenth(min), max: tenth(max) })
    }
}

fn median(sorted: &[f64]) -> f64 {
    let mid = sorted.len() / 2;
    if sorted.len() % 2 == 1 { sorted[mid] } else { (sorted[mid - 1] + sorted[mid]) / 2.0 }
}

/// Median rounded to a tenth; `None` without values.
pub fn median_of(values: &[f64]) -> Option<f64> {
    Stats::of(values).map(|s| s.median)
}

pub fn tenth(x: f64) -> f64 {
    (x * 10.0).round() / 10.0
}

/// What is certain about a write when it counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Durability {
    /// Nothing (buffered writes), or nothing to ask (reads).
    #[default]
    None,
    /// The devices have it; their caches are not flushed.
    DeviceWritten,
    /// It is on stable media.
    Fdatasync,
}

impl Durability {
    /// What a job's fio options give on a filesystem that keeps its promises.
    pub fn of_options<'a>(option: impl Fn(&str) -> Option<&'a str>) -> Durability {
        let on = |key| option(key).is_some_and(|v| v != "0");
        // A sync after every second write leaves the first in doubt.
        let each = |key| option(key) == Some("1");
        match () {
            _ if !option("rw").is_some_and(|rw| rw.contains('w')) => Durability::None,
            _ if each("fdatasync") || each("fsync") || on("sync") && option("sync") != Some("none") => Durability::Fdatasync,
            _ if on("direct") => Durability::DeviceWritten,
            _ => Durability::None,
        }
    }

    /// The same on the filesystem it ran on: one that lives in memory promises nothing.
    pub fn on(self, filesystem: &str) -> Durability {
        if matches!(filesystem, "tmpfs" | "ramfs") { Durability::None } else { self }
    }
}

const NAMES: [(Durability, &str); 3] =
    [(Durability::None, "none"), (Durability::DeviceWritten, "device-written"), (Durability::Fdatasync, "fdatasync")];

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NAMES.iter().find(|(d, _)| d == self).map_or("", |(_, n)| n))
    }
}

impl FromStr for Durability {
    type Err = String;
    fn from_str(s: &str) -> Result<Self, String> {
        let found = NAMES.iter().find(|(_, n)| *n == s).map(|(d, _)| *d);
        found.ok_or_else(|| format!("'{s}' is not a durability: none, device-written or fdatasync"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_are_median_and_range() {
        assert_eq!(Stats::of(&[3.0, 1.0, 2.04]), Some(Stats { median: 2.0, min: 1.0, max: 3.0 }));
        assert_eq!(Stats::of(&[1.0, 2.0]).unwrap().median, 1.5);
        assert_eq!(Stats::of(&[]), None);
    }

    #[test]
    fn speed_is_inverted_for_times() {
        let speed = |unit: &str, of, base| Row { unit: unit.into(), ..Row::default() }.speed(Stats::of(&[of]), Stats::of(&[base]));
        assert_eq!([speed("IOPS", 1.0, 4.0), speed("ms", 1.0, 4.0), speed("IOPS", 1.0, 0.0)], [Some(25.0), Some(400.0), None]);
    }

    #[test]
    fn durability_is_what_the_options_give() {
        let of = |options: &'static [(&str, &str)]| Durability::of_options(|k| options.iter().find(|(o, _)| *o == k).map(|(_, v)| *v));
        assert_eq!(of(&[("rw", "write"), ("direct", "1")]), Durability::DeviceWritten);
        assert_eq!(of(&[("rw", "randwrite"), ("direct", "1"), ("fdatasync", "1")]), Durability::Fdatasync);
        assert_eq!(of(&[("rw", "randwrite"), ("direct", "1"), ("fdatasync", "8")]), Durability::DeviceWritten);
        assert_eq!(of(&[("rw", "randwrite"), ("fsync", "1")]), Durability::Fdatasync);
        assert_eq!(of(&[("rw", "randwrite"), ("sync", "dsync")]), Durability::Fdatasync);
        assert_eq!(of(&[("rw", "randwrite")]), Durability::None);
        assert_eq!(of(&[("rw", "randread"), ("direct", "1"), ("fdatasync", "1")]), Durability::None);
        assert_eq!(Durability::Fdatasync.on("tmpfs"), Durability::None);
        assert_eq!(Durability::Fdatasync.on("ext4"), Durability::Fdatasync);
        for (durability, name) in NAMES {
            assert_eq!(name.parse(), Ok(durability));
            assert_eq!(serde_json::to_string(&durability).unwrap(), format!("\"{name}\""));
        }
    }
}
