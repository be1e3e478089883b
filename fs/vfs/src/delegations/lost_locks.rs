//! The record locks of a mount that continues after a loss.
//!
//! SQLite's connections share an index in a mapped file. Each holds a shared lock on a byte range for as long as it is *attached*, and
//! whoever finds no such lock rebuilds the index. After a loss, the index no longer matches the other files, and a connection that
//! trusted it would overwrite synced commits. Attached programs therefore lose their locks after a crash, as they do in an eviction.

use crate::delegations::Delegations;
use crate::tables::session::Session;
use crate::types::{Error, HandleId};
use holdfast_meta_client::locks::{Lock, LockClass, LockMode, LockOwner, OFFSET_MAX};
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// Far more processes than hold locks on one mount at a time.
const HOLDERS_MAX: usize = 1 << 16;

#[derive(Default)]
pub(crate) struct LostLocks {
    /// The processes that held a record lock at a loss, with the first handle after it. The kernel reuses their ids.
    holders: Mutex<BTreeMap<u64, HandleId>>,
    /// The handles of attached programs that have lost an exclusive lock and do not know it yet. They may still write to other files.
    unaware: Mutex<BTreeMap<HandleId, InodeId>>,
}

impl LostLocks {
    /// The handle is being closed, or gets an error from a lock request.
    pub fn noticed(&self, handle: HandleId) {
        self.unaware.lock().remove(&handle);
    }

    pub fn has_unaware_holder(&self, ino: InodeId) -> bool {
        self.unaware.lock().values().any(|file| *file == ino)
    }
}

impl Session {
    pub(crate) fn held_locks(&self) -> Vec<Lock> {
        let Some(locks) = self.meta.locks() else { return Vec::new() };
        let table = locks.table().lock();
        table.held_on(InodeId(0)..=InodeId(u64::MAX)).filter(|(holder, _)| *holder == self.id).map(|(_, lock)| lock).collect()
    }
}

impl Delegations {
    /// The owners that hold a shared lock on a byte range through a read-write handle.
    pub(crate) fn attached_owners(&self, locks: &[Lock], users: &[(LockOwner, HandleId)]) -> BTreeSet<LockOwner> {
        let sharing = locks.iter().filter(|lock| lock.mode == LockMode::Shared && lock.end != OFFSET_MAX);
        let sharing = BTreeSet::from_iter(sharing.map(|lock| lock.owner));
        let updating = users.iter().filter(|(_, id)| self.tables.handles.get(&id.0).is_some_and(|handle| handle.updates()));
        updating.map(|(owner, _)| *owner).filter(|owner| sharing.contains(owner)).collect()
    }

    /// Each handle through which one of the `lost` locks was held fails from now on.
    pub(crate) fn fail_holders(&self, lost: &[Lock], users: &[(LockOwner, HandleId)]) {
        let (owners, attached) = (BTreeSet::from_iter(lost.iter().map(|lock| lock.owner)), self.attached_owners(lost, users));
        let writers = BTreeSet::from_iter(lost.iter().filter(|lock| lock.mode == LockMode::Exclusive).map(|lock| lock.owner));
        for (owner, id) in users.iter().filter(|(owner, _)| owners.contains(owner)) {
            let Some(handle) = self.tables.handles.get(&id.0) else { continue };
            handle.lose_lock();
            if attached.contains(owner) && writers.contains(owner) {
                self.lost_locks.unaware.lock().insert(*id, owner.ino);
            }
        }
        if self.tables.is_shared() && !attached.is_disjoint(&writers) {
            self.fail_next_updates();
        }
    }

    /// A program has lost a lock in the middle of a change, and another mount may have that lock now. Its next write must fail.
    /// That write goes to a file that it has not locked, such as SQLite's log, and a request does not name its lock owner.
    fn fail_next_updates(&self) {
        let updating = self.tables.handles.iter().filter(|handle| handle.updates() && handle.check_lock().is_ok());
        let files = BTreeMap::from_iter(updating.map(|handle| (handle.inode.ino, handle.inode.clone())));
        for (ino, inode) in files {
            let errors = &mut inode.state.lock().errors;
            if !errors.is_unseen() {
                errors.keep_in(&self.tables.config.ledger, ino);
                errors.record_foreign(Error::Io, self.tables.clock.boot_ns());
            }
        }
    }

    /// `locks` were held at a loss.
    pub(crate) fn remember_holders(&self, locks: &[Lock]) {
        let (next, mut holders) = (self.tables.new_handle_id(), self.lost_locks.holders.lock());
        if holders.len() > HOLDERS_MAX {
            holders.clear();
        }
        holders.extend(locks.iter().filter(|lock| lock.owner.class == LockClass::Record).map(|lock| (lock.owner.id, next)));
    }

    /// Each close(2). A program that locks its database recovers it when it opens it again, and must be able to read the journal then.
    pub fn closed_by(&self, id: HandleId, owner: u64) {
        if self.losses.dropped_writes() == 0 {
            return;
        }
        let was_open_at_loss = self.lost_locks.holders.lock().get(&owner).is_some_and(|next| id < *next);
        if let Some(handle) = self.tables.handle(id).ok().filter(|handle| was_open_at_loss && handle.updates()) {
            handle.inode.end_refusal();
        }
    }
}
