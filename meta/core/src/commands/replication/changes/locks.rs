//! Finds the object locks that one point has and another lacks.

use super::Comparison;
use crate::commands::bucket;
use crate::commands::replication::objects::uncovered;
use crate::files::{chunk, dir};
use crate::state::fail::{Done, split};
use crate::tracking::snapshot::space::map_in;
use crate::tracking::snapshot::view::View;
use crate::tracking::versions::{History, Settings};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{MetaResult, ObjectLock, TimeNs};
use holdfast_objstore_proto::replication::Record;
use std::ops::Range;

/// What happens to a locked version, from harmless to harmful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockChange {
    None,
    /// The version stays, and its lock is lifted or shortened.
    Weakened,
    /// The version is gone, or it has no trace of its legal hold.
    Vanished,
}

/// What one page does to the locked versions.
pub struct LockChanges {
    pub worst: LockChange,
    /// The inodes in the base and in the point of each version that has moved. In a tree, a version moves to a copy when its file
    /// changes. It has vanished unless the two have the same bytes.
    pub moved: Vec<[InodeId; 2]>,
}

/// A chunk in which a moved version refers to other stripes than before.
pub struct UnsharedChunk {
    pub chunk: u32,
    /// The ranges with data, in the base and in the point.
    pub ranges: [Vec<Range<u32>>; 2],
}

impl Comparison {
    pub fn may_have_locks(&self, kv: &dyn KvRead) -> Result<bool, StateError> {
        Ok(Settings::of(kv, self.point.bucket)?.has_lock)
    }

    /// A retention counts if it ends after `time`.
    pub fn lock_changes(&self, kv: &dyn KvRead, records: &[Record], time: TimeNs) -> Result<MetaResult<LockChanges>, StateError> {
        let mut moved = Vec::new();
        split(self.worst_lock_change(kv, records, time / 1_000_000, &mut moved).map(|worst| LockChanges { worst, moved }))
    }

    /// The first such chunk from `from` on. The replica usually shares all data of an honest copy with the older point.
    pub fn next_unshared_chunk(
        &self,
        kv: &dyn KvRead,
        [before, after]: [InodeId; 2],
        mut from: u32,
    ) -> Result<MetaResult<Option<UnsharedChunk>>, StateError> {
        split(self.views(kv).and_then(|(base, point)| {
            let Some(base) = base else { return Ok(None) };
            let old = dir::inode(&base, before)?;
            let new = dir::inode(&point, after)?;
            while let Some(index) = chunk::next(&base, before, &old, from)?.into_iter().chain(chunk::next(&point, after, &new, from)?).min()
            {
                let maps = [map_in(&base, before, &old, index)?, map_in(&point, after, &new, index)?];
                if maps[0] != maps[1] {
                    let ranges = maps.map(|map| Vec::from_iter(map.iter().map(|piece| piece.start..piece.end())));
                    return Ok(Some(UnsharedChunk { chunk: index, ranges }));
                }
                from = index + 1;
            }
            Ok(None)
        }))
    }

    fn worst_lock_change(&self, kv: &dyn KvRead, records: &[Record], time_ms: i64, moved: &mut Vec<[InodeId; 2]>) -> Done<LockChange> {
        let (Some(base), point) = self.views(kv)? else { return Ok(LockChange::None) };
        let root = bucket::by_id(kv, self.point.bucket)?.flat_root();
        let binds = |lock: ObjectLock| lock.legal_hold == Some(true) || lock.retention.is_some_and(|kept| kept.until_ms > time_ms);
        let mut worst = LockChange::None;

        for record in records {
            let (key, sequence) = match record {
                Record::Version(version) => (&version.key, version.sequence),
                Record::RemoveVersion { key, sequence } => (key, *sequence),
                _ => continue,
            };
            let find = |view: &View| -> Done<_> { Ok(History::of(view, self.point.bucket, root, key)?.at(view, sequence)?) };
            let Some(old) = find(&base)?.filter(|old| binds(old.lock)) else { continue };
            let new = find(&point)?;

            if let Some(copy) = new.filter(|new| new.ino != old.ino) {
                match old.ino.zip(copy.ino).filter(|_| root.is_none()) {
                    Some((before, after)) if dir::inode(&base, before)?.size == dir::inode(&point, after)?.size => {
                        moved.push([before, after]);
                    }
                    _ => return Ok(LockChange::Vanished),
                }
            }
            match new {
                // Lifting a legal hold leaves `Some(false)`.
                Some(new) if old.lock.legal_hold == Some(true) && new.lock.legal_hold.is_none() => return Ok(LockChange::Vanished),
                Some(new) if binds(uncovered(old.lock, new.lock)) => worst = LockChange::Weakened,
                Some(_) => {}
                None => return Ok(LockChange::Vanished),
            }
        }

        Ok(worst)
    }
}
