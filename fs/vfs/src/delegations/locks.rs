//! flock(2) and fcntl(2) locks. The session decides conflicts, or asks the leader.
//! This module waits, finds deadlocks and releases on close.
//!
//! FUSE does not say whether a process or an open file owns a record lock. Each close(2) names its process and ends that owner's locks.
//! An owner that is left when the handle is released is therefore the open file.
//!
//! The kernel releases a handle only after the last close(2) has returned. Each close therefore warns the service, which lets the
//! conflicting requests of other mounts wait a moment for that release.

use crate::delegations::Delegations;
use crate::delegations::late_releases::LateReleases;
use crate::delegations::noted_locks::NotedLocks;
use crate::ledger::Note;
use crate::ledger::record::Record;
use crate::tables::session::Session;
use crate::types::{Error, HandleId, NodeId, Result};
use holdfast_meta_client::MetaResult;
use holdfast_meta_client::locks::{Lock, LockChange, LockOutcome, LockOwner, LockTable, LockTest, Locks, RANGES_MAX};
use holdfast_objstore_proto::{InodeId, SessionId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub use holdfast_meta_client::locks::{LockClass, LockMode, OFFSET_MAX};

/// During an outage, a close goes on after this time. Its changes stay queued.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(1);
/// How often a waiting request looks whether a program has noticed the loss of its lock.
const UNAWARE_POLL: Duration = Duration::from_millis(50);

/// A request for the bytes `start..=end`.
#[derive(Debug, Clone, Copy)]
pub struct LockArgs {
    pub handle: HandleId,
    pub class: LockClass,
    /// Ignored for flock, which the handle owns.
    pub owner: u64,
    pub start: u64,
    pub end: u64,
    pub mode: LockMode,
    pub pid: u32,
    pub wait: bool,
}

impl LockArgs {
    fn lock_on(&self, ino: InodeId) -> Result<Lock> {
        let id = if self.class == LockClass::Flock { self.handle.0 } else { self.owner };
        let owner = LockOwner { ino, class: self.class, id };
        Some(Lock { owner, start: self.start, end: self.end, mode: self.mode, pid: self.pid }).filter(Lock::is_valid).ok_or(Error::Invalid)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockReply {
    Done,
    WouldBlock,
    Deadlock,
    Interrupted,
    TooManyLocks,
}

#[derive(Default)]
pub(crate) struct MountLocks {
    /// `users` is not empty. A close reads nothing else while this is false.
    in_use: AtomicBool,
    /// The handles through which each owner has asked for a lock.
    users: Mutex<BTreeMap<LockOwner, BTreeMap<HandleId, Note>>>,
    /// The record locks that each owner id waits for.
    waiting: Mutex<BTreeMap<u64, Vec<Lock>>>,
    noted: Mutex<NotedLocks>,
    late: LateReleases,
}

impl MountLocks {
    fn edit_users<T>(&self, edit: impl FnOnce(&mut BTreeMap<LockOwner, BTreeMap<HandleId, Note>>) -> T) -> T {
        let mut users = self.users.lock();
        let result = edit(&mut users);
        self.in_use.store(!users.is_empty(), Ordering::Release);
        result
    }

    /// `None` if the wait would close a cycle among the owners of this mount.
    fn begin_wait(&self, table: &LockTable, session: SessionId, lock: Lock) -> Option<Waiting<'_>> {
        let mut waiting = self.waiting.lock();
        let (mut wanted, mut seen) = (vec![lock], BTreeSet::new());
        while let Some(next) = wanted.pop() {
            for (_, held) in table.conflicts(session, next).filter(|(holder, _)| *holder == session) {
                if held.owner.id == lock.owner.id {
                    return None;
                }
                if seen.insert(held.owner.id) {
                    wanted.extend(waiting.get(&held.owner.id).into_iter().flatten());
                }
            }
        }
        waiting.entry(lock.owner.id).or_default().push(lock);
        Some(Waiting(self, lock))
    }
}

struct Waiting<'a>(&'a MountLocks, Lock);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting.lock();
        let locks = waiting.entry(self.1.owner.id).or_default();
        if let Some(at) = locks.iter().position(|lock| *lock == self.1) {
            locks.swap_remove(at);
        }
        if locks.is_empty() {
            waiting.remove(&self.1.owner.id);
        }
    }
}

