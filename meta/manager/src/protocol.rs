//! What nodes ask of the manager. These types cross the network in postcard encoding, so variants are only appended.

use crate::ClusterStatus;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, Roles, Secret, Secrets, TokenEntry, TokenId, TokenKind};
use holdfast_objstore_proto::disks::{DiskReport, Observation};
use holdfast_objstore_proto::meta::MetaError;
use holdfast_objstore_proto::sentences::TWIN;
use holdfast_objstore_proto::shard::OsdSpace;
use holdfast_objstore_proto::{BucketId, Code, DeviceId, OsdId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    /// Repeat the request at the next leader.
    #[error("the cluster's leader changed; try again")]
    NotLeader,
    /// The request may succeed later.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Refused(String),
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

pub(crate) fn refused<T>(why: impl Into<String>) -> Result<T> {
    Err(Error::Refused(why.into()))
}

/// Why a second process of the node `id` must exit. The first one runs at `address`.
pub fn twin_refusal(id: NodeId, address: &str) -> String {
    format!("{TWIN}: {id} answers at {address}. To move the node, stop it there first. To add a node, --join with empty directories")
}

impl From<MetaError> for Error {
    fn from(e: MetaError) -> Error {
        match e {
            MetaError::NotLeader | MetaError::OutcomeUnknown(_) => Error::NotLeader,
            MetaError::Invalid(why) => Error::Refused(why),
            other => Error::Unavailable(other.to_string()),
        }
    }
}

impl From<holdfast_meta_log::Error> for Error {
    fn from(e: holdfast_meta_log::Error) -> Error {
        use holdfast_meta_log::Error::{NotLeader, OutcomeUnknown, Unconfirmed};
        match e {
            NotLeader { .. } | OutcomeUnknown | Unconfirmed => Error::NotLeader,
            other => Error::Unavailable(other.to_string()),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// Answers `Done` once the map reflects this heartbeat.
    Report(Heartbeat),
    Status,
    Secrets,
    /// Answers `Admitted`.
    Join(Join),
    /// Answers `Done` if the token is a valid client token.
    CheckClientToken {
        token: TokenId,
        hash: Secret,
    },
    /// Answers `Token`. Only node tokens and admin tokens use `lifetime`.
    CreateToken {
        kind: TokenKind,
        name: String,
        lifetime: Duration,
        hash: Secret,
    },
    /// Answers `Osd` with an id for a new OSD of the sender.
    ReserveOsd,
    /// Answers `Changed`.
    Change(Change),
    /// Answers `Obstacles`. Needs protocol version 2.
    CheckStop(NodeId),
    /// Answers `Token`.
    CreateScopedToken(NewScopedToken),
    /// The sender's map from before a recovery. Answers `Done` once the map has its later members. Needs protocol version 2.
    AddLostMembers(Box<ClusterMap>),
    /// Answers `AdminToken`. Needs protocol version 3.
    CheckAdminToken {
        token: TokenId,
        hash: Secret,
    },
    /// The sender will start an empty replica. Answers `Done` once the map says so. Needs protocol version 4.
    ReplaceReplica,
    /// Answers `Obstacles`.
    CheckOffline(OsdId),
    /// Answers `Done`, with `store` only after the commit.
    ReportDisks {
        reports: Vec<DiskReport>,
        store: bool,
    },
    /// Answers `Token`.
    CreateRootSquashToken(NewScopedToken),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NewScopedToken {
    pub name: String,
    /// `None` stands for all buckets. Named ones must exist.
    pub buckets: Option<BTreeSet<String>>,
    pub read_only: bool,
    pub lifetime: Option<Duration>,
    pub hash: Secret,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Answer {
    Done,
    Status(Box<ClusterStatus>),
    Secrets(Secrets),
    Admitted(Admission),
    Token(TokenId),
    Osd(OsdId),
    /// A sentence for the operator.
    Changed(String),
    /// A sentence for each reason why the node cannot stop now.
    Obstacles(Vec<String>),
    /// The token's entry, or why the token is refused.
    AdminToken(Result<TokenEntry, String>),
}

/// An operator's command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    RevokeToken(TokenId),
    SetCode(Code),
    SetRebuildAfter(Duration),
    SetS3Keys(Secret),
    /// Waits until the cluster has this many voters.
    SetVoters(u8),
    /// Starts a drain, or cancels it with `false`.
    DrainOsd(OsdId, bool),
    /// Removes an OSD that no stripe refers to.
    RemoveOsd(OsdId),
    /// Checks that an OSD can be erased without losing data.
    ReleaseOsd(OsdId),
    /// Starts a removal, which is complete when the node has left the map. A live node is drained first.
    RemoveNode(NodeId),
    /// Revokes the token of a Kubernetes mount, unless a session uses it. Needs protocol version 4.
    ReleaseMountToken(TokenId),
    /// For this long, the node's absence starts no rebuild. Zero ends that.
    SetMaintenance(NodeId, Duration),
    /// Stops expecting a node back that is down.
    RebuildNode(NodeId),
    /// Changes a token's list of buckets. The removals come first. Needs protocol version 9.
    SetTokenBuckets {
        token: TokenId,
        remove: BTreeSet<BucketId>,
        add: BTreeSet<String>,
    },
}

/// How a node describes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub host: String,
    pub address: String,
    pub roles: Roles,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Join {
    pub token: TokenId,
    /// The hash of the token's secret.
    pub hash: [u8; 32],
    /// The hash of the joiner's public key. The joiner stores its key first, so a request after a crash gets the same answer.
    pub key: [u8; 32],
    pub member: Member,
    pub osds: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    pub node: NodeId,
    pub osds: Vec<OsdId>,
    pub map: ClusterMap,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Identifies the process. `sequence` orders the heartbeats of one process.
    pub process: u64,
    pub sequence: u64,
    pub address: String,
    pub osds: Vec<OsdReport>,
    /// Why the node has no working metadata replica.
    pub replica_failure: Option<String>,
    /// The data directory in which that replica has failed. It travels in [`HeartbeatFacts`].
    #[serde(skip)]
    pub failed_replica_dir: Option<String>,
}

/// What the released encoding of a [`Heartbeat`] has no fields for. It follows the message.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct HeartbeatFacts {
    /// In the order of the heartbeat's OSDs.
    pub osds: Vec<Observation>,
    pub failed_replica_dir: Option<String>,
}

impl Heartbeat {
    pub fn facts(&self) -> HeartbeatFacts {
        HeartbeatFacts {
            osds: self.osds.iter().map(|report| report.observation).collect(),
            failed_replica_dir: self.failed_replica_dir.clone(),
        }
    }

    /// Completes a decoded heartbeat.
    pub fn complete(&mut self, facts: HeartbeatFacts) {
        OsdReport::complete(&mut self.osds, facts.osds);
        self.failed_replica_dir = facts.failed_replica_dir;
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct OsdReport {
    pub id: OsdId,
    pub device: DeviceId,
    pub path: String,
    pub space: OsdSpace,
    pub allocated_bytes: u64,
    /// Why the OSD is out of service.
    pub failure: Option<String>,
    /// The failure is permanent.
    pub lost: bool,
    /// A fault of an OSD that still serves.
    pub damage: Option<String>,
    /// It travels beside the report.
    #[serde(skip)]
    pub observation: Observation,
}

impl OsdReport {
    /// Gives decoded reports the observations that have followed them.
    pub fn complete(reports: &mut [OsdReport], observations: Vec<Observation>) {
        for (report, observation) in reports.iter_mut().zip(observations) {
            report.observation = observation;
        }
    }
}
