//! Runs fio as a child and reads what it reports.
//!
//! Workers always run as threads. Forked workers would start their own sessions and survive the end of fio.

use crate::cell::Sample;
use crate::job::{Job, Kind};
use crate::jobfile::Section;
use crate::process::Stop;
use crate::results::{Latency, Timeline, tenth};
use anyhow::{Context, bail, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// A timeline ends after this many intervals: over five hours at the interval of a user's job.
const INTERVALS_MAX: f64 = 100_000.0;

/// An installed fio.
pub struct Fio {
    program: PathBuf,
    pub version: String,
}

/// One invocation of fio.
pub struct Call<'a> {
    pub sections: Vec<Section>,
    /// The working directory, which holds the job's files.
    pub dir: &'a Path,
    /// A directory for the job file and the logs.
    pub work: &'a Path,
    pub timeout: Duration,
    pub stop: &'a Stop,
}

impl Fio {
    /// Looks fio up; an error that says how to install it when it is missing.
    pub fn find(program: &Path) -> anyhow::Result<Fio> {
        let output = match Command::new(program).arg("--version").output() {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => bail!(
                "fio is not installed, and the benchmark runs it: install it with 'apt-get install fio' (Debian, \
                 Ubuntu), 'dnf install fio' (Fedora, RHEL) or 'zypper install fio' (SUSE)"
            ),
            other => other.with_context(|| format!("cannot run {}", program.display()))?,
        };
        let version = String::from_utf8_lossy(&output.stdout).trim().to_string();
        ensure!(output.status.success() && version.starts_with("fio"), "{} is not fio", program.display());
        Ok(Fio { program: program.to_path_buf(), version })
    }

    /// Returns fio's report.
    pub fn run(&self, call: &Call<'_>, flags: &[&str]) -> anyhow::Result<String> {
        let file = call.work.join("job.fio");
        std::fs::write(&file, call.sections.iter().map(Section::to_string).collect::<String>())?;
        for directory in call.sections.iter().filter_map(|section| section.get("directory")).flat_map(|list| list.split(':')) {
            std::fs::create_dir_all(call.dir.join(directory))?;
        }
        let mut command = Command::new(&self.program);
        command.args(["--output-format=json", "--eta=never", "--thread=1", "--group_reporting=1", "--disk_util=0"]);
        call.stop.run(command.args(flags).arg(file).current_dir(call.dir), call.timeout)
    }

    pub fn measure(&self, call: &Call<'_>, job: &Job, interval_ms: u64) -> anyhow::Result<Sample> {
        let logs = call.work.join("logs");
        let _ = std::fs::remove_dir_all(&logs);
        std::fs::create_dir(&logs)?;
        let (kind, scale) = if job.unit == "IOPS" { ("iops", 1.0) } else { ("bw", 1024.0) };
        let (log, average) = (format!("--write_{kind}_log={}/rate", logs.display()), format!("--log_avg_msec={interval_ms}"));
        let report = self.run(call, &[&log, &average, "--lat_percentiles=1", "--percentile_list=50:99:99.9"])?;
        let mut sample = parse(&report, job).context("reading fio's report")?;
        if job.kind == Kind::Loaded {
            // The logs hold rates, and this job reports a latency.
            return Ok(sample);
        }
        let mut rates = Vec::new();
        for entry in std::fs::read_dir(&logs)? {
            add_log(&mut rates, &std::fs::read_to_string(entry?.path())?, interval_ms as f64);
        }
        if !rates.is_empty() {
            sample.timeline =
                Some(Timeline { interval_ms: interval_ms as f64, rates: rates.iter().map(|rate| tenth(rate / scale)).collect() });
        }
        Ok(sample)
    }
}

/// Adds one worker's log to `rates`. A line `ms, rate, direction` is the mean since the previous line of its direction.
pub fn add_log(rates: &mut Vec<f64>, log: &str, interval_ms: f64) {
    let mut filled = [0; 3];
    for line in log.lines() {
        let fields: Vec<u64> = line.split(',').map_while(|field| field.trim().parse().ok()).collect();
        let [ms, rate, direction @ 0..3, ..] = fields[..] else { continue };
        let start = filled[direction as usize];
        let end = ((ms as f64 / interval_ms).round().min(INTERVALS_MAX) as usize).max(start);
        rates.resize(rates.len().max(end), 0.0);
        rates[start..end].iter_mut().for_each(|sum| *sum += rate as f64);
        filled[direction as usize] = end;
    }
}

