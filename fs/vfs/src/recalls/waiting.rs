//! Reports the queued names of a directory whose delegation or share cannot end, because the queue waits for space or for the OSDs.
//!
//! The mount caches nothing of the directory from then on, and other clients may use all other names.
//! The only change that it still queues there is the removal of a waiting name, so no report has more names than the one before.

use crate::delegations::share::Report;
use crate::inode::Inode;
use crate::recalls::Recalls;
use crate::tables::session::Session;
use crate::types::Result;
use holdfast_meta_client::WaitingNames;
use holdfast_objstore_base::failpoint;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A report is repeated, because a new leader does not know it.
const REPEAT: Duration = Duration::from_secs(2);
/// The pause after a report that was not accepted.
const RETRY: Duration = Duration::from_millis(200);

impl Recalls {
    /// Commits the entries up to `queued` for the ending hold with `stamp`. The kernel must have stopped caching the directory.
    pub(super) async fn commit_directory(&self, s: &Arc<Session>, dir: &Arc<Inode>, stamp: u64, queued: u64) -> Result<()> {
        if let Some(committed) = s.unless_stuck(s.queue.commit_through(queued)).await {
            return committed;
        }

        if begin_reports(s, dir, stamp) {
            self.tables.runtime.spawn(keep_reporting(self.me.clone(), s.clone(), dir.clone(), stamp));
        }
        s.queue.commit_through(queued).await
    }

    /// `None` when the hold has ended.
    fn next_report(&self, s: &Session, dir: &Inode, stamp: u64) -> Option<WaitingNames> {
        let mut st = dir.state.lock();
        let Report { mtime, ctime, .. } = *st.session.report().filter(|report| report.stamp == stamp && !s.is_over())?;

        let (number, names) = (self.delegations.next_change(), s.queue.changed_names(dir.ino));
        Some(WaitingNames { dir: dir.ino, stamp, number, names, mtime, ctime })
    }
}

/// False if the hold has ended, or its reports have begun.
fn begin_reports(s: &Session, dir: &Inode, stamp: u64) -> bool {
    let mut st = dir.state.lock();
    let is_ending = st.lease.is_recalling(stamp) || st.lease.share() == Some(stamp);
    if s.is_over() || !is_ending || st.session.report().is_some() {
        return false;
    }

    let (mtime, ctime) = st.attr.as_ref().map_or((0, 0), |attr| (attr.mtime, attr.ctime));
    st.sharing().report = Some(Report { stamp, mtime, ctime, accepted: None });
    true
}

async fn keep_reporting(recalls: Weak<Recalls>, s: Arc<Session>, dir: Arc<Inode>, stamp: u64) {
    // Every path through the directory depends on such a change.
    while s.queue.changes_directory_itself(dir.ino) && !s.is_over() {
        tokio::time::sleep(RETRY).await;
    }
    {
        let mut st = dir.state.lock();
        if st.session.report().is_some_and(|report| report.stamp == stamp) {
            st.namespace.forget_entries();
            st.forget_attr();
        }
    }

    while let Some(report) = recalls.upgrade().and_then(|recalls| recalls.next_report(&s, &dir, stamp)) {
        let number = report.number;
        if s.meta.report_waiting_names(report).await != Ok(true) {
            tokio::time::sleep(RETRY).await;
            continue;
        }

        failpoint::reached("vfs.waiting_names_reported");
        let queued = {
            let mut st = dir.state.lock();
            st.session.report().into_iter().filter(|report| report.stamp == stamp).for_each(|report| report.accepted = Some(number));
            st.namespace.queued()
        };
        dir.changed.notify_waiters();

        let outdated = dir.until(|st| (st.namespace.changed_after(number) || st.namespace.queued() != queued).then_some(()));
        let _ = tokio::time::timeout(REPEAT, outdated).await;
    }
}
