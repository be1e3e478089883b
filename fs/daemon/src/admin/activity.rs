//! What one process is doing, for `holdfast top` and the status page. All counts are totals, from which a reader derives rates.

use crate::frontends::Backend;
use crate::frontends::mount::Mount;
use crate::node::LocalNode;
use crate::node::rates::{History, STEP, Sample};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::latency::{BOUNDS_US, Counts, Table};
use holdfast_objstore_base::real::RealClock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// A process with more busy handles reports those that have moved the most.
const FILES_MAX: usize = 4096;
/// Ends the name of a class of an OSD's transfers. They are parts of its calls.
const TRANSFER: &str = "_transfer";

/// The places where operations are timed, from the frontends down to the devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Layer {
    Fuse,
    S3,
    /// Calls to the metadata leader over the network.
    MetaClient,
    Meta,
    MetaWait,
    /// Calls to OSDs over the network.
    OsdClient,
    Osd,
}

impl Layer {
    pub fn name(self) -> &'static str {
        match self {
            Layer::Fuse => "FUSE",
            Layer::S3 => "S3",
            Layer::MetaClient => "leader call",
            Layer::Meta => "metadata",
            Layer::MetaWait => "metadata wait",
            Layer::OsdClient => "OSD call",
            Layer::Osd => "OSD",
        }
    }
}

pub(crate) struct Probe {
    pub layer: Layer,
    /// The layer's name, or that of one OSD.
    pub name: String,
    pub table: Table,
}

