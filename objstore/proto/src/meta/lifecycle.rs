//! Lifecycle rules, and the steps in which the leader runs them.

use super::{Name, TimeNs};
use crate::{BucketId, UploadId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub const DAY_NS: TimeNs = 86_400 * 1_000_000_000;
pub const LIFECYCLE_RULES_MAX: usize = 1000;
/// Bytes of a [`Lifecycle::document`].
pub const LIFECYCLE_BYTES_MAX: usize = 256 << 10;
/// The greatest [`NoncurrentExpiry::newer_kept`].
pub const NEWER_KEPT_MAX: u32 = 100;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifecycle {
    /// Only the enabled ones.
    pub rules: Vec<Rule>,
    /// The configuration as S3 returns it. The metadata service does not interpret it.
    pub document: Bytes,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub id: String,
    pub filter: Filter,
    pub current: Option<CurrentExpiry>,
    pub noncurrent: Option<NoncurrentExpiry>,
    /// Unfinished uploads are aborted this many days after they began.
    pub upload_days: Option<u32>,
}

/// All conditions must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub prefix: Name,
    pub tags: Vec<(String, String)>,
    pub larger_than: Option<u64>,
    pub smaller_than: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CurrentExpiry {
    Days(u32),
    Date(TimeNs),
    /// Only a delete marker that is the last version of its key. The other two remove such a marker too, once it is due.
    LoneMarker,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoncurrentExpiry {
    /// Since the version became noncurrent.
    pub days: u32,
    /// This many of the newest noncurrent versions stay at any age.
    pub newer_kept: u32,
}

/// When a current version expires, and by which rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    pub at: TimeNs,
    pub rule: String,
}

/// The progress of one pass over a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pass {
    /// Identifies the rules that the pass runs.
    pub revision: u64,
    pub began: TimeNs,
    pub cursor: PassCursor,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PassCursor {
    /// The pass continues at this key, with the versions whose sequence numbers are below `below`.
    Versions {
        key: Name,
        below: u64,
    },
    Uploads {
        after: Option<(Name, UploadId)>,
    },
    Done,
    /// In a tree: the number of the rules' prefixes that are done, and the last key that was visited under the next one.
    Files {
        prefixes_done: u32,
        after: Option<Name>,
    },
}

/// One step of a pass. It names candidates: the commit evaluates the rules again and skips whatever is not due.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expire {
    pub bucket: BucketId,
    /// [`DAY_NS`], except in tests. It is part of the command because all replicas must agree on it.
    pub day_ns: TimeNs,
    /// Keys and sequence numbers. In a tree, a file has its inode number, and a version has the top bit set.
    pub versions: Vec<(Name, u64)>,
    pub uploads: Vec<UploadId>,
    /// The progress after this step.
    pub pass: Pass,
}
