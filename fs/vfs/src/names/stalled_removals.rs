//! Removes a waiting name from a directory whose delegation or share is ending, during a [stall](crate::tables::stall).
//!
//! The leader keeps other clients from the names that the mount has reported, so their removal can still be queued.

use crate::inode::{Inode, State};
use crate::names::Names;
use crate::tables::session::Session;
use crate::types::{Error, Result};
use bytes::Bytes;
use holdfast_meta_client::rules;
use holdfast_objstore_proto::meta::{Change, Step};
use std::sync::Arc;
use std::time::Duration;

/// The first report may need the directory's lock in the kernel, which the caller holds.
const FIRST_REPORT_WAIT: Duration = Duration::from_secs(3);
/// The end of a hold or of a session wakes no waiter of the directory.
const POLL: Duration = Duration::from_millis(100);

fn awaits_first_report(st: &State) -> bool {
    let is_ending = st.lease.is_recalled() || st.lease.is_glimpsed() || st.lease.share().is_some();
    is_ending && st.namespace.queued() > 0 && !st.session.has_reported_names()
}

async fn wait_while(s: &Session, dir: &Inode, condition: impl Fn(&mut State) -> bool) {
    while !s.is_over() && tokio::time::timeout(POLL, dir.until(|st| (!condition(st)).then_some(()))).await.is_err() {}
}

impl Names {
    /// `change` is the Unlink or Rmdir of `name`. Returns false, and changes nothing, unless the name is among the reported ones.
    pub(super) async fn queue_waiting_removal(&self, s: &Arc<Session>, dir: &Arc<Inode>, name: &Bytes, change: &Change) -> Result<bool> {
        if !s.queue.changes(dir.ino, Some(name)) {
            return Ok(false);
        }
        let _ = tokio::time::timeout(FIRST_REPORT_WAIT, wait_while(s, dir, |st| awaits_first_report(st))).await;

        self.delegations.await_lease().await?;
        let Some(queued_at) = self.queue_reported_removal(s, dir, name, change)? else { return Ok(false) };

        // Other clients list the name until the next report.
        dir.changed.notify_waiters();
        wait_while(s, dir, |st| st.session.report().is_some_and(|report| report.accepted < Some(queued_at))).await;
        Ok(true)
    }

    /// Returns the mount's count of changes before the removal.
    fn queue_reported_removal(&self, s: &Arc<Session>, dir: &Arc<Inode>, name: &Bytes, change: &Change) -> Result<Option<u64>> {
        let Some(entry) = s.queue.changed_entry(dir.ino, name) else { return Ok(None) };
        let Some(inode) = entry.and_then(|(ino, _)| self.tables.cached_inode(ino)) else { return Ok(None) };
        let (is_queueing, now) = (self.commits.is_queueing(s) && s.queue.has_room_in_stall(), self.tables.now());

        let mut parent = dir.state.lock();
        let mut st = inode.state.lock();
        let is_waiting = parent.session.has_reported_names() && s.queue.changed_entry(dir.ino, name) == Some(entry);
        let Some(mut attr) = st.draft(s, now).filter(|_| is_queueing && is_waiting) else { return Ok(None) };
        rules::check_removal(&attr, matches!(change, Change::Rmdir { .. }))
            .and_then(|()| rules::drop_link(&mut attr))
            .map_err(crate::error::from_meta)?;

        let change = match change.clone() {
            change if parent.lease.share().is_none() => change,
            Change::Unlink { dir, name } => Change::UnlinkClaimed { dir, name, dir_time: now },
            // A share cannot remove a directory.
            _ => return Err(Error::NoSpace),
        };
        st.note_removed_link(inode.kind, dir.ino, name, attr.nlink);
        st.attr = Some(attr);
        parent.session.report().into_iter().for_each(|report| (report.mtime, report.ctime) = (now, report.ctime.max(now)));

        let queued_at = self.delegations.next_change();
        self.commits.enqueue(s, Some(Step { at: now, change }), &mut [(dir, &mut parent), (&inode, &mut st)]);
        Ok(Some(queued_at))
    }
}
