//! Leadership and membership, as users of a [`MetaLog`](crate::MetaLog) see them.

use holdfast_objstore_proto::cluster::{NodeId, Term};
use std::collections::BTreeSet;

/// One member's view of the leadership.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The term that this member leads, once it has applied the term's first entry. A term that has ended never returns.
    pub leading: Option<Term>,
    /// The member that probably leads, and its address.
    pub leader: Option<(NodeId, String)>,
    /// Why the log has stopped for good: a local failure or a shutdown.
    pub stopped: Option<String>,
}

/// A member of the group. Only the leader knows `matched`, `caught_up` and `tight`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    pub address: String,
    /// During a change of voters, both the old and the new ones vote.
    pub voter: bool,
    /// The last index that the member has stored.
    pub matched: Option<u64>,
    /// The member answers heartbeats and is close enough to the end of the log to become a voter.
    pub caught_up: bool,
    /// The member has no free space for metadata to grow.
    pub tight: bool,
}

/// A change of membership. Every change is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a learner, or changes the address of a member.
    Set { node: NodeId, address: String },
    /// Replaces the voters. New voters must be caught-up learners. Former voters become learners; a leader among them then hands over.
    Voters(BTreeSet<NodeId>),
    /// Removes a learner.
    Remove(NodeId),
}
