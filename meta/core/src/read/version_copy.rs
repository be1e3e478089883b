//! The checks of `holdfast versions restore --to`. A user may copy the versions of files that its listing shows, which are its own.

use super::history::{HistoryQuery, Scope};
use crate::files::dir;
use crate::state::fail::{invalid, split};
use crate::tracking::versions::tree::Key;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{HistoryEntry, Kind, MetaError, MetaResult, Name, TimeNs, VersionId};

pub struct CopiedVersion {
    pub entry: HistoryEntry,
    /// The inode and the number of its data. Together they name the contents.
    pub data: (InodeId, u64),
}

pub fn version_to_copy(kv: &dyn KvRead, query: &HistoryQuery, id: VersionId, now: TimeNs) -> Result<MetaResult<CopiedVersion>, StateError> {
    split(Scope::for_restore(kv, query, now).and_then(|scope| {
        let key = Key::load(kv, scope.bucket, &scope.record, &Name::copy_from_slice(query.path))?;
        let (_, version) = key.find(kv, Some(id))?.ok_or(MetaError::NoSuchVersion)?;
        let ino = version.ino.ok_or(MetaError::NoSuchVersion)?;

        let inode = dir::inode(kv, ino)?;
        if inode.kind() != Kind::File || !scope.is_visible(&key.history, &version)? {
            return Err(MetaError::NoSuchVersion.into());
        }
        Ok(CopiedVersion { entry: scope.entry(&key.history, &version)?, data: (ino, inode.number) })
    }))
}

/// The user has made the file with its own system calls, so its kernel has checked the rights of the directory.
pub fn check_copy_target(kv: &dyn KvRead, query: &HistoryQuery, into: InodeId) -> Result<MetaResult<()>, StateError> {
    split(dir::inode(kv, into).and_then(|inode| {
        let is_own = query.user.is_none_or(|user| user.is_root || user.uid == inode.uid);
        let is_blank = inode.kind() == Kind::File && inode.size == 0 && !inode.is_linked();
        if inode.bucket == query.bucket && is_own && is_blank {
            Ok(())
        } else {
            invalid("a version is copied only into an empty file without a name, which belongs to you")
        }
    }))
}
