//! Batches: changes that a mount has applied under write delegations and commits later, in order.

use super::{AttrChange, Command, Kind, MetaError, Name, Owner, Publish, RenameMode, TimeNs};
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
    /// Needs format level 5.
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
}

impl Change {
    /// The inode whose write delegation permits the change.
    pub fn subject(&self) -> InodeId {
        match self {
            Self::Create { dir, .. }
            | Self::CreateClaimed { dir, .. }
            | Self::Link { dir, .. }
            | Self::Unlink { dir, .. }
            | Self::Rmdir { dir, .. }
            | Self::Rename { dir, .. } => *dir,
            Self::SetAttr { ino, .. } | Self::Publish(Publish { ino, .. }) => *ino,
        }
    }

    pub fn created(&self) -> Option<InodeId> {
        if let Self::Create { ino, .. } | Self::CreateClaimed { ino, .. } = self { Some(*ino) } else { None }
    }

    /// Later steps may depend on a change of names, so its failure ends the batch.
    pub fn changes_names(&self) -> bool {
        !matches!(self, Self::SetAttr { .. } | Self::Publish(_))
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
            Change::Unlink { dir, name } => Self::Unlink { dir, name },
            Change::Rmdir { dir, name } => Self::Rmdir { dir, name },
            Change::Rename { dir, from, to } => Self::Rename { from_dir: dir, from, to_dir: dir, to, mode: RenameMode::Replace },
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
    /// The step removed the last name of this inode.
    Orphaned(InodeId),
    Failed(MetaError),
}
