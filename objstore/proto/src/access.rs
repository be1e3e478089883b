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

/// The rows of a key that exist below level 10 too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRows {
    pub stored: StoredKey,
    pub policy: Option<KeyPolicy>,
    /// When an operator last changed the key, at any site. Zero if nobody has.
    pub changed_ns: u64,
}

/// What ends a key before its deletion. The default ends nothing, and has no row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValidity {
    /// A whole second of the wall clock.
    pub expires_ns: Option<u64>,
    pub is_disabled: bool,
    pub link: Option<SharedFolder>,
}

impl KeyValidity {
    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }

    /// Why the key does not work at this time: "disabled" or "expired".
    pub fn refusal(&self, now_ns: u64) -> Option<&'static str> {
        if self.is_disabled { Some("disabled") } else { self.expires_ns.is_some_and(|end| end <= now_ns).then_some("expired") }
    }

    /// Admits a key only while both do. The link is that of `self`.
    pub fn within(&self, other: &KeyValidity) -> KeyValidity {
        let expires_ns = self.expires_ns.into_iter().chain(other.expires_ns).min();
        KeyValidity { expires_ns, is_disabled: self.is_disabled || other.is_disabled, link: self.link.clone() }
    }
}

/// The rows of a key that one command replaces. The time of its last use is not among them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WholeKey {
    pub rows: KeyRows,
    pub validity: KeyValidity,
}

/// The start of the hour. Uses are stored to the hour, so that a busy key costs few commits.
pub fn hour_of(wall_ns: u64) -> u64 {
    const HOUR_NS: u64 = 3_600_000_000_000;
    wall_ns - wall_ns % HOUR_NS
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
    /// `ReplaceKey` with the validity. Level 10.
    ReplaceWholeKey {
        old: Option<Box<WholeKey>>,
        new: Box<WholeKey>,
    },
    /// Key ids, each with the [`hour_of`] a use. Level 10.
    NoteKeyUses(Vec<(String, u64)>),
}