fn unlock_all(owner: LockOwner) -> Lock {
    Lock::whole_file(owner, LockMode::Unlocked)
}

/// The range of `lock` in parts, each with the mode that its owner has there.
fn present_modes(table: &LockTable, session: SessionId, lock: Lock) -> Vec<Lock> {
    let own = table.held_on(lock.owner.ino..=lock.owner.ino).filter(|(holder, held)| *holder == session && held.owner == lock.owner);
    let mut parts = Vec::new();
    let mut next = lock.start;

    for (_, held) in own.filter(|(_, held)| held.start <= lock.end && lock.start <= held.end) {
        if next < held.start {
            parts.push(Lock { start: next, end: held.start - 1, mode: LockMode::Unlocked, ..lock });
        }
        parts.push(Lock { start: next.max(held.start), end: held.end.min(lock.end), mode: held.mode, ..lock });
        next = held.end + 1;
    }

    if next <= lock.end {
        parts.push(Lock { start: next, mode: LockMode::Unlocked, ..lock });
    }
    parts
}

fn service(s: &Session) -> Result<&dyn Locks> {
    s.meta.locks().ok_or(Error::NotSupported)
}

async fn unless<T>(interrupt: Pin<&mut impl Future>, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        _ = interrupt => None,
    }
}

impl Delegations {
    pub fn supports_locks(&self) -> bool {
        self.tables.current_session().meta.locks().is_some()
    }

    fn lock_of(&self, a: &LockArgs) -> Result<Lock> {
        let handle = self.tables.handle(a.handle).inspect_err(|_| self.lost_locks.noticed(a.handle))?;
        a.lock_on(handle.inode.ino)
    }

    /// A lock that conflicts with the request. Its pid is 0 if it belongs to another mount.
    pub async fn test_lock(&self, a: LockArgs) -> Result<Option<Lock>> {
        self.tables.metrics().vfs_ops.inc();
        let s = self.session().await?;
        let test = LockTest { bucket: self.tables.bucket.id, lock: self.lock_of(&a)?, wait: false };
        let locks = service(&s)?;
        self.await_late_releases(&s, locks, test.lock).await;
        let mut conflict = locks.test(test).await.map_err(|e| self.meta_error(&s, e))?;
        if conflict.is_some_and(|(holder, held)| holder == s.id && !self.locks.users.lock().contains_key(&held.owner)) {
            // The question has overtaken this mount's own release. Changes apply in order, and no handle has this number.
            let nobody = LockOwner { class: LockClass::Flock, id: u64::MAX, ..test.lock.owner };
            locks.change(LockChange::Lower(unlock_all(nobody))).await.map_err(|e| self.meta_error(&s, e))?;
            conflict = locks.test(test).await.map_err(|e| self.meta_error(&s, e))?;
        }
        Ok(conflict.map(|(holder, held)| if holder == s.id { held } else { Lock { pid: 0, ..held } }))
    }

    /// Waits for the closed handles of this mount whose locks conflict with `lock`.
    async fn await_late_releases(&self, s: &Session, locks: &dyn Locks, lock: Lock) {
        for id in self.locks.late.handles_of(lock.owner.ino) {
            let owners = self.lock_owners(self.tables.node_of(lock.owner.ino), id);
            if locks.table().lock().conflicts(s.id, lock).any(|(holder, held)| holder == s.id && owners.contains(&held.owner)) {
                Box::pin(self.locks.late.wait(lock.owner.ino, id, &self.tables)).await;
            }
        }
    }

    /// Takes, converts or releases a lock. `interrupt` ends a wait, but not an attempt that the leader may have granted.
    pub async fn set_lock(&self, a: LockArgs, interrupt: impl Future<Output = ()>) -> Result<LockReply> {
        self.tables.metrics().vfs_ops.inc();
        let handle = self.tables.handles.get(&a.handle.0).map(|handle| handle.clone());
        if let Some(handle) = handle.filter(|_| a.mode != LockMode::Unlocked) {
            handle.inode.state.lock().track.was_locked = true;
        }

        let mut interrupt = pin!(interrupt);
        loop {
            let Some(s) = unless(interrupt.as_mut(), self.session()).await.transpose()? else { return Ok(LockReply::Interrupted) };
            if a.mode == LockMode::Unlocked
                && let Some(handle) = self.detached_handle(a.handle)
            {
                return self.unlock_detached(&s, a.lock_on(handle.inode.ino)?).await.map(|()| LockReply::Done);
            }
            let reply = self.attempt_lock(&s, &a, self.lock_of(&a)?, interrupt.as_mut()).await;
            // After an eviction, a handle that held nothing goes on in the next session.
            if s.is_over() && reply != Ok(Some(LockReply::Interrupted)) {
                continue;
            }
            if let Some(reply) = reply? {
                return Ok(reply);
            }
        }
    }

