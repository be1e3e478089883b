//! Changes of a file's byte range that write no data: fallocate and copy_file_range.

use super::TimeNs;
use crate::InodeId;
use serde::{Deserialize, Serialize};

/// One command does a bounded amount of work, and its reply says how far it got. It takes the inode's next number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRange {
    pub ino: InodeId,
    pub offset: u64,
    pub len: u64,
    pub content: RangeContent,
    /// Otherwise the file grows to include the range. A copy always grows it.
    pub keep_size: bool,
    pub mtime: TimeNs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeContent {
    Unchanged,
    Hole,
    /// Shares the extents of a file in the same bucket. The copy stops at the end of that file.
    Copy {
        source: InodeId,
        offset: u64,
    },
}

impl ChangeRange {
    /// The change that remains after its first `bytes`.
    pub fn after(mut self, bytes: u64) -> Self {
        if let RangeContent::Copy { offset, .. } = &mut self.content {
            *offset += bytes;
        }
        Self { offset: self.offset + bytes, len: self.len - bytes, ..self }
    }
}
