//! Versioning, object lock and lifecycle rules. `docs/dev/formats/versions.md` describes the rows.
//!
//! [`tree`] has what differs in a tree. The rest of this text is about flat buckets.
//! The directory entry of a key always names its current version, unless that is a delete marker. Mounts and ordinary listings therefore
//! read nothing of this module. The inode of a recorded version has [`InodeFlags::VERSION`], which makes every command refuse to change
//! or unlink it. Only [`History::remove`] clears that flag, after it has checked the version's lock.

mod change;
mod history;
pub(crate) mod lifecycle;
pub(crate) mod lock;
pub(crate) mod purge;
pub(crate) mod settings;
pub(crate) mod tree;
pub(crate) mod trusted_time;

pub(crate) use change::{add_marker, change, etag, object_of, put, restore, with_expiry};
pub(crate) use history::{Head, History, Leaving, Version, has_any};
pub(crate) use settings::Settings;

use crate::state::fail::Done;
use crate::state::record::Inode;
use holdfast_objstore_proto::meta::{InodeFlags, MetaError};

/// Refuses the inode of an object version.
pub(crate) fn check_mutable(inode: &Inode) -> Done<()> {
    if inode.flags.intersects(InodeFlags::VERSION) { Err(MetaError::NotPermitted.into()) } else { Ok(()) }
}
