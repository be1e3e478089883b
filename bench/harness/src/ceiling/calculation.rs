//! Calculates the ceiling of a job: the least of what the disks, the link and the waits for single requests allow.
//!
//! It sees the job's options, the code and the hardware, and no result of Holdfast. Where Holdfast has a choice, as between
//! two disks or two ways for parity, it assumes the faster one.

use super::workload::{Measure, Workload};
use crate::draw::{number, time};
use crate::hardware::{Hardware, Host, Speeds, lower_median};
use crate::results::{Bound, Ceiling, Durability, Link, Resource, tenth};
use holdfast_objstore_base::units::{KIB, MIB};

/// A synced write of up to this size can travel in the metadata command.
const INLINE_BYTES_MAX: u64 = 64 * KIB;

/// The hardware below one bucket.
#[derive(Clone)]
pub struct Cluster<'a> {
    hardware: &'a Hardware,
    /// Not empty.
    disks: Vec<(&'a Host, &'a Speeds)>,
    k: u32,
    m: u32,
    /// The shards of a stripe that a write stores before it ends.
    shards: u32,
}

/// The requests per second that a resource allows for reads or for writes.
struct Rate {
    per_second: f64,
    why: String,
}

/// One of the waits in a row of which a request consists.
struct Wait {
    us: f64,
    is_network: bool,
    what: &'static str,
}

