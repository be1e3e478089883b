//! Describes everything in a point, for verification. Two equal copies give the same items in the same order.
//!
//! It walks by name, and deliberately shares no code with the comparison that rounds use.

use super::files::Files;
use crate::commands::{bucket, object};
use crate::files::{chunk, dir, xattr};
use crate::read::Keys;
use crate::state::fail::{Done, split};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{Body, Dentry, decode, load};
use crate::tracking::snapshot::Snapshot;
use crate::tracking::snapshot::view::View;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Kind, MetaResult, Name, Shape, XATTR_HIDDEN_PREFIX};
use holdfast_objstore_proto::replication::Position;
use serde::Serialize;

const ITEMS_MAX: usize = 512;
/// Bytes of paths and descriptions after which a page ends.
const BYTES_MAX: usize = 512 << 10;

pub struct SurveyItem {
    pub position: Position,
    /// The attributes, or the ranges of a chunk that have data.
    pub description: Vec<u8>,
    /// For a chunk: the inode's number in the snapshot, and the bytes of data.
    pub data: Option<(InodeId, u64)>,
}

/// The items that follow `after`, which need not exist. The page ends once it has `data_bytes_max`, and is empty at the end.
pub fn survey(
    kv: &dyn KvRead,
    point: &Snapshot,
    after: Option<&Position>,
    data_bytes_max: u64,
) -> Result<MetaResult<Vec<SurveyItem>>, StateError> {
    split(View::open(kv, point.tag()).and_then(|view| {
        let files = Files::of(kv, point.bucket)?;
        let mut walk = Walk { view: &view, point, files, after, items: Vec::new(), bytes: 0, data_bytes_left: data_bytes_max };
        walk.visit(Position::default(), Some(files.root), Vec::new())?;
        match bucket::by_id(kv, point.bucket)?.shape {
            Shape::Tree => walk.tree().and_then(|()| walk.keys(&[Position::VERSIONS]))?,
            Shape::Flat => walk.keys(&[])?,
        }
        Ok(walk.items)
    }))
}

fn describe(value: &impl Serialize, description: Vec<u8>) -> Vec<u8> {
    postcard::serialize_with_flavor(value, description).expect("a description has a fixed shape")
}

struct Walk<'a> {
    view: &'a View<'a>,
    point: &'a Snapshot,
    files: Files,
    after: Option<&'a Position>,
    items: Vec<SurveyItem>,
    bytes: usize,
    data_bytes_left: u64,
}

