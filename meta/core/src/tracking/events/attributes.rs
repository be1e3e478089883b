//! The events of changed rights and attributes. They exist to name their caller, so a command without one records none.
//!
//! Times do not count, because every copy of a tree sets them all.

use super::log::{self, NewEvent};
use crate::files::paths;
use crate::state::fail::Done;
use crate::state::keys;
use crate::state::record::{Inode, load};
use crate::state::tx::{Ctx, Tx};
use crate::tracking::finished::{self, Watched};
use holdfast_objstore_proto::events::Action;
use holdfast_objstore_proto::meta::{Command, Kind, Name, RestoreStep, VersionChange, VersionId};
use holdfast_objstore_proto::{BucketId, InodeId};

/// Call it after the command has succeeded.
pub(crate) fn record_attribute_change(tx: &mut Tx, ctx: Ctx, command: &Command) -> Done<()> {
    use VersionChange::{Header, LegalHold, Retention};
    if tx.request.caller.is_none() {
        return Ok(());
    }

    match command {
        Command::SetAttr { ino, .. } | Command::SetAttrAs { ino, .. } => record_new_rights(tx, ctx, *ino),
        Command::Restore(step) => match &**step {
            RestoreStep::Attributes { ino, .. } => record_new_rights(tx, ctx, *ino),
            _ => Ok(()),
        },
        Command::SetXattr(change) if !change.is_hidden() => record_inode(tx, ctx, change.ino),
        Command::ChangeVersion { bucket, key, version, change: Header { .. } | Retention { .. } | LegalHold(_) } => {
            record(tx, ctx, *bucket, key.clone(), Kind::File, *version)
        }
        _ => Ok(()),
    }
}

fn record_new_rights(tx: &mut Tx, ctx: Ctx, ino: InodeId) -> Done<()> {
    let rights = |inode: Inode| (inode.mode, inode.uid, inode.gid);
    let before = load::<Inode>(tx.before(), &keys::inode(ino))?.map(rights);
    let after = load::<Inode>(tx, &keys::inode(ino))?.map(rights);
    if before == after { Ok(()) } else { record_inode(tx, ctx, ino) }
}

/// A file with several names gets one event.
fn record_inode(tx: &mut Tx, ctx: Ctx, ino: InodeId) -> Done<()> {
    let Some(inode) = load::<Inode>(tx, &keys::inode(ino))? else { return Ok(()) };
    let Some(watched) = Watched::of(tx, inode.bucket)? else { return Ok(()) };
    // The event of the finished file will name the same caller.
    if finished::row(tx, ino)?.is_some_and(|row| row.caller == tx.request.caller) || !log::is_recording(tx, watched.id)? {
        return Ok(());
    }

    let path = match paths::links(tx, ino, &[], 1)?.pop() {
        Some(link) => paths::path(tx, watched.record.root, link.dir, &link.name)?,
        None => (ino == watched.record.root).then(Name::new),
    };
    let Some(path) = path else { return Ok(()) };
    record(tx, ctx, watched.id, path, inode.kind(), None)
}

fn record(tx: &mut Tx, ctx: Ctx, bucket: BucketId, path: Name, kind: Kind, version: Option<VersionId>) -> Done<()> {
    if !log::is_recording(tx, bucket)? {
        return Ok(());
    }
    log::append(tx, ctx, bucket, NewEvent { action: Action::AttributesChanged, path, kind, is_object: false, content: None, version })
}
