//! The time of a file's last noted read.
//!
//! It has a row of its own, so that a read changes nothing that snapshots, versions, replicas or events see.
//! While the row exists, it replaces the access time in the inode's record. Setting that time deletes the row.

use crate::state::fail::{Done, invalid};
use crate::state::keys;
use crate::state::record::{Inode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{Attr, Kind, MetaError, READ_NOTES_MAX, ReadNote, Reply, SnapshotTag, TimeNs};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadTime(TimeNs);

pub(crate) fn note(tx: &mut Tx, ctx: Ctx, bucket: BucketId, notes: &[ReadNote]) -> Done<Reply> {
    if format_level(tx)? < FormatLevel::V10 {
        return Err(MetaError::NeedsUpgrade.into());
    }
    if notes.len() > READ_NOTES_MAX {
        return invalid("too many reads for one command");
    }

    for note in notes {
        let inode = load::<Inode>(tx, &keys::inode(note.ino))?;
        let Some(inode) = inode.filter(|inode| inode.bucket == bucket && inode.kind() == Kind::File) else { continue };

        let noted = load::<ReadTime>(tx, &keys::read_time(note.ino))?;
        let was_set_since = noted.is_none() && inode.ctime > note.at && inode.atime != note.former;
        // A time from a clock that is ahead would hide all reads until then.
        let at = note.at.min(ctx.now);
        if !was_set_since && at > noted.map_or(inode.atime, |noted| noted.0) {
            tx.put(keys::read_time(note.ino), encode(&ReadTime(at)));
        }
    }
    Ok(Reply::Done)
}

pub(crate) fn clear(tx: &mut Tx, ino: InodeId) -> Result<(), StateError> {
    let key = keys::read_time(ino);
    if tx.get(&key)?.is_some() {
        tx.delete(key);
    }
    Ok(())
}

/// The attributes as a mount shows them.
pub(crate) fn shown(kv: &(impl KvRead + ?Sized), attr: Attr) -> Result<Attr, StateError> {
    if attr.kind != Kind::File || SnapshotTag::of_inode(attr.ino).is_some() {
        return Ok(attr);
    }
    let noted = load::<ReadTime>(kv, &keys::read_time(attr.ino))?;
    Ok(Attr { atime: noted.map_or(attr.atime, |noted| noted.0), ..attr })
}

/// The same for the replies whose attributes a mount caches.
pub(crate) fn shown_in(kv: &(impl KvRead + ?Sized), reply: Reply) -> Result<Reply, StateError> {
    Ok(match reply {
        Reply::Attr(attr) => Reply::Attr(shown(kv, attr)?),
        Reply::RangeChanged { attr, len } => Reply::RangeChanged { attr: shown(kv, attr)?, len },
        other => other,
    })
}
