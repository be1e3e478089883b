//! The messages that only caching sessions use: glimpses, directory pages and the leader's limits on delegations.

use crate::{Grant, MapPart};
use holdfast_meta_core::lease::Using;
pub use holdfast_meta_core::lease::{ByteRanges, CREATOR_STAMP, Claim, NameChanges, WaitingNames};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use holdfast_objstore_proto::meta::{Attr, DirEntry, Name, TimeNs};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A writer's answer to a glimpse. The changes that it had queued for the inode are committed, unless a peek was [narrow](Wanted::is_narrow).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Glimpsed {
    /// It keeps the write delegation, and these attributes are newer than the committed ones.
    Writing { size: u64, mapped: u64, mode: u32, mtime: TimeNs, ctime: TimeNs },
    /// It has committed everything and keeps a read delegation.
    Shared,
    /// It has returned the delegation, as after a recall.
    Returned,
    /// Answers a peek: it has committed what was wanted, and keeps its write delegation or its share.
    /// Publishes up to `number` leave the wanted bytes as they are.
    Busy { size: u64, mapped: u64, mode: u32, mtime: TimeNs, ctime: TimeNs, number: u64 },
}

impl Glimpsed {
    pub fn keeps(self) -> Option<Using> {
        match self {
            Self::Writing { .. } | Self::Busy { .. } => Some(Using::Write),
            Self::Shared => Some(Using::Read),
            Self::Returned => None,
        }
    }

    /// Adds the writes of one share of a file to what is known of the others.
    pub fn merge(self, known: Attr) -> Attr {
        let own = self.overlay(known.clone());
        let (mtime, ctime) = if own.ctime > known.ctime { (own.mtime, own.ctime) } else { (known.mtime, known.ctime) };
        Attr { size: known.size.max(own.size), mapped: known.mapped.max(own.mapped), mtime, ctime, ..known }
    }

    pub fn overlay(self, committed: Attr) -> Attr {
        match self {
            Self::Busy { .. } if committed.kind == Kind::Dir => committed,
            // A later change was committed after the answer.
            Self::Writing { ctime, .. } if committed.kind == Kind::Dir && committed.ctime > ctime => committed,
            Self::Writing { size, mapped, mode, mtime, ctime } | Self::Busy { size, mapped, mode, mtime, ctime, .. } => {
                Attr { size, mapped, mode, mtime, ctime, ..committed }
            }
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
    /// In the first page: the [`WaitingNames`] of the whole directory. They replace the committed entries of all pages.
    #[serde(skip)]
    pub waiting: NameChanges,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegations {
    /// Mounts may queue more changes. False while the metadata or the table of delegations is full,
    /// and while the leader may have been replaced. Changes that are already queued are accepted in any case.
    pub may_queue: bool,
    /// Mounts should return delegations that they do not use.
    pub crowded: bool,
}

/// What a peek needs committed, beside the holder's queued changes of the inode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    NoData,
    /// The range, as far as it lies within the file. Other shares have extended the file to `size_min`.
    Bytes {
        range: Range<u64>,
        size_min: u64,
    },
    AllData,
    /// Only this name of a directory. Other changes may stay queued.
    Name(Name),
    /// Only a directory's attributes. Changes of its size and times may stay queued, and the answer has them.
    Attributes,
}

impl Wanted {
    pub fn has_data(&self) -> bool {
        matches!(self, Self::Bytes { .. } | Self::AllData)
    }

    pub fn is_narrow(&self) -> bool {
        matches!(self, Self::Name(_) | Self::Attributes)
    }
}

/// The answer to a [`Claim`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Claimed {
    /// The stamp of the share, or `Through` for a refusal.
    pub grant: Grant,
    /// Committed. For a granted name, they include all claimed names, and `mtime` is the time of this creation.
    pub attr: Attr,
    /// The claimed bytes around those that were asked for.
    pub range: Range<u64>,
    /// Always false. The encoding is positional.
    pub has_reserved_next: bool,
}

/// Inodes in one [`Meta::prefetch`](crate::Meta::prefetch).
pub const PREFETCH_MAX: usize = 512;

/// An inode that the session holds, as it was at one moment.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Prefetched<Map = MapPart> {
    pub attr: Attr,
    pub grant: Grant,
    /// Of the start of a file.
    pub map: Option<Map>,
}
