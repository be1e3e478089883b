//! Reports the lost changes of a directory to everybody who may have made them.
//!
//! Directories have no handles, and programs open them only for the `fsync`. Each thread that existed at the loss therefore gets the
//! error once. A younger one stands for its nearest ancestor of that age, as `sync DIR` does for its shell.

use crate::ledger::Note;
use crate::ledger::record::Record;
use crate::losses::Losses;
use crate::types::{Error, Result};
use holdfast_objstore_proto::InodeId;
use std::collections::BTreeMap;

/// Beyond this, a directory reports its loss only to the first caller.
const DIRECTORIES_MAX: usize = 1 << 16;
/// Threads of another PID namespace cannot be told apart. They all get the error for this long after the first of them.
const UNOBSERVED_NS: u64 = 5_000_000_000;
/// Stands for those threads.
const UNOBSERVED: u32 = 0;

pub(super) type DirectoryLosses = BTreeMap<InodeId, DirectoryLoss>;

pub(super) struct DirectoryLoss {
    at_ns: u64,
    reported: BTreeMap<u32, Note>,
    unobserved_until_ns: u64,
    _note: Note,
}

impl Losses {
    pub(crate) fn directory_lost(&self, dir: InodeId, at_ns: u64) {
        let mut losses = self.directory_losses.lock();
        if losses.len() >= DIRECTORIES_MAX {
            losses.pop_first();
        }
        let _note = self.tables.config.ledger.note(|| Record::DirectoryLoss { at_ns, dir });
        losses.insert(dir, DirectoryLoss { at_ns, reported: BTreeMap::new(), unobserved_until_ns: 0, _note });
    }

    /// Returns whether the loss is news to the thread.
    pub(crate) fn mark_reported(&self, dir: InodeId, thread: u32) -> bool {
        let mut losses = self.directory_losses.lock();
        let Some(loss) = losses.get_mut(&dir).filter(|loss| !loss.reported.contains_key(&thread)) else { return false };
        loss.reported.insert(thread, self.tables.config.ledger.note(|| Record::Reported { dir, thread }));
        true
    }

    /// A reply with the error may not have arrived.
    pub(crate) fn mark_unreported(&self, dir: InodeId) {
        self.directory_losses.lock().entry(dir).and_modify(|loss| loss.reported.clear());
    }

    pub(crate) async fn report_directory_loss(&self, dir: InodeId, thread: u32) -> Result<()> {
        let Some(at_ns) = self.directory_losses.lock().get(&dir).map(|loss| loss.at_ns) else { return Ok(()) };
        let lineage = self.tables.notify.lineage(thread).await;
        let author = lineage.iter().find(|task| task.started_ns <= at_ns).or(lineage.last()).map_or(UNOBSERVED, |task| task.id);
        let mut fails = self.mark_reported(dir, author);
        if let Some(loss) = self.directory_losses.lock().get_mut(&dir).filter(|_| author == UNOBSERVED) {
            let now_ns = self.tables.clock.boot_ns();
            if fails {
                loss.unobserved_until_ns = now_ns + UNOBSERVED_NS;
            }
            fails = now_ns < loss.unobserved_until_ns;
        }
        if fails { Err(Error::Io) } else { Ok(()) }
    }
}
