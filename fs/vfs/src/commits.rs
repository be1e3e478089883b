//! The one order in which names and data become durable.
//!
//! One task commits the session's queue from the front, so a crash leaves a prefix. The session keeps the write delegation of every inode
//! in the queue. A batch therefore never waits for another client.

mod abandon;
mod batch;
mod close;
mod forgotten;
mod fsync;
mod order;
mod pipeline;
mod sync;
mod user_sync;

use crate::data::Writer;
use crate::delegations::Delegations;
use crate::garbage::Garbage;
use crate::inode::{Inode, State};
use crate::kernel::Kernel;
use crate::losses::Losses;
use crate::tables::Tables;
use crate::tables::queue::Entry;
use crate::tables::session::Session;
use holdfast_objstore_base::exec;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Change, Step};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;

pub(crate) struct Commits {
    me: Weak<Commits>,
    tables: Arc<Tables>,
    garbage: Arc<Garbage>,
    losses: Arc<Losses>,
    kernel: Arc<Kernel>,
    delegations: Arc<Delegations>,
    pub writer: Arc<Writer>,
    lingering: Semaphore,
    /// The progress at which `sync_all` gave up. Later steps of the stop do not wait for the same outage again.
    gave_up_at: Mutex<Option<u64>>,
}

impl Commits {
    pub fn new(
        tables: &Arc<Tables>,
        garbage: &Arc<Garbage>,
        losses: &Arc<Losses>,
        kernel: &Arc<Kernel>,
        delegations: &Arc<Delegations>,
        writer: &Arc<Writer>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            tables: tables.clone(),
            garbage: garbage.clone(),
            losses: losses.clone(),
            kernel: kernel.clone(),
            delegations: delegations.clone(),
            writer: writer.clone(),
            lingering: Semaphore::new(forgotten::LINGERING_MAX),
            gave_up_at: Mutex::default(),
        })
    }
}

impl Commits {
    /// While space is short, changes are synchronous so that their callers get ENOSPC. Not to be called under an inode's lock.
    /// During a stall, a change could not be committed. Those that add nothing are then queued again.
    pub(crate) fn is_queueing(&self, s: &Session) -> bool {
        let config = &self.tables.config;
        !config.dirsync && s.meta.delegations().may_queue && if s.stall.is_active() { !config.syncclose } else { !self.writer.is_tight() }
    }

    /// Gives the file's dirty data its place in the queue. Unlike a change, this is allowed during a recall.
    pub(crate) fn queue_data(&self, s: &Arc<Session>, inode: &Arc<Inode>, st: &mut State) -> bool {
        let possible = !s.is_over() && st.is_delegated() && st.has_dirty_data();
        if possible {
            self.enqueue(s, None, &mut [(inode, &mut *st)]);
            st.namespace.note_queued_writes(st.data.attr_changes());
        }
        possible
    }

    /// Appends an entry. The caller has applied it to the `locked` inodes.
    pub(crate) fn enqueue(&self, s: &Arc<Session>, step: Option<Step>, locked: &mut [(&Arc<Inode>, &mut State)]) {
        let inodes = locked.iter().map(|(inode, _)| Arc::clone(inode)).collect();
        let changes_names = step.as_ref().is_some_and(|step| step.change.changes_names());
        let is_step = step.is_some();
        let is_essential = step.as_ref().is_some_and(|step| step.change.is_essential());
        let is_unlink = matches!(step, Some(Step { change: Change::Unlink { .. } | Change::UnlinkClaimed { .. }, .. }));
        if is_unlink && s.stall.is_active() {
            locked[1].1.namespace.note_unlink_in_stall();
        }
        let is_large = !is_step && locked[0].1.data.unstored_bytes() > CHUNK_BYTES;
        let change = step.as_ref().filter(|_| self.tables.config.archives.is_some()).map(|step| step.change.clone());
        let uid = crate::acting::user().filter(|_| is_step);
        let entry = Entry { step, uid, inodes, is_large, writes: locked[0].1.data.attr_changes(), queued_at: self.tables.boot_time() };
        let (number, needs_task) = s.queue.push(entry);
        self.delegations.returns.note_entry(number, change, locked);
        for (inode, st) in locked {
            st.note_unsynced(&self.tables.config.ledger, inode.ino);
            st.namespace.enqueued(number, self.delegations.next_change(), changes_names);
            if is_step {
                st.namespace.note_step(number, is_essential);
            }
            self.delegations.note_write_use(inode.ino, st);
        }
        self.tables.metrics().vfs_queued.inc();
        if needs_task {
            // In a single process, the data thread also applies the batch.
            exec::idle_helper().as_ref().unwrap_or(&self.tables.runtime).spawn(pipeline::commit_until_empty(self.me.clone(), s.clone()));
        }
    }
}
