//! Batches: changes that a mount has applied under write delegations and commits later, in order.

use super::{AttrChange, Command, Kind, MetaError, Name, Owner, Publish, RenameMode, SetXattr, TimeNs};
use crate::InodeId;
use serde::{Deserialize, Serialize};

pub const BATCH_STEPS_MAX: usize = 1024;

/// One change of a [`Command::Batch`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// When the mount applied the change. Timestamps are taken from here, so the commit does not alter them.
    pub at: TimeNs,
    pub change: Change,
}

/// The commands that a batch can carry. A separate type keeps batches from nesting, which bounds the decoder's stack.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Change {
    Create {
        dir: InodeId,
        name: Name,
        ino: InodeId,
        kind: Kind,
        mode: u32,
        owner: Owner,
        rdev: u32,
        target: Name,
    },
    Link {
        dir: InodeId,
        name: Name,
        ino: InodeId,
    },
    Unlink {
        dir: InodeId,
        name: Name,
    },
    Rmdir {
        dir: InodeId,
        name: Name,
    },
    Rename {
        dir: InodeId,
        from: Name,
        to: Name,
    },
    SetAttr {
        ino: InodeId,
        change: AttrChange,
    },
    Publish(Publish),
    /// A Create under a claim of its name. Mounts commit these in any order, so the directory's times only advance to `dir_time`.
    CreateClaimed {
        dir: InodeId,
        name: Name,
        ino: InodeId,
        kind: Kind,
        mode: u32,
        owner: Owner,
        rdev: u32,
        target: Name,
        dir_time: TimeNs,
    },
    /// A rename within one directory or between two.
    Move {
        from_dir: InodeId,
        from: Name,
        to_dir: InodeId,
        to: Name,
        /// The moved file, if it replaces another one and has uncommitted data. The batch ends here if a Publish of it has failed.
        replacement: Option<InodeId>,
    },
    /// An Unlink under a claim of its name.
    UnlinkClaimed {
        dir: InodeId,
        name: Name,
        dir_time: TimeNs,
    },
    /// A Rename to an unused name, under a claim of both names.
    RenameClaimed {
        dir: InodeId,
        from: Name,
        to: Name,
        dir_time: TimeNs,
    },
    CreateUnnamed {
        dir: InodeId,
        ino: InodeId,
        mode: u32,
        owner: Owner,
    },
    /// A truncation to the size 0.
    Empty {
        ino: InodeId,
        number: u64,
        mtime: TimeNs,
    },
    SetXattr(SetXattr),
}

impl Change {
    /// The inode whose write delegation or share permits the change. A Move also needs its `to_dir`.
    pub fn subject(&self) -> InodeId {
        match self {
            Self::Create { dir, .. }
            | Self::CreateClaimed { dir, .. }
            | Self::CreateUnnamed { dir, .. }
            | Self::Link { dir, .. }
            | Self::Unlink { dir, .. }
            | Self::UnlinkClaimed { dir, .. }
            | Self::Rmdir { dir, .. }
            | Self::Rename { dir, .. }
            | Self::RenameClaimed { dir, .. }
            | Self::Move { from_dir: dir, .. } => *dir,
            Self::SetAttr { ino, .. } | Self::Empty { ino, .. } => *ino,
            Self::Publish(Publish { ino, .. }) | Self::SetXattr(SetXattr { ino, .. }) => *ino,
        }
    }

    pub fn created(&self) -> Option<InodeId> {
        match self {
            Self::Create { ino, .. } | Self::CreateClaimed { ino, .. } | Self::CreateUnnamed { ino, .. } => Some(*ino),
            _ => None,
        }
    }

    pub fn replacement(&self) -> Option<InodeId> {
        if let Self::Move { replacement, .. } = self { *replacement } else { None }
    }

    pub fn changes_names(&self) -> bool {
        !matches!(self, Self::SetAttr { .. } | Self::Publish(_) | Self::Empty { .. } | Self::SetXattr(_))
    }

    /// Later steps may depend on the change, so its failure ends the batch.
    pub fn is_essential(&self) -> bool {
        !matches!(self, Self::SetAttr { .. } | Self::Publish(_))
    }

    /// The time to which a change under a share advances its directory.
    pub fn dir_time(&self) -> Option<TimeNs> {
        match self {
            Self::CreateClaimed { dir_time, .. } | Self::UnlinkClaimed { dir_time, .. } | Self::RenameClaimed { dir_time, .. } => {
                Some(*dir_time)
            }
            _ => None,
        }
    }

    /// The names that a change under a share has claimed, and whether each exists afterwards.
    pub fn claimed_names(&self) -> impl Iterator<Item = (&Name, bool)> {
        let (removed, added) = match self {
            Self::CreateClaimed { name, .. } => (None, Some(name)),
            Self::UnlinkClaimed { name, .. } => (Some(name), None),
            Self::RenameClaimed { from, to, .. } => (Some(from), Some(to)),
            _ => (None, None),
        };
        removed.map(|name| (name, false)).into_iter().chain(added.map(|name| (name, true)))
    }
}

impl From<Change> for Command {
    fn from(change: Change) -> Self {
        match change {
            Change::Create { dir, name, ino, kind, mode, owner, rdev, target }
            | Change::CreateClaimed { dir, name, ino, kind, mode, owner, rdev, target, .. } => {
                Self::Create { dir, name, ino, kind, mode, owner, rdev, target }
            }
            Change::Link { dir, name, ino } => Self::Link { dir, name, ino },
            Change::Unlink { dir, name } | Change::UnlinkClaimed { dir, name, .. } => Self::Unlink { dir, name },
            Change::Rmdir { dir, name } => Self::Rmdir { dir, name },
            Change::Move { from_dir, from, to_dir, to, .. } => Self::Rename { from_dir, from, to_dir, to, mode: RenameMode::Replace },
            Change::CreateUnnamed { dir, ino, mode, owner } => Self::CreateUnnamed { dir, ino, mode, owner },
            Change::Empty { ino, number, mtime } => Self::Truncate { ino, number, size: 0, mtime },
            Change::SetXattr(change) => Self::SetXattr(change),
            Change::Rename { dir, from, to } | Change::RenameClaimed { dir, from, to, .. } => {
                Self::Rename { from_dir: dir, from, to_dir: dir, to, mode: RenameMode::Replace }
            }
            Change::SetAttr { ino, change } => Self::SetAttr { ino, change },
            Change::Publish(publish) => Self::Publish(publish),
        }
    }
}

impl Command {
    /// Empty unless this is a batch.
    pub fn steps(&self) -> &[Step] {
        if let Self::Batch(steps) = self { steps } else { &[] }
    }

    /// The command's own Publish, or those of its steps.
    pub fn publishes(&self) -> impl Iterator<Item = &Publish> {
        let own = if let Self::Publish(publish) | Self::Write(_, publish) = self { Some(publish) } else { None };
        self.steps().iter().filter_map(|step| if let Change::Publish(publish) = &step.change { Some(publish) } else { None }).chain(own)
    }
}

/// What the mount cannot work out from a step by itself. Replies are stored, so this is kept small.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    Published {
        mapped: u64,
        change: u64,
    },
    /// The step removed the last name of this inode, or created it without one.
    Orphaned(InodeId),
    Failed(MetaError),
}
