//! The hosts, disks and links of a running cluster, as its nodes and its mount have measured them. They are part of `results.json`.

use crate::results::Link;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A disk is slow below this part of the median of its class.
const SLOW_PART: f64 = 0.6;

/// Reaches the processes of a running cluster.
pub trait Surveyor: Send + Sync {
    /// Has the nodes measure their disks, in steps of this length. It calls `announce` before it loads them.
    fn measure_disks(&self, step: Duration, announce: &dyn Fn()) -> anyhow::Result<()>;
    /// Asks the mount.
    fn survey(&self, measures_round_trips: bool) -> anyhow::Result<Survey>;
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Survey {
    #[serde(flatten)]
    pub hardware: Hardware,
    pub code: String,
    /// `None` if the mount is part of a node.
    pub mount_cpu_us: Option<u64>,
    pub cache_hit_bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hardware {
    pub hosts: Vec<Host>,
    /// The device class to which the mount's bucket is limited.
    pub class: Option<String>,
    pub has_store: bool,
    /// The mount is not part of a node.
    pub is_remote: bool,
    pub link: Option<Link>,
    /// Sentences about the figures that are missing or old.
    pub lacks: Vec<String>,
}

/// One node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Host {
    pub name: String,
    pub cores: u32,
    pub is_leader: bool,
    pub is_voter: bool,
    /// From the mount.
    pub round_trip_us: Option<f64>,
    /// Why the node has not described itself.
    pub error: Option<String>,
    pub disks: Vec<Disk>,
    #[serde(skip_serializing)]
    pub cpu_us: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    pub osds: Vec<String>,
    pub class: String,
    pub model: Option<String>,
    /// `None` if it was never measured.
    pub speeds: Option<Speeds>,
}

/// docs/dev/BENCHMARKS.md defines the fields.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Speeds {
    pub date: String,
    pub read_mib_per_second: f64,
    pub write_mib_per_second: f64,
    pub read_iops: f64,
    pub read_us: f64,
    pub write_us: f64,
    pub durable_write_us: f64,
    pub log_write_us: Option<f64>,
    pub node_round_trip_us: Option<f64>,
}

/// A disk that is slower than the others of its class.
#[derive(Debug, Clone, PartialEq)]
pub struct SlowDisk<'a> {
    pub name: String,
    pub speeds: &'a Speeds,
    /// The load in which it falls behind most, and its part of the class's median there.
    pub load: &'static str,
    pub part: f64,
}

/// What the processes have used during one turn.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Consumption {
    pub mount_cpu_us: Option<u64>,
    pub nodes_cpu_us: u64,
    /// The host whose node kept the largest part of its cores busy, and that part.
    pub busiest_host: Option<(String, f64)>,
    pub cache_hit_bytes: u64,
}

impl Disk {
    pub fn name(&self) -> String {
        self.osds.join(", ")
    }
}

impl Hardware {
    /// The disks that hold the mount's bucket.
    pub fn disks(&self) -> impl Iterator<Item = (&Host, &Disk)> {
        let all = self.hosts.iter().flat_map(|host| host.disks.iter().map(move |disk| (host, disk)));
        all.filter(|(_, disk)| self.class.as_ref().is_none_or(|class| *class == disk.class))
    }

    /// The slowest comes first.
    pub fn slow_disks(&self) -> Vec<SlowDisk<'_>> {
        let loads: [(&'static str, fn(&Speeds) -> f64); 3] = [
            ("streaming reads", |speeds| speeds.read_mib_per_second),
            ("streaming writes", |speeds| speeds.write_mib_per_second),
            ("random reads", |speeds| speeds.read_iops),
        ];

        // Of two middle values it takes the higher, so that one of two disks can be slow.
        let usual = |class: &str, rate: fn(&Speeds) -> f64| {
            let peers = self.disks().filter(|(_, disk)| disk.class == class).filter_map(|(_, disk)| disk.speeds.as_ref());
            -lower_median(peers.map(|speeds| -rate(speeds))).unwrap_or_default()
        };

        let (mut slow, mut medians) = (Vec::new(), BTreeMap::new());
        for (host, disk) in self.disks() {
            let Some(speeds) = &disk.speeds else { continue };
            let medians = *medians.entry(&disk.class).or_insert_with(|| loads.map(|(_, rate)| usual(&disk.class, rate)));
            let parts = loads.into_iter().zip(medians).map(|((load, rate), median)| (load, rate(speeds) / median));
            if let Some((load, part)) = parts.filter(|(_, part)| *part < SLOW_PART).min_by(|a, b| a.1.total_cmp(&b.1)) {
                slow.push(SlowDisk { name: format!("{} on {}", disk.name(), host.name), speeds, load, part });
            }
        }
        slow.sort_by(|a, b| a.part.total_cmp(&b.part));
        slow
    }
}

impl Survey {
    /// `None` if a node did not answer, or a process has restarted.
    pub fn since(&self, before: &Survey, elapsed: Duration) -> Option<Consumption> {
        let (hosts, earlier) = (&self.hardware.hosts, &before.hardware.hosts);
        let used =
            |(now, then): (&Host, &Host)| now.cpu_us.checked_sub(then.cpu_us).filter(|_| now.error.is_none() && then.error.is_none());
        let used = hosts.iter().zip(earlier).map(used).collect::<Option<Vec<u64>>>().filter(|_| hosts.len() == earlier.len())?;

        let busy = |(host, us): (&Host, &u64)| (host.name.clone(), *us as f64 / 1e6 / elapsed.as_secs_f64() / f64::from(host.cores.max(1)));
        Some(Consumption {
            mount_cpu_us: self.mount_cpu_us.zip(before.mount_cpu_us).and_then(|(now, then)| now.checked_sub(then)),
            nodes_cpu_us: used.iter().sum(),
            busiest_host: hosts.iter().zip(&used).map(busy).max_by(|a, b| a.1.total_cmp(&b.1)),
            cache_hit_bytes: self.cache_hit_bytes.checked_sub(before.cache_hit_bytes)?,
        })
    }
}

/// Of two middle values, the lower one.
pub fn lower_median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values.get(values.len().checked_sub(1)? / 2).copied()
}

#[cfg(test)]
pub mod tests;
