//! Object versions and object lock in flat buckets.

use super::{Attr, Condition, Expiry, Lifecycle, Name, ObjectInfo, TimeNs};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The entry of a new object's record that asks for an [`ObjectLock`], as JSON. The commit moves it to the version.
pub const LOCK_HEADER: &str = "holdfast-lock";
/// The entry of an object's record that holds its tags, as a JSON object.
pub const TAGS_HEADER: &str = "holdfast-tags";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionId {
    /// Written before versioning was enabled, or while it was suspended. A key has at most one.
    Null,
    /// Unique in its bucket. A later version has a greater number.
    Sequence(u64),
}

/// The form that S3 clients see.
impl std::fmt::Display for VersionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Sequence(sequence) => write!(f, "{sequence:016x}"),
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Versioning {
    /// Never enabled. A bucket cannot return to this state.
    #[default]
    Off,
    Enabled,
    Suspended,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionMode {
    Governance,
    Compliance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub mode: RetentionMode,
    /// Since the epoch. Nanoseconds would end in the year 2262.
    pub until_ms: i64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectLock {
    pub retention: Option<Retention>,
    /// `None` if it was never set.
    pub legal_hold: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionPeriod {
    Days(u32),
    Years(u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultRetention {
    pub mode: RetentionMode,
    pub period: RetentionPeriod,
}

/// Whether a request overrides governance retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Governance {
    Respect,
    Bypass,
}

/// The settings of a bucket that the state machine enforces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    pub versioning: Versioning,
    pub has_lock: bool,
    pub default_retention: Option<DefaultRetention>,
    /// [`Lifecycle::document`].
    pub lifecycle: Option<Bytes>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProtectionChange {
    EnableVersioning,
    SuspendVersioning,
    /// Enables object lock for good, and replaces the default retention.
    Lock(Option<DefaultRetention>),
    Lifecycle(Option<Lifecycle>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionChange {
    /// Removes the version for good. Replies `VersionRemoved`.
    Delete {
        condition: Condition,
        governance: Governance,
    },
    /// Like `SetObjectHeader`. This change and the following reply `VersionChanged`.
    Header {
        name: String,
        value: Option<String>,
    },
    Retention {
        retention: Option<Retention>,
        governance: Governance,
    },
    LegalHold(bool),
    /// Brings the version back into its tree, as a new version.
    Restore {
        /// Without it, an existing file fails the command with `Exists`.
        overwrites: bool,
        /// When the restore began. A directory that it has created keeps its recorded mtime.
        began: TimeNs,
    },
    /// The same, within the rights of a user.
    RestoreAs {
        overwrites: bool,
        began: TimeNs,
        user: Box<super::User>,
    },
}

impl VersionChange {
    pub fn is_restore(&self) -> bool {
        matches!(self, Self::Restore { .. } | Self::RestoreAs { .. })
    }
}

/// A version that is not a delete marker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredObject {
    /// `None` in a bucket without versioning.
    pub version: Option<VersionId>,
    pub attr: Attr,
    pub info: ObjectInfo,
    /// `None` in a bucket without object lock.
    pub lock: Option<ObjectLock>,
    /// Only of a current version.
    pub expiry: Option<Expiry>,
}

/// A position in a listing of versions, which is ordered by key and then from the newest version to the oldest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionMarker {
    pub key: Name,
    /// `None` stands for the end of the key or common prefix.
    pub version: Option<VersionId>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct VersionQuery {
    pub prefix: Name,
    pub delimiter: Option<Name>,
    pub after: Option<VersionMarker>,
    pub items_max: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionItem {
    /// `object` is the size and the ETag, or `None` for a delete marker.
    Version {
        key: Name,
        id: VersionId,
        is_latest: bool,
        modified: TimeNs,
        object: Option<(u64, String)>,
    },
    CommonPrefix(Name),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct VersionPage {
    pub items: Vec<VersionItem>,
    /// `None` at the end.
    pub next: Option<VersionMarker>,
}