    /// Call it before the request. The result takes back what the request has gained, if its caller was told of a failure.
    pub fn undo_for_lock(self: &Arc<Self>, a: LockArgs) -> Option<Box<dyn FnOnce() + Send>> {
        let s = self.tables.current_session();
        let lock = a.lock_on(self.tables.handle(a.handle).ok()?.inode.ino).ok()?;
        let earlier = present_modes(&s.meta.locks()?.table().lock(), s.id, lock);

        let delegations = self.clone();
        Some(Box::new(move || {
            // An eviction has ended the earlier locks, and the request has gone on in the next session.
            let earlier = if s.is_over() { vec![Lock { mode: LockMode::Unlocked, ..lock }] } else { earlier };
            let s = delegations.tables.current_session();
            let Some(locks) = s.meta.locks() else { return };

            for lower in earlier.into_iter().filter(|part| part.mode < lock.mode).map(LockChange::Lower) {
                delegations.note_lock(&s, lower);
                drop(locks.change(lower));
            }
        }))
    }

    /// `None` when it is time for another attempt.
    async fn attempt_lock(&self, s: &Session, a: &LockArgs, lock: Lock, mut interrupt: Pin<&mut impl Future>) -> Result<Option<LockReply>> {
        let locks = service(s)?;
        let is_full = locks.table().lock().count(s.id) >= RANGES_MAX;
        if is_full && (lock.mode != LockMode::Unlocked || locks.table().lock().splits(s.id, lock)) {
            return Ok(Some(LockReply::TooManyLocks));
        }

        let mut outcome = LockOutcome::Applied;
        if lock.mode != LockMode::Unlocked {
            let handle = self.tables.handle(a.handle)?;
            if !a.wait {
                self.await_late_releases(s, locks, lock).await;
            }
            if self.lost_locks.has_unaware_holder(lock.owner.ino) {
                if !a.wait {
                    return Ok(Some(LockReply::WouldBlock));
                }
                let is_interrupted = unless(interrupt, tokio::time::sleep(UNAWARE_POLL)).await.is_none();
                return Ok(is_interrupted.then_some(LockReply::Interrupted));
            }

            if self.tables.config.ledger.is_kept() {
                // The lock outlives a crash, so the file's name must too. Another program would otherwise lock a new file at that path.
                let naming = handle.inode.state.lock().namespace.naming();
                s.queue.commit_through(naming).await?;
                s.queue.commit_directory_renames().await?;
            }

            let is_first = a.class == LockClass::Record && !locks.table().lock().exceeds(s.id, unlock_all(lock.owner));
            let unlock = Lock { mode: LockMode::Unlocked, ..lock };
            let is_upgrade = a.class != LockClass::Flock && locks.table().lock().exceeds(s.id, unlock);
            self.add_lock_user(lock.owner, a.handle);
            let raise = LockChange::Raise(self.tables.bucket.id, lock);
            outcome = locks.change(raise).await.map_err(|e| self.meta_error(s, e))?;
            // A close on another thread may have removed the user, and sent its `Lower` first.
            self.add_lock_user(lock.owner, a.handle);

            if outcome == LockOutcome::Handover {
                let handover = locks.test(LockTest { bucket: self.tables.bucket.id, lock, wait: false });
                // An upgrade cannot be undone, because the modes of its ranges are no longer known.
                let ended = if is_upgrade { Some(handover.await) } else { unless(interrupt.as_mut(), handover).await };
                let Some(ended) = ended else { return self.lower(s, unlock).await.map(|()| Some(LockReply::Interrupted)) };
                ended.map_err(|e| self.meta_error(s, e))?;
                outcome = LockOutcome::Applied;
            }

            if outcome == LockOutcome::Applied {
                if let Err(error) = handle.check_granted(lock, is_first) {
                    return self.unlock_detached(s, lock).await.and(Err(error));
                }
                handle.note_lock();
                self.note_lock(s, raise);
                if is_first && handle.updates() {
                    // Without a lock, the program could not rely on the contents.
                    handle.inode.end_refusal();
                }
            }
        }

        if outcome == LockOutcome::Applied {
            return self.lower(s, lock).await.map(|()| Some(LockReply::Done));
        }

        let test = |wait| LockTest { bucket: self.tables.bucket.id, lock, wait };
        if outcome == LockOutcome::Grace {
            // A conflict that outlasts the grace is the answer. Another attempt could meet the holder's next close, again and again.
            let Some(conflict) = unless(interrupt.as_mut(), locks.test(test(false))).await else { return Ok(Some(LockReply::Interrupted)) };
            if conflict.map_err(|e| self.meta_error(s, e))?.is_none() {
                return Ok(None);
            }
        }

        if a.class == LockClass::Flock {
            // flock(2) gives up the old lock first. Otherwise two upgrades would wait for each other.
            self.lower(s, unlock_all(lock.owner)).await?;
        }
        if !a.wait {
            return Ok(Some(LockReply::WouldBlock));
        }

        let waiting = (a.class == LockClass::Record).then(|| self.locks.begin_wait(&locks.table().lock(), s.id, lock));
        if matches!(waiting, Some(None)) {
            return Ok(Some(LockReply::Deadlock));
        }
        let free = async {
            while locks.test(test(true)).await?.is_some() {}
            Ok(None)
        };
        unless(interrupt, free).await.unwrap_or(Ok(Some(LockReply::Interrupted))).map_err(|e| self.meta_error(s, e))
    }

