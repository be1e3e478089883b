//! What every leader needs to know to treat an absent node alike.

use crate::cluster::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutagePolicy {
    /// The cluster goes to five voters by itself once it has five hosts. Clusters of releases before 0.4.0 stay at three.
    pub five_voters: bool,
    /// Only the nodes that are down or in maintenance.
    pub absences: BTreeMap<NodeId, Absence>,
}

/// Times are wall-clock nanoseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    pub down_since_ns: Option<u64>,
    /// Until then, the node's shards and its vote stay where they are.
    pub maintenance_until_ns: Option<u64>,
    /// The node is not expected back: it has been down for too long, or the operator has said so. Its return clears this.
    pub given_up: bool,
}
