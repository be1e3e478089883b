//! Finds the write delegations that the mount has stopped using. `recalls::downgrade` turns them into read delegations.
//!
//! Every remote mount keeps this list, also a lone one: an S3 request or a later mount would otherwise need its answer.

use crate::delegations::Delegations;
use crate::delegations::walk::Want;
use crate::inode::{Inode, State};
use holdfast_objstore_proto::InodeId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;

/// Longer than the pauses of a build or a copy, and a small part of a lease.
const IDLE_NS: u64 = 3_000_000_000;

#[derive(Default)]
pub(super) struct WriteHolds {
    /// Each inode with the boot time of its next examination. Locked after an inode.
    due: Mutex<BTreeSet<(u64, InodeId)>>,
}

impl State {
    /// Whether the write delegation has been unused for long enough. Mapped stores are invisible, so no handle may be writable.
    pub(crate) fn is_idle_writer(&self, now_ns: u64) -> bool {
        let is_old = self.session.written_ns.is_some_and(|written| written.get() + IDLE_NS <= now_ns);
        is_old && self.writers == 0 && self.is_clean() && !self.namespace.is_changing() && !self.data.is_publishing_through()
    }
}

impl Delegations {
    /// Call it when the inode gets a write delegation, a queued change, or loses a writable handle.
    pub(crate) fn note_write_use(&self, ino: InodeId, st: &mut State) {
        if !self.tables.leased || !st.lease.may_buffer() {
            return;
        }

        let now_ns = self.tables.clock.boot_ns().max(1);
        if std::mem::replace(&mut st.session.written_ns, NonZeroU64::new(now_ns)).is_none() {
            self.write_holds.due.lock().insert((now_ns + IDLE_NS, ino));
        }
    }

    /// The inodes whose write delegation is idle. One that keeps it is returned again later.
    pub(crate) fn idle_writers(&self) -> Vec<Arc<Inode>> {
        let now_ns = self.tables.clock.boot_ns();
        let due = Vec::from_iter(self.write_holds.due.lock().extract_if(..(now_ns + 1, InodeId(0)), |_| true));

        let changing = self.changing_directory(now_ns);
        let mut idle = Vec::new();
        for inode in due.into_iter().filter_map(|(_, ino)| self.tables.cached_inode(ino)) {
            let is_entry = changing.as_ref().is_some_and(|dir| dir.state.lock().has_listed(inode.ino));
            let mut st = inode.state.lock();
            let Some(written_ns) = st.session.written_ns.filter(|_| st.lease.may_buffer()) else {
                st.session.written_ns = None;
                continue;
            };

            let next_ns = Some(written_ns.get() + IDLE_NS).filter(|idle_ns| *idle_ns > now_ns).unwrap_or(now_ns + IDLE_NS / 3);
            self.write_holds.due.lock().insert((next_ns, inode.ino));
            let is_awaited = is_entry && st.is_unused_guess(Want::Write);
            if st.is_idle_writer(now_ns) && !is_awaited {
                idle.push(inode.clone());
            }
        }
        idle
    }

    /// A directory whose entries' unused guesses are not idle.
    /// `mv * dir` takes the entries in its own order, and needs some only at its end.
    fn changing_directory(&self, now_ns: u64) -> Option<Arc<Inode>> {
        let dir = self.walk().changing(now_ns)?;
        let dir = self.tables.cached_inode(dir)?;
        let st = dir.state.lock();
        (st.lease.may_buffer() && !st.is_idle_writer(now_ns)).then(|| dir.clone())
    }
}
