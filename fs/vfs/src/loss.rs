//! The description of a loss that has stopped a mount.

use bytes::Bytes;
use holdfast_objstore_base::text::distinct;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Crash,
    Eviction,
}

/// Why a mount has stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    pub cause: Cause,
    /// The files and directories that had unsynced changes.
    pub inodes: u64,
    pub locks: u64,
    /// Each path ends with a zero byte.
    pub(crate) names: Bytes,
}

impl Loss {
    /// The affected files and directories that were found, relative to the mount's root. A lost creation shows as its directory.
    pub fn paths(&self) -> Vec<String> {
        self.names.split(|byte| *byte == 0).filter(|path| !path.is_empty()).map(distinct).collect()
    }
}
