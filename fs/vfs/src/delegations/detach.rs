//! Detaches programs from a file whose writes another mount may have lost. [`super::lost_locks`] explains attached programs.
//!
//! A single error is not enough for them: the shared index stays outdated until no program is attached. Their handles therefore fail
//! from now on, and their locks are released. A process that holds an exclusive lock may still be writing, so it keeps all its locks
//! until it has released that one.

use crate::delegations::Delegations;
use crate::handle::Handle;
use crate::tables::session::Session;
use crate::types::{HandleId, Result};
use holdfast_meta_client::locks::{Lock, LockChange, LockClass, LockMode, LockOwner, OFFSET_MAX};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::InodeId;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Delegations {
    /// A process detaches from all its files together, so that it cannot use an index without the lock on its database.
    pub(crate) async fn detach_programs(&self, s: &Session, files: &BTreeSet<InodeId>) {
        let Some(locks) = s.meta.locks() else { return };
        if self.locked_files().is_disjoint(files) {
            return;
        }

        // Changes apply in order, so the table has every earlier grant after this one. No handle has the number 0.
        let nobody = LockOwner { ino: self.tables.root, class: LockClass::Flock, id: 0 };
        let _ = locks.change(LockChange::Lower(Lock::whole_file(nobody, LockMode::Unlocked))).await;

        let users = self.lock_users();
        let attached = self.attached_owners(&s.held_locks(), &users);
        let processes = BTreeSet::from_iter(attached.iter().filter(|owner| files.contains(&owner.ino)).map(|owner| owner.id));

        for (owner, id) in users {
            if attached.contains(&owner)
                && processes.contains(&owner.id)
                && let Some(handle) = self.tables.handles.get(&id.0)
            {
                failpoint::reached("vfs.detached");
                handle.detach();
            }
        }

        for process in processes {
            // A failure has ended the session, and its locks with it.
            let _ = self.release_unless_changing(s, process).await;
        }
    }

    pub(crate) fn detached_handle(&self, id: HandleId) -> Option<Arc<Handle>> {
        self.tables.handles.get(&id.0).filter(|handle| handle.is_detached()).map(|handle| handle.clone())
    }

    /// Releases `lock`, and all locks of its process if that is detached and this was its last exclusive one.
    pub(super) async fn unlock_detached(&self, s: &Session, lock: Lock) -> Result<()> {
        self.lower(s, Lock { mode: LockMode::Unlocked, ..lock }).await?;
        self.release_unless_changing(s, lock.owner.id).await
    }

    async fn release_unless_changing(&self, s: &Session, process: u64) -> Result<()> {
        let Some(locks) = s.meta.locks() else { return Ok(()) };
        let mut users = self.lock_users();
        users.retain(|(owner, id)| owner.class == LockClass::Record && owner.id == process && self.detached_handle(*id).is_some());
        let is_changing = |owner: LockOwner| locks.table().lock().exceeds(s.id, Lock::whole_file(owner, LockMode::Shared));
        if !users.iter().any(|(owner, _)| is_changing(*owner)) {
            for (owner, _) in users {
                self.lower(s, Lock::whole_file(owner, LockMode::Unlocked)).await?;
            }
        }
        Ok(())
    }
}

impl Handle {
    /// Call it when `lock` has been granted. A program that opened the file before a loss may have seen the earlier programs' locks.
    pub(super) fn check_granted(&self, lock: Lock, is_first: bool) -> Result<()> {
        let attaches = is_first && self.updates() && lock.mode == LockMode::Shared && lock.end != OFFSET_MAX;
        if attaches {
            self.check_foreign_loss()?;
        }
        self.check_lock()
    }
}