/// The parts that a process runs.
#[derive(Clone, Copy)]
pub(crate) struct Parts<'a> {
    pub backend: &'a Backend,
    /// `None` in `holdfast mount`.
    pub node: Option<(&'a LocalNode, &'a holdfast_objstore_s3::Metrics)>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Bytes {
    pub read: u64,
    pub written: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OpenFile {
    pub mount: PathBuf,
    pub handle: u64,
    pub inode: u64,
    pub bytes: Bytes,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Activity {
    /// Boot time.
    pub at_ms: u64,
    pub bounds_us: Vec<u64>,
    pub operations: BTreeMap<Layer, BTreeMap<String, Counts>>,
    pub bytes: BTreeMap<Layer, Bytes>,
    pub cache_hit_bytes: u64,
    /// All data that this process has read, from its cache or not.
    pub cache_read_bytes: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_cache: Option<crate::storage::cache::Status>,
    pub files: Vec<OpenFile>,
}

impl Parts<'_> {
    /// In the order of [`Layer`].
    pub fn probes(self) -> Vec<Probe> {
        let probe = |layer: Layer, table: &Table| Probe { layer, name: layer.name().into(), table: table.clone() };
        let mut probes = vec![probe(Layer::Fuse, self.backend.fuse.table())];
        if let Some(client) = &self.backend.cluster {
            probes.push(probe(Layer::MetaClient, client.remote_meta().latencies.table()));
            probes.push(probe(Layer::OsdClient, client.remote_osds().latencies.table()));
        }
        if let Some((node, s3)) = self.node {
            probes.push(probe(Layer::S3, s3.latencies.table()));
            if let Some(service) = node.mode.metadata() {
                probes.push(probe(Layer::Meta, service.metrics().latencies.table()));
                probes.push(probe(Layer::MetaWait, service.metrics().waits.table()));
            }
            for state in node.storage.osds.list() {
                let of_osd = state.osd.as_ref().map(|osd| probe(Layer::Osd, osd.metrics().latencies.table()));
                probes.extend(of_osd.map(|probe| Probe { name: state.id.to_string(), ..probe }));
            }
        }
        probes.sort_by_key(|probe| probe.layer);
        probes
    }

    /// Leaves `files` empty.
    pub fn activity(self, vfs: &holdfast_fs_vfs::Metrics) -> Activity {
        let mut activity = Activity { at_ms: RealClock.boot_ns() / 1_000_000, bounds_us: BOUNDS_US.into(), ..Activity::default() };
        for probe in self.probes() {
            for (op, taken) in probe.table.snapshots() {
                activity.operations.entry(probe.layer).or_default().entry(op.into()).or_default().merge(&taken);
            }
        }
        activity.bytes.insert(Layer::Fuse, Bytes { read: vfs.vfs_read.get(), written: vfs.vfs_written.get() });
        if let Some((node, s3)) = self.node {
            activity.bytes.insert(Layer::S3, Bytes { read: s3.bytes_out.get(), written: s3.bytes_in.get() });
            for osd in node.storage.osds.list().iter().filter_map(|state| state.osd.as_ref()) {
                let bytes = activity.bytes.entry(Layer::Osd).or_default();
                bytes.read += osd.metrics().get_bytes.get();
                bytes.written += osd.metrics().put_bytes.get();
                for (class, taken) in osd.metrics().transfers.table().snapshots() {
                    activity.operations.entry(Layer::Osd).or_default().entry(format!("{class}{TRANSFER}")).or_default().merge(&taken);
                }
            }
        }
        let objects = self.backend.objects.metrics();
        (activity.cache_hit_bytes, activity.cache_read_bytes) = (objects.cache_hit_bytes(), objects.read_bytes());
        activity.disk_cache = self.backend.objects.disk_cache().map(|cache| cache.status());
        activity
    }
}

impl Activity {
    /// The rates and latencies between `before` and this.
    fn sample_since(&self, before: &Activity) -> Sample {
        let elapsed_ms = self.at_ms.saturating_sub(before.at_ms).max(1);
        let rate = |layers: &[Layer], count: fn(&Bytes) -> u64| {
            let total = |activity: &Activity| layers.iter().filter_map(|layer| activity.bytes.get(layer)).map(count).sum::<u64>();
            total(self).saturating_sub(total(before)).saturating_mul(1000) / elapsed_ms
        };

        let percentile = |layer: Layer| {
            let all = |activity: &Activity| {
                // A wait for a lock says nothing about the cluster.
                let operations = activity
                    .operations
                    .get(&layer)
                    .into_iter()
                    .flatten()
                    .filter(|(name, _)| *name != "setlkw" && !name.ends_with(TRANSFER));
                let mut sum = Counts::default();
                operations.for_each(|(_, taken)| sum.merge(taken));
                sum
            };
            let recent = all(self).since(&all(before));
            recent.percentile_us(99).or(BOUNDS_US.last().copied()).filter(|_| recent.count() > 0)
        };

        let (clients, osds) = ([Layer::Fuse, Layer::S3], [Layer::Osd]);
        Sample {
            throughput: [rate(&clients, |b| b.read), rate(&clients, |b| b.written), rate(&osds, |b| b.read), rate(&osds, |b| b.written)],
            latency: [
                percentile(Layer::Fuse),
                percentile(Layer::S3),
                percentile(Layer::Meta).or_else(|| percentile(Layer::MetaClient)),
                percentile(Layer::Osd).or_else(|| percentile(Layer::OsdClient)),
            ],
        }
    }
}

/// Fills the history of a process until it is dropped. The leader adds the remote mounts.
pub(crate) async fn record_rates(parts: Parts<'_>, vfs: &holdfast_fs_vfs::Metrics, history: &History) -> anyhow::Result<()> {
    let (mut before, mut steps) = (parts.activity(vfs), tokio::time::interval_at(tokio::time::Instant::now() + STEP, STEP));
    steps.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        steps.tick().await;
        let now = parts.activity(vfs);
        let mut sample = now.sample_since(&before);
        if let Some(leading) = parts.node.and_then(|(node, _)| node.mode.leading().ok()) {
            let (remote, [read, written, ..]) = (leading.service.remote_mount_rate(), &mut sample.throughput);
            (*read, *written) = (read.saturating_add(remote.read), written.saturating_add(remote.written));
        }
        history.record(sample, std::time::Duration::from_millis(now.at_ms.saturating_sub(before.at_ms)));
        before = now;
    }
}

pub(crate) fn open_files(mounts: &[Mount]) -> Vec<OpenFile> {
    let mut files = Vec::new();
    for mount in mounts {
        files.extend(mount.vfs.traffic_by_handle().into_iter().map(|(handle, (inode, traffic))| {
            let bytes = Bytes { read: traffic.read, written: traffic.written };
            OpenFile { mount: mount.canonical_point.to_string_lossy().into_owned().into(), handle, inode: inode.0, bytes }
        }));
    }
    files.sort_by_key(|file| std::cmp::Reverse(file.bytes.read + file.bytes.written));
    files.truncate(FILES_MAX);
    files
}
