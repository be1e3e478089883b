//! Stops a mount that has lost changes or locks.
//!
//! Programs are written for two cases: nothing is lost, or they stop together with the loss. A stopped mount therefore fails every
//! operation, for good. The ledger has the stop before it forgets the loss, so no later process continues the mount.
//! The mount keeps a session, which only protects its bucket from deletion.

use crate::ledger::Note;
use crate::ledger::record::Record;
use crate::loss::{Cause, Loss};
use crate::losses::Losses;
use crate::tables::session::Session;
use bytes::Bytes;
use holdfast_meta_client::DirQuery;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// No record leads from a file to its name, so directories are listed. This bounds the cost for a tree of any size.
const SEARCH_MAX: Duration = Duration::from_secs(3);
const PAGE_ENTRIES: usize = 1024;
const SESSION_POLL: Duration = Duration::from_millis(20);
/// The names fit one record of the ledger.
const NAMES_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub(crate) struct Stop {
    /// `loss` is set. Every request reads this.
    is_set: AtomicBool,
    loss: Told<Option<Loss>>,
    note: Mutex<Note>,
    unnamed: Mutex<BTreeSet<InodeId>>,
    /// The kernel may still send pages that mappings dirtied before a crash.
    pub follows_crash: AtomicBool,
}

impl Losses {
    pub fn is_stopped(&self) -> bool {
        self.stop.is_set.load(Ordering::Acquire)
    }

    /// `None` unless the mount has stopped.
    pub fn loss(&self) -> Option<Loss> {
        self.stop.loss.get()
    }

    /// Completes once the mount has stopped and has looked up the names of what it lost. Await it in one place.
    pub async fn stopped(&self) -> Loss {
        let mut loss = self.stop.loss.until(Clone::clone).await;
        let wanted = std::mem::take(&mut *self.stop.unnamed.lock());
        if !wanted.is_empty() {
            let mut names = Vec::new();
            let _ = tokio::time::timeout(SEARCH_MAX, self.find_paths(wanted, &mut names)).await;
            loss.names = names.into();
            self.stop_with(loss.clone());
        }
        loss
    }

    /// Stops the mount if anything is lost and its settings say so. `locked` has the file of each lost lock.
    pub(crate) fn stop_if_lost(&self, cause: Cause, changed: &[InodeId], locked: &[InodeId]) {
        let stops = match cause {
            Cause::Crash => self.tables.config.stops_after_crash,
            Cause::Eviction => self.tables.config.stops_after_eviction,
        };
        if stops && !self.is_stopped() && changed.len() + locked.len() > 0 {
            self.stop.unnamed.lock().extend(changed.iter().chain(locked));
            self.stop_with(Loss { cause, inodes: changed.len() as u64, locks: locked.len() as u64, names: Bytes::new() });
        }
    }

    pub(crate) fn stop_with(&self, loss: Loss) {
        *self.stop.note.lock() = self.tables.config.ledger.note(|| Record::Stopped(loss.clone()));
        self.stop.is_set.store(true, Ordering::Release);
        self.stop.loss.tell(|known| *known = Some(loss));
    }

    /// Call it before the session's changes and locks are dropped.
    pub(crate) fn stop_for_eviction(&self, evicted: &Session) {
        if !self.tables.config.stops_after_eviction {
            return;
        }
        let changed = self.tables.inodes.iter().filter(|inode| {
            let st = inode.state.lock();
            // A write-back may have met the end of the session first.
            !st.is_clean() || st.errors.is_unseen() && !st.errors.is_foreign()
        });
        let changed = Vec::from_iter(changed.map(|inode| inode.ino));
        self.stop_if_lost(Cause::Eviction, &changed, &Vec::from_iter(evicted.held_locks().iter().map(|lock| lock.owner.ino)));
    }

    /// Searches the directories that the kernel knows, from the root down.
    async fn find_paths(&self, mut wanted: BTreeSet<InodeId>, names: &mut Vec<u8>) {
        if wanted.remove(&self.tables.root) {
            names.extend(b"./\0");
        }

        while self.tables.current_session().is_over() {
            tokio::time::sleep(SESSION_POLL).await;
        }

        let (s, mut pages) = (self.tables.current_session(), VecDeque::from([(self.tables.root, Vec::new(), 0)]));
        while let Some((dir, prefix, after)) = pages.pop_front().filter(|_| !wanted.is_empty()) {
            let Ok(page) = s.meta.dir_page(DirQuery { dir, after, entries_max: PAGE_ENTRIES, with_children: false }).await else {
                continue;
            };
            s.meta.release(vec![dir]);
            for entry in &page.entries {
                let mut path = [&prefix[..], &entry.name[..]].concat();
                if entry.kind == Kind::Dir {
                    path.push(b'/');
                    pages.extend(self.tables.load_inode(entry.ino, None).map(|_| (entry.ino, path.clone(), 0)));
                }
                if wanted.remove(&entry.ino) && names.len() + path.len() < NAMES_BYTES_MAX {
                    names.extend(path);
                    names.push(0);
                }
            }
            pages.extend(page.entries.last().filter(|_| !page.is_last).map(|last| (dir, prefix, last.cookie)));
        }
    }
}
