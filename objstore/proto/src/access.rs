//! The S3 access keys that `holdfast key create` makes.

use crate::cluster::Secret;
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