    pub(super) async fn lower(&self, s: &Session, lock: Lock) -> Result<()> {
        let locks = service(s)?;
        if locks.table().lock().exceeds(s.id, lock) {
            self.change_noted(s, locks, LockChange::Lower(lock)).await.map_err(|e| self.meta_error(s, e))?;
        }
        Ok(())
    }

    /// The files on which an open handle has asked for a lock.
    pub(crate) fn locked_files(&self) -> BTreeSet<InodeId> {
        self.locks.users.lock().keys().map(|owner| owner.ino).collect()
    }

    pub(super) fn lock_users(&self) -> Vec<(LockOwner, HandleId)> {
        self.locks.users.lock().iter().flat_map(|(owner, handles)| handles.keys().map(|id| (*owner, *id))).collect()
    }

    fn add_lock_user(&self, owner: LockOwner, handle: HandleId) {
        let note = || self.tables.config.ledger.note(|| Record::LockUser { handle: handle.0, owner });
        self.locks.edit_users(|users| _ = users.entry(owner).or_default().entry(handle).or_insert_with(note));
    }

    fn note_lock(&self, s: &Session, change: LockChange) {
        if self.tables.config.ledger.is_kept() {
            let mut noted = self.locks.noted.lock();
            if !s.is_over() {
                noted.apply(&self.tables.config.ledger, change);
            }
        }
    }

    /// Sends a `Lower`. It is noted twice, because an earlier `Raise` of the same owner may be confirmed in between.
    async fn change_noted(&self, s: &Session, locks: &dyn Locks, lower: LockChange) -> MetaResult<()> {
        self.note_lock(s, lower);
        locks.change(lower).await.map(|_| self.note_lock(s, lower))
    }

    /// Restores the locks that the session has taken over. Call it after [`Self::fail_holders`].
    pub(crate) fn adopt_locks(&self, locks: &[Lock], users: &[(LockOwner, HandleId)]) {
        let has_failed = |id: &HandleId| self.tables.handles.get(&id.0).is_some_and(|handle| handle.check_lock().is_err());
        let owners = BTreeSet::from_iter(locks.iter().map(|lock| lock.owner));
        users
            .iter()
            .filter(|(owner, id)| owners.contains(owner) || !has_failed(id))
            .for_each(|(owner, id)| self.add_lock_user(*owner, *id));
        locks.iter().for_each(|lock| self.note_lock(&self.tables.current_session(), LockChange::Raise(self.tables.bucket.id, *lock)));
    }

