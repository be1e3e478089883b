//! Finds the object locks that one point has and another lacks.

use super::Comparison;
use crate::fail::{Done, split};
use crate::replication::objects::uncovered;
use crate::snapshot::view::View;
use crate::versions::{History, Settings};
use crate::{KvRead, StateError, bucket};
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
        let root = bucket::by_id(kv, self.point.bucket)?.root;
        let binds = |lock: ObjectLock| lock.legal_hold == Some(true) || lock.retention.is_some_and(|kept| kept.until_ms > time_ms);
        let mut worst = LockChange::None;
        for record in records {
            let (key, sequence) = match record {
                Record::Version(version) => (&version.key, version.sequence),
                Record::RemoveVersion { key, sequence } => (key, *sequence),
                _ => continue,
            };
            let find = |view: &View| -> Done<_> { Ok(History::load(view, self.point.bucket, root, key)?.at(view, sequence)?) };
            let Some(old) = find(&base)?.filter(|old| binds(old.lock)) else { continue };
            match find(&point)?.filter(|new| new.ino == old.ino) {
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
