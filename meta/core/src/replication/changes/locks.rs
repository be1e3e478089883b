//! Finds the object locks that one point has and another lacks.

use super::Comparison;
use crate::fail::{Done, split};
use crate::replication::objects::uncovered;
use crate::snapshot::space::map_in;
use crate::snapshot::view::View;
use crate::versions::{History, Settings};
use crate::{KvRead, StateError, bucket, chunk, dir};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{MetaResult, ObjectLock, TimeNs};
use holdfast_objstore_proto::replication::Record;

/// What happens to a locked version, from harmless to harmful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockChange {
    None,
    /// The version stays, and its lock is lifted or shortened.
    Weakened,
    /// The version is gone, or it has no trace of its legal hold.
    Vanished,
}

/// A version in a tree moves to a copy when its file changes. The replica shares the data of an honest copy with the older point.
fn have_same_map((base, before): (&View, InodeId), (point, after): (&View, InodeId)) -> Done<bool> {
    let old = dir::inode(base, before)?;
    let new = dir::inode(point, after)?;
    let mut from = 0;
    while let Some(index) = chunk::next(base, before, &old, from)?.into_iter().chain(chunk::next(point, after, &new, from)?).min() {
        if map_in(base, before, &old, index)? != map_in(point, after, &new, index)? {
            return Ok(false);
        }
        from = index + 1;
    }
    Ok(old.size == new.size)
}

impl Comparison {
    pub fn may_have_locks(&self, kv: &dyn KvRead) -> Result<bool, StateError> {
        Ok(Settings::of(kv, self.point.bucket)?.has_lock)
    }

    /// The worst change among the records of one page. A retention counts if it ends after `time`.
    pub fn lock_change(&self, kv: &dyn KvRead, records: &[Record], time: TimeNs) -> Result<MetaResult<LockChange>, StateError> {
        split(self.worst_lock_change(kv, records, time / 1_000_000))
    }

    fn worst_lock_change(&self, kv: &dyn KvRead, records: &[Record], time_ms: i64) -> Done<LockChange> {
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
            let mut new = find(&point)?;
            if let Some(moved) = new.filter(|new| new.ino != old.ino) {
                let is_same = match old.ino.zip(moved.ino).filter(|_| root.is_none()) {
                    Some((before, after)) => have_same_map((&base, before), (&point, after))?,
                    None => false,
                };
                new = is_same.then_some(moved);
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
