//! The status as typed values. They serialise to the JSON of `holdfast status --json`.

use super::fullness::Fullness;
use crate::api;
use crate::node::Repacking;
use holdfast_fs_node::{HostRebuild, NodeStatus, OsdStatus, Remedy, Tolerances, Verdict, WorkerStatus, ZoneTolerance};
use holdfast_objstore_proto::cluster::{NodeId, Term};
use holdfast_objstore_proto::disks::{Drive, ErrorCounts};
use holdfast_objstore_repair::{Progress, ScrubStatus};
use holdfast_objstore_rpc::{Protocol, Version};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::PathBuf;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    #[serde(flatten)]
    pub verdict: Verdict,
    /// The asked node, and the leader. A single process has neither.
    pub node: Option<NodeId>,
    pub leader: Option<NodeId>,
    /// Absent in a single process, and null without a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<Option<Term>>,
    pub nodes: Vec<Node>,
    pub osds: Vec<Osd>,
    pub tolerance: Option<Tolerances>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone_tolerance: Option<ZoneTolerance>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_rebuild: Option<HostRebuild>,
    pub space: Space,
    pub repair: Progress,
    pub scrub: ScrubStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repack: Option<Repacking>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<crate::node::versions::TreeVersions>,
    pub workers: Vec<WorkerStatus>,
    pub sessions: Vec<Session>,
    pub metadata: Metadata,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<Value>,
    /// Only a leader or a single process knows this field and the next three.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quotas: Option<Vec<api::Quota>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<SnapshotTotals>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupTotals>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<api::BucketJob>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<api::Replica>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<api::Webhook>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event_log_bytes: Option<u64>,
    /// Empty unless the operator has declared the disks encrypted, or the leader has a disk key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub encryption: Vec<DiskEncryption>,
    /// The other fields, including those of a newer leader.
    #[serde(flatten)]
    pub more: Value,
}

impl Status {
    pub fn lacks_leader(&self) -> bool {
        self.node.is_some() && self.leader.is_none()
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Node {
    #[serde(flatten)]
    pub entry: NodeStatus,
    pub zone: Option<String>,
    pub clock_offset_ms: Option<i64>,
    #[serde(flatten)]
    pub release: Release,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Session {
    pub id: String,
    pub client: String,
    pub epoch: u64,
    pub caching: bool,
    pub grants: usize,
    pub open: usize,
    pub lingering: bool,
    pub address: Option<String>,
    #[serde(flatten)]
    pub release: Release,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DiskEncryption {
    pub host: Option<String>,
    /// A directory, a block device or the address of an external backend.
    pub path: String,
    /// `verified` if the kernel confirms the mechanism, and otherwise `declared`.
    pub state: String,
    pub mechanism: Option<String>,
    /// The kernel serves direct I/O there from the page cache.
    #[serde(default)]
    pub buffered: bool,
    /// It is the directory of `--meta-backup-dir`.
    #[serde(default)]
    pub backups: bool,
}

/// What a node or a client runs, as far as that is known.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Release {
    pub release: Option<String>,
    pub version: Option<String>,
    pub commit: Option<String>,
    pub protocol: Option<Protocol>,
}

impl Release {
    pub(crate) fn of(peer: &holdfast_objstore_rpc::Release) -> Release {
        let Version { number, commit } = peer.version();
        let (version, commit) = (Some(number.into()), commit.map(String::from));
        Release { release: Some(peer.short_name().into()), version, commit, protocol: Some(peer.newest_protocol) }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    pub applied: u64,
    /// Stripes that wait for a shard.
    pub missing: usize,
    pub packs: Packs,
    /// This field and the next describe the asked process.
    pub path: PathBuf,
    pub log: Vec<LogCopy>,
    /// The fields that no command reads.
    #[serde(flatten)]
    pub more: Value,
}

/// Small writes that wait in the log and in memory, packs, and what is still to be packed or repacked.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Packs {
    pub staged_bytes: u64,
    pub dead_bytes: u64,
    pub small_stripes: u64,
    #[serde(flatten)]
    pub more: Value,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LogCopy {
    pub path: PathBuf,
    pub role: String,
    pub lag_records: u64,
    pub lag_bytes: u64,
    pub why: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotTotals {
    pub count: u64,
    pub held_bytes: u64,
    pub overdue_schedules: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct BackupTotals {
    pub count: u64,
    pub held_bytes: u64,
    pub newest_ns: Option<i64>,
    pub newest_expires_ns: Option<i64>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Osd {
    pub id: String,
    pub node: Option<NodeId>,
    pub host: Option<String>,
    pub path: String,
    pub state: String,
    pub why: Option<String>,
    pub remedy: Option<Remedy>,
    #[serde(flatten)]
    pub space: RawSpace,
    pub free: u64,
    pub debt: u64,
    pub domain: Option<u64>,
    pub device_class: Option<String>,
    pub corrupt_met: u64,
    pub missing_met: u64,
    pub drives: Vec<Drive>,
    /// Null without a leader.
    pub errors: Option<ErrorCounts>,
    /// When the rebuild of an offline OSD starts.
    pub offline_until_ns: Option<u64>,
}

impl Osd {
    /// The state for people. In the JSON of a networked cluster, a new OSD stays `damaged`.
    pub fn shown_state(&self) -> &str {
        if self.remedy == Some(Remedy::AwaitRebuild) { "rebuilding" } else { &self.state }
    }
}

impl From<OsdStatus> for Osd {
    fn from(osd: OsdStatus) -> Self {
        let OsdStatus {
            id,
            node,
            host,
            path,
            state,
            why,
            used,
            live,
            free,
            total,
            debt,
            allocated,
            domain,
            corrupt_met,
            missing_met,
            remedy,
        } = osd;
        let (node, host, domain) = (Some(node), Some(host), Some(domain));
        let space = RawSpace { total, used, live, allocated: Some(allocated), saved: 0 };
        Self { id, node, host, path, state, why, remedy, space, free, debt, domain, corrupt_met, missing_met, ..Self::default() }
    }
}

/// Bytes with their parity, on one OSD or on all.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RawSpace {
    pub total: u64,
    /// In whole segments.
    pub used: u64,
    pub live: u64,
    /// What the filesystem counts.
    pub allocated: Option<u64>,
    /// What the live shards would take beyond `live` without compression.
    pub saved: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Space {
    #[serde(flatten)]
    pub raw: RawSpace,
    pub usable_total: u64,
    pub usable_used: u64,
    pub usable_free: u64,
    pub state: Fullness,
    pub unreachable_osds: usize,
    pub capacity: Option<u64>,
}

impl Space {
    pub(crate) fn usable(objects: &holdfast_objstore_client::Cluster, code: holdfast_objstore_proto::Code) -> Space {
        let (space, unreachable_osds) = (holdfast_objstore_client::Objects::space(objects, code), objects.unreachable_osds());
        Space { usable_total: space.total, usable_used: space.used, usable_free: space.free, unreachable_osds, ..Space::default() }
    }
}
