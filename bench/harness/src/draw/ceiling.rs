//! What the report of a ceiling leads with, and how it groups its jobs.

use super::{hardware, loaded, median, number};
use crate::results::{Benchmark, Link, Results, Row, Stats};

/// The leading figures. Each shows the first of its jobs that has a result.
const LEADS: [(&str, &[&str]); 5] = [
    ("Streaming reads", &["seq-read", "seq-read-x4", "buffered-read-2m"]),
    ("Streaming writes", &["seq-write", "first-write", "seq-write-x4"]),
    ("Small reads", &["randread-qd32", "randread-qd1", "randread-x4"]),
    ("Durable writes", &["randwrite-qd1-fdatasync", "randwrite-qd32-fdatasync", "seq-write-fdatasync"]),
    ("Latency under load", &["loaded-randread", "loaded-randwrite-sync"]),
];

/// In the order of the report. A job belongs to the group with the longest prefix of its name.
const GROUPS: [(&str, &[&str]); 9] = [
    ("Streaming", &["first-write", "seq-", "buffered-read-"]),
    ("Random reads", &["randread-"]),
    ("Random writes", &["randwrite-", "mixed-"]),
    ("Durable writes", &["seq-write-fdatasync", "randwrite-qd1-fdatasync", "randwrite-qd32-fdatasync"]),
    ("Latency under load", &["loaded-"]),
    ("Small files", &["small-files-"]),
    ("Sustained overwrites", &["sustained-", "aged-", "settled-", "updated-"]),
    ("One host down", &["degraded-"]),
    ("Other jobs", &[""]),
];

/// The start of each value of `limited_by`, and the resource that it names.
const LIMITS: [(&str, &str); 9] = [
    ("the link", "the link"),
    ("the round trips", "round trips"),
    ("the slow disk", "a slow disk"),
    ("the devices' latency", "disk latency"),
    ("the devices", "the disks"),
    ("the CPU", "the CPU"),
    ("FUSE", "FUSE"),
    ("the thread", "one thread"),
    ("latency", "latency"),
];

/// If all five were measured, the reads stand for streaming, except in the report of a running cluster.
pub fn leads(results: &Results) -> Vec<(&'static str, &Row)> {
    let measured = |job: &&str| results.rows.iter().find(|row| row.job == *job && row.mount.is_some());
    let mut leads = Vec::from_iter(LEADS.iter().filter_map(|(title, jobs)| Some((*title, jobs.iter().find_map(measured)?))));
    if leads.len() == LEADS.len() && results.environment.hardware.is_none() {
        leads.retain(|(title, _)| *title != "Streaming writes");
    }
    leads
}

/// The jobs that the findings count. Those under load have no rate and no limit.
pub fn counted(results: &Results) -> impl Iterator<Item = &Row> {
    results.rows.iter().filter(|row| !row.under_load)
}

pub fn with_unit(row: &Row, stats: Stats) -> String {
    if row.under_load { loaded::time(stats.median) } else { format!("{} {}", number(stats.median), row.unit) }
}

/// The mount's rate or latency, with its unit.
pub fn result(row: &Row) -> String {
    row.mount.map_or("failed".into(), |stats| with_unit(row, stats))
}

/// The disk's rate, and the mount's share of it if the two are comparable. A remote mount also has its share of the link.
pub fn beside_disk(results: &Results, row: &Row) -> String {
    if results.environment.hardware.is_some() {
        return hardware::beside_ceiling(row);
    }
    if row.under_load {
        return loaded::beside_disk(row);
    }
    let disk = format!("{} {}", median(&row.raw), row.unit);
    match (row.percent, row.link) {
        (Some(percent), Some(link)) => format!("{} % of the disk's {disk}, and {} % of the link", number(percent), number(link.percent)),
        (Some(percent), None) => format!("{} % of the disk's {disk}", number(percent)),
        (None, Some(link)) => format!("{} % of the link", number(link.percent)),
        (None, None) if row.raw.is_some() => format!("not comparable with the disk's {disk}"),
        (None, None) => "the disk has no figure".into(),
    }
}

/// The groups that have jobs. Other benchmarks have one group without a title.
pub fn groups(results: &Results) -> Vec<(&'static str, Vec<&Row>)> {
    if results.benchmark != Benchmark::Ceiling {
        return vec![("", results.rows.iter().collect())];
    }
    let rows = |title: &str| Vec::from_iter(results.rows.iter().filter(|row| group_of(&row.job) == title));
    GROUPS.iter().map(|(title, _)| (*title, rows(title))).filter(|(_, rows)| !rows.is_empty()).collect()
}

fn group_of(job: &str) -> &'static str {
    let prefixes = GROUPS.iter().flat_map(|(title, prefixes)| prefixes.iter().map(|prefix| (*title, *prefix)));
    prefixes.filter(|(_, prefix)| job.starts_with(prefix)).max_by_key(|(_, prefix)| prefix.len()).map_or("", |(title, _)| title)
}

/// What limited a job, in a few words.
pub fn limit(row: &Row) -> Option<&'static str> {
    let text = row.limited_by.as_deref()?;
    LIMITS.iter().find(|(start, _)| text.starts_with(start)).map(|(_, resource)| *resource)
}

/// The limits with their number of jobs. The most frequent comes first.
pub fn limit_counts(results: &Results) -> Vec<(&'static str, usize)> {
    let count = |resource: &str| results.rows.iter().filter(|row| limit(row) == Some(resource)).count();
    let mut counts = Vec::from_iter(LIMITS.iter().map(|(_, resource)| (*resource, count(resource))).filter(|(_, jobs)| *jobs > 0));
    counts.sort_by_key(|(_, jobs)| std::cmp::Reverse(*jobs));
    counts
}

/// One sentence with the two most frequent limits.
pub fn main_limit(results: &Results) -> Option<String> {
    let counts = limit_counts(results);
    let (first, jobs) = counts.first()?;
    let second = counts.get(1).map(|(second, jobs)| format!(", and by {second} in {jobs}")).unwrap_or_default();
    Some(format!("On this machine, Holdfast is limited by {first} in {jobs} of {} jobs{second}.", counted(results).count()))
}

pub fn link_rates(link: Link) -> String {
    let (send, receive) = (number(link.send_mib_per_second), number(link.receive_mib_per_second));
    format!("The mount's link carries {send} MiB/s to the nodes, and {receive} MiB/s from them.")
}

/// Reads are slow only until compaction has rewritten an overwritten file, so that figure never stands alone.
pub fn recovery(results: &Results) -> Option<String> {
    let percent = |job: &str| results.rows.iter().find(|row| row.job == job)?.percent.map(number);
    let (aged, settled) = percent("aged-read").zip(percent("settled-read"))?;
    Some(format!("Reads reach {aged} % straight after random overwrites, and {settled} % after a pause for compaction."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_jobs_have_groups_and_supply_the_leading_figures() {
        let jobs = [crate::job::embedded(), crate::job::degraded_jobs()].concat();
        for job in &jobs {
            assert_ne!(group_of(&job.name), "Other jobs", "{}", job.name);
            assert_eq!(group_of(&job.name) == "Durable writes", job.name.ends_with("fdatasync"), "{}", job.name);
        }
        assert!(LEADS.iter().flat_map(|(_, names)| *names).all(|name| jobs.iter().any(|job| job.name == *name)));
        assert_eq!(group_of("mine"), "Other jobs");
    }
}
