//! Maps the ids that records use to local inodes, in both directions.
//!
//! An inode that was created here needs no row. A received one has an origin row, which snapshots save, and a row under its id.
//! Both go when the inode is freed.

use super::Site;
use crate::commands::{bucket, object};
use crate::files::xattr;
use crate::state::fail::{Done, split};
use crate::state::keys;
use crate::state::record::{Body, Inode, encode, load};
use crate::state::tx::Tx;
use crate::tracking::snapshot::Snapshot;
use crate::tracking::snapshot::view::View;
use crate::tracking::versions::{History, tree};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Kind, MetaResult, Name, XATTR_HIDDEN_PREFIX};
use holdfast_objstore_proto::replication::{FileId, FileState, VersionState};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalFile {
    pub ino: InodeId,
    /// The last round that has received the whole file.
    round: u64,
}

/// In the mode of a version whose writer was cut off.
pub(super) const INCOMPLETE: u32 = 1 << 16;

pub(crate) fn local_key(bucket: BucketId, id: FileId) -> Vec<u8> {
    keys::local_file(bucket, id.site, id.ino)
}

#[derive(Clone, Copy)]
pub(super) struct Files {
    pub bucket: BucketId,
    pub root: InodeId,
    /// The same in a flat bucket.
    pub flat_root: Option<InodeId>,
    pub site: u64,
}

impl Files {
    pub fn of(kv: &dyn KvRead, bucket: BucketId) -> Done<Files> {
        let record = bucket::by_id(kv, bucket)?;
        Ok(Files { bucket, root: record.root, flat_root: record.flat_root(), site: Site::or_default(kv, bucket)?.id })
    }

    pub fn history(&self, kv: &dyn KvRead, key: &Name) -> Done<History> {
        History::of(kv, self.bucket, self.flat_root, key)
    }

    pub fn id(&self, kv: &dyn KvRead, ino: InodeId) -> Result<FileId, StateError> {
        if ino == self.root {
            return Ok(FileId::ROOT);
        }
        if let Some(id) = load::<FileId>(kv, &keys::origin(ino))? {
            return Ok(id);
        }
        // Restored metadata can repeat the number of a file that comes back from a replica. The birth time tells the two apart.
        let born = load::<Inode>(kv, &keys::inode(ino))?.map_or(0, |inode| inode.btime);
        Ok(FileId { site: self.site.wrapping_add_signed(born), ino })
    }

    /// Finds only inodes of this bucket that have a name.
    pub fn find(&self, kv: &dyn KvRead, id: FileId) -> Result<Option<(InodeId, Inode)>, StateError> {
        let ino = match load::<LocalFile>(kv, &local_key(self.bucket, id))? {
            _ if id == FileId::ROOT => self.root,
            Some(local) => local.ino,
            None if self.id(kv, id.ino)? == id => id.ino,
            None => return Ok(None),
        };
        let inode = load::<Inode>(kv, &keys::inode(ino))?;
        Ok(inode.filter(|inode| inode.bucket == self.bucket && inode.is_linked()).map(|inode| (ino, inode)))
    }

    pub fn bind(&self, tx: &mut Tx, id: FileId, ino: InodeId, round: u64) {
        tx.put(keys::origin(ino), encode(&id));
        tx.put(local_key(self.bucket, id), encode(&LocalFile { ino, round }));
    }

    pub fn state(&self, kv: &dyn KvRead, ino: InodeId, inode: &Inode) -> Done<FileState> {
        let (kind, mut xattrs) = (inode.kind(), xattr::stored(kv, ino)?);
        xattrs.0.retain(|name, _| !name.starts_with(XATTR_HIDDEN_PREFIX));
        let stored = object::info(kv, ino)?;
        Ok(FileState {
            id: self.id(kv, ino)?,
            kind,
            mode: inode.mode | if inode.marks.has_versions && inode.marks.is_incomplete { INCOMPLETE } else { 0 },
            uid: inode.uid,
            gid: inode.gid,
            rdev: inode.rdev,
            size: if kind == Kind::File { inode.size } else { 0 },
            times: [inode.atime, inode.mtime, inode.ctime, inode.btime],
            target: if let Body::Symlink { target } = &inode.body { target.clone() } else { Name::new() },
            is_explicit: object::is_explicit(inode),
            has_links: kind != Kind::Dir && (inode.nlink > 1 || inode.marks.has_versions),
            xattrs,
            // The ETag of a file that a mount wrote follows from its inode number, so a copy has to store it.
            info: (kind == Kind::File || stored.is_some()).then(|| object::with_etag(ino, inode, stored)),
        })
    }
}

/// An inode of `point` that probably has much of the data of a tree's new inode `id`. That is the file from which it was separated.
///
/// `announced` is the record that brings the inode, if the working tree may not have it yet.
pub fn similar_inode(
    kv: &dyn KvRead,
    point: &Snapshot,
    id: FileId,
    announced: Option<&VersionState>,
) -> Result<MetaResult<Option<InodeId>>, StateError> {
    split(Files::of(kv, point.bucket).and_then(|files| {
        let view = View::of(kv, point);
        let is_in_point = |ino| Ok::<_, StateError>(load::<Inode>(&view, &keys::inode(ino))?.is_some());
        let (version, info) = match (files.find(kv, id)?, announced) {
            (Some((ino, _)), _) if is_in_point(ino)? => return Ok(Some(ino)),
            _ if files.flat_root.is_some() => return Ok(None),
            (Some((ino, _)), _) => (tree::versions_of(kv, ino, 1)?.pop(), object::info(kv, ino)?),
            (None, Some(state)) => {
                (Some((state.key.clone(), state.sequence)), state.object.as_ref().and_then(|object| object.info.clone()))
            }
            (None, None) => return Ok(None),
        };

        let Some((key, sequence)) = version else { return Ok(None) };
        let known = files.history(&view, &key)?.newest(&view, |version| version.sequence <= sequence && version.ino.is_some())?;
        if let Some(same) = known.filter(|known| known.sequence == sequence) {
            return Ok(same.ino);
        }

        // The file may have been renamed. The ETag of a mount's file has its inode number, and a copy has the same birth time.
        let number = info.and_then(|info| info.etag).and_then(|etag| u64::from_str_radix(etag.split_once('-')?.0, 16).ok());
        if let Some(number) = number
            && let Some((original, _)) = files.find(kv, FileId { ino: InodeId(number), ..id })?
            && is_in_point(original)?
        {
            return Ok(Some(original));
        }
        Ok(known.and_then(|known| known.ino))
    }))
}

/// Whether this round has already met the file under another name.
pub fn was_received_in(kv: &dyn KvRead, bucket: BucketId, id: FileId, round: u64) -> Result<bool, StateError> {
    Ok(load::<LocalFile>(kv, &local_key(bucket, id))?.is_some_and(|local| local.round == round))
}

pub(crate) fn inode_freed(tx: &mut Tx, bucket: BucketId, ino: InodeId) -> Result<(), StateError> {
    let Some(id) = load::<FileId>(tx, &keys::origin(ino))? else { return Ok(()) };
    tx.delete(keys::origin(ino));
    if load::<LocalFile>(tx, &local_key(bucket, id))?.is_some_and(|local| local.ino == ino) {
        tx.delete(local_key(bucket, id));
    }
    Ok(())
}
