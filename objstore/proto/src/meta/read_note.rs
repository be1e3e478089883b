//! Access times. A mount notes the reads that `relatime` would record, and commits them in batches.

use super::TimeNs;
use crate::InodeId;
use serde::{Deserialize, Serialize};

/// The notes of one command. Other commands wait while it is applied.
pub const READ_NOTES_MAX: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadNote {
    pub ino: InodeId,
    pub at: TimeNs,
    /// The access time that the reader saw. A note arrives late, and must not undo a time that a program has set since.
    pub former: TimeNs,
}