    /// Each close(2): ends the record locks of the closing process on this file.
    pub async fn close_locks(&self, node: NodeId, owner: u64) {
        let owner = LockOwner { ino: self.tables.ino_of(node), class: LockClass::Record, id: owner };
        let in_use = self.locks.in_use.load(Ordering::Acquire);
        // A repeated close finds the lock through these, so they stay in the ledger longer than the lock.
        if in_use && let Some(_users) = self.locks.edit_users(|users| users.remove(&owner)) {
            let s = self.tables.current_session();
            // Another thread's attempt may be in flight, so the table cannot tell whether this is needed. A failure ends the session.
            if let Ok(locks) = service(&s) {
                let _ = self.change_noted(&s, locks, LockChange::Lower(unlock_all(owner))).await;
            }
        }
    }

    /// The owners that have asked for a lock through this handle.
    fn lock_owners(&self, node: NodeId, handle: HandleId) -> Vec<LockOwner> {
        if !self.locks.in_use.load(Ordering::Acquire) {
            return Vec::new();
        }
        let users = self.locks.users.lock();
        users
            .range(LockOwner::all_of(self.tables.ino_of(node)))
            .filter(|(_, handles)| handles.contains_key(&handle))
            .map(|(owner, _)| *owner)
            .collect()
    }

    /// Each close(2), after [`Self::close_locks`]: warns that the remaining locks of the handle end if this was its last descriptor.
    pub async fn announce_close(&self, node: NodeId, handle: HandleId) {
        for owner in self.lock_owners(node, handle) {
            let s = self.tables.current_session();
            let Ok(locks) = service(&s) else { return };
            if locks.table().lock().exceeds(s.id, unlock_all(owner)) {
                self.locks.late.note_close(handle, &self.tables);
                let _ = tokio::time::timeout(CLOSE_WAIT_MAX, locks.change(LockChange::Closing(owner))).await;
            }
        }
    }

    pub fn may_hold_locks(&self, node: NodeId, handle: HandleId) -> bool {
        !self.lock_owners(node, handle).is_empty()
    }

    /// Completes when the locks of a released handle are free. Some kernels let close(2) wait for that on a `fuseblk` mount.
    pub async fn locks_released(&self, node: NodeId, handle: HandleId) {
        let (s, owner) =
            (self.tables.current_session(), LockOwner { ino: self.tables.ino_of(node), class: LockClass::Flock, id: handle.0 });
        // Changes apply in order, and this owner is never used again.
        if let Ok(locks) = service(&s) {
            let _ = tokio::time::timeout(CLOSE_WAIT_MAX, locks.change(LockChange::Lower(unlock_all(owner)))).await;
        }
    }

    /// Ends the locks that an open file owns.
    pub(crate) fn release_locks(&self, ino: InodeId, handle: HandleId) {
        self.end_locks_of(ino, handle);
        self.locks.late.released(ino, handle);
    }

    fn end_locks_of(&self, ino: InodeId, handle: HandleId) {
        self.lost_locks.noticed(handle);
        if !self.locks.in_use.load(Ordering::Acquire) {
            return;
        }
        // The last user stays in the ledger until its locks are gone.
        let is_last = |_: &LockOwner, handles: &mut BTreeMap<HandleId, Note>| {
            let is_last = handles.keys().eq([&handle]);
            if !is_last {
                handles.remove(&handle);
            }
            is_last
        };
        let ended: Vec<_> = self.locks.edit_users(|users| users.extract_if(LockOwner::all_of(ino), is_last).collect());
        let s = self.tables.current_session();
        let Ok(locks) = service(&s) else { return };
        for lower in ended.iter().map(|(owner, _)| LockChange::Lower(unlock_all(*owner))) {
            self.note_lock(&s, lower);
            drop(locks.change(lower));
        }
    }

    /// After an eviction: a handle that held a lock fails from now on.
    pub(super) fn lose_locks(&self, evicted: &Session) {
        let (lost, users) = (evicted.held_locks(), self.locks.edit_users(std::mem::take));
        self.fail_holders(&lost, &Vec::from_iter(users.iter().flat_map(|(owner, handles)| handles.keys().map(|id| (*owner, *id)))));
        self.remember_holders(&lost);
        *self.locks.noted.lock() = NotedLocks::default();
    }
}
