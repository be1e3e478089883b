//! Reads by the inode numbers of snapshots, and the directory that lists a bucket's snapshots.

use super::view::View;
use super::{Snapshot, by_name, list};
use crate::KvRead;
use crate::files::dir;
use crate::state::fail::{Done, invalid};
use crate::state::record::{Body, Inode};
use holdfast_objstore_proto::meta::{Attr, DirEntry, Entry, Kind, MetaError, SnapshotTag};
use holdfast_objstore_proto::replication::NEWEST_POINT;
use holdfast_objstore_proto::{BucketId, InodeId};

/// Cookies of the list count down from here, because its rows are in descending order.
const COOKIE_END: u64 = 1 << 62;

/// Translates the inode numbers in an answer.
#[derive(Clone, Copy)]
pub(crate) struct Numbers(Option<SnapshotTag>);

impl Numbers {
    pub fn inode(self, ino: InodeId) -> InodeId {
        self.0.map_or(ino, |tag| tag.inode(ino))
    }

    pub fn attr(self, attr: Attr) -> Attr {
        Attr { ino: self.inode(attr.ino), ..attr }
    }

    pub fn is_in_snapshot(self) -> bool {
        self.0.is_some()
    }
}

/// Runs `read` on the state that `ino` belongs to, with the inode's original number.
pub(crate) fn of_inode<T>(kv: &dyn KvRead, ino: InodeId, read: impl FnOnce(&dyn KvRead, InodeId, Numbers) -> Done<T>) -> Done<T> {
    match SnapshotTag::of_inode(ino) {
        None => read(kv, ino, Numbers(None)),
        Some((SnapshotTag::LIST, _)) => invalid("not a file"),
        Some((tag, ino)) => read(&View::open(kv, tag)?, ino, Numbers(Some(tag))),
    }
}

/// The same for a bucket. A replica is read at its newest point.
pub(crate) fn of_bucket<T>(kv: &dyn KvRead, bucket: BucketId, read: impl FnOnce(&dyn KvRead, BucketId, Numbers) -> Done<T>) -> Done<T> {
    let Some(tag) = SnapshotTag::of_bucket(crate::commands::replication::readable(kv, bucket)?) else {
        return read(kv, bucket, Numbers(None));
    };
    let view = View::open(kv, tag)?;
    read(&view, view.bucket, Numbers(Some(tag)))
}

/// The attributes of `inode` under the number `ino`. The root of a snapshot was born when the snapshot was taken.
pub(crate) fn attr(kv: &dyn KvRead, ino: InodeId, inode: &Inode) -> Done<Attr> {
    let mut attr = inode.attr(ino);
    if let Some((tag, original)) = SnapshotTag::of_inode(ino)
        && matches!(inode.body, Body::Dir { parent, .. } if parent == original)
    {
        attr.btime = super::by_tag(kv, tag)?.ok_or(MetaError::Stale)?.created;
    }
    Ok(attr)
}

/// The directory that lists the snapshots of a bucket.
pub(crate) struct List<'a> {
    kv: &'a dyn KvRead,
    pub root: InodeId,
    inode: Inode,
}

impl<'a> List<'a> {
    /// `None` if `ino` is not such a directory. It exists while the bucket has a snapshot, so that a user can otherwise take its name.
    pub fn open(kv: &'a dyn KvRead, ino: InodeId) -> Done<Option<Self>> {
        let Some((SnapshotTag::LIST, root)) = SnapshotTag::of_inode(ino) else { return Ok(None) };
        let inode = dir::inode(kv, root)?;
        if super::newest(kv, inode.bucket)?.is_none() || !matches!(inode.body, Body::Dir { parent, .. } if parent == root) {
            return Err(MetaError::Stale.into());
        }
        Ok(Some(Self { kv, root, inode }))
    }

    pub fn attr(&self) -> Done<Attr> {
        let root = self.inode.attr(SnapshotTag::LIST.inode(self.root));
        let time = list(self.kv, root.bucket, u64::MAX, 1)?.pop().map_or(root.btime, |newest| newest.created);
        // A link count of 1 tells find(1) that the number of subdirectories is unknown.
        Ok(Attr { mode: 0o555, nlink: 1, size: 0, atime: time, mtime: time, ctime: time, change: 1, flags: Default::default(), ..root })
    }

    fn root_of(&self, snapshot: &Snapshot) -> Done<Attr> {
        let ino = snapshot.tag().inode(self.root);
        attr(self.kv, ino, &dir::inode(&View::of(self.kv, snapshot), self.root)?)
    }

    pub fn lookup(&self, name: &[u8]) -> Done<Option<Entry>> {
        let snapshot = match name {
            NEWEST_POINT => crate::commands::replication::shown(self.kv, self.inode.bucket)?.map(|point| point.snapshot),
            _ => by_name(self.kv, self.inode.bucket, name)?,
        };
        let root = snapshot.map(|snapshot| self.root_of(&snapshot)).transpose()?;
        Ok(root.map(|attr| Entry { ino: attr.ino, attr }))
    }

    pub fn entries(&self, after: u64, max: usize) -> Done<Vec<(DirEntry, Attr)>> {
        let entry = |snapshot: Snapshot| {
            let attr = self.root_of(&snapshot)?;
            Ok((DirEntry { name: snapshot.name, cookie: COOKIE_END - snapshot.number, kind: Kind::Dir, ino: attr.ino }, attr))
        };
        list(self.kv, self.inode.bucket, COOKIE_END.saturating_sub(after), max)?.into_iter().map(entry).collect()
    }
}
