//! What a node tells `holdfast bench ceiling` about its hardware. Any mount may ask, so it names no path and no serial number.
//!
//! The fields have the names of `results.json`.

pub(crate) mod measure;

use super::LocalNode;
use crate::storage::osds::OsdState;
use holdfast_objstore_base::units::MIB;
use holdfast_objstore_base::{date, real};
use holdfast_objstore_osd::{Osd, speed};
use holdfast_objstore_proto::DeviceId;
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::topology::DeviceClass;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeHardware {
    cores: usize,
    /// Of the process, since its startup.
    cpu_us: u64,
    disks: Vec<Disk>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Disk {
    osds: Vec<String>,
    class: String,
    model: Option<String>,
    speeds: Option<Speeds>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Speeds {
    date: String,
    read_mib_per_second: f64,
    write_mib_per_second: f64,
    read_iops: u64,
    read_us: f64,
    write_us: f64,
    durable_write_us: f64,
    log_write_us: Option<f64>,
    node_round_trip_us: Option<f64>,
}

impl From<speed::Speeds> for Speeds {
    fn from(speeds: speed::Speeds) -> Speeds {
        let in_mib = |bytes: u64| (100.0 * bytes as f64 / MIB as f64).round() / 100.0;
        Speeds {
            date: date::iso(speeds.measured_ns),
            read_mib_per_second: in_mib(speeds.read_bytes_per_second),
            write_mib_per_second: in_mib(speeds.write_bytes_per_second),
            read_iops: speeds.reads_per_second,
            read_us: microseconds(speeds.read),
            write_us: microseconds(speeds.write),
            durable_write_us: microseconds(speeds.durable_write),
            log_write_us: speeds.node.log_write.map(microseconds),
            node_round_trip_us: speeds.node.round_trip.map(microseconds),
        }
    }
}

/// Rounded up to a tenth, so that no time is zero.
pub(crate) fn microseconds(time: Duration) -> f64 {
    time.as_nanos().div_ceil(100) as f64 / 10.0
}

/// The CPU time of this process.
pub(crate) fn cpu_us() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid during the call.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &mut time) };
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}

/// The OSDs in service, grouped by their disks. No group is empty.
fn osds_by_disk(node: &LocalNode) -> Vec<Vec<(Arc<OsdState>, Osd)>> {
    let mut disks = BTreeMap::<DeviceId, Vec<_>>::new();
    for state in node.storage.osds.list().into_iter().filter(|state| state.failure().is_none() && !state.leaving()) {
        if let Some(osd) = state.osd.clone() {
            disks.entry(osd.device()).or_default().push((state, osd));
        }
    }

    let mut disks = Vec::from_iter(disks.into_values());
    disks.sort_by_key(|osds| osds[0].0.id);
    disks
}

impl NodeHardware {
    /// Touches no disk.
    pub(crate) fn of(node: &LocalNode) -> NodeHardware {
        let describe = |osds: Vec<(Arc<OsdState>, Osd)>| {
            let (state, osd) = &osds[0];
            let detected = if osd.is_hard_disk() { DeviceClass::Hdd } else { DeviceClass::Ssd };
            Disk {
                osds: osds.iter().map(|(state, _)| state.id.to_string()).collect(),
                class: node.storage.osds.chosen_class(state.id).unwrap_or(detected).to_string(),
                model: state.opening().and_then(|opening| opening.drives.into_iter().find_map(|drive| drive.model)),
                speeds: osds.iter().filter_map(|(_, osd)| osd.speeds()).max_by_key(|speeds| speeds.measured_ns).map(Speeds::from),
            }
        };
        NodeHardware { cores: real::runtime::cores(), cpu_us: cpu_us(), disks: osds_by_disk(node).into_iter().map(describe).collect() }
    }
}
