//! Keeps new programs from attaching to a file that may have lost writes, until the earlier programs have detached.
//!
//! A program is *attached* while it holds a shared lock on a byte range. SQLite rebuilds its shared index only if it finds no such lock.
//! Each mount releases the locks of its attached programs when it learns of the loss. A program that is in the middle of a change holds
//! an exclusive lock too, and keeps all its locks until it releases that one.

use super::FileLocks;
use holdfast_meta_client::locks::{Lock, LockClass, LockMode, LockTable, OFFSET_MAX};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::BTreeSet;
use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct Fence {
    /// The reports of a loss that mounts have yet to answer.
    reports: u32,
    /// Sessions that will not detach. Their locks end with them.
    silent: BTreeSet<SessionId>,
    /// The file was delegated, and its return has shown no attached program.
    is_void: bool,
}

impl Fence {
    fn is_needed(&self, table: &LockTable, ino: InodeId) -> bool {
        let is_changing = |session, lock: Lock| table.exceeds(session, Lock::whole_file(lock.owner, LockMode::Shared));
        self.reports > 0 || attachments(table, ino).any(|(session, lock)| self.silent.contains(&session) || is_changing(session, lock))
    }
}

fn attachments(table: &LockTable, ino: InodeId) -> impl Iterator<Item = (SessionId, Lock)> {
    table.held_on(ino..=ino).filter(|(_, lock)| lock.mode == LockMode::Shared && lock.end != OFFSET_MAX)
}

impl FileLocks {
    pub fn locked_by(&self, sessions: &BTreeSet<SessionId>) -> Vec<InodeId> {
        let table = self.table.lock();
        let held = table.held_on(InodeId(0)..=InodeId(u64::MAX)).filter(|(session, _)| sessions.contains(session));
        Vec::from_iter(BTreeSet::from_iter(held.map(|(_, lock)| lock.owner.ino)))
    }

    /// Returns those `files` that have attached programs, or may have some on a delegate. Pass them to [`Self::end_fence`].
    pub fn begin_fence(&self, files: &[InodeId]) -> Vec<InodeId> {
        let table = self.table.lock();
        let delegates = self.delegates.lock();
        let mut fences = self.fences.lock();
        fences.retain(|ino, fence| delegates.get(*ino).is_some() || fence.is_needed(&table, *ino));
        let fenced =
            Vec::from_iter(files.iter().copied().filter(|ino| delegates.get(*ino).is_some() || attachments(&table, *ino).next().is_some()));
        for ino in &fenced {
            let fence = fences.entry(*ino).or_default();
            fence.reports += 1;
            fence.is_void = false;
        }
        fenced
    }

    /// Call it when a delegate has returned the file.
    pub(super) fn review_fence(&self, table: &LockTable, ino: InodeId) {
        if let Some(fence) = self.fences.lock().get_mut(&ino) {
            fence.is_void = attachments(table, ino).next().is_none();
        }
    }

    /// All mounts have answered, except the `silent` ones.
    pub fn end_fence(&self, fenced: &[InodeId], silent: &[SessionId]) {
        let mut fences = self.fences.lock();
        for ino in fenced {
            let fence = fences.get_mut(ino).expect("a fence stays while it has reports");
            fence.reports -= 1;
            fence.silent.extend(silent);
        }
        self.lowered.iter().for_each(Notify::notify_waiters);
    }

    /// Whether `lock` would be its owner's first on a fenced file.
    pub(super) fn is_fenced(&self, table: &LockTable, session: SessionId, lock: Lock) -> bool {
        // The copy of a delegate's locks cannot show that a fence has ended. The delegation keeps the other sessions out.
        let is_delegated = self.delegates.lock().get(lock.owner.ino).is_some();
        !is_delegated
            && self.has_fence(table, lock.owner.ino)
            && lock.owner.class == LockClass::Record
            && !table.exceeds(session, Lock::whole_file(lock.owner, LockMode::Unlocked))
    }

    pub(super) fn has_fence(&self, table: &LockTable, ino: InodeId) -> bool {
        let mut fences = self.fences.lock();
        let Some(fence) = fences.get(&ino) else { return false };
        if !fence.is_needed(table, ino) {
            fences.remove(&ino);
            return false;
        }
        !fence.is_void
    }
}
