//! The requests of a fio job, as far as its ceiling depends on them. They come from the job's options, and not from a run.

use crate::job::{Job, Kind};
use crate::jobfile::Section;
use crate::results::Durability;
use holdfast_objstore_base::units::parse_size;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Workload {
    pub block_bytes: u64,
    /// Requests in flight.
    pub depth: u32,
    /// The part of the requests that write, from 0 to 1.
    pub written: f64,
    pub is_random: bool,
    pub durability: Durability,
    pub measure: Measure,
}

/// What the figure of a job counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    Requests,
    Mebibytes,
    /// The microseconds of one request.
    Latency,
}

impl Workload {
    /// `None` if the job mixes block sizes or kinds of sections, or trims. Its mix then depends on the run.
    pub fn of(job: &Job) -> Option<Workload> {
        // A job under load is about its small requests.
        let sections = &job.measured[usize::from(job.kind == Kind::Loaded)..];
        let first = Self::of_section(job, sections.first()?)?;
        sections.iter().all(|section| Self::of_section(job, section) == Some(first)).then_some(first)
    }

    fn of_section(job: &Job, section: &Section) -> Option<Workload> {
        if section.get("bsrange").or(section.get("blocksize_range")).or(section.get("bssplit")).is_some() {
            return None;
        }
        let block_bytes = parse_size(section.get("bs").unwrap_or("4k")).ok().filter(|bytes| *bytes > 0)?;

        let pattern = section.get("rw").unwrap_or("read").split(':').next()?;
        let part = |key: &str| Some(section.get(key)?.parse::<f64>().ok()?.clamp(0.0, 100.0) / 100.0);
        let written = match pattern.trim_start_matches("rand") {
            "read" => 0.0,
            "write" => 1.0,
            "rw" | "readwrite" => part("rwmixwrite").or(part("rwmixread").map(|read| 1.0 - read)).unwrap_or(0.5),
            _ => return None,
        };

        let measure = match job.unit {
            "IOPS" => Measure::Requests,
            "MiB/s" => Measure::Mebibytes,
            _ => Measure::Latency,
        };
        Some(Workload {
            block_bytes,
            depth: job.depth,
            written,
            is_random: pattern.starts_with("rand"),
            durability: job.durability,
            measure,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn a_job_has_a_workload_unless_its_mix_depends_on_the_run() {
        let of = |text: &str| Workload::of(&Job::parse(Path::new("my.fio"), text, Kind::User(0), &|_| unreachable!()).unwrap()[0]);
        let mixed = of("[a]\nrw=randrw\nrwmixread=75\nbs=8k\ndirect=1\nnumjobs=2\n").unwrap();
        assert_eq!((mixed.block_bytes, mixed.depth, mixed.written, mixed.is_random), (8192, 2, 0.25, true));
        assert_eq!(of("[a]\nrw=write\n[b]\nrw=write\n").unwrap().depth, 2);

        for text in ["[a]\nrw=write\n[b]\nrw=read\n", "[a]\nbs=4k,1m\n", "[a]\nbssplit=4k/50:1m/50\n", "[a]\nrw=trim\n", "[a]\nbs=0\n"] {
            assert_eq!(of(text), None, "{text}");
        }
    }
}
