//! Directories that S3 has made leave with their last key. The leader keeps those that a mount uses.
//!
//! The kernel does not tell a mount where its programs' working directories are. A directory therefore counts as used once a mount has
//! changed a file in it. The leader notes that in a hidden attribute, which every release stores alike.

use crate::commands::{bucket, object};
use crate::files::{dir, xattr};
use crate::state::fail::{Done, split};
use crate::tracking::versions::History;
use crate::tracking::versions::lifecycle::IS_VERSION;
use crate::tracking::versions::tree::records;
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Change, Command, Kind, MetaResult, SetXattr, Shape, VersionChange, XATTR_USED};
use std::collections::BTreeSet;

/// Any change of a visible attribute makes a directory permanent. No mount can have set this one, so its removal changes no other.
const XATTR_NEVER_SET: &[u8] = b"system.holdfast";

/// What the leader knows of the mounts. Each has its own root and the bucket's root open.
pub struct Mounts<'a> {
    pub is_open: &'a dyn Fn(InodeId) -> bool,
    /// They are passing from one process to the next, and have nothing open meanwhile.
    pub are_restarting: bool,
}

fn is_implicit(kv: &dyn KvRead, ino: InodeId) -> Result<bool, StateError> {
    Ok(split(dir::open(kv, ino))?.is_ok_and(|dir| !object::is_explicit(&dir)))
}

fn is_marked(kv: &dyn KvRead, ino: InodeId) -> Done<bool> {
    Ok(xattr::stored(kv, ino)?.get(XATTR_USED).is_some())
}

fn mark(ino: InodeId) -> SetXattr {
    SetXattr::new(ino, XATTR_USED, Some(Bytes::new()))
}

/// The marks to commit before a mount's `command`. A directory needs one in its life.
pub fn directories_in_use(kv: &dyn KvRead, command: &Command) -> Result<MetaResult<Vec<SetXattr>>, StateError> {
    let mut marks = Vec::new();
    for ino in changed_directories(command) {
        if is_implicit(kv, ino)? && split(is_marked(kv, ino))? == Ok(false) {
            marks.push(mark(ino));
        }
    }
    Ok(Ok(marks))
}

/// The removal of a subdirectory does not count, because gateways send that too.
fn changed_directories(command: &Command) -> BTreeSet<InodeId> {
    use Command as C;
    let mut dirs = BTreeSet::new();
    match command {
        C::Create { dir, .. } | C::CreateUnnamed { dir, .. } | C::Link { dir, .. } | C::Unlink { dir, .. } => dirs.extend([*dir]),
        C::Rename { from_dir, to_dir, .. } | C::RenameWithWhiteout { from_dir, to_dir, .. } => dirs.extend([*from_dir, *to_dir]),
        _ => {}
    }
    for step in command.steps() {
        match &step.change {
            Change::Create { dir, .. }
            | Change::CreateClaimed { dir, .. }
            | Change::CreateUnnamed { dir, .. }
            | Change::Link { dir, .. }
            | Change::Unlink { dir, .. }
            | Change::UnlinkClaimed { dir, .. }
            | Change::Rename { dir, .. }
            | Change::RenameClaimed { dir, .. } => dirs.extend([*dir]),
            Change::Move { from_dir, to_dir, .. } => dirs.extend([*from_dir, *to_dir]),
            Change::Rmdir { .. } | Change::SetAttr { .. } | Change::Empty { .. } | Change::Publish(_) | Change::SetXattr(_) => {}
        }
    }
    dirs
}

/// The changes that keep `command` from removing an open directory together with its last key, or a used one in a mounted bucket.
///
/// They cover every such directory above the keys, because several commands can empty a directory together.
pub fn keep_used_directories(kv: &dyn KvRead, command: &Command, mounts: &Mounts) -> Result<MetaResult<Vec<SetXattr>>, StateError> {
    split(used_directories(kv, command, mounts).map(|kept| {
        // The mark outlasts the change, and tells that S3 has made the directory.
        kept.into_iter().flat_map(|ino| [mark(ino), SetXattr::new(ino, XATTR_NEVER_SET, None)]).collect()
    }))
}

fn used_directories(kv: &dyn KvRead, command: &Command, mounts: &Mounts) -> Done<BTreeSet<InodeId>> {
    let mut kept = BTreeSet::new();
    let (id, deleted) = match command {
        Command::DeleteObject { bucket, key, .. }
        | Command::DeleteObjectWithAgent { bucket, key, .. }
        | Command::ChangeVersion { bucket, key, change: VersionChange::Delete { .. }, .. } => (*bucket, vec![key]),
        Command::Expire(step) => {
            (step.bucket, step.versions.iter().filter(|(_, number)| number & IS_VERSION == 0).map(|(key, _)| key).collect())
        }
        _ => return Ok(kept),
    };
    let Some(tree) = split(bucket::by_id(kv, id))?.ok().filter(|record| record.shape == Shape::Tree) else { return Ok(kept) };
    let is_mounted = mounts.are_restarting || (mounts.is_open)(tree.root);

    for key in deleted {
        let Some(found) = object::find(kv, &tree, key)? else { continue };
        // A write names no directory, but it removes the file's stored ETag.
        let is_written = is_mounted && !found.is_dir && object::info(kv, found.dentry.ino)?.is_none_or(|info| info.etag.is_none());
        let written_in = found.way.last().filter(|_| is_written).map(|(dir, _)| *dir);
        for ino in found.way.iter().skip(1).map(|(dir, _)| *dir).chain(found.is_dir.then_some(found.dentry.ino)) {
            let is_open = (mounts.is_open)(ino);
            if (is_open || is_mounted) && is_implicit(kv, ino)? && (is_open || written_in == Some(ino) || is_marked(kv, ino)?) {
                kept.insert(ino);
            }
        }
        // The gateway removes an unmarked directory after its own key, whoever has made it.
        if found.is_dir && (mounts.is_open)(found.dentry.ino) && object::info(kv, found.dentry.ino)?.is_some() {
            kept.insert(found.dentry.ino);
        }
    }
    Ok(kept)
}

/// Whether the entry at `path` is a directory that S3 has made, or that may have returned with a version, and that is no object.
pub fn is_leftover_directory(kv: &dyn KvRead, path: &[u8], attr: &Attr) -> Result<MetaResult<bool>, StateError> {
    if attr.kind != Kind::Dir || object::info(kv, attr.ino)?.is_some() {
        return Ok(Ok(false));
    }
    let has_record = || Ok(History::in_tree(kv, attr.bucket, &records::key(path, Kind::Dir))?.head.is_some());
    let is_implicit = is_implicit(kv, attr.ino)?;
    split(is_marked(kv, attr.ino).and_then(|is_marked| if is_implicit || is_marked { Ok(true) } else { has_record() }))
}
