//! One path as S3 shows it: its recorded versions, and above them what the tree has that is not recorded yet.

use super::directories;
use crate::KvRead;
use crate::commands::object;
use crate::files::dir;
use crate::state::fail::Done;
use crate::state::record::BucketRecord;
use crate::state::tx::{Ctx, Tx};
use crate::tracking::finished::{self, Watched, walk};
use crate::tracking::versions::{History, Leaving, Version, etag};
use holdfast_objstore_proto::meta::{Name, ObjectLock, VersionId};
use holdfast_objstore_proto::{BucketId, InodeId};

/// Set in every provisional id. A sequence number is a time, and never has it.
const PROVISIONAL: u64 = 1 << 63;
/// A provisional id finds its finished version among this many of the newest.
const ALIASES_MAX: usize = 256;

pub(crate) struct Key {
    pub history: History,
    /// The file at the path. For the key of a directory, see [`directories::shown`].
    pub file: Option<InodeId>,
    /// An unfinished file, or a change that a walk has not reached.
    pub pending: Option<(VersionId, Version)>,
}

/// It follows from the contents' ETag, which a copy keeps. The birth time tells apart inode numbers that restored metadata repeats.
fn provisional_id(kv: &dyn KvRead, ino: InodeId) -> Done<u64> {
    let etag = etag(kv, Some(ino))?.unwrap_or_default();
    Ok(PROVISIONAL | xxhash_rust::xxh3::xxh3_64_with_seed(etag.as_bytes(), dir::inode(kv, ino)?.btime as u64))
}

impl Key {
    pub fn load(kv: &dyn KvRead, bucket: BucketId, record: &BucketRecord, key: &Name) -> Done<Key> {
        let history = History::in_tree(kv, bucket, key)?;
        let file = match object::find(kv, record, key)? {
            Some(found) if found.is_dir => directories::shown(kv, &history, found.dentry.ino)?,
            found => found.map(|found| found.dentry.ino),
        };
        if history.object() == file {
            return Ok(Key { history, file, pending: None });
        }

        let (recorded_sequence, recorded_time) = history.head.map_or((0, 0), |head| (head.current.sequence, head.current.created));
        let (id, created) = match file {
            None => (VersionId::Sequence(PROVISIONAL | recorded_sequence), recorded_time),
            // All versions of a directory key have the same contents, so the id follows from the position, as that of a marker does.
            Some(ino) if directories::is_key(key) => {
                let id = if history.head.is_none() { VersionId::Null } else { VersionId::Sequence(PROVISIONAL | recorded_sequence) };
                (id, dir::inode(kv, ino)?.mtime.max(recorded_time))
            }
            Some(ino) if history.head.is_none() && walk::is_adopting(kv, bucket)? && finished::row(kv, ino)?.is_none() => {
                (VersionId::Null, dir::inode(kv, ino)?.mtime)
            }
            Some(ino) => (VersionId::Sequence(provisional_id(kv, ino)?), dir::inode(kv, ino)?.ctime.max(recorded_time)),
        };

        let version = Version { sequence: u64::MAX, ino: file, created, superseded: None, lock: ObjectLock::default() };
        Ok(Key { history, file, pending: Some((id, version)) })
    }

    pub fn current(&self) -> Option<(VersionId, Version)> {
        self.pending.or(self.history.head.map(|head| (head.id(&head.current), head.current)))
    }

    pub fn is_current(&self, version: &Version) -> bool {
        self.current().is_some_and(|(_, current)| current.sequence == version.sequence)
    }

    /// The version with this id, or with `None` the current one.
    pub fn find(&self, kv: &dyn KvRead, id: Option<VersionId>) -> Done<Option<(VersionId, Version)>> {
        if id.is_none() || self.pending.map(|(pending, _)| pending) == id {
            return Ok(self.current());
        }
        match id {
            Some(VersionId::Sequence(alias @ PROVISIONAL..)) => Ok(self.with_alias(kv, alias, 1)?.pop()),
            _ => Ok(self.history.find(kv, id)?),
        }
    }

    /// Whether a provisional id fits several versions, as after a restore. They have the same bytes, so only a read may take any of them.
    pub fn is_ambiguous(&self, kv: &dyn KvRead, id: Option<VersionId>) -> Done<bool> {
        let Some(VersionId::Sequence(alias @ PROVISIONAL..)) = id else { return Ok(false) };
        let is_pending = self.pending.map(|(pending, _)| pending) == id;
        Ok(usize::from(is_pending) + self.with_alias(kv, alias, 2)?.len() > 1)
    }

    /// The newest `max` recorded versions that fit a provisional id.
    fn with_alias(&self, kv: &dyn KvRead, alias: u64, max: usize) -> Done<Vec<(VersionId, Version)>> {
        let mut found = Vec::new();
        let Some(head) = self.history.head else { return Ok(found) };
        let versions = self.history.below(kv, u64::MAX, ALIASES_MAX)?;
        for (at, version) in versions.iter().enumerate() {
            let own = match version.ino {
                Some(ino) if !directories::is_key(self.history.key()) => Some(provisional_id(kv, ino)?),
                _ => versions.get(at + 1).map(|older| PROVISIONAL | older.sequence),
            };
            if own == Some(alias) {
                found.push((head.id(version), *version));
            }
            if found.len() == max {
                break;
            }
        }
        Ok(found)
    }

    /// Records what is pending, also an unfinished file.
    pub fn record(&mut self, tx: &mut Tx, ctx: Ctx, watched: &Watched) -> Done<()> {
        let key = self.history.key().clone();
        match self.file {
            _ if self.pending.is_none() => return Ok(()),
            Some(ino) if directories::is_key(&key) => {
                self.file = Some(directories::keep_found(tx, ctx, watched.id, &mut self.history, ino)?)
            }
            Some(ino) => _ = super::keep_found(tx, ctx, watched, &key, ino, ctx.leader_now)?,
            None => {
                let mover = crate::tracking::finished::walk::mover_from(tx, watched.id, &key)?;
                let removal = super::Removal::dated(ctx.leader_now, Leaving::Deleted);
                crate::tracking::callers::acting_for(tx, mover, |tx| super::mark_removed(tx, ctx, watched, &key, removal))?;
            }
        }
        self.history = History::in_tree(tx, watched.id, &key)?;
        self.pending = None;
        Ok(())
    }
}
