//! The parts of a report that only a running cluster has: its hosts, disks and links, and the calculated ceiling of each job.

use super::tables::Table;
use super::{ceiling, number, optional, time};
use crate::hardware::{Disk, Hardware, Host, Speeds};
use crate::results::{Resource, Results, Row, median_of};

/// Further slow disks are only marked in the table.
const SLOW_DISKS_MAX: usize = 3;

/// What lifts each limit of [`ceiling::limit`].
const REMEDIES: [(&str, &str); 8] = [
    ("the link", "a faster link between the mount and the nodes"),
    ("the disks", "more or faster disks"),
    ("disk latency", "disks that answer sooner or more requests in flight"),
    ("a slow disk", "replacing that disk"),
    ("round trips", "a shorter distance to the nodes or more requests in flight"),
    ("the CPU", "more or faster cores"),
    ("one thread", "faster cores"),
    ("latency", "more requests in flight or faster cores"),
];

pub const INTRODUCTION: &str = "Each ceiling is calculated from the job's options, the code and the figures of the hardware. \
                                It is the least of what the disks, the link and the waits for single requests allow.";

pub fn has_ceilings(results: &Results) -> bool {
    results.rows.iter().any(|row| row.ceiling.is_some())
}

/// The size of the cluster and the mount's link, or nothing if the cluster is unknown.
pub fn overview(hardware: &Hardware) -> String {
    let counted = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let disks = hardware.hosts.iter().map(|host| host.disks.len()).sum::<usize>();
    let storage = if hardware.has_store { "an S3 store".into() } else { counted(disks, "disk") };

    let size = (!hardware.hosts.is_empty()).then(|| format!("The cluster has {} and {storage}.", counted(hardware.hosts.len(), "host")));
    let class = hardware.class.as_ref().map(|class| format!("The bucket uses only the class {class}."));
    Vec::from_iter(size.into_iter().chain(class).chain(hardware.link.map(ceiling::link_rates))).join(" ")
}

/// One line for each host, with the sums of its disks. `None` without hosts.
pub fn hosts(hardware: &Hardware) -> Option<Table> {
    let line = |host: &Host| {
        let speeds = host.disks.iter().map(|disk| disk.speeds.as_ref()).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty());
        let sum = |figure: fn(&Speeds) -> f64| optional(speeds.as_ref().map(|all| all.iter().copied().map(figure).sum()), "");
        let cores = if host.error.is_some() { "–".into() } else { host.cores.to_string() };

        let mut line = vec![host.name.clone(), classes(&host.disks), cores, host.round_trip_us.map_or("–".into(), time)];
        line.extend([sum(|speeds| speeds.read_mib_per_second), sum(|speeds| speeds.write_mib_per_second), sum(|speeds| speeds.read_iops)]);
        line
    };
    let head = ["host", "disks", "cores", "round trip", "read MiB/s", "write MiB/s", "random reads/s"];
    (!hardware.hosts.is_empty()).then(|| Table::new(&head, hardware.hosts.iter().map(line), 2, 3))
}

/// Such as `4 hdd, 1 ssd`.
fn classes(disks: &[Disk]) -> String {
    let mut classes = Vec::from_iter(disks.iter().map(|disk| disk.class.as_str()));
    classes.sort_unstable();
    let counts = Vec::from_iter(classes.chunk_by(|a, b| a == b).map(|same| format!("{} {}", same.len(), same[0])));
    if counts.is_empty() { "–".into() } else { counts.join(", ") }
}

