//! The description of a loss that has stopped a mount.

use bytes::Bytes;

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
        String::from_utf8_lossy(&self.names).split_terminator('\0').map(String::from).collect()
    }
}
