//! What a node needs from the machine that it runs on. The daemon and the simulator implement it.

use crate::{Background, LevelStep};
use bytes::Bytes;
use holdfast_meta_manager::{OsdReport, Sealed};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::{BoxFuture, disk};
use holdfast_objstore_host::state::OsdState;
use holdfast_objstore_proto::cluster::{ClusterMap, Secret};
use holdfast_objstore_proto::disks::{DiskReport, Observation};
use holdfast_objstore_proto::shard::{OsdSpace, ShardService};
use holdfast_objstore_repair::ScrubStore;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub trait Machine: Send + Sync + 'static {
    /// Every local OSD, including those out of service. Called for each heartbeat, so it must not block.
    fn osds(&self) -> Vec<LocalOsd>;
    /// The drives and the errors of those OSDs. It must not block.
    fn disk_reports(&self) -> Vec<DiskReport>;
    /// Stores the map durably for the next startup. Calls never overlap.
    fn store_map(&self, map: Arc<ClusterMap>) -> BoxFuture<'_, Result<(), String>>;
    /// Takes a step of an upgrade, durably. Called on the control runtime.
    fn store_level(&self, step: LevelStep, level: FormatLevel) -> BoxFuture<'_, Result<(), String>>;
    /// Runs a request that a node sent with [`Node::forward`](crate::Node::forward). Called on the control runtime.
    fn admin(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>>;
    /// Describes the cores and the disks for benchmarks. Any client may ask for it, and it must not block.
    fn hardware(&self) -> Result<Bytes, String> {
        Err("the node does not describe its hardware".into())
    }
    /// The number of disk failures that this node's metadata survives while it is the only voter.
    fn metadata_disk_tolerance(&self) -> u32;

    /// Reads from the disk with the metadata replica. Cancel-safe.
    fn probe_metadata(&self) -> BoxFuture<'_, disk::Result<()>>;
    /// What the operator does about a replica that has failed. It is appended to the cause.
    fn replica_remedy(&self) -> String {
        String::new()
    }

    /// The data directory with the metadata replica.
    fn replica_dir(&self) -> Option<String> {
        None
    }

    /// The sealed S3 keys that this node last saw.
    fn s3_keys(&self) -> Option<Secret> {
        None
    }
    /// Tries this node's sealing keys on the stored CA.
    fn examine_authority(&self, stored: &Secret) -> Sealed;
    fn scrubs(&self) -> Arc<dyn ScrubStore>;
    /// Set while recovered metadata awaits the operator's confirmation.
    fn unconfirmed(&self) -> Arc<AtomicBool>;
    /// Called on the data runtime at the start of each term that this node leads.
    fn on_lead(&self, _background: &Background) {}
}

#[derive(Clone)]
pub struct LocalOsd {
    pub service: Arc<dyn ShardService>,
    pub path: String,
    pub allocated_bytes: u64,
    pub observation: Observation,
    /// The sentence of its fault.
    pub why: Option<String>,
}

impl LocalOsd {
    /// `damage` is what the OSD lacks while it serves.
    pub fn of(osd: &OsdState, damage: Option<String>) -> LocalOsd {
        let (observation, why) = osd.observe(damage);
        LocalOsd { service: osd.service(), path: osd.path.display().to_string(), allocated_bytes: osd.allocated_bytes(), observation, why }
    }

    pub(crate) fn report(self) -> OsdReport {
        let LocalOsd { service, path, allocated_bytes, observation, why } = self;
        let (space, failure, damage) =
            if observation.is_in_service() { (service.space(), None, why) } else { (OsdSpace::default(), why, None) };
        let lost = matches!(observation, Observation::Failed | Observation::Hung);
        OsdReport { id: service.osd(), device: service.device(), path, space, allocated_bytes, failure, lost, damage, observation }
    }
}
