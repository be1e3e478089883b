//! An inode in memory: its grant, its own attributes, its dirty, flying, pending and cached bytes.
//!
//! What always holds: everything is behind one short mutex, never held across an await; under a grant the attributes here are the truth, without one
//! there are none.
//! What it leaves out: I/O.
//!
//! The reference counts, the delegation, the attributes and the error log are shared. Every other field is private to one part.

mod allocation;

use self::allocation::Allocation;
use crate::acting::LastWriter;
use crate::data::FileData;
use crate::data::batch::Batcher;
use crate::delegations::SessionHold;
use crate::delegations::lease::Lease;
use crate::error_log::ErrorLog;
use crate::kernel::KernelCache;
use crate::ledger::record::Record;
use crate::ledger::{Ledger, Note};
use crate::names::InodeNames;
use crate::returning::Track;
use crate::types::{FileAttr, NodeId};
use holdfast_objstore_proto::meta::{Attr, Kind, ProjectId};
use holdfast_objstore_proto::{InodeId, StripeMeta};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

pub struct Inode {
    pub ino: InodeId,
    pub kind: Kind,
    pub state: Mutex<State>,
    /// Publishes, truncations and changes of attributes of one inode, one at a time and numbered.
    pub order: tokio::sync::Mutex<()>,
    /// Something in `state` changed that someone may wait for.
    pub changed: Notify,
    pub(crate) batcher: Batcher,
    pub(crate) last_writer: LastWriter,
}

#[derive(Default)]
pub struct State {
    /// Lookups the kernel has not given back.
    pub lookups: u64,
    /// The ledger's copy of `lookups`.
    pub(crate) node: Note,
    /// In the ledger from before a change is acknowledged until the inode is seen to be clean.
    unsynced: Note,
    /// The boot time of the latest of those changes that came through a handle that updates the file, or 0.
    updated_ns: u64,
    /// The last thread that closed or created it with unsynced changes.
    pub(crate) author: Option<u32>,
    /// The latest boot time at which a handle was opened that has had data or locks, and is released.
    pub(crate) last_user_opened_ns: u64,
    pub opens: u32,
    /// Handles that can write.
    pub writers: u32,
    /// What those handles may still add beyond the owner's quotas, because root has given the open file away.
    pub(crate) exempt_bytes: u64,
    /// All of those handles are still being opened.
    pub(crate) is_reopening: bool,
    /// Used since the last sweep.
    pub used: bool,
    pub lease: Lease,
    /// Under a grant: committed attributes with our own unpublished changes.
    pub attr: Option<Attr>,
    pub errors: ErrorLog,
    pub(crate) allocation: Allocation,
    pub(crate) data: FileData,
    pub(crate) namespace: InodeNames,
    pub(crate) kernel: KernelCache,
    pub(crate) session: SessionHold,
    pub(crate) track: Track,
}

impl Inode {
    pub fn new(ino: InodeId, kind: Kind) -> Self {
        Self {
            ino,
            kind,
            state: Mutex::default(),
            order: tokio::sync::Mutex::new(()),
            changed: Notify::new(),
            batcher: Batcher::default(),
            last_writer: LastWriter::default(),
        }
    }

    /// Waits until `check` answers.
    pub async fn until<T>(&self, mut check: impl FnMut(&mut State) -> Option<T>) -> T {
        // Mostly there is nothing to wait for.
        if let Some(t) = check(&mut self.state.lock()) {
            return t;
        }
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if let Some(t) = check(&mut self.state.lock()) {
                return t;
            }
            changed.await;
        }
    }
}

impl State {
    pub fn add_lookups(&mut self, count: u64) {
        self.lookups += count;
        self.node.set(self.lookups);
    }

    pub fn remove_lookups(&mut self, count: u64) {
        self.lookups = self.lookups.saturating_sub(count);
        self.node.set(self.lookups);
    }

    pub fn note_unsynced(&mut self, ledger: &Ledger, ino: InodeId) {
        if !self.unsynced.is_kept() {
            self.unsynced = ledger.note(|| Record::Unsynced { updated_ns: 0, ino });
        }
    }

    /// Call it after [`Self::note_unsynced`].
    pub(crate) fn note_update(&mut self, now_ns: u64) {
        self.updated_ns = now_ns.max(1);
        self.unsynced.set(self.updated_ns);
    }

    pub(crate) fn updated_ns(&self) -> u64 {
        self.updated_ns
    }

    pub(crate) fn set_author(&mut self, thread: u32) {
        if !self.is_clean() {
            self.author = Some(thread);
        }
    }

    pub fn note_if_synced(&mut self) {
        if self.author.is_some() && self.is_clean() && !self.errors.is_unseen() {
            self.author = None;
        }
        if (self.unsynced.is_kept() || self.updated_ns > 0) && self.is_clean() {
            (self.unsynced, self.updated_ns) = (Note::default(), 0);
        }
    }

    /// Nothing of this inode would be lost with this process.
    pub fn is_clean(&self) -> bool {
        self.namespace.queued() == 0 && !self.has_dirty_data()
    }

    pub fn is_nameless(&self) -> bool {
        self.attr.as_ref().is_some_and(|attr| attr.nlink == 0)
    }

    pub fn size(&self) -> u64 {
        self.attr.as_ref().map_or(0, |a| a.size)
    }

    /// Drops everything that is not committed, and what is cached; answers the stripes that no Publish has named.
    #[must_use]
    pub fn discard(&mut self) -> Vec<Arc<StripeMeta>> {
        self.namespace.discard();
        self.session.end_report();
        self.forget_attr();
        self.data.discard()
    }

    pub(crate) fn forget_attr(&mut self) {
        if let Some(attr) = self.attr.take() {
            self.kernel.record_own(&attr);
        }
    }

    /// `committed` with what only this side knows.
    pub fn overlay(&self, committed: &Attr, node: NodeId) -> FileAttr {
        let a = self.attr.as_ref().unwrap_or(committed);
        let unwritten = self.data.unwritten_bytes();
        // Overwrites count twice until they are published; never more than the size would take, unless more is mapped already.
        let stored = a.mapped.max((a.mapped + unwritten).min(a.size.next_multiple_of(4096)));
        // A mapping stores without a request, and tar does not look for data in a file without blocks.
        let stored = stored.max(self.allocation.bytes()).max(u64::from(self.writers > 0 && a.size > 0));
        FileAttr {
            node,
            kind: a.kind,
            mode: a.mode,
            nlink: a.nlink,
            uid: a.uid,
            gid: a.gid,
            rdev: a.rdev,
            size: a.size,
            blocks: stored.div_ceil(512),
            atime: a.atime,
            mtime: a.mtime,
            ctime: a.ctime,
            btime: a.btime,
        }
    }
}

/// `mode` after a write by someone without privilege: suid goes, and sgid of what its group may execute.
pub fn without_suid(mode: u32) -> u32 {
    let mode = mode & !0o4000;
    if mode & 0o010 != 0 { mode & !0o2000 } else { mode }
}

/// The quotas of a file, or of the new entries of a directory. It is valid while the write delegation lasts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scope {
    /// The bucket has no quota at all.
    #[default]
    Unlimited,
    Unknown,
    /// The bucket's quota, that of this project, and with `counts_owners` those of each file's user and group.
    Known {
        project: ProjectId,
        counts_owners: bool,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suid_goes_and_sgid_goes_only_with_group_execute() {
        assert_eq!(without_suid(0o6755), 0o755);
        assert_eq!(without_suid(0o6745), 0o2745);
    }
}
