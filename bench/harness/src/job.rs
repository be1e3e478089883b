//! fio jobs: the built-in ones of `fio-jobs/`, and those of a user's file.
//!
//! `stonewall` divides a file into groups of concurrent sections. Each group is one job and one row of the report.
//! A group with `stats=0` prepares the jobs after it and is not measured.

use crate::jobfile::{self, ReadFile, Section};
use crate::options::select;
use crate::results::{Durability, MICROSECONDS, Row};
use anyhow::{bail, ensure};
use holdfast_objstore_base::units::{KIB, parse_size};
use std::path::Path;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Runs for `--runtime` in each round.
    Timed,
    /// Overwrites its files once in each round. fio counts the final fsync in the elapsed time.
    OnePass,
    /// Writes the next part of a new file in each round.
    FirstWrite,
    /// Runs once, for `--sustain`.
    Sustained,
    /// Creates its files in each round.
    NewFiles,
    /// Runs once for `--runtime`, straight after overwrites that last for `--sustain`.
    Updated,
    /// Like `Timed`, after a wait for background work that `--settle` cannot turn off.
    Settled,
    /// Has two sections: a streaming writer, and small requests that run beside it for `--runtime`. The result is their latency.
    Loaded,
    /// Runs as written. Jobs with the same number come from one file and share a directory.
    User(usize),
}

#[derive(Debug, Clone)]
pub struct Job {
    pub name: String,
    /// The sentence after `; Claim:`, or the description.
    pub claim: String,
    pub kind: Kind,
    pub durability: Durability,
    pub reads: bool,
    pub writes: bool,
    /// `MiB/s` for sequential jobs and for blocks of 64 KiB and more, else `IOPS`. A job under load has `µs`.
    pub unit: &'static str,
    /// Requests in flight over all workers.
    pub depth: u32,
    pub engine: String,
    /// One host is down while it is measured.
    pub is_degraded: bool,
    pub setup: Vec<Section>,
    pub measured: Vec<Section>,
}

macro_rules! embed {
    ($($name:literal: $kind:ident),* $(,)?) => {
        &[$(($name, Kind::$kind, include_str!(concat!("../../../fio-jobs/", $name, ".fio")))),*]
    };
}

/// In running order. The jobs share their file, so reads precede the writes that fragment it.
static EMBEDDED: &[(&str, Kind, &str)] = embed![
    "first-write": FirstWrite,
    "seq-read": Timed,
    "buffered-read-4k": Timed,
    "buffered-read-128k": Timed,
    "buffered-read-2m": Timed,
    "randread-qd1": Timed,
    "randread-qd32": Timed,
    "randread-128k": Timed,
    "randread-2m": Timed,
    "seq-read-x4": Timed,
    "randread-x4": Timed,
    "seq-write": OnePass,
    "seq-write-x4": OnePass,
    "randwrite-x4": Timed,
    "seq-read-x12": Timed,
    "seq-write-x12": NewFiles,
    "small-files-read": Timed,
    "small-files-write": NewFiles,
    "loaded-randread": Loaded,
    "loaded-randwrite-sync": Loaded,
    "seq-write-fdatasync": Timed,
    "randwrite-qd1": Timed,
    "randwrite-qd1-fdatasync": Timed,
    "randwrite-qd32": Timed,
    "randwrite-qd32-fdatasync": Timed,
    "mixed-70-30": Timed,
    "sustained-randwrite": Sustained,
    "aged-read": Timed,
    "updated-randread": Updated,
    "updated-mixed-70-30": Updated,
];

/// The jobs built into this program.
pub fn embedded() -> Vec<Job> {
    let parse = |(name, kind, text): &(&str, Kind, &str)| Job::parse(Path::new(name), text, *kind, &|_| bail!("no includes"));
    EMBEDDED.iter().flat_map(|file| parse(file).expect("tests parse every embedded job")).collect()
}

/// A sequential read and write with one host down. They must run last, because the host does not return.
pub fn degraded_jobs() -> Vec<Job> {
    let degraded = |job: Job| {
        let name = job.name.replace("seq-", "degraded-");
        Job { name, claim: format!("{}, with one host down", job.claim), is_degraded: true, ..job }
    };
    embedded().into_iter().filter(|job| ["seq-read", "seq-write"].contains(&job.name.as_str())).map(degraded).collect()
}

/// For a run that does not wait for background work. `aged-read` then precedes compaction, so a second job reads again after it.
pub fn add_settled_read(jobs: &mut Vec<Job>) {
    let Some(at) = jobs.iter().position(|job| job.name == "aged-read" && job.kind == Kind::Timed) else { return };
    let claim = "the same reads after a pause for compaction".into();
    jobs.insert(at + 1, Job { name: "settled-read".into(), claim, kind: Kind::Settled, ..jobs[at].clone() });
    jobs[at].claim = jobs[at].claim.replace(" after ", " straight after ");
}

/// Resolves the `--job` arguments, which are names of built-in jobs or paths. An empty list selects all built-in jobs.
pub fn select_jobs(wanted: &[String], read: ReadFile<'_>) -> anyhow::Result<Vec<Job>> {
    let is_file = |job: &String| EMBEDDED.iter().all(|(name, ..)| name != job) && (job.contains(['/', '.']) || Path::new(job).is_file());
    let (files, names): (Vec<String>, Vec<String>) = wanted.iter().cloned().partition(is_file);
    let mut jobs = if names.is_empty() && !files.is_empty() { Vec::new() } else { select(embedded(), &names, |job| &job.name)? };
    for (number, path) in files.iter().map(Path::new).enumerate() {
        for mut job in Job::parse(path, &read(path)?, Kind::User(number), read)? {
            if jobs.iter().any(|other| other.name == job.name) {
                job.name = format!("{} #{}", job.name, jobs.len() + 1);
            }
            jobs.push(job);
        }
    }
    Ok(jobs)
}

