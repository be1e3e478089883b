//! The cluster map: the nodes and OSDs of a networked cluster.

use serde::{Deserialize, Serialize};

/// A cluster member, and its Raft id. The founding node is 1. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

/// A failure domain. Nodes with the same host name share one. The founding node's host is 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HostId(pub u32);

/// A join token or a client token. The id is not secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenId(pub u64);

/// A period of leadership. A later leader has a greater term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Term {
    pub number: u64,
    /// The leader's node id. openraft can elect several leaders with one term number, in the order of their ids.
    pub leader: u64,
}
