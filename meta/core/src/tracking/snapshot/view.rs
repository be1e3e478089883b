//! The state as one snapshot sees it. Ordinary readers run on it unchanged.
//!
//! Only the rows of inodes that have a name in the snapshot are meaningful. Every reader loads the inode first, and the view hides the others.

use super::changed::ChangedKeys;
use super::{Snapshot, saved};
use crate::state::fail::Done;
use crate::state::keys;
use crate::state::record::{Body, Inode, decode, load};
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, MetaError, SnapshotTag};
use std::ops::ControlFlow;

pub(crate) struct View<'a> {
    kv: &'a dyn KvRead,
    number: u64,
    pub bucket: BucketId,
    shows_gaps: bool,
}

impl<'a> View<'a> {
    pub fn of(kv: &'a dyn KvRead, snapshot: &Snapshot) -> Self {
        Self::at(kv, snapshot.bucket, snapshot.number)
    }

    /// The first snapshot from `number` on, or the current state if there is none.
    pub(super) fn at(kv: &'a dyn KvRead, bucket: BucketId, number: u64) -> Self {
        Self { kv, number, bucket, shows_gaps: false }
    }

    /// `Stale` if the snapshot was deleted.
    pub fn open(kv: &'a dyn KvRead, tag: SnapshotTag) -> Done<Self> {
        Ok(Self::of(kv, &super::by_tag(kv, tag)?.ok_or(MetaError::Stale)?))
    }

    /// Scans of directory entries then visit each name that was created after the snapshot, with an empty value. A reader can thus bound its work.
    pub fn with_gaps(self) -> Self {
        Self { shows_gaps: true, ..self }
    }

    /// The end of the rows that the inode had. What it has gained since need not be skipped row by row.
    fn end_of_rows(&self, from: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        let Some(ino) = saved::owner(from).filter(|_| matches!(from[0], keys::COOKIE | keys::CHUNK)) else { return Ok(None) };
        Ok(load::<Inode>(self, &keys::inode(ino))?.and_then(|inode| match (from[0], inode.body) {
            (keys::COOKIE, Body::Dir { next_cookie, .. }) => Some(keys::cookie(ino, next_cookie).to_vec()),
            (keys::CHUNK, _) => Some(keys::chunk(ino, inode.size.div_ceil(CHUNK_BYTES) as u32).to_vec()),
            _ => None,
        }))
    }
}

impl KvRead for View<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if !saved::is_covered(key) {
            return self.kv.get(key);
        }
        match saved::row_at(self.kv, key, self.number)? {
            Some(value) if key[0] == keys::INODE => {
                let inode: Inode = decode(&value)?;
                Ok((inode.is_linked() && inode.bucket == self.bucket).then_some(value))
            }
            other => Ok(other),
        }
    }

    /// The range must lie within the rows of one inode or the version rows of one bucket, or outside the families that snapshots cover.
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        if !saved::is_covered(from) {
            return self.kv.scan(from, to, visit);
        }

        let end = self.end_of_rows(from)?;
        let to = end.as_deref().map_or(to, |end| end.min(to));

        let mut split_chunk = None;
        let mut emit = |key: &[u8], value: &[u8]| {
            match keys::parse_chunk(key).filter(|_| key[0] == keys::CHUNK) {
                Some((_, chunk, None)) => split_chunk = saved::is_split(value).then_some(chunk),
                // A rewrite in place does not record the blocks that it adds.
                Some((_, chunk, Some(_))) if split_chunk != Some(chunk) => return ControlFlow::Continue(()),
                _ => {}
            }
            visit(key, value)
        };

        let (mut cursor, mut candidates) = (from.to_vec(), ChangedKeys::new(self.kv, self.bucket, self.number, to));
        while cursor.as_slice() < to {
            let changed = candidates.candidate(&cursor)?;
            let mut flow = ControlFlow::Continue(());
            self.kv.scan(&cursor, changed.as_deref().unwrap_or(to), &mut |key, value| {
                flow = emit(key, value);
                flow
            })?;
            let Some(key) = changed.filter(|_| flow.is_continue()) else { break };

            let value = match saved::versions(self.kv, &key, self.number..u64::MAX, 1)?.pop() {
                Some(version) => version.value.or((self.shows_gaps && key[0] == keys::DENTRY).then(Bytes::new)),
                None => self.kv.get(&key)?,
            };
            match value {
                Some(value) if emit(&key, &value).is_break() => break,
                Some(_) => {}
                None => candidates.skipped(),
            }

            cursor = key;
            cursor.push(0);
        }
        Ok(())
    }
}
