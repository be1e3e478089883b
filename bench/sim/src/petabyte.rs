//! A model of 1 PiB on hard disks: the shipped OSD, shard protocol, repair and metadata service, on modelled devices in virtual time.
//!
//! Startup opens one host at its full size. Scrubs and rebuilds run on all hosts with a sample of the stripes, and their times are scaled
//! to the full number. Processors and metadata commits take no virtual time.

mod aged;
mod cluster;
mod disk;
mod links;
mod placement;

use anyhow::{bail, ensure};
use cluster::Cluster;
use disk::Counts;
use futures::future::try_join_all;
use holdfast_objstore_proto::stripe::FULL_SHARD_BYTES;
use holdfast_objstore_proto::{Code, OsdId, StripeId};
use holdfast_objstore_repair::Depth;
use placement::Placement;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SLOW_FACTOR: u32 = 10;

/// Results by name.
pub type Figures = BTreeMap<&'static str, f64>;

#[derive(Debug, Clone, Copy)]
pub struct Model {
    pub hosts: usize,
    pub disks_per_host: usize,
    pub code: Code,
    /// Full stripes in the cluster.
    pub stripes: u64,
}

impl Model {
    pub const PETABYTE: Model = Model { hosts: 8, disks_per_host: 12, code: Code::new(16, 4), stripes: 1 << 24 };
    /// The cluster that bench/harness/jobs/small_cluster.py runs with real processes.
    pub const SMALL_CLUSTER: Model = Model { disks_per_host: 1, code: Code::new(4, 2), ..Model::PETABYTE };

    /// Opens the first `disks` disks together. The memory figures are those of the whole process, so run this first.
    pub fn startup(self, disks: u16) -> anyhow::Result<Figures> {
        in_virtual_time(async {
            let placement = Arc::new(Placement::new(self, StripeId { incarnation: 1, group: 0, counter: 1 }));
            let disks = (0..disks).map(|osd| aged::disk(&placement, OsdId(osd), aged::Tail::Long)).collect::<anyhow::Result<Vec<_>>>()?;
            let (begun, computing, resident) = (Instant::now(), std::time::Instant::now(), memory_bytes("VmRSS")?);
            let osds = try_join_all(disks.iter().map(aged::open)).await?;
            let counts = Counts::of(&disks);
            Ok(Figures::from([
                ("shards", osds.iter().map(|osd| osd.shards() as f64).sum()),
                ("device_seconds", begun.elapsed().as_secs_f64()),
                ("compute_seconds", computing.elapsed().as_secs_f64()),
                ("resident_bytes", memory_bytes("VmRSS")? - resident),
                ("peak_bytes", memory_bytes("VmHWM")? - resident),
                ("seeks_per_disk", counts.seeks as f64 / disks.len() as f64),
                ("read_bytes_per_disk", counts.read_bytes as f64 / disks.len() as f64),
            ]))
        })
    }

    /// A light and a deep scrub of `sample` stripes.
    pub fn scrub(self, sample: u64) -> anyhow::Result<Figures> {
        in_virtual_time(async {
            let cluster = Cluster::start(Model { stripes: sample, ..self }).await?;
            let state = || cluster.repair.scrub_status().state;
            cluster.repair.scrub(Depth::Light);
            until(|| state().light.is_some()).await?;
            let light = Counts::of(&cluster.disks);
            cluster.repair.scrub(Depth::Deep);
            let seconds = until(|| state().deep.is_some()).await?;
            let (deep, shards) = (Counts::of(&cluster.disks), sample * self.code.n() as u64);
            let bytes = shards * u64::from(FULL_SHARD_BYTES);
            ensure!(state().deep.is_some_and(|ended| (ended.bytes, ended.faults) == (bytes, 0)), "the scrub ended as {:?}", state().deep);
            Ok(Figures::from([
                ("light_reads", light.reads as f64),
                ("reads_per_shard", deep.reads as f64 / shards as f64),
                ("seeks_per_gib", deep.seeks as f64 * f64::from(1 << 30) / bytes as f64),
                ("percent_of_disk_rate", 100.0 * bytes as f64 / seconds / disk::BYTES_PER_SECOND / cluster.disks.len() as f64),
                ("hours", seconds * self.stripes as f64 / sample as f64 / 3600.0),
            ]))
        })
    }

    /// Twelve readers of random shards, alone and then beside a deep scrub. All stripes are stored, so the model must be small.
    pub fn readers_beside_scrub(self) -> anyhow::Result<Figures> {
        in_virtual_time(async {
            let (cluster, time) = (Cluster::start(self).await?, Duration::from_secs(8));
            let alone = cluster.reads_per_second(12, time / 4).await?;
            cluster.repair.scrub(Depth::Deep);
            let beside = cluster.reads_per_second(12, time).await?;
            let Some(running) = cluster.repair.scrub_status().state.running else { bail!("the scrub has ended before the readers") };
            let limit = time.as_secs_f64() * disk::BYTES_PER_SECOND * cluster.disks.len() as f64;
            Ok(Figures::from([("kept_percent", 100.0 * beside / alone), ("percent_of_disk_rate", 100.0 * running.bytes as f64 / limit)]))
        })
    }

    /// Rebuilds the last disk of a cluster with `sample` stripes. The disk `slow` takes ten times as long for every request.
    pub fn rebuild(self, sample: u64, slow: Option<OsdId>) -> anyhow::Result<Figures> {
        in_virtual_time(async {
            let cluster = Cluster::start(Model { stripes: sample, ..self }).await?;
            let failed = OsdId(cluster.disks.len() as u16 - 1);
            let lost = cluster.placement.shards_on(failed);
            ensure!(lost > 0, "the sample has no shard on {failed}");
            slow.inspect(|osd| cluster.disks[usize::from(osd.0)].slow_down(SLOW_FACTOR));
            cluster.measure_disks().await?;
            cluster.fail(failed).await;
            let seconds = until(|| cluster.repair.metrics().stripes.get() >= lost && !cluster.names(failed)).await?;
            let (counts, received) = (Counts::of(&cluster.disks), cluster.links.received_bytes());
            let per_disk = self.stripes as f64 * self.code.n() as f64 / cluster.disks.len() as f64;
            Ok(Figures::from([
                ("shards", lost as f64),
                ("reads_per_shard", counts.reads as f64 / lost as f64),
                ("writes_per_shard", counts.writes as f64 / lost as f64),
                ("flushes_per_shard", counts.flushes as f64 / lost as f64),
                ("busiest_host_percent", 100.0 * received.iter().copied().fold(0.0, f64::max) / received.iter().sum::<f64>()),
                ("hours", seconds * per_disk / lost as f64 / 3600.0),
            ]))
        })
    }
}

fn in_virtual_time(work: impl Future<Output = anyhow::Result<Figures>>) -> anyhow::Result<Figures> {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?.block_on(Box::pin(work))
}

/// Returns the seconds that it has waited.
async fn until(is: impl Fn() -> bool) -> anyhow::Result<f64> {
    let begun = Instant::now();
    while !is() {
        ensure!(begun.elapsed() < Duration::from_secs(3600), "the model has not finished in an hour of virtual time");
        sleep(Duration::from_millis(10)).await;
    }
    Ok(begun.elapsed().as_secs_f64())
}

fn memory_bytes(field: &str) -> anyhow::Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let kib = status.lines().find(|line| line.starts_with(field)).and_then(|line| line.split_whitespace().nth(1));
    Ok(kib.unwrap_or_default().parse::<f64>()? * 1024.0)
}
