//! Node ids, which programs see as inode numbers and which file handles hold.
//!
//! An inode number stays below 2^53, because JavaScript programs keep it in a double and take equal numbers for hard links.
//! A node id follows from the stored state alone, so a file handle outlives the process.
//!
//! ```text
//! bit 52  51  50
//!      0   0   0   inode                                   a file, also in a snapshot that is mounted by itself
//!      0   0   1   depth (3) · hash (47)                   a directory of a flat bucket
//!      0   1   tag (18) · depth (3) · hash (30)            the same below the directory of snapshots
//!      1   tag (18) · inode (34)                           a file below the directory of snapshots
//! ```
//!
//! An inode from 2^34 on keeps the metadata service's wide id in a snapshot. Only its inode number is folded into the last form.

use crate::tables::Tables;
use crate::types::{NodeId, ROOT};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::SnapshotTag;

const SNAPSHOT_FILE: u64 = 1 << 52;
const SNAPSHOT_PREFIX: u64 = 1 << 51;
const PREFIX: u64 = 1 << 50;
const INODE_BITS: u32 = 34;
const DEPTH_BITS: u32 = 3;
const SNAPSHOT_HASH_BITS: u32 = 30;
const HASH_BITS: u32 = 47;
/// An odd step that puts each range of 2^34 inodes far from the tags of neighbouring snapshots.
const FOLD_STEP: u64 = 162_013;

fn narrow(tag: SnapshotTag, ino: InodeId) -> u64 {
    let tag = SnapshotTag::of_number(u64::from(tag.0) + (ino.0 >> INODE_BITS) * FOLD_STEP);
    SNAPSHOT_FILE | u64::from(tag.0) << INODE_BITS | (ino.0 % (1 << INODE_BITS))
}

impl NodeId {
    /// What `stat` and `readdir` report.
    pub fn inode_number(self) -> u64 {
        SnapshotTag::of_inode(InodeId(self.0)).map_or(self.0, |(tag, ino)| narrow(tag, ino))
    }

    /// Whether this is the directory of snapshots or an inode below it. Nothing there can be changed.
    pub fn is_in_snapshots(self) -> bool {
        self.inode_number() / SNAPSHOT_FILE == 1
    }
}

impl Tables {
    /// The snapshot that is mounted by itself.
    pub fn mounted_snapshot(&self) -> Option<SnapshotTag> {
        SnapshotTag::of_inode(self.root).map(|(tag, _)| tag)
    }

    pub(crate) fn node_of(&self, ino: InodeId) -> NodeId {
        match SnapshotTag::of_inode(ino) {
            _ if ino == self.root => ROOT,
            Some((tag, original)) if Some(tag) == self.mounted_snapshot() => NodeId(original.0),
            Some((tag, original)) if original.0 >> INODE_BITS == 0 => NodeId(narrow(tag, original)),
            _ => NodeId(ino.0),
        }
    }

    pub(crate) fn ino_of(&self, node: NodeId) -> InodeId {
        match self.mounted_snapshot() {
            _ if node == ROOT => self.root,
            Some(tag) if node.0 < SnapshotTag::INODES_MAX => tag.inode(InodeId(node.0)),
            _ if node.0 / SNAPSHOT_FILE == 1 => SnapshotTag::of_number(node.0 >> INODE_BITS).inode(InodeId(node.0 % (1 << INODE_BITS))),
            _ => InodeId(node.0),
        }
    }
}

/// The parts of the node id of a flat bucket's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PrefixId {
    pub snapshot: Option<SnapshotTag>,
    /// The number of slashes in the prefix, up to [`Self::DEPTH_MAX`].
    pub depth: u64,
    /// A node id has only the low bits.
    pub hash: u64,
}

impl PrefixId {
    pub const DEPTH_MAX: u64 = (1 << DEPTH_BITS) - 1;

    pub fn new(snapshot: Option<SnapshotTag>, keys: &[u8]) -> Self {
        // FNV-1a, whose low bits are weak without a final mix. File handles depend on this function, so it must never change.
        let hash = keys.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
        let hash = (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let depth = keys.iter().filter(|byte| **byte == b'/').count() as u64;
        Self { snapshot, depth: depth.min(Self::DEPTH_MAX), hash: hash ^ hash >> 32 }
    }

    pub fn of(node: NodeId) -> Option<Self> {
        let (snapshot, bits) = match node.0 {
            id if id / PREFIX == 1 => (None, HASH_BITS),
            id if id / SNAPSHOT_PREFIX == 1 => (Some(SnapshotTag::of_number(id >> (SNAPSHOT_HASH_BITS + DEPTH_BITS))), SNAPSHOT_HASH_BITS),
            _ => return None,
        };
        Some(Self { snapshot, depth: node.0 >> bits & Self::DEPTH_MAX, hash: node.0 % (1 << bits) })
    }

    pub fn node(self) -> NodeId {
        let (kind, bits) = match self.snapshot {
            None => (PREFIX, HASH_BITS),
            Some(tag) => (SNAPSHOT_PREFIX | u64::from(tag.0) << (SNAPSHOT_HASH_BITS + DEPTH_BITS), SNAPSHOT_HASH_BITS),
        };
        NodeId(kind | self.depth << bits | (self.hash % (1 << bits)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn inode_numbers_are_distinct_and_fit_a_double() {
        let tags = [0, 1, 2, (1 << 18) - 1].map(SnapshotTag);
        let inodes = [1, 2, (1 << 34) - 1, (1 << 34) + 1, (1 << 35) + 1, SnapshotTag::INODES_MAX - 1];
        let mut nodes = Vec::from_iter(inodes.map(NodeId));
        nodes.extend(tags.iter().flat_map(|tag| inodes.map(|ino| NodeId(tag.inode(InodeId(ino)).0))));
        for snapshot in tags.map(Some).into_iter().chain([None]) {
            for keys in ["", "a/", "b/", "a/b/", "1/2/3/4/5/6/7/8/"] {
                let id = PrefixId::new(snapshot, keys.as_bytes());
                assert_eq!(PrefixId::of(id.node()).map(|found| (found.snapshot, found.depth)), Some((snapshot, id.depth)));
                assert!(!id.node().is_in_snapshots());
                nodes.push(id.node());
            }
        }
        let numbers = BTreeSet::from_iter(nodes.iter().map(|node| node.inode_number()));
        assert_eq!((numbers.len(), numbers.last() < Some(&(1 << 53))), (nodes.len(), true));
    }
}