/// Reads the report of one job; warnings around it are skipped.
pub fn parse(output: &str, job: &Job) -> anyhow::Result<Sample> {
    let start = output.find("\n{").map(|i| i + 1).filter(|_| !output.starts_with('{')).unwrap_or(0);
    let report: Value =
        serde_json::Deserializer::from_str(&output[start..]).into_iter().next().context("no output")?.context("not JSON")?;
    let groups = report["jobs"].as_array().context("no jobs")?;
    if job.kind == Kind::Loaded {
        return parse_loaded(groups, job);
    }
    // Sections with stats=0 can leave empty entries.
    parse_group(groups.iter().max_by_key(|group| group["job_runtime"].as_u64()).context("no jobs")?, job.unit)
}

fn parse_loaded(groups: &[Value], job: &Job) -> anyhow::Result<Sample> {
    let group = |name: &str| {
        let found = groups.iter().find(|group| group["jobname"] == name).with_context(|| format!("no section {name}"))?;
        parse_group(found, "MiB/s").with_context(|| format!("section {name}"))
    };
    let stream = group(&job.measured[0].name)?;
    let small = group(&job.name)?;
    Ok(Sample {
        value: small.latency_us.values().next().context("no latencies")?.p50,
        bytes: small.bytes.saturating_add(stream.bytes),
        written_bytes: small.written_bytes.saturating_add(stream.written_bytes),
        stream_mib_per_second: Some(stream.value),
        timeline: None,
        ..small
    })
}

fn parse_group(measured: &Value, unit: &str) -> anyhow::Result<Sample> {
    let error = measured["error"].as_i64().context("no error field")?;
    ensure!(error == 0, "the job failed: {}", std::io::Error::from_raw_os_error(error as i32));

    let total = |key: &str| ["read", "write", "trim"].iter().filter_map(|side| measured[side][key].as_f64()).sum::<f64>();
    let number = |key: &str| measured[key].as_f64().with_context(|| format!("no {key}"));
    let ops = total("total_ios") as u64;
    ensure!(ops > 0, "no operation ended");
    let value = if unit == "IOPS" { total("iops") } else { total("bw_bytes") / (1 << 20) as f64 };
    // Shares are of the sum of all jobs' times, which is what job_runtime is (ms).
    let cpu_us = (number("usr_cpu")? + number("sys_cpu")?) / 100.0 * number("job_runtime")? * 1000.0;
    let latency = |side: &str| {
        let us = |key: &str| measured[side]["lat_ns"]["percentile"][key].as_f64().filter(|ns| *ns > 0.0).map(|ns| ns / 1e3);
        let mean = measured[side]["lat_ns"]["mean"].as_f64().map(|ns| ns / 1e3);
        Some((side.to_string(), Latency { mean, p50: us("50.000000")?, p99: us("99.000000")?, p999: us("99.900000")? }))
    };
    Ok(Sample {
        value,
        ops,
        bytes: total("io_bytes") as u64,
        written_bytes: measured["write"]["io_bytes"].as_u64().unwrap_or(0),
        client_cpu_us: Some(cpu_us),
        latency_us: ["read", "write", "trim", "sync"].into_iter().filter_map(latency).collect(),
        // Stands for a run that ends before its first log line.
        timeline: Some(Timeline { interval_ms: tenth(ops as f64 / total("iops").max(1e-3) * 1e3), rates: vec![tenth(value)] }),
        ..Sample::default()
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn logs_add_up_over_workers_and_directions_and_cover_stalls() {
        let mut rates = Vec::new();
        super::add_log(&mut rates, "99, 70, 0, 0\n101, 30, 1, 0\n400, 2, 0, 0\n410, 999, 0, 0\n", 100.0);
        super::add_log(&mut rates, "100, 5, 1, 0\n200, 6, 1, 0\n", 100.0);
        assert_eq!(rates, [105.0, 8.0, 2.0, 2.0]);
    }
}
