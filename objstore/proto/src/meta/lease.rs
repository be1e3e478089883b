//! The replicated part of a remote session's lease. Expiry times, grants and open files live in the leader's memory.

use crate::BucketId;
use crate::cluster::{NodeId, TokenId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLease {
    pub owner: SessionOwner,
    /// Chosen by the owner. It identifies a repeated request to open the session.
    pub nonce: u64,
    pub scope: CacheScope,
    /// Stored, so that a leader with another configuration still waits for the whole lease.
    pub length_ms: u32,
}

/// The only identity that may use a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionOwner {
    Node(NodeId),
    Client(TokenId),
    Scoped(TokenId),
}

/// Where a session may hold grants. A new leader blocks these buckets until the session reclaims or expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheScope {
    Nothing,
    Bucket(BucketId),
    AllBuckets,
    /// Only read delegations, until [`LeaseChange::AllowWrites`] makes it `Bucket`.
    ReadOnly(BucketId),
}

/// Idempotent. It has no effect on a session that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseChange {
    AllowWrites,
    /// The lease has expired. Raises the session's epoch, so that its commands fail and no later leader continues it.
    Fence,
    /// The lease has expired, and this leader may revoke read delegations. A later leader ends the session.
    Linger(Lingering),
    /// The mount has dropped all that was revoked.
    Resume,
}

/// The stored mark of a session that outlives its lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lingering {
    /// The files that lose writes if the session ends.
    pub files: Vec<crate::InodeId>,
}

impl CacheScope {
    pub fn covers(self, bucket: BucketId) -> bool {
        self == CacheScope::AllBuckets || self.writable() == CacheScope::Bucket(bucket)
    }

    /// The same buckets, without a limit to reading.
    pub fn writable(self) -> CacheScope {
        if let CacheScope::ReadOnly(bucket) = self { CacheScope::Bucket(bucket) } else { self }
    }

    pub fn is_read_only(self) -> bool {
        matches!(self, CacheScope::ReadOnly(_))
    }
}
