//! Usage and quotas. `docs/design/space.md` describes the protocol.

use super::{Command, Name, OwnerLimits, OwnersView, QuotaOwner, VersionChange, WriteMode};
use crate::{BucketId, InodeId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The smallest window of a mount. It holds the largest write that the kernel sends.
pub const WINDOW_BYTES_MIN: u64 = 2 << 20;
/// Among the quotas that a replica receives, it repeats the bucket's limits if they leave out old versions. No directory has this path.
pub const LIVE_ONLY_PATH: &[u8] = b"/live-only";

/// Names a directory quota. The inodes of its tree carry the id, which is never used again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProjectId(pub u64);

impl ProjectId {
    /// No directory quota. The account of a whole bucket has this id.
    pub const NONE: Self = Self(0);

    pub fn is_none(&self) -> bool {
        *self == Self::NONE
    }
}

impl fmt::Display for ProjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "project {}", self.0)
    }
}

/// The sizes of regular files and multipart parts, and the number of inodes of any kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    pub bytes: u64,
    pub files: u64,
}

impl Amount {
    pub const ONE_FILE: Self = Self { bytes: 0, files: 1 };

    pub fn of_bytes(bytes: u64) -> Self {
        Self { bytes, files: 0 }
    }

    /// Combines the bytes with the bytes, and the files with the files.
    pub fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self { bytes: combine(self.bytes, other.bytes), files: combine(self.files, other.files) }
    }

    pub fn fits_in(self, room: Self) -> bool {
        self.bytes <= room.bytes && self.files <= room.files
    }
}

/// `None` means no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    pub bytes: Option<u64>,
    pub files: Option<u64>,
}

impl Limits {
    pub fn is_set(self) -> bool {
        self != Self::default()
    }

    /// `None` keeps a limit, and `Some(0)` removes it.
    pub fn changed(self, bytes: Option<u64>, files: Option<u64>) -> Self {
        let limit = |old: Option<u64>, new: Option<u64>| new.or(old).filter(|limit| *limit > 0);
        Self { bytes: limit(self.bytes, bytes), files: limit(self.files, files) }
    }
}

/// The committed usage and the limits of a bucket, a directory tree, a user or a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub used: Amount,
    /// The part of `used` that has no name. It is freed once nobody has it open.
    pub unlinked: Amount,
    pub limits: Limits,
}

impl Usage {
    /// `u64::MAX` where there is no limit.
    pub fn room(&self) -> Amount {
        let room = |limit: Option<u64>, used: u64| limit.map_or(u64::MAX, |limit| limit.saturating_sub(used));
        Amount { bytes: room(self.limits.bytes, self.used.bytes), files: room(self.limits.files, self.used.files) }
    }

    /// The room if no unlinked file were open, and all were freed.
    pub fn room_after_deletions(&self) -> Amount {
        Self { used: self.used.zip(self.unlinked, u64::saturating_sub), ..*self }.room()
    }

    /// Whether `need` exceeds a limit towards which unlinked files count.
    pub fn lacks_room_beside_deletions(&self, need: Amount) -> bool {
        let room = self.room();
        (need.bytes > room.bytes && self.unlinked.bytes > 0) || (need.files > room.files && self.unlinked.files > 0)
    }

    /// The larger of the two used shares of a limit. 1 means full.
    pub fn fullness(&self) -> f64 {
        let share = |limit: Option<u64>, used: u64| limit.map_or(0.0, |limit| used as f64 / limit.max(1) as f64);
        share(self.limits.bytes, self.used.bytes).max(share(self.limits.files, self.used.files))
    }
}

/// Whether a bucket's limits count its old versions. No other quota counts them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaBasis {
    #[default]
    WithVersions,
    LiveOnly,
}

/// What only the old versions of a tree keep, and how the bucket's limits treat it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionUsage {
    pub amount: Amount,
    pub basis: QuotaBasis,
}

impl VersionUsage {
    /// The part that takes room in the bucket's quota.
    pub fn charged(self) -> Amount {
        if self.basis == QuotaBasis::WithVersions { self.amount } else { Amount::default() }
    }

