//! The files that an ended session had not committed, and the conditions for their return. An archive stores this with postcard.

use bytes::Bytes;
use holdfast_objstore_proto::meta::{AttrChange, CHUNK_BYTES, Kind, Name};
use holdfast_objstore_proto::{InodeId, SessionId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rescue {
    pub(super) session: SessionId,
    /// Of the metadata. `None` below format level 10.
    pub(super) incarnation: Option<u32>,
    /// Seconds since 1970.
    pub(super) ended_at: u64,
    /// The change counters of committed inodes after the session's last acknowledged batch.
    pub(super) versions: BTreeMap<InodeId, u64>,
    /// Directories come first, each before those below it.
    pub(super) items: Vec<Item>,
}

/// One inode with uncommitted changes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Item {
    pub ino: InodeId,
    pub kind: Kind,
    /// `None` if its creation was acknowledged.
    pub creation: Option<Creation>,
    pub attrs: AttrChange,
    /// In the order of the calls. `None` removes one.
    pub xattrs: Vec<(Name, Option<Bytes>)>,
    /// At least one.
    pub links: Vec<Link>,
    pub data: Option<Data>,
    /// The committed inodes that must be unchanged.
    pub needs: BTreeSet<InodeId>,
    pub obstacle: Option<Obstacle>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Creation {
    pub rdev: u32,
    pub target: Bytes,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Link {
    pub dir: InodeId,
    pub name: Name,
    /// From the mount's root. Only people use it.
    pub path: Vec<u8>,
    pub is_committed: bool,
}

/// The uncommitted bytes of a file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Data {
    pub size: u64,
    /// Further bytes are committed, or its writer had not finished.
    pub is_partial: bool,
    /// Ascending.
    pub segments: Vec<Segment>,
}

/// Adjacent bytes within one chunk.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Segment {
    pub offset: u64,
    pub len: u32,
    #[serde(skip)]
    pub parts: Vec<Bytes>,
}

/// Why an item stays in the archive. New variants go to the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("it was still open for writing, or its close failed")]
    Open,
    #[error("a program had locked it")]
    Locked,
    #[error("it replaced earlier contents")]
    Replacement,
    #[error("its directory lost an update, a rename or a removal")]
    OtherLoss,
    #[error("the mount has --on-loss stop")]
    Stopped,
    #[error("the cluster was below format level 10")]
    Level,
    #[error("it or its directory may have changed since")]
    Changed,
    #[error("an operator evicted the mount")]
    Dismissed,
    #[error("the bucket was deleted, renamed or restored")]
    OtherBucket,
    #[error("the cluster refused it")]
    Refused,
}

impl Data {
    /// `pieces` are ascending and disjoint.
    pub fn new(size: u64, is_partial: bool, pieces: impl IntoIterator<Item = (u64, Bytes)>) -> Self {
        let mut segments = Vec::<Segment>::new();
        for (mut offset, mut bytes) in pieces {
            while !bytes.is_empty() {
                let part = bytes.split_to(bytes.len().min((CHUNK_BYTES - offset % CHUNK_BYTES) as usize));
                let len = part.len() as u32;

                match segments.last_mut().filter(|last| last.end() == offset && !offset.is_multiple_of(CHUNK_BYTES)) {
                    Some(last) => {
                        last.len += len;
                        last.parts.push(part);
                    }
                    None => segments.push(Segment { offset, len, parts: vec![part] }),
                }
                offset += u64::from(len);
            }
        }

        Self { size, is_partial, segments }
    }

    /// The bytes of the file that no segment has.
    pub fn absent_bytes(&self) -> u64 {
        self.size.saturating_sub(self.segments.iter().map(|segment| u64::from(segment.len)).sum())
    }
}

impl Segment {
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.len.into())
    }
}

impl Item {
    /// It only sets attributes of a committed inode, which is no reason to keep an archive.
    pub fn is_only_attributes(&self) -> bool {
        self.data.is_none() && self.links.iter().all(|link| link.is_committed)
    }

    fn path(&self) -> String {
        holdfast_objstore_base::text::distinct(&self.links[0].path) + if self.kind == Kind::Dir { "/" } else { "" }
    }
}

impl Rescue {
    /// Unique among the rescues of one mount, and safe in a file name.
    pub fn name(&self) -> String {
        format!("{}-{}", self.ended_at, self.session.0)
    }

    /// Whether a mount should still try to put something back.
    pub fn may_return(&self) -> bool {
        self.items.iter().any(|item| item.obstacle.is_none())
    }

    /// Relative to the mount's root. A directory ends with a slash.
    pub fn paths(&self) -> Vec<String> {
        let mut paths = Vec::from_iter(self.items.iter().filter(|item| !item.is_only_attributes()).map(Item::path));
        paths.sort_unstable();
        paths
    }

    pub(super) fn log_obstacles(&self) {
        for (item, obstacle) in self.items.iter().filter_map(|item| Some((item, item.obstacle?))) {
            tracing::warn!(path = ?item.path(), reason = %obstacle, "a closed file stays in its archive");
        }
    }

    /// The rescue without the `arrived` items. The others stay for good, with `obstacle` unless they have their own.
    pub(super) fn without(&self, arrived: &BTreeSet<InodeId>, obstacle: Obstacle) -> Self {
        let staying = self.items.iter().filter(|item| !arrived.contains(&item.ino) && !item.is_only_attributes());
        let items = staying.map(|item| Item { obstacle: item.obstacle.or(Some(obstacle)), ..item.clone() }).collect();

        Self { items, versions: BTreeMap::new(), ..*self }
    }
}
