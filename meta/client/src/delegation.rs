//! The messages that only caching sessions use: glimpses, directory pages and the leader's limits on delegations.

use crate::Grant;
pub use holdfast_meta_core::lease::CREATOR_STAMP;
use holdfast_meta_core::lease::Using;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, DirEntry, TimeNs};
use serde::{Deserialize, Serialize};

/// A writer's answer to a glimpse. In each case, the changes that it had queued for the inode are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Glimpsed {
    /// It keeps the write delegation, and these attributes are newer than the committed ones.
    Writing { size: u64, mapped: u64, mode: u32, mtime: TimeNs, ctime: TimeNs },
    /// It has committed everything and keeps a read delegation.
    Shared,
    /// It has returned the delegation, as after a recall.
    Returned,
}

impl Glimpsed {
    pub fn keeps(self) -> Option<Using> {
        match self {
            Self::Writing { .. } => Some(Using::Write),
            Self::Shared => Some(Using::Read),
            Self::Returned => None,
        }
    }

    pub fn overlay(self, committed: Attr) -> Attr {
        match self {
            Self::Writing { size, mapped, mode, mtime, ctime } => Attr { size, mapped, mode, mtime, ctime, ..committed },
            Self::Shared | Self::Returned => committed,
        }
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct DirQuery {
    pub dir: InodeId,
    /// The page starts above this cookie.
    pub after: u64,
    pub entries_max: usize,
    /// Also asks for delegations on the entries.
    pub with_children: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DirPage {
    pub entries: Vec<DirEntry>,
    /// No entry follows.
    pub is_last: bool,
    pub parent: InodeId,
    pub grant: Grant,
    /// The entries that could be granted without a callback.
    pub children: Vec<(Attr, Grant)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegations {
    /// Mounts may queue more changes. False at format level 1, while the metadata or the table of delegations is full,
    /// and while the leader may have been replaced. Changes that are already queued are accepted in any case.
    pub may_queue: bool,
    /// Mounts should return delegations that they do not use.
    pub crowded: bool,
}
