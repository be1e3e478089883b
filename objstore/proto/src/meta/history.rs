//! The leader's commands for finished files and for versions in trees.

use super::Name;
use crate::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// The files, names or versions that one such command handles.
pub const HISTORY_ITEMS_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryChange {
    /// One step of the pass that gives names from before level 6 their rows. Replies `Reaped`.
    IndexNames,
    /// Finishes each file whose data still has this number. Replies `Expired`, with the files that it has finished.
    Finish(Vec<(InodeId, u64)>),
    /// The writer of these unfinished files was cut off. Replies `Done`.
    MarkIncomplete(Vec<InodeId>),
    /// Continues the queued walks, from the one with this row key on. Replies `Done`.
    Walk { from: Name },
    /// Replies `RangeChanged` with the copy and the next chunk, or `Done` at the end.
    Separate(Separation),
    /// Removes those of the keys' versions that are neither current nor locked. Replies `Expired`.
    Purge { bucket: BucketId, versions: Vec<(Name, u64)> },
    /// A mount has refused a write to this unfinished file for lack of space. Replies `Done`.
    WriteRefused(InodeId),
}

/// One step of moving versions from an inode to a copy of it by reference.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Separation {
    pub ino: InodeId,
    /// The number of the inode's data. The separation ends if that has changed.
    pub number: u64,
    pub versions: Selection,
    /// The copy so far, and its next chunk.
    pub progress: Option<(InodeId, u32)>,
}

/// Some of the versions that share an inode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    All,
    /// Those that are not the file which their key shows now.
    Noncurrent,
    One {
        key: Name,
        sequence: u64,
    },
}