impl<'a> Cluster<'a> {
    /// `None` unless every node has answered, and every disk of the bucket has figures.
    pub fn new(hardware: &'a Hardware, code: &str) -> Option<Cluster<'a>> {
        let (k, m) = code.split_once('+')?;
        let (k, m) = (k.parse::<u32>().ok()?, m.parse::<u32>().ok()?);
        let disks = hardware.disks().map(|(host, disk)| Some((host, disk.speeds.as_ref()?))).collect::<Option<Vec<_>>>()?;
        let is_known = !disks.is_empty() && !hardware.has_store && hardware.hosts.iter().all(|host| host.error.is_none());

        // The write quorum does without a slow disk.
        let shards = if hardware.slow_disks().is_empty() { k + m } else { k + m.min(1) };
        is_known.then_some(Cluster { hardware, disks, k, m, shards })
    }

    /// The cluster as it behaves if all requests wait for this disk.
    pub fn paced_by(&self, slow: &'a Speeds) -> Cluster<'a> {
        Cluster { disks: self.disks.iter().map(|(host, _)| (*host, slow)).collect(), shards: self.k + self.m, ..self.clone() }
    }

    pub fn ceiling(&self, job: &Workload) -> Option<Ceiling> {
        let throughput = [Some(self.disk_bound(job)), self.hardware.link.map(|link| self.link_bound(job, link))];
        let throughput = throughput.into_iter().flatten().filter(|_| job.measure != Measure::Latency);
        let bounds = Vec::from_iter(throughput.chain(self.wait_bound(job)));

        let least = bounds.iter().min_by(|a, b| a.allows.total_cmp(&b.allows))?;
        let (value, set_by) = (least.allows, least.resource);
        (value > 0.0 && bounds.iter().all(|bound| bound.allows.is_finite())).then_some(Ceiling {
            value,
            set_by,
            bounds,
            percent: None,
            cache: None,
        })
    }

    /// Reads and writes share the time of the disks.
    fn disk_bound(&self, job: &Workload) -> Bound {
        let sum = |figure: fn(&Speeds) -> f64| self.disks.iter().map(|(_, speeds)| figure(speeds)).sum::<f64>();
        let disks = if self.disks.len() == 1 { "1 disk".into() } else { format!("{} disks", self.disks.len()) };

        let mut read = job.streamed(sum(|speeds| speeds.read_mib_per_second), &format!("of reads on {disks}"));
        let random = sum(|speeds| speeds.read_iops);
        if job.is_random && random < read.per_second {
            read = Rate { per_second: random, why: job.times_block(format!("{} random reads a second on {disks}", number(random))) };
        }

        // An OSD appends, so random writes are a stream too.
        let write = self.with_parity(job.streamed(sum(|speeds| speeds.write_mib_per_second), &format!("of writes on {disks}")));
        let per_second = 1.0 / job.parts(&read, &write).map(|(part, _, rate)| part / rate.per_second).sum::<f64>();
        job.bound(Resource::Disks, per_second, job.explain(&read, &write, "taking turns"))
    }

    /// The two directions do not compete.
    fn link_bound(&self, job: &Workload, link: Link) -> Bound {
        let read = job.streamed(link.receive_mib_per_second, "from the nodes");
        let write = job.streamed(link.send_mib_per_second, "to the nodes");
        // Only a remote mount can leave the parity to the nodes.
        let write = if self.hardware.is_remote { write } else { self.with_parity(write) };

        let per_second = job.parts(&read, &write).map(|(part, _, rate)| rate.per_second / part).fold(f64::INFINITY, f64::min);
        job.bound(Resource::Link, per_second, job.explain(&read, &write, "at the same time"))
    }

    fn with_parity(&self, rate: Rate) -> Rate {
        if self.shards == self.k {
            return rate;
        }

        let (overhead, code) = (f64::from(self.shards) / f64::from(self.k), format!("{}+{}", self.k, self.m));
        let parity = if self.shards == self.k + self.m { "parity" } else { "write quorum" };
        Rate { per_second: rate.per_second / overhead, why: format!("{} ÷ {} for the {parity} of {code}", rate.why, number(overhead)) }
    }

    /// `None` if read-ahead or the write buffer hides every wait.
    fn wait_bound(&self, job: &Workload) -> Option<Bound> {
        let (read, write) = (self.read_waits(job), self.write_waits(job));
        let mean = |counts: fn(&Wait) -> bool| {
            let of = |waits: &[Wait]| waits.iter().filter(|wait| counts(wait)).map(|wait| wait.us).sum::<f64>();
            job.parts(&read, &write).map(|(part, _, waits)| part * of(waits)).sum::<f64>()
        };
        let us = Some(mean(|_| true)).filter(|us| *us > 0.0)?;

        let describe = |(part, kind, waits): (f64, &str, &Vec<Wait>)| {
            let waits = Vec::from_iter(waits.iter().filter(|wait| wait.us > 0.0).map(|wait| format!("{} {}", time(wait.us), wait.what)));
            let sum = if waits.is_empty() { "no wait".into() } else { waits.join(" + ") };
            if part == 1.0 { sum } else { format!("{} % {kind} with {sum}", number(100.0 * part)) }
        };
        let waits = Vec::from_iter(job.parts(&read, &write).map(describe)).join("; ");

        let resource = if 2.0 * mean(|wait| wait.is_network) >= us { Resource::RoundTrips } else { Resource::DiskLatency };
        if job.measure == Measure::Latency {
            return Some(Bound { resource, allows: tenth(us), arithmetic: format!("without the stream, {waits}") });
        }
        Some(job.bound(resource, f64::from(job.depth) * 1e6 / us, job.times_block(format!("{} in flight ÷ ({waits})", job.depth))))
    }

    fn read_waits(&self, job: &Workload) -> Vec<Wait> {
        if !job.is_random {
            return Vec::new();
        }

        // A node reaches its own disks faster, and a reader can avoid a distant host.
        let mean = self.round_trips().sum::<f64>() / self.disks.len() as f64;
        let read = lower_median(self.disks.iter().map(|(_, speeds)| speeds.read_us)).unwrap_or_default();
        vec![Wait::network(mean.min(self.round_trip()), "to a node and back"), Wait::disk(read, "to read")]
    }

    fn write_waits(&self, job: &Workload) -> Vec<Wait> {
        // Short writes can go to the fastest class.
        let fastest = |figure: fn(&Speeds) -> f64| self.disks.iter().map(|(_, speeds)| figure(speeds)).fold(f64::INFINITY, f64::min);
        let to_node = Wait::network(self.round_trip(), "to a node and back");

        match job.durability {
            Durability::DeviceWritten if job.is_random => vec![to_node, Wait::disk(fastest(|speeds| speeds.write_us), "to write")],
            Durability::None | Durability::DeviceWritten => Vec::new(),
            // etcd has no log on the nodes, and takes no data.
            Durability::Fdatasync if job.block_bytes <= INLINE_BYTES_MAX && self.has_log() => self.commit_waits(),
            Durability::Fdatasync => {
                let put = [to_node, Wait::disk(fastest(|speeds| speeds.durable_write_us), "to write durably")];
                put.into_iter().chain(self.commit_waits()).collect()
            }
        }
    }

    /// A wait that some voter has not measured counts as zero.
    fn commit_waits(&self) -> Vec<Wait> {
        let leader = self.hardware.hosts.iter().find(|host| host.is_leader).and_then(|host| host.round_trip_us);
        let to_leader = leader.unwrap_or_else(|| self.round_trips().fold(f64::INFINITY, f64::min));
        let least = |figure: fn(&Speeds) -> Option<f64>| {
            self.voters().map(|speeds| speeds.and_then(figure).unwrap_or(0.0)).min_by(f64::total_cmp).unwrap_or(0.0)
        };
        let to_voter = if self.has_log() && self.voters().count() > 1 { least(|speeds| speeds.node_round_trip_us) } else { 0.0 };

        vec![
            Wait::network(to_leader, "to the leader and back"),
            Wait::network(to_voter, "to another voter and back"),
            Wait::disk(least(|speeds| speeds.log_write_us), "for the metadata log"),
        ]
    }

    /// Whether the nodes keep the metadata log. A node without disks does not tell, so it may.
    fn has_log(&self) -> bool {
        self.voters().any(|speeds| speeds.is_none_or(|speeds| speeds.log_write_us.is_some()))
    }

    /// The figures of any disk of each voter. They include those of its node.
    fn voters(&self) -> impl Iterator<Item = Option<&'a Speeds>> {
        let hardware: &'a Hardware = self.hardware;
        hardware.hosts.iter().filter(|host| host.is_voter).map(|host| host.disks.iter().find_map(|disk| disk.speeds.as_ref()))
    }

    /// One for each disk.
    fn round_trips(&self) -> impl Iterator<Item = f64> {
        self.disks.iter().map(|(host, _)| host.round_trip_us.unwrap_or(0.0))
    }

    fn round_trip(&self) -> f64 {
        lower_median(self.round_trips()).unwrap_or_default()
    }
}

impl Wait {
    fn network(us: f64, what: &'static str) -> Wait {
        Wait { us, is_network: true, what }
    }

