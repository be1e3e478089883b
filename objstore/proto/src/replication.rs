//! Replication of a bucket to another cluster: the records that travel, and the commands that store them.
//!
//! `docs/design/replication.md` describes the design.

use crate::cluster::Secret;
use crate::meta::{Amount, DefaultRetention, Kind, Lifecycle, Limits, Name, ObjectInfo, ObjectLock, TimeNs, Versioning, Xattrs};
use crate::{InodeId, StripeMeta};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// Records in one page and one command. A page's stripe and its members then fit into one block of ids.
pub const PAGE_RECORDS_MAX: usize = 510;

/// In the directory of a replica's snapshots, this name finds the newest complete point. No snapshot can have it.
pub const NEWEST_POINT: &[u8] = b"/";

/// Names one state of a bucket in every cluster that has it. It is random, so restored metadata cannot repeat it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointId(pub u64, pub u64);

/// Names one inode in every copy of a bucket: the copy that created it, and its number there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileId {
    pub site: u64,
    pub ino: InodeId,
}

impl FileId {
    pub const ROOT: FileId = FileId { site: 0, ino: InodeId(0) };
}

/// An inode without its names and its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileState {
    pub id: FileId,
    pub kind: Kind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub rdev: u32,
    /// Zero unless it is a regular file.
    pub size: u64,
    /// Access, modification, change and birth.
    pub times: [TimeNs; 4],
    pub target: Name,
    /// A directory that does not vanish with its last key.
    pub is_explicit: bool,
    pub has_links: bool,
    pub xattrs: Xattrs,
    pub info: Option<ObjectInfo>,
}

/// An object version or a delete marker. An object without versioning is the null version with sequence number 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionState {
    pub key: Name,
    pub sequence: u64,
    pub is_null: bool,
    pub created: TimeNs,
    pub superseded: Option<TimeNs>,
    pub lock: ObjectLock,
    pub object: Option<FileState>,
    /// The base lacks the object, so all of its chunks follow.
    pub is_whole: bool,
}

/// A place in a flat bucket: before the versions of `key` whose sequence numbers are below `below`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPosition {
    pub key: Name,
    pub below: u64,
}

/// A record states a final value, so applying it twice is harmless.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// The inode stays until the round ends, because it may get another name.
    Unlink {
        dir: FileId,
        name: Name,
    },
    /// A further name for an inode of the base.
    Link {
        dir: FileId,
        name: Name,
        file: FileId,
    },
    /// A name for an inode that the base lacks. All of its chunks or entries follow.
    Create {
        dir: FileId,
        name: Name,
        state: Box<FileState>,
    },
    Update(Box<FileState>),
    /// This chunk may differ. `source` is the sender's own number of the inode.
    Chunk {
        file: FileId,
        source: InodeId,
        chunk: u32,
        is_whole: bool,
    },
    /// These chunks have no data.
    Holes {
        file: FileId,
        chunks: Range<u32>,
    },
    Version(Box<VersionState>),
    RemoveVersion {
        key: Name,
        sequence: u64,
    },
    /// This range has only the versions that the page lists. Only a round without a base has such records.
    OnlyListed {
        from: KeyPosition,
        to: Option<KeyPosition>,
    },
}

/// Byte ranges of one chunk, each list in ascending order. The holes apply first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    pub holes: Vec<Range<u32>>,
    pub data: Vec<Range<u32>>,
}

impl Patch {
    pub fn data_bytes(&self) -> u64 {
        self.data.iter().map(|range| range.len() as u64).sum()
    }
}

/// What a [`Record::Chunk`] stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Its data is the next bytes of the page's stripe.
    Patch(Patch),
    /// The same chunk of this inode in a snapshot of the bucket.
    Shared(InodeId),
    /// A patch, and then ranges from the same chunk of a file that the round has stored before.
    Derived { patch: Patch, like: FileId, ranges: Vec<Range<u32>> },
}

impl Content {
    /// Its part of the page's stripe.
    pub fn data_bytes(&self) -> u64 {
        match self {
            Self::Patch(patch) | Self::Derived { patch, .. } => patch.data_bytes(),
            Self::Shared(_) => 0,
        }
    }
}

