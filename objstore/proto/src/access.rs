//! The S3 access keys that `holdfast key create` makes, and the S3 settings of the whole cluster.

use crate::cluster::Secret;
use crate::meta::Shape;
use crate::{BucketId, InodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The part of a key that is not secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    pub id: String,
    /// The operator's label. It may be empty.
    pub name: String,
    pub created_ns: u64,
    pub permissions: Permissions,
}

/// The default allows everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions {
    pub read_only: bool,
    /// `None` stands for all buckets. A named bucket need not exist.
    pub buckets: Option<BTreeSet<String>>,
    /// The owner of new files and directories. `None` stands for the id of the gateway's process.
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub umask: Option<u32>,
}

/// The umask of uploads whose key names none.
pub const DEFAULT_UMASK: u32 = 0o022;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredKey {
    pub key: AccessKey,
    /// Encrypted with the cluster's sealing key.
    pub sealed_secret: Secret,
}

/// The identity policy of a key, as JSON. Such a key lists no bucket, so it has no rights without its policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPolicy {
    pub dialect: Dialect,
    pub document: String,
    /// A second policy that must allow each request too.
    pub boundary: Option<String>,
}

/// The folder of a link. Its key works only while the path still leads to this folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedFolder {
    pub bucket: BucketId,
    pub bucket_name: String,
    /// It ends with a slash, or is empty for the whole bucket.
    pub prefix: String,
    /// `None` in a flat bucket, where a folder exists as long as a key has its prefix.
    pub directory: Option<InodeId>,
}

/// Everything that is stored about one key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRows {
    pub stored: StoredKey,
    pub policy: Option<KeyPolicy>,
    /// When an operator last changed the key, at any site. Zero if nobody has.
    pub changed_ns: u64,
}

/// A replica's copy of the keys of its source. No gateway accepts them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedKeys {
    /// Encrypted with this cluster's sealing key.
    pub sealed: Secret,
    pub count: u32,
    /// When a round first found these keys at the source.
    pub received_ns: u64,
}

/// AWS and MinIO read the same policy differently. `docs/reference/s3-access.md` lists the differences.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dialect {
    #[default]
    Aws,
    Minio,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Settings {
    /// What CreateBucket makes.
    pub new_buckets: Shape,
    /// The operator has declared that all storage is encrypted below Holdfast.
    pub disks_encrypted: bool,
}

impl Default for S3Settings {
    fn default() -> Self {
        Self { new_buckets: Shape::Flat, disks_encrypted: false }
    }
}

/// Each change is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum S3Change {
    CreateKey(Box<StoredKey>, KeyPolicy),
    NewBuckets(Shape),
    DisksEncrypted(bool),
    /// Fails with `Stale` unless the key equals `old` or `new`.
    ReplaceKey {
        old: Option<Box<KeyRows>>,
        new: Box<KeyRows>,
    },
    /// Stores or drops the copy of a replica.
    CopyKeys(BucketId, Option<CopiedKeys>),
}
