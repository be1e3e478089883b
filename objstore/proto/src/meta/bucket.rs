//! Buckets: the unit of ownership, code and access policy.

use super::{Name, TimeNs};
use crate::{BucketId, Code, InodeId};
use serde::{Deserialize, Serialize};

/// The bucket that every cluster starts with, and that is mounted by default.
pub const HOME: &[u8] = b"home";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shape {
    /// Keys are opaque strings: one directory whose names may hold slashes.
    Flat,
    /// A POSIX tree: key = path.
    Tree,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    pub id: BucketId,
    pub name: Name,
    pub shape: Shape,
    pub code: Code,
    pub root: InodeId,
    pub created: TimeNs,
}

/// A change of codes. Those that nobody chose follow the layout of a networked cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CodeChange {
    /// The founder has this default code without having chosen it. No effect once the cluster has a map.
    Begin(Code),
    /// An operator has chosen the default code.
    DefaultChosen,
    /// Gives [`HOME`] this code, if nobody chose its code and it is empty.
    Home(Code),
    /// An operator gives the bucket this code, for new and for stored data.
    Bucket(BucketId, Code),
    /// A scan found all stripes of the bucket in its code. No effect unless the bucket is still pending since this log index.
    Reencoded(BucketId, u64),
}
