//! The ledger's copy of a mount's locks.
//!
//! It never has a lock that the service may have given to another owner: a lock is added after its grant, and removed before its release.

use crate::ledger::record::Record;
use crate::ledger::{Ledger, Note};
use holdfast_meta_client::locks::{LockChange, LockOwner, LockTable};
use holdfast_objstore_proto::SessionId;
use std::collections::BTreeMap;

const OWN: SessionId = SessionId(0);

#[derive(Default)]
pub(super) struct NotedLocks {
    table: LockTable,
    /// By owner and first byte.
    notes: BTreeMap<(LockOwner, u64), Note>,
}

impl NotedLocks {
    pub fn apply(&mut self, ledger: &Ledger, change: LockChange) {
        let (LockChange::Raise(_, lock) | LockChange::Lower(lock)) = change else { return };
        let before = self.table.around(OWN, lock);
        // These stay until the new ones are written, so that a crash in between loses no range.
        let _replaced: Vec<_> = before.iter().map(|held| self.notes.remove(&(held.owner, held.start))).collect();
        self.table.apply(OWN, change);
        for held in self.table.around(OWN, lock) {
            self.notes.insert((held.owner, held.start), ledger.note(|| Record::Lock(held)));
        }
    }
}
