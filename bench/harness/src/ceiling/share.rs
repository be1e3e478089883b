//! Compares the mount's result with its calculated ceiling: the share, the CPU time, the limit, and the cache behind an excess.

use super::calculation::Cluster;
use super::limit::Usage;
use super::workload::{Measure, Workload};
use crate::cell::{Cell, Sample, Series};
use crate::hardware::{Consumption, Hardware, lower_median};
use crate::job::Job;
use crate::results::{Ceiling, CpuTime, Durability, Resource, Row, tenth};
use crate::session::Session;
use holdfast_objstore_base::units::MIB;

/// A higher share needs an explanation.
const EXCESS_PERCENT: f64 = 110.0;
/// From this share, the disks or the link are the limit. The ceiling leaves out headers and metadata, so no job reaches all of it.
const SATURATED_PERCENT: f64 = 70.0;
/// From this share, a request spends most of its time in the waits of the ceiling.
const WAITING_PERCENT: f64 = 50.0;
const LINK_BUSY_PERCENT: f64 = 85.0;
/// From this use of its cores, a node lacks CPU time.
const HOST_BUSY_MIN: f64 = 0.75;
/// The part of a job's bytes from which the mount's read cache matters.
const CACHED_MIN: f64 = 0.1;

/// What the run has shown beside the rate.
#[derive(Default)]
struct Evidence {
    /// The limit that the CPU of this machine is, if it is one.
    own_cpu: Option<&'static str>,
    /// A host whose node lacked CPU time.
    busy_host: Option<String>,
    link_busy_percent: f64,
    /// The slowest disk, and the ceiling if all requests wait for it.
    slow_disk: Option<(String, f64)>,
}

pub fn finish(cell: Cell, job: &Job, hardware: &Hardware, session: &mut Session) -> Row {
    let mount = cell.series.iter().find(|series| series.name == "mount");
    let cpu = mount.and_then(|mount| cpu_time(mount, &cell.row));
    let busy_host = mount.and_then(busy_host);
    let hits = mount.and_then(|mount| median(mount, |sample, used| Some(used.cache_hit_bytes as f64 / sample.bytes as f64)));
    let own_cpu = Usage::of(&cell).and_then(Usage::cpu_limit);
    let row = Row { cpu, ..super::rows::finish(cell, 1, session) };

    let Some(cluster) = Cluster::new(hardware, &session.environment.code) else { return row };
    let Some((workload, ceiling)) = Workload::of(job).and_then(|workload| Some((workload, cluster.ceiling(&workload)?))) else {
        session.note(&format!("{} has no ceiling, because it mixes kinds of requests or block sizes.", job.name));
        return row;
    };
    let Some(result) = row.mount.map(|stats| stats.median).filter(|result| *result > 0.0) else {
        return Row { ceiling: Some(ceiling), ..row };
    };

    let percent = tenth(100.0 * if workload.measure == Measure::Latency { ceiling.value / result } else { result / ceiling.value });
    let is_cached = hits.is_some_and(|hits| hits >= CACHED_MIN);
    let cache = (percent > EXCESS_PERCENT).then(|| cache_behind(&workload, ceiling.set_by, is_cached).into());

    let slowest = hardware.slow_disks().into_iter().next();
    let slow_disk = slowest.and_then(|slow| Some((slow.name, cluster.paced_by(slow.speeds).ceiling(&workload)?.value)));
    let evidence = Evidence { own_cpu, busy_host, link_busy_percent: row.link.map_or(0.0, |link| link.busy_percent), slow_disk };
    let limited_by = (!row.under_load).then(|| limit(&ceiling, result, evidence));
    Row { ceiling: Some(Ceiling { percent: Some(percent), cache, ..ceiling }), limited_by, ..row }
}

fn median(mount: &Series, figure: impl Fn(&Sample, &Consumption) -> Option<f64>) -> Option<f64> {
    lower_median(mount.rounds().iter().filter_map(|sample| figure(sample, sample.consumption.as_ref()?)).filter(|value| value.is_finite()))
}

fn cpu_time(mount: &Series, row: &Row) -> Option<CpuTime> {
    let is_per_request = row.unit == "IOPS";
    let done = |sample: &Sample| if is_per_request { sample.ops as f64 } else { sample.bytes as f64 / MIB as f64 };
    Some(CpuTime {
        per: if is_per_request { "op" } else { "MiB" }.into(),
        mount_us: median(mount, |sample, used| Some(used.mount_cpu_us? as f64 / done(sample))).map(tenth),
        nodes_us: tenth(median(mount, |sample, used| Some(used.nodes_cpu_us as f64 / done(sample)))?),
    })
}

fn busy_host(mount: &Series) -> Option<String> {
    let is_busy = median(mount, |_, used| Some(used.busiest_host.as_ref()?.1))? >= HOST_BUSY_MIN;
    let hosts = mount.rounds().iter().filter_map(|sample| sample.consumption.as_ref()?.busiest_host.clone());
    hosts.max_by(|a, b| a.1.total_cmp(&b.1)).filter(|_| is_busy).map(|(host, _)| host)
}

/// Only a cache in the mount can hide the network.
fn cache_behind(job: &Workload, exceeded: Resource, has_cache_hits: bool) -> &'static str {
    let is_network = matches!(exceeded, Resource::Link | Resource::RoundTrips);
    if job.written > 0.5 {
        let is_buffered = job.durability == Durability::None || is_network && job.durability != Durability::Fdatasync;
        return if is_buffered { "the mount's write buffer" } else { "the write cache of the drives" };
    }
    if has_cache_hits || is_network { "the mount's read cache and read-ahead" } else { "the read cache of the drives" }
}