fn comment<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.lines().find_map(|line| Some(line.strip_prefix(';')?.trim().strip_prefix(key)?.trim()))
}

/// A numeric option that defaults to one. Arithmetic, which only fio evaluates, also counts as one.
pub fn count(section: &Section, key: &str) -> u32 {
    match section.get(key) {
        Some("$ncpus") => crate::machine::cores(),
        value => value.and_then(|value| value.parse().ok()).unwrap_or(1).max(1),
    }
}

impl Job {
    pub(crate) fn parse(path: &Path, text: &str, kind: Kind, read: ReadFile<'_>) -> anyhow::Result<Vec<Job>> {
        let (mut jobs, mut setup) = (Vec::new(), Vec::new());
        for group in jobfile::parse(path, text, read)?.chunk_by(|_, next| !next.is_on("stonewall")) {
            let mut sections = group.to_vec();
            for section in &mut sections {
                // Earlier groups have ended, and fio refuses to wait for a job that it does not know.
                if !group.iter().any(|other| other.get("name").or(Some(&other.name)) == section.get("wait_for")) {
                    section.remove(&["wait_for"]);
                }
            }
            if sections.iter().all(|section| section.get("stats") == Some("0")) {
                setup.extend(sections);
            } else {
                jobs.push(Job::new(kind, comment(text, "Claim:"), std::mem::take(&mut setup), sections));
            }
        }
        ensure!(!jobs.is_empty(), "{} has no job section to measure", path.display());
        Ok(jobs)
    }

    fn new(kind: Kind, claim: Option<&str>, setup: Vec<Section>, measured: Vec<Section>) -> Job {
        let pattern = |section: &Section, words: &[&str]| words.iter().any(|word| section.get("rw").unwrap_or("read").contains(word));
        let is_writer = |section: &&Section| pattern(section, &["write", "rw", "trim"]);
        // The row of a job under load describes its small requests.
        let reported = if kind == Kind::Loaded { &measured[1..] } else { &measured[..] };
        let writers = reported.iter().filter(is_writer);
        let engine = |section: &Section| section.get("ioengine").unwrap_or("psync").to_string();
        let depth = |section: &Section| {
            let queues = engine(section).contains("io");
            count(section, "numjobs").saturating_mul(if queues { count(section, "iodepth") } else { 1 })
        };
        let first = &reported[0];
        let block = first.get("bs").and_then(|sizes| sizes.split(',').find_map(|size| parse_size(size).ok())).unwrap_or(4 * KIB);
        Job {
            name: reported.iter().map(|section| section.name.as_str()).collect::<Vec<_>>().join("+"),
            claim: claim.or(first.get("description")).unwrap_or_default().into(),
            kind,
            durability: writers.map(|section| Durability::of_options(|key| section.get(key))).min().unwrap_or_default(),
            reads: measured.iter().any(|section| pattern(section, &["read", "rw"])),
            writes: measured.iter().any(|section| is_writer(&section)),
            unit: match kind {
                Kind::Loaded => MICROSECONDS,
                _ if block < 64 * KIB && pattern(first, &["rand"]) => "IOPS",
                _ => "MiB/s",
            },
            depth: reported.iter().map(depth).fold(0, u32::saturating_add),
            engine: engine(first),
            is_degraded: false,
            setup,
            measured,
        }
    }

    /// A quick run leaves out the parallel streams, the small files and the updated file, unless they are named.
    pub fn is_quick(&self) -> bool {
        match self.kind {
            Kind::Updated => false,
            Kind::Loaded => true,
            _ => self.unit == "IOPS" && !self.name.ends_with("-x4") || self.file_prefix().is_none(),
        }
    }

    /// What precedes the worker's number in the names of a built-in job's files, unless it uses the common file.
    pub(crate) fn file_prefix(&self) -> Option<&str> {
        self.measured[0].get("filename_format")?.split('$').next().filter(|_| !matches!(self.kind, Kind::User(_)))
    }

    pub(crate) fn row(&self) -> Row {
        let (job, title, unit, engine) = (self.name.clone(), self.claim.clone(), self.unit.into(), self.engine.clone());
        let under_load = self.kind == Kind::Loaded;
        Row { job, title, unit, engine, under_load, depth: self.depth, durability: self.durability, ..Row::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_job_file_is_embedded_and_has_the_durability_that_it_claims() {
        let files = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fio-jobs")).unwrap();
        assert_eq!(files.count(), embedded().len());
        for (job, (name, kind, text)) in embedded().iter().zip(EMBEDDED) {
            assert_eq!(job.name, *name);
            assert_eq!(comment(text, "durability=").unwrap().parse(), Ok(job.durability), "{name}");
            assert_eq!(job.setup.is_empty(), matches!(kind, Kind::FirstWrite | Kind::NewFiles), "{name}");
            assert_eq!((job.reads, job.writes), (!name.contains("write"), !name.contains("read") || *kind == Kind::Loaded), "{name}");
            let ends_with_fsync = matches!(kind, Kind::FirstWrite | Kind::OnePass | Kind::NewFiles | Kind::Loaded);
            assert_eq!(job.measured[0].is_on("end_fsync"), ends_with_fsync, "{name}");
            assert!(!job.claim.is_empty() && (job.depth == 32 || !name.contains("qd32")), "{name}");
        }
    }
}
