//! Metadata errors, named by what the caller can do. Errno and S3 code are chosen at the edges.

use holdfast_objstore_base::level::NeedsLevel;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum MetaError {
    #[error("no such entry")]
    NotFound,
    #[error("no such inode (it was removed)")]
    Stale,
    #[error("entry exists")]
    Exists,
    #[error("not a directory")]
    NotDir,
    #[error("is a directory")]
    IsDir,
    #[error("directory is not empty")]
    NotEmpty,
    #[error("invalid argument: {0}")]
    Invalid(String),
    #[error("name too long")]
    NameTooLong,
    #[error("operation not permitted")]
    NotPermitted,
    #[error("too many links")]
    TooManyLinks,
    #[error("no space")]
    NoSpace,
    #[error("file too large")]
    FileTooLarge,
    /// S3: the key cannot be a path here, or would make a file a directory (409, with this reason).
    #[error("key conflicts with the tree: {0}")]
    KeyConflict(String),
    #[error("no such bucket")]
    NoSuchBucket,
    #[error("bucket exists")]
    BucketExists,
    #[error("bucket is not empty")]
    BucketNotEmpty,
    #[error("no such upload")]
    NoSuchUpload,
    #[error("part {0} is missing, out of order or has another ETag")]
    InvalidPart(u16),
    #[error("part {0} is too small")]
    PartTooSmall(u16),
    #[error("precondition failed")]
    PreconditionFailed,
    /// The session's epoch is over: all its unpublished work is lost.
    #[error("session evicted")]
    Evicted,
    /// A Publish with a gap or a repeat in its number, or one that names stripes outside the session's ranges.
    #[error("publish refused: {0}")]
    PublishRefused(String),
    /// Not now: try again.
    #[error("try again: {0}")]
    Retry(String),
    /// The service cannot go on: the log or the state failed.
    #[error("metadata service failed: {0}")]
    Failed(String),
    #[error("bucket is in use: it is mounted")]
    BucketInUse,
    /// A copy by reference takes one step, which bounds in how many pieces its source may lie. What is read and written anew lies in few.
    #[error("the source lies in too many pieces")]
    Scattered,
    /// This attempt did not run, because the member does not lead. Never stored.
    #[error("this node is not the metadata leader")]
    NotLeader,
    /// The command may have been applied, or may still be. Nothing that it refers to may be deleted. Never stored.
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(String),
    /// The command needs a higher format level. Never stored.
    #[error("this feature needs a newer data format: run `holdfast admin upgrade`")]
    NeedsUpgrade,
    #[error("no such version")]
    NoSuchVersion,
    #[error("the version is a delete marker")]
    DeleteMarker { version: super::VersionId, created: super::TimeNs },
    #[error("the version is protected by object lock: it has {0}")]
    Locked(String),
    #[error("the bucket does not have object lock enabled")]
    NoObjectLock,
    #[error("{0}")]
    BucketState(String),
    #[error("the quota is exceeded")]
    QuotaExceeded,
    #[error("the name would cross the border of a directory quota")]
    CrossesQuota,
    /// `QuotaExceeded` for a gateway, with the quota and its usage in words. Never stored.
    #[error("the quota is exceeded: {0}")]
    OverQuota(String),
}

/// The reason in a [`MetaError::Retry`]. Released clients treat it like any other.
const QUOTA_HAS_ROOM: &str = "the quota has room again";

impl MetaError {
    /// A quota has refused the command, but would take it now. The command needs a new number.
    pub fn quota_has_room() -> Self {
        Self::Retry(QUOTA_HAS_ROOM.into())
    }

    pub fn is_quota_has_room(&self) -> bool {
        matches!(self, Self::Retry(why) if why == QUOTA_HAS_ROOM)
    }
}

impl From<NeedsLevel> for MetaError {
    fn from(_: NeedsLevel) -> Self {
        Self::NeedsUpgrade
    }
}

pub type MetaResult<T> = std::result::Result<T, MetaError>;