    /// What the limits see of a bucket's whole usage.
    pub fn limited_part(self, whole: Usage) -> Usage {
        match self.basis {
            QuotaBasis::WithVersions => whole,
            QuotaBasis::LiveOnly => Usage { used: whole.used.zip(self.amount, u64::wrapping_sub), ..whole },
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaChange {
    /// Changes the limits of the directory at `path`, or of the bucket if `path` is empty. `None` keeps a limit and `Some(0)` removes
    /// it. The quota ends with its last limit. Replies `Done`.
    Set { bucket: BucketId, path: Name, bytes: Option<u64>, files: Option<u64> },
    /// Gives the buckets from before format level 3 an account, and starts to count them. Replies `Done`.
    BeginCensus,
    /// One bounded step of counting what existed before format level 3 or before a directory quota. Replies `Reaped`.
    Count,
    /// Marks a directory quota as counted, unless directories are left to count. Replies `Done`.
    Counted { bucket: BucketId, project: ProjectId },
    /// Changes the limits of users and groups. A bucket's first such quota starts a census. Replies `Done`.
    SetOwners { bucket: BucketId, changes: Vec<OwnerLimits> },
    /// One step of that census, or of deleting its result after the last such quota. Replies `Reaped`.
    CountOwners { bucket: BucketId, rows_max: u32 },
    /// Takes these orphans off their quotas, because no mount has them open. Replies `Done`.
    Release { inos: Vec<InodeId> },
    /// A gateway runs as this user, so the default limit does not apply to it. Replies `Done`.
    NoteGatewayUser { uid: u32 },
    /// Like `Set` for a whole bucket, and also chooses what its limits count. Needs format level 10.
    SetBucket { bucket: BucketId, bytes: Option<u64>, files: Option<u64>, basis: QuotaBasis },
}

impl Command {
    /// Whether a quota may refuse the command when it is not a step of a batch. Its caller must still be waiting for the outcome.
    /// A mount checks its writes and truncations itself, before it acknowledges them. A whiteout is a deletion.
    pub fn may_exceed_quota(&self) -> bool {
        use Command as C;
        match self {
            C::Create { .. } | C::CreateUnnamed { .. } | C::ChangeRange(_) | C::Write(WriteMode::At | WriteMode::Append, _) => true,
            C::PutObject(_) | C::PutObjectWithUmask(..) | C::PutPart { .. } => true,
            C::CompleteUpload { .. } | C::CompleteUploadWithUmask { .. } => true,
            C::ChangeVersion { change: VersionChange::RestoreAs { .. } | VersionChange::Delete { .. }, .. } => true,
            C::SetAttr { change, .. } | C::SetAttrAs { change, caller: 1.., .. } => change.uid.or(change.gid).is_some(),
            _ => false,
        }
    }
}

/// One of the counters of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccountId {
    Bucket,
    Directory(ProjectId),
    Owner(QuotaOwner),
}

/// An account that has no room for what a call would add.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaShortage {
    pub bucket: BucketId,
    pub account: AccountId,
    pub usage: Usage,
    pub need: Amount,
    /// The part of the usage that is old versions.
    pub versions: Amount,
}

impl QuotaShortage {
    pub fn may_end_with_deletions(&self) -> bool {
        self.need.fits_in(self.usage.room_after_deletions())
    }
}

impl fmt::Display for QuotaShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.account {
            AccountId::Bucket => f.write_str("the bucket")?,
            AccountId::Directory(_) => f.write_str("the directory")?,
            AccountId::Owner(owner) => owner.fmt(f)?,
        }

        let Usage { used, limits, .. } = self.usage;
        let (unit, used, limit, need, versions) = if self.need.bytes > self.usage.room().bytes {
            ("bytes", used.bytes, limits.bytes, self.need.bytes, self.versions.bytes)
        } else {
            ("files", used.files, limits.files, self.need.files, self.versions.files)
        };
        write!(f, " has used {used} of {} {unit}, and the request needs {need} more", limit.unwrap_or(u64::MAX))?;

        if versions > 0 {
            write!(f, "; old versions take {versions} {unit} of that, and deleting files frees none")?;
            f.write_str("; an administrator can leave them out with `holdfast quota set BUCKET --live-only`")?;
        }
        Ok(())
    }
}

/// A place in a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaTarget {
    /// A file, or the entries of a directory.
    Inode(InodeId),
    /// For an inode whose creation is not committed.
    Project(ProjectId),
    Key(Name),
}

/// The quotas that apply at a [`QuotaTarget`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaView {
    pub bucket: Usage,
    pub directory: Option<(ProjectId, Usage)>,
    /// The size of the object that a PUT of the key would unlink, if any quota applies.
    /// For a file with versions, it is the size of the copy that they keep when the file changes.
    pub replaced_bytes: Option<u64>,
    /// The leader is about to free unlinked inodes that still count. No answer for a window says so.
    pub is_reaping: bool,
    /// Set if the question has named an owner, and the bucket has quotas for users or groups. It travels beside the view.
    #[serde(skip)]
    pub owners: Option<OwnersView>,
}

impl QuotaView {
    pub fn accounts(&self) -> impl Iterator<Item = (AccountId, Usage)> + use<> {
        let owners = self.owners.into_iter().flat_map(OwnersView::accounts).map(|(owner, usage)| (AccountId::Owner(owner), usage));
        let directory = self.directory.map(|(project, usage)| (AccountId::Directory(project), usage));
        owners.chain(directory).chain([(AccountId::Bucket, self.bucket)])
    }

    /// What a PUT of the key takes off one account.
    pub fn replaced_in(&self, account: AccountId) -> u64 {
        match (account, self.owners) {
            (AccountId::Owner(_), Some(owners)) => owners.replaced_bytes,
            _ => self.replaced_bytes.unwrap_or(0),
        }
    }

    pub fn has_room(&self, need: Amount) -> bool {
        self.accounts().all(|(_, usage)| need.fits_in(usage.room()))
    }

    pub fn lacks_room_beside_deletions(&self, need: Amount) -> bool {
        self.accounts().any(|(_, usage)| usage.lacks_room_beside_deletions(need))
    }
}