impl Walk<'_> {
    fn is_full(&self) -> bool {
        self.items.len() >= ITEMS_MAX || self.bytes >= BYTES_MAX || self.data_bytes_left == 0
    }

    fn tree(&mut self) -> Done<()> {
        let (mut path, mut dirs, mut from) = (Vec::<Name>::new(), vec![self.files.root], Vec::new());
        for name in self.after.iter().flat_map(|after| &after.path) {
            let entry = load::<Dentry>(self.view, &keys::dentry(dirs[path.len()], name))?;
            let Some(directory) = entry.filter(|entry| entry.kind == Kind::Dir) else {
                from = name.to_vec();
                break;
            };
            path.push(name.clone());
            dirs.push(directory.ino);
        }

        while let Some(&dir) = dirs.last().filter(|_| !self.is_full()) {
            if let Some((key, value)) = rows(self.view, &keys::dentry(dir, &from), &keys::end_of(&keys::dentry(dir, b"")), 1)?.pop() {
                let entry: Dentry = decode(&value)?;
                path.push(Name::copy_from_slice(keys::dentry_name(&key)));
                self.visit(Position { path: path.clone(), ..Position::default() }, Some(entry.ino), Vec::new())?;
                if entry.kind == Kind::Dir {
                    dirs.push(entry.ino);
                    from.clear();
                    continue;
                }
            } else {
                dirs.pop();
            }

            from = [&path.pop().unwrap_or_default()[..], &[0]].concat();
        }
        Ok(())
    }

    fn keys(&mut self, top: &[Name]) -> Done<()> {
        let (view, Files { bucket, flat_root, .. }) = (self.view, self.files);
        let mut from = self.after.and_then(|after| after.path.strip_prefix(top)?.first()).map_or(Vec::new(), |key| key.to_vec());
        let mut keys = Keys::new(view, bucket, flat_root);
        while let Some(key) = keys.first_from(&from)?.filter(|_| !self.is_full()) {
            let (history, path) = (self.files.history(view, &key)?, [top, std::slice::from_ref(&key)].concat());
            let mut below = self.after.filter(|after| after.path == path).map_or(u64::MAX, |after| (!after.version).saturating_add(1));
            while let Some(version) = history.below(view, below, 1)?.pop().filter(|_| !self.is_full()) {
                let facts = (history.head.map(|head| head.id(&version)), version.created, version.superseded, version.lock);
                let position = Position { path: path.clone(), version: !version.sequence, chunk: None };
                self.visit(position, version.ino, describe(&facts, Vec::new()))?;
                below = version.sequence;
            }
            from = [&key[..], &[0]].concat();
        }
        Ok(())
    }

    fn visit(&mut self, position: Position, ino: Option<InodeId>, description: Vec<u8>) -> Done<()> {
        let Some(ino) = ino else {
            self.add(SurveyItem { position, description, data: None });
            return Ok(());
        };
        let (inode, stored) = (dir::inode(self.view, ino)?, object::info(self.view, ino)?);
        let info = (inode.kind() == Kind::File || stored.is_some()).then(|| object::with_etag(ino, &inode, stored));
        let xattrs =
            Vec::from_iter(xattr::stored(self.view, ino)?.0.into_iter().filter(|(name, _)| !name.starts_with(XATTR_HIDDEN_PREFIX)));
        let target = if let Body::Symlink { target } = &inode.body { Some(target) } else { None };
        // Names with the same id are links of one inode.
        let identity = (self.files.id(self.view, ino)?, inode.kind(), inode.nlink, inode.size, inode.rdev);
        let (access, times) = ((inode.mode, inode.uid, inode.gid), [inode.atime, inode.mtime, inode.ctime, inode.btime]);
        let description = describe(&(identity, access, times, target, xattrs, info), description);
        self.add(SurveyItem { position: position.clone(), description, data: None });
        if inode.nlink > 0 && position.path.first() == Some(&Position::VERSIONS) {
            // Its data has been listed under its name.
            return Ok(());
        }

        let resumed = self.after.filter(|after| (&after.path, after.version) == (&position.path, position.version));
        let mut from = resumed.and_then(|after| after.chunk).unwrap_or(0);
        while let Some(index) = chunk::next(self.view, ino, &inode, from)?.filter(|_| !self.is_full()) {
            let (mut edges, mut bytes) = (Vec::new(), 0);
            chunk::read(self.view, ino, &inode, index..index + 1, &mut |_, pieces| {
                for piece in pieces {
                    if edges.pop_if(|end| *end == piece.start).is_none() {
                        edges.push(piece.start);
                    }
                    edges.push(piece.end());
                    bytes += u64::from(piece.len);
                }
                Ok(())
            })?;
            if bytes > 0 {
                let (position, data) = (Position { chunk: Some(index), ..position.clone() }, Some((self.point.tag().inode(ino), bytes)));
                self.add(SurveyItem { position, description: describe(&edges, Vec::new()), data });
            }
            from = index + 1;
        }
        Ok(())
    }

    fn add(&mut self, item: SurveyItem) {
        if self.after.is_none_or(|after| *after < item.position) {
            self.bytes += item.description.len() + item.position.path.iter().map(|name| name.len() + 1).sum::<usize>();
            self.data_bytes_left = self.data_bytes_left.saturating_sub(item.data.map_or(0, |(_, bytes)| bytes));
            self.items.push(item);
        }
    }
}
