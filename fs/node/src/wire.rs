//! The messages of `Service::Cluster`, in postcard encoding. Variants are only appended.

use bytes::Bytes;
use holdfast_meta_manager::{self as manager, Heartbeat, OsdReport};
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, Term};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// How long a leader holds a `Call::Watch` while the map does not change.
pub(crate) const WATCH_WAIT: Duration = Duration::from_secs(1);

/// The refusals that end a process. A peer recognises them by their text.
pub(crate) const NODE_REMOVED: &str = "this node was removed from the cluster; to join again, start with empty data directories";
pub(crate) const TOKEN_REVOKED: &str = "this client's token was revoked";

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    /// The version of the sender's map.
    pub known: MapVersion,
    pub call: Call,
}

/// A client may send only `Probe` and `Watch`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Call {
    Probe,
    /// Like `Probe`, but a leader first waits for a newer map.
    Watch,
    /// Asks for the receiver's OSD reports.
    Reports,
    Heartbeat(Heartbeat),
    Manager(manager::Request),
    /// An opaque request for `Machine::admin`.
    Admin {
        leader_only: bool,
        request: Bytes,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Response {
    /// The term that the responder leads.
    pub leads: Option<Term>,
    /// The responder's map, if it is newer than the sender's.
    pub map: Option<Arc<ClusterMap>>,
    pub reply: manager::Result<Reply>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Reports(Vec<OsdReport>),
    Manager(manager::Answer),
    Admin(Bytes),
}