/// A replica applies the first three fields. The others stay inactive until a promotion asks for them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketSettings {
    pub versioning: Versioning,
    pub has_lock: bool,
    pub default_retention: Option<DefaultRetention>,
    /// The name by which the policy refers to the bucket.
    pub name: Name,
    /// The hidden attributes of the root, which hold the S3 settings.
    pub attributes: Xattrs,
    pub lifecycle: Option<Lifecycle>,
    /// By path. [`crate::meta::QuotaOwner::to_path`] gives the paths that stand for users and groups.
    pub quotas: Vec<(Name, Limits)>,
}

/// The operator's choices for a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaConfig {
    pub addresses: Vec<String>,
    pub source_bucket: String,
    /// Encrypted with the cluster's sealing key.
    pub sealed_token: Secret,
    pub every_ns: TimeNs,
    pub keep_ns: TimeNs,
    pub keep_daily_ns: TimeNs,
    /// Zero turns scheduled verification off.
    pub verify_every_ns: TimeNs,
    /// Zero is no limit.
    pub bytes_per_second: u64,
    pub is_paused: bool,
}

/// A point that the source has pinned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub point: PointId,
    pub base: Option<PointId>,
    /// `None` while the source is counting its files.
    pub contents: Option<Amount>,
    /// `None` if the target has them already.
    pub settings: Option<BucketSettings>,
}

/// When the target asked for a point, by its own clock, and the last request of an operator at that time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asked {
    pub at: TimeNs,
    pub request: u64,
}

/// One page of a round, with its data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedPage {
    pub round: u64,
    /// The number of pages that the round has applied before.
    pub index: u64,
    pub records: Vec<Record>,
    /// One for each [`Record::Chunk`].
    pub contents: Vec<Content>,
    /// Durable. With several contents it becomes a pack, whose members take the ids that follow its own.
    pub stripe: Option<Arc<StripeMeta>>,
    /// The sender's cursor, or `None` after the last page.
    pub next: Option<Bytes>,
    pub wire_bytes: u64,
}

/// An item that verification compares. The order is that of a depth-first walk by name, and is the same in every copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The name of a directory ends in a slash. A key of a flat bucket is one name.
    pub path: Vec<Name>,
    /// The complement of a version's sequence number, so that the newest comes first.
    pub version: u64,
    /// `None` stands for the attributes.
    pub chunk: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    pub number: u64,
    pub is_deep: bool,
    /// The last item that was compared.
    pub after: Option<Position>,
    pub items: u64,
    pub differences: u64,
    pub examples: Vec<String>,
    pub ended: Option<TimeNs>,
}

/// Each replies `Done`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationChange {
    /// Makes `base` and a point of the present state the token's only pins. An unchanged bucket gets no new point unless `is_forced`.
    Pin {
        token: u64,
        base: Option<u64>,
        point: PointId,
        is_forced: bool,
    },
    /// Drops the token's other pins.
    Unpin {
        token: u64,
        keep: Option<PointId>,
    },
    /// Makes an empty bucket a replica. `attributes` become hidden attributes of its root.
    Attach {
        config: ReplicaConfig,
        point: PointId,
        attributes: Xattrs,
    },
    /// Makes any bucket a replica, and keeps its present state as a point.
    Demote {
        config: ReplicaConfig,
        point: PointId,
        settings: BucketSettings,
    },
    Configure(ReplicaConfig),
    RequestRound {
        is_resync: bool,
    },
    RequestVerification {
        is_deep: bool,
    },
    /// Lets the points expire that destructive rounds have left.
    ReleaseHeld,
    /// Starts a round. The working tree must equal the offer's base.
    Begin {
        offer: Offer,
        asked: Asked,
    },
    /// Replaces any round by one that returns the working tree to the point with this snapshot number.
    RollBack {
        to: u64,
    },
    Receive(ReceivedPage),
    /// One bounded step before the first page or after the last. The last step completes the round.
    Advance,
    /// The newest point is recoverable, and has everything that the source had at that time.
    Confirm(Asked),
    Verified(Verification),
    /// Allows writes. The working tree must equal the point with this snapshot number.
    Promote {
        at: u64,
        settings: Option<BucketSettings>,
    },
    /// The source is the primary through the promotion with this number.
    Follow(Option<u64>),
}

impl Position {
    /// In a tree, the versions lie below this name. It sorts after every real name.
    pub const VERSIONS: Name = Name::from_static(&[0xff; 256]);

    /// The path or the key, for a message.
    pub fn text(&self) -> String {
        let names = self.path.strip_prefix(&[Self::VERSIONS]).unwrap_or(&self.path);
        String::from_utf8_lossy(&names.concat()).trim_end_matches('\0').into()
    }
}