/// The first line that fits decides.
fn limit(ceiling: &Ceiling, result: f64, evidence: Evidence) -> String {
    let percent = 100.0 * result / ceiling.value;
    let (resource, reached_percent) = match ceiling.set_by {
        Resource::Disks => ("the devices", SATURATED_PERCENT),
        Resource::Link => ("the link", SATURATED_PERCENT),
        Resource::DiskLatency => ("the devices' latency", WAITING_PERCENT),
        Resource::RoundTrips => ("the round trips", WAITING_PERCENT),
    };

    // Holdfast works around a slow disk in part, so the result can be a multiple of that disk's pace.
    let slow_disk = evidence.slow_disk.filter(|(_, pace)| 100.0 * pace < SATURATED_PERCENT * ceiling.value);
    let paced = |times_max: f64| {
        slow_disk.as_ref().filter(|(_, pace)| (0.6..=times_max).contains(&(result / pace))).map(|(name, _)| format!("the slow disk {name}"))
    };

    (evidence.link_busy_percent >= LINK_BUSY_PERCENT)
        .then(|| "the link".to_string())
        .or_else(|| (percent >= reached_percent).then(|| resource.into()))
        .or_else(|| paced(1.3))
        .or_else(|| evidence.own_cpu.map(String::from))
        .or_else(|| evidence.busy_host.map(|host| format!("the CPU of {host}")))
        .or_else(|| paced(f64::INFINITY))
        .unwrap_or_else(|| format!("latency, with {resource} at {percent:.0} %"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hardware::tests::{speeds_of, three_hosts};
    use crate::job::embedded;

    fn row(job: &str, hardware: &Hardware, value: f64, consumption: Consumption) -> Row {
        let job = embedded().into_iter().find(|other| other.name == job).unwrap();
        let mut session = Session::start(Default::default()).unwrap();
        (session.environment.code, session.environment.other_device) = ("4+2".into(), true);

        let mut cell = Cell::new(job.row(), 1.0);
        *cell.samples("mount") =
            Some(vec![Sample { value, ops: 100, bytes: 4 * MIB, consumption: Some(consumption), ..Sample::default() }]);
        finish(cell, &job, hardware, &mut session)
    }

    #[test]
    fn the_limit_is_the_resource_that_the_result_comes_close_to() {
        let (usual, mut slow_link, mut distant, mut one_slow) = (three_hosts(), three_hosts(), three_hosts(), three_hosts());
        slow_link.link.as_mut().unwrap().receive_mib_per_second = 100.0;
        distant.hosts.iter_mut().for_each(|host| host.round_trip_us = Some(5000.0));
        speeds_of(&mut one_slow, 3).read_mib_per_second = 20.0;

        for (job, hardware, result, busy, expected) in [
            ("seq-read", &usual, 500.0, 0.9, "the devices"),
            ("seq-read", &slow_link, 90.0, 0.1, "the link"),
            ("randread-qd1", &distant, 150.0, 0.1, "the round trips"),
            ("randread-qd1", &usual, 600.0, 0.1, "the devices' latency"),
            ("seq-read", &one_slow, 115.0, 0.9, "the slow disk osd.3 on b"),
            ("seq-read", &one_slow, 250.0, 0.1, "the slow disk osd.3 on b"),
            ("seq-read", &one_slow, 250.0, 0.9, "the CPU of c"),
            ("seq-read", &one_slow, 480.0, 0.1, "the devices"),
            ("seq-read", &one_slow, 26.0, 0.1, "latency, with the devices at 5 %"),
            ("seq-write", &one_slow, 60.0, 0.1, "latency, with the devices at 25 %"),
        ] {
            let consumption = Consumption { busiest_host: Some(("c".into(), busy)), ..Consumption::default() };
            assert_eq!(row(job, hardware, result, consumption).limited_by.as_deref(), Some(expected), "{job} at {result}");
        }
    }

    #[test]
    fn the_result_changes_the_share_and_never_the_ceiling() {
        for (job, result, cache_hit_bytes, value, percent, cache) in [
            ("seq-read", 300.0, 0, 600.0, 50.0, None),
            ("seq-read", 660.0, MIB, 600.0, 110.0, None),
            ("seq-read", 666.0, MIB, 600.0, 111.0, Some("the mount's read cache and read-ahead")),
            ("seq-read", 666.0, 0, 600.0, 111.0, Some("the read cache of the drives")),
            ("seq-write-x12", 400.0, 0, 200.0, 200.0, Some("the mount's write buffer")),
            ("randwrite-qd1-fdatasync", 2000.0, 0, 1000.0, 200.0, Some("the write cache of the drives")),
            ("loaded-randread", 4000.0, 0, 1000.0, 25.0, None),
        ] {
            let row = row(job, &three_hosts(), result, Consumption { cache_hit_bytes, ..Consumption::default() });
            let ceiling = row.ceiling.unwrap();
            assert_eq!((ceiling.value, ceiling.percent, ceiling.cache.as_deref()), (value, Some(percent), cache), "{job} at {result}");
            assert_eq!((row.raw, row.percent), (None, None));
        }
    }

    #[test]
    fn cpu_time_is_per_mebibyte_or_operation_and_needs_no_ceiling() {
        let consumption = Consumption { mount_cpu_us: Some(2000), nodes_cpu_us: 6000, ..Consumption::default() };
        let cpu = |job| row(job, &Hardware::default(), 1.0, consumption.clone()).cpu.unwrap();
        assert_eq!(cpu("seq-read"), CpuTime { per: "MiB".into(), mount_us: Some(500.0), nodes_us: 1500.0 });
        assert_eq!(cpu("randread-qd1"), CpuTime { per: "op".into(), mount_us: Some(20.0), nodes_us: 60.0 });
    }
}