    fn disk(us: f64, what: &'static str) -> Wait {
        Wait { us, is_network: false, what }
    }
}

impl Workload {
    /// The reads and the writes with their part of the requests, unless that is zero.
    fn parts<'t, T>(&self, read: &'t T, write: &'t T) -> impl Iterator<Item = (f64, &'static str, &'t T)> + use<'t, T> {
        [(1.0 - self.written, "reads", read), (self.written, "writes", write)].into_iter().filter(|(part, ..)| *part > 0.0)
    }

    fn block_mib(&self) -> f64 {
        self.block_bytes as f64 / MIB as f64
    }

    fn block(&self) -> String {
        if self.block_bytes >= MIB {
            format!("{} MiB", number(self.block_mib()))
        } else {
            format!("{} KiB", number(1024.0 * self.block_mib()))
        }
    }

    fn streamed(&self, mib_per_second: f64, of_what: &str) -> Rate {
        let per_request = if self.measure == Measure::Requests { format!(" ÷ {}", self.block()) } else { String::new() };
        Rate { per_second: mib_per_second / self.block_mib(), why: format!("{} MiB/s {of_what}{per_request}", number(mib_per_second)) }
    }

    /// Turns the arithmetic of requests per second into that of the job's unit.
    fn times_block(&self, requests: String) -> String {
        if self.measure == Measure::Mebibytes { format!("{requests} × {}", self.block()) } else { requests }
    }

    fn explain(&self, read: &Rate, write: &Rate, together: &str) -> String {
        match Vec::from_iter(self.parts(read, write))[..] {
            [(_, _, only)] => only.why.clone(),
            _ => {
                let parts =
                    self.parts(read, write).map(|(part, kind, rate)| format!("{} % {kind} at ({})", number(100.0 * part), rate.why));
                format!("{}, {together}", Vec::from_iter(parts).join(" and "))
            }
        }
    }

    fn bound(&self, resource: Resource, requests_per_second: f64, arithmetic: String) -> Bound {
        let each = if self.measure == Measure::Mebibytes { self.block_mib() } else { 1.0 };
        Bound { resource, allows: (100.0 * requests_per_second * each).round() / 100.0, arithmetic }
    }
}

#[cfg(test)]
mod tests;