/// One line for each disk with figures. `None` if there is none.
pub fn disks(hardware: &Hardware) -> Option<Table> {
    let slow = hardware.slow_disks();
    let mut lines = Vec::new();
    for (host, disk) in hardware.hosts.iter().flat_map(|host| host.disks.iter().map(move |disk| (host, disk))) {
        let Some(speeds) = &disk.speeds else { continue };
        let mark = if slow.iter().any(|slow| std::ptr::eq(slow.speeds, speeds)) { " (slow)" } else { "" };
        let kind = disk.model.as_ref().map_or(disk.class.clone(), |model| format!("{}, {model}", disk.class));

        let mut line = vec![format!("{}{mark}", disk.name()), host.name.clone(), kind];
        line.extend([speeds.read_mib_per_second, speeds.write_mib_per_second, speeds.read_iops].map(number));
        line.extend([speeds.read_us, speeds.write_us, speeds.durable_write_us].map(time));
        line.push(speeds.date.chars().take(16).collect::<String>().replace('T', " "));
        lines.push(line);
    }

    let head =
        ["disk", "host", "kind", "read MiB/s", "write MiB/s", "random reads/s", "4 KiB read", "4 KiB write", "with flush", "measured, UTC"];
    (!lines.is_empty()).then(|| Table::new(&head, lines.into_iter(), 3, head.len()))
}

/// The limit of most jobs with its remedy, the slow disks, the shares, and the caches behind any excess.
pub fn findings(results: &Results, hardware: &Hardware) -> Vec<String> {
    let mut findings = Vec::from_iter(ceiling::limit_counts(results).first().map(|(limit, jobs)| {
        let remedy = REMEDIES.iter().find(|(of, _)| of == limit).map(|(_, remedy)| format!(": {remedy} would lift it"));
        format!("The limit in {jobs} of {} jobs is {limit}{}.", ceiling::counted(results).count(), remedy.unwrap_or_default())
    }));

    findings.extend(
        hardware
            .slow_disks()
            .iter()
            .take(SLOW_DISKS_MAX)
            .map(|slow| format!("{} is slower than its peers: it reaches {:.0} % of their {}.", slow.name, 100.0 * slow.part, slow.load)),
    );

    let shares = Vec::from_iter(ceiling::counted(results).filter_map(share));
    findings.extend(median_of(&shares).map(|median| format!("Holdfast reaches {} % of the ceiling in the median job.", number(median))));
    findings.extend(results.rows.iter().filter_map(|row| Some(format!("{}: {}.", row.job, excess(row)?))));
    findings
}

pub fn share(row: &Row) -> Option<f64> {
    row.ceiling.as_ref()?.percent
}

pub fn excess(row: &Row) -> Option<String> {
    Some(format!("Above the ceiling, probably because of {}", row.ceiling.as_ref()?.cache.as_ref()?))
}

pub fn value(row: &Row) -> Option<String> {
    Some(in_unit(row, row.ceiling.as_ref()?.value))
}

fn in_unit(row: &Row, value: f64) -> String {
    if row.under_load { time(value) } else { format!("{} {}", number(value), row.unit) }
}

/// What follows the mount's result in a leading figure.
pub fn beside_ceiling(row: &Row) -> String {
    match (value(row), share(row), row.link) {
        (Some(idle), ..) if row.under_load => format!("median; idle hardware needs {idle}"),
        (Some(ceiling), Some(percent), _) => format!("{} % of the ceiling of {ceiling}", number(percent)),
        // Small requests fill no link.
        (.., Some(link)) if row.unit == "MiB/s" => format!("{} % of the link", number(link.percent)),
        _ => "no ceiling".into(),
    }
}

pub fn cpu_time(row: &Row) -> Option<String> {
    let cpu = row.cpu.as_ref()?;
    let per = if row.under_load { "MiB of the stream" } else { cpu.per.as_str() };
    Some(match cpu.mount_us {
        Some(mount) => format!("CPU time per {per}: {} on the mount, {} on the nodes", time(mount), time(cpu.nodes_us)),
        None => format!("CPU time per {per}: {} on the nodes, with the mount", time(cpu.nodes_us)),
    })
}

/// One line for each bound of the ceiling.
pub fn arithmetic(row: &Row) -> Vec<String> {
    let Some(ceiling) = &row.ceiling else { return Vec::new() };
    let lines = ceiling.bounds.iter().map(|bound| {
        let name = match bound.resource {
            Resource::Disks => "Disks",
            Resource::Link => "Link",
            Resource::RoundTrips | Resource::DiskLatency => "Waits",
        };
        let verdict = if bound.resource == ceiling.set_by { ". This is the calculated ceiling" } else { "" };
        format!("{name}: {} = {}{verdict}.", bound.arithmetic, in_unit(row, bound.allows))
    });
    lines.collect()
}
