//! A mount's guesses about the inodes that a program will use next, and the hints that they cause.

use crate::{DirPage, Grant, Use};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Attr;
use serde::{Deserialize, Serialize};

/// Each guess names at most [`PREFETCH_MAX`](crate::PREFETCH_MAX) inodes. The leader may leave out any of them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Guess {
    /// Asks for the attributes and the read delegations of inodes that have no other writer.
    Attributes { inos: Vec<InodeId>, sends_hints: bool },
    /// Asks for the write delegations of inodes that only this session holds. The other holders get hints.
    Upgrades { inos: Vec<InodeId> },
    /// Asks for the whole listings of directories that have no other writer. A directory counts as one entry itself.
    Listings { dirs: Vec<InodeId>, entries_max: usize },
    /// Like `Upgrades`, for files that a program is about to open for writing. If the session ends, they count as being written.
    Opens { inos: Vec<InodeId> },
}

impl Guess {
    pub fn inodes(&self) -> &[InodeId] {
        match self {
            Self::Attributes { inos, .. } | Self::Upgrades { inos } | Self::Listings { dirs: inos, .. } | Self::Opens { inos } => inos,
        }
    }

    /// The kind of the delegations in the reply.
    pub fn using(&self) -> Use {
        match self {
            Self::Attributes { .. } | Self::Listings { .. } => Use::Read,
            Self::Upgrades { .. } | Self::Opens { .. } => Use::Write,
        }
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct GuessReply {
    pub inodes: Vec<(Attr, Grant)>,
    /// Each directory's attributes, and its only page.
    pub listings: Vec<(Attr, DirPage)>,
}

/// Tells a holder that another mount expects to need these delegations. It has no answer, and the holder may ignore it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Hint {
    /// Each inode with the stamp of its delegation.
    pub holds: Vec<(InodeId, u64)>,
    /// The other mount only reads, so a downgrade is enough.
    pub keeps_read: bool,
}
