//! The pages of `holdfast du`. A page has partial sums, and its reader adds them up, so the leader keeps nothing between two pages.

use super::{Name, User};
use crate::InodeId;
use serde::{Deserialize, Serialize};

/// What a program asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeRequest {
    /// From [`User::top`].
    pub path: Name,
    /// A deeper directory counts for its ancestor at this depth.
    pub depth: u32,
    /// Separates the files of each owner, and counts the old versions too.
    pub by_owner: bool,
}

/// What the leader is asked. An administrator counts as root at the top of the bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeQuery {
    pub user: User,
    pub request: SizeRequest,
    /// It may name the files of other users, so it stays in the mount.
    pub cursor: SizeCursor,
}

/// Where a page begins. It has names and no inodes, so every page finds its way anew and checks the rights on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SizeCursor {
    #[default]
    Start,
    /// In this directory of a tree. `cookies` has the last counted entry of the request's directory and of each one down to `path`.
    Tree { path: Name, cookies: Vec<u64> },
    /// After this key of a flat bucket.
    Keys(Name),
    /// At the key that has this suffix after the request's path, with the versions below a sequence number.
    Versions { suffix: Name, below: u64 },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizePage {
    pub sums: Vec<(SizeGroup, SizeSum)>,
    /// The directories below which nothing is counted, from the request's path.
    pub skipped: Vec<(Name, SkipReason)>,
}

/// A page can be empty before the end.
pub type SizeStep = (SizePage, Option<SizeCursor>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SizeGroup {
    /// A directory, from the request's path. The sum leaves out the directories below it that have groups of their own.
    pub path: Name,
    /// Only by owner.
    pub uid: Option<u32>,
    /// The sum is one file that has further names or versions. The reader counts it only the first time.
    pub shared: Option<InodeId>,
}

/// Sizes are lengths, as in quotas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeSum {
    pub bytes: u64,
    /// Everything except directories.
    pub files: u64,
    pub version_bytes: u64,
    /// The files that only versions keep.
    pub versions: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SkipReason {
    Unlistable,
    /// Its path is longer than any that a system call takes.
    TooDeep,
}

/// One page, as a program gets it from its mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SizeReply {
    Page { page: SizePage, is_last: bool },
    Failed(String),
}

impl SizeSum {
    pub fn include(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.files = self.files.saturating_add(other.files);
        self.version_bytes = self.version_bytes.saturating_add(other.version_bytes);
        self.versions = self.versions.saturating_add(other.versions);
    }
}

impl SizePage {
    /// About the memory that it takes.
    pub fn weight_bytes(&self) -> usize {
        let paths = self.sums.iter().map(|(group, _)| &group.path).chain(self.skipped.iter().map(|(path, _)| path));
        paths.map(|path| path.len() + size_of::<(SizeGroup, SizeSum)>()).sum()
    }
}

impl SizeRequest {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a request encodes")
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

impl SizeCursor {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a cursor encodes")
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

impl SizeReply {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a reply encodes")
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}
