//! Snapshots of buckets and holds for metadata backups: their commands, and the ids under which a snapshot is read.
//!
//! ```text
//! inode in a snapshot   0 1 · tag (18 bits) · inode (44 bits)     tag 0: the directory that lists the snapshots of this root
//! bucket in a snapshot  1 · 0 (13 bits) · tag (18 bits)
//! ```

use super::{Name, TimeNs};
use crate::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

const INODE_BITS: u32 = 44;
const TAG_BITS: u32 = 18;
const SNAPSHOT_INODE: u64 = 1 << (INODE_BITS + TAG_BITS);
const SNAPSHOT_BUCKET: u32 = 1 << 31;

/// Identifies an existing snapshot within the cluster. A deleted snapshot's tag is reused after 262,143 further snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotTag(pub u32);

impl SnapshotTag {
    /// The tag of the directory that lists a bucket's snapshots.
    pub const LIST: Self = Self(0);
    /// Snapshots can only hold inodes below this number.
    pub const INODES_MAX: u64 = 1 << INODE_BITS;

    pub fn of_number(number: u64) -> Self {
        Self((number % (1 << TAG_BITS)) as u32)
    }

    /// The number of `ino` within this snapshot.
    pub fn inode(self, ino: InodeId) -> InodeId {
        InodeId(SNAPSHOT_INODE | u64::from(self.0) << INODE_BITS | (ino.0 % Self::INODES_MAX))
    }

    /// The id under which this snapshot can be listed by key.
    pub fn bucket(self) -> BucketId {
        BucketId(SNAPSHOT_BUCKET | self.0)
    }

    /// The tag and the original inode. `None` for an inode outside of snapshots.
    pub fn of_inode(ino: InodeId) -> Option<(Self, InodeId)> {
        (ino.0 / SNAPSHOT_INODE == 1).then(|| (Self::of_number(ino.0 >> INODE_BITS), InodeId(ino.0 % Self::INODES_MAX)))
    }

    pub fn of_bucket(bucket: BucketId) -> Option<Self> {
        bucket.0.checked_sub(SNAPSHOT_BUCKET).filter(|tag| tag >> TAG_BITS == 0).map(Self)
    }
}

/// Each replies `Done`, unless it says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotChange {
    /// `scheduled`: the interval of the schedule that takes it, and the number of that interval since the epoch.
    Create { bucket: BucketId, name: Name, scheduled: Option<(TimeNs, i64)> },
    /// The snapshot becomes unreachable at once. `Purge` frees its rows.
    Delete { bucket: BucketId, name: Name },
    /// One bounded step for the oldest deleted snapshot. Replies `Reaped`, with `done` when none is left.
    Purge,
    /// Sets the schedule with this interval. Without `keep_ns` it is removed, and its snapshots stay.
    Schedule { bucket: BucketId, every_ns: TimeNs, keep_ns: Option<TimeNs> },
    /// The snapshot that a restore takes first. It expires, and may exceed the cluster's limit on snapshots.
    CreateBeforeRestore { bucket: BucketId, name: Name, keep_ns: TimeNs },
}

/// Each replies `Done`, unless it says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldChange {
    /// Holds every stripe until `Seal`. The backup is captured between the two. Replies `Hold`.
    Begin { keep_ns: TimeNs, gives_way: bool },
    /// Stripes that are published from now on are not held.
    Seal { id: u64 },
    /// The backup's file is durable.
    Complete { id: u64 },
    /// Ends the hold. `Purge` frees its stripes.
    Release { id: u64 },
    /// One bounded step for a released hold. Replies `Reaped`, with `done` when none is left.
    Purge,
    /// `Release` for lack of space. The state remembers it until the next `Complete`.
    GiveWay { id: u64 },
    /// Records where the backup was written, for the operator.
    NameFile { id: u64, file: String },
}

/// A name that a restore changes. The step fails with `PreconditionFailed` if someone else has changed it meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredName {
    pub dir: InodeId,
    pub name: Name,
    /// The inode that the name must have, with the number of its last change of data.
    pub expected: Option<(InodeId, u64)>,
}

/// One step of a restore. A `source` is an inode in a snapshot of the same bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStep {
    /// Makes `ino` a copy of `source` that shares its data. A directory starts empty. Chunk 0 spends the id.
    /// Replies `RangeChanged`: the copy has its name if it has a link, and otherwise continues at chunk `len`.
    Copy { source: InodeId, ino: InodeId, from_chunk: u32, at: RestoredName },
    /// Gives a restored file a further name. Replies `Done`.
    Link { ino: InodeId, at: RestoredName },
    /// Removes a file or an empty directory. Replies `Done`.
    Remove { at: RestoredName },
    /// Gives a directory the attributes of `source`. Replies `Done`.
    Attributes { source: InodeId, ino: InodeId },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_ids_are_distinct_from_ordinary_ones() {
        for (number, ino) in [(1, 1), ((1 << TAG_BITS) - 1, SnapshotTag::INODES_MAX - 1), (1 << TAG_BITS, 7)] {
            let tag = SnapshotTag::of_number(number);
            assert_eq!(SnapshotTag::of_inode(tag.inode(InodeId(ino))), Some((tag, InodeId(ino))));
            assert_eq!(SnapshotTag::of_bucket(tag.bucket()), Some(tag));
            assert_eq!((SnapshotTag::of_inode(InodeId(ino)), SnapshotTag::of_inode(InodeId(u64::MAX - ino))), (None, None));
        }
        assert_eq!((SnapshotTag::of_bucket(BucketId(1)), SnapshotTag::of_bucket(BucketId(u32::MAX))), (None, None));
    }
}
