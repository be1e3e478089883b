//! Buckets: the unit of ownership, code and access policy.

use super::{Name, TimeNs};
use crate::{BucketId, Code, InodeId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The bucket that every cluster starts with, and that is mounted by default.
pub const HOME: &[u8] = b"home";
/// The hidden attribute of a bucket's root that holds its S3 policy.
pub const XATTR_BUCKET_POLICY: &[u8] = b"holdfast.s3.policy";
/// A hidden attribute that is never stored. The leader adds it for gateways while the disks are declared encrypted.
pub const XATTR_ENCRYPTED: &[u8] = b"holdfast.s3.encrypted";
/// The header of an object's record that holds its S3 ACL.
pub const ACL_HEADER: &str = "holdfast-acl";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shape {
    /// Keys are opaque strings: one directory whose names may hold slashes.
    Flat,
    /// A POSIX tree: key = path.
    Tree,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    pub id: BucketId,
    pub name: Name,
    pub shape: Shape,
    pub code: Code,
    pub root: InodeId,
    pub created: TimeNs,
}

/// A change of codes. Those that nobody chose follow the layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CodeChange {
    /// The founder has this default code without having chosen it. No effect once the cluster has a map.
    Begin(Code),
    /// An operator has chosen the default code.
    DefaultChosen,
    /// Gives [`HOME`] this code, if nobody chose its code and it is empty.
    Home(Code),
    /// An operator gives the bucket this code, for new and for stored data.
    Bucket(BucketId, Code),
    /// A scan found all stripes of the bucket in its code. No effect unless the bucket is still pending since this log index.
    Reencoded(BucketId, u64),
    /// Gives [`HOME`] this code for new and for stored data, if nobody chose its code. Its code still counts as not chosen.
    Follow(Code),
}

/// Clones, recursive deletions and renames. Each replies `Done`, unless it says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketChange {
    /// Starts a job that fills a new bucket, and reserves its name. Replies `Bucket`, with a hidden name.
    /// Without `allow_keys`, it is refused if an S3 key lists that name.
    Clone { source: BucketId, from: CloneFrom, name: Name, allow_keys: bool },
    /// Frees the bucket's name, and starts a job that deletes its contents. It also ends an unfinished clone into this bucket.
    /// A bucket with object lock must still be at the sequence number `locks_checked_at`. Without `keep_keys`, S3 keys lose the name.
    Delete { bucket: BucketId, locks_checked_at: u64, keep_keys: bool },
    /// S3 keys follow the bucket. Without `allow_keys`, it is refused if another key lists the new name.
    Rename { bucket: BucketId, name: Name, policy: Option<PolicyChange>, allow_keys: bool },
    /// One bounded step of the bucket's job. Replies `Reaped`, with `done` when the job has ended.
    Step { bucket: BucketId },
    /// `Clone` that makes a tree of a flat bucket. The job turns into a deletion if it meets a key that is no path.
    CloneAsTree { source: BucketId, from: CloneFrom, name: Name, allow_keys: bool },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloneFrom {
    Snapshot(Name),
    /// The command takes a snapshot with this name, and the job deletes it.
    Now {
        snapshot: Name,
    },
}

/// The policy that a bucket has, and the same policy for the bucket's new name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChange {
    pub old: Bytes,
    pub new: Bytes,
}
