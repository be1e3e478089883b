//! Claims parts of a shared inode, and ends the share. It ends only when everything under it is committed.

use crate::delegations::lease::Granted;
use crate::inode::{Inode, Scope};
use crate::recalls::Recalls;
use crate::tables::session::Session;
use crate::types::Result;
use holdfast_meta_client::{Claim, Claimed};
use holdfast_objstore_proto::meta::{Attr, InodeFlags, Kind};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A writer repeats a claim this often, so that the service can end a share that has no peers left.
const RENEW: Duration = Duration::from_secs(1);
const FILE_IDLE: Duration = Duration::from_secs(2);
/// Nobody caches a shared directory, so each path through it costs requests.
const DIRECTORY_IDLE: Duration = Duration::from_millis(250);
/// After a refusal, writes go through for this long without asking again.
const REFUSAL: Duration = Duration::from_millis(100);
/// A sequential writer claims as much again as it has, once it has this much. Each recall quadruples the threshold.
const RUN_BYTES_MIN: u64 = 256 << 10;
const BACKOFFS_MAX: u32 = 4;
const AHEAD_BYTES_MAX: u64 = 64 << 20;

pub(crate) enum RangeClaim {
    Granted,
    Refused,
    /// The share has ended, and the write delegation may be free.
    Ended,
}

async fn return_when_idle(recalls: Weak<Recalls>, s: Arc<Session>, inode: Arc<Inode>, stamp: u64) {
    let idle = if inode.kind == Kind::Dir { DIRECTORY_IDLE } else { FILE_IDLE };
    loop {
        tokio::time::sleep(idle / 4).await;
        let Some(recalls) = recalls.upgrade().filter(|_| !s.is_over()) else { return };
        let claimed_at = {
            let st = inode.state.lock();
            st.share().filter(|_| st.lease.share() == Some(stamp)).map(|share| share.claimed_at)
        };
        let Some(claimed_at) = claimed_at else { return };
        if recalls.tables.boot_time() >= claimed_at + idle {
            recalls.return_share(&s, &inode, stamp).await;
            inode.state.lock().sharing().backoffs = 0;
            return;
        }
    }
}

impl Recalls {
    /// For a write that got `attr` instead of the delegation. An append has no range.
    pub(crate) async fn claim_range(&self, inode: &Arc<Inode>, range: Option<Range<u64>>, attr: &Attr) -> Result<RangeClaim> {
        let (s, now) = (self.delegations.session().await?, self.tables.boot_time());

        let (share, claim) = {
            let mut st = inode.state.lock();
            if range.as_ref().is_some_and(|range| st.has_claimed(range)) && st.share().is_some_and(|share| now < share.claimed_at + RENEW) {
                return Ok(RangeClaim::Granted);
            }
            let run_min = RUN_BYTES_MIN << (2 * st.sharing().backoffs);
            let may_claim = st.lease.share() == st.lease.usable_share() && !st.namespace.is_changing();
            let claim = range.filter(|_| may_claim).map(|range| {
                let run = st.share().and_then(|share| share.ranges.reaching(range.start)).map_or(0, |held| range.start - held.start);
                Claim::Bytes { range, ahead: if run >= run_min { run.min(AHEAD_BYTES_MAX) } else { 0 } }
            });
            (st.lease.share(), claim)
        };

        if let Some(claim) = claim
            && self.claim(&s, inode, claim).await?.is_some()
        {
            return Ok(RangeClaim::Granted);
        }

        if let Some(stamp) = share {
            self.return_share(&s, inode, stamp).await;
            return Ok(RangeClaim::Ended);
        }

        inode.state.lock().sharing().refused = Some((self.tables.boot_time() + REFUSAL, attr.clone()));
        Ok(RangeClaim::Refused)
    }

    /// Returns the stamp of the share and the attributes of the answer, unless the claim is refused.
    pub(crate) async fn claim(&self, s: &Arc<Session>, inode: &Arc<Inode>, claim: Claim) -> Result<Option<(u64, Attr)>> {
        let _granting = self.delegations.granting();
        let Claimed { grant, mut attr, range, .. } = s.meta.claim(inode.ino, claim).await.map_err(|e| self.delegations.meta_error(s, e))?;
        let quota = if attr.flags.intersects(InodeFlags::QUOTA) { Scope::Unknown } else { Scope::Unlimited };
        attr.flags = attr.flags.without(InodeFlags::QUOTA);

        let (mut st, now) = (inode.state.lock(), self.tables.boot_time());
        if s.is_over() {
            return Ok(None);
        }
        if let Some(stamp) = self.delegations.recent.lock().seen(inode.ino) {
            st.lease.seen_recall(stamp);
        }
        let granted = st.lease.grant_share(grant);
        let Some(stamp) = st.lease.share().filter(|_| granted != Granted::No) else { return Ok(None) };

        if granted == Granted::New {
            st.namespace.set_quota(quota);
            st.data.begin_share(attr.size);
            st.begin_share(attr.clone(), now);
            self.tables.runtime.spawn(return_when_idle(self.me.clone(), s.clone(), inode.clone(), stamp));
        }

        let share = st.share_mut().expect("it lives as long as its stamp");
        (share.claimed_at, share.attr.size) = (now, share.attr.size.max(attr.size));
        if range.is_empty() {
            self.tables.metrics().vfs_claimed_names.inc();
        } else {
            self.tables.metrics().vfs_claimed_ranges.inc();
            share.ranges.insert(range);
        }
        Ok(Some((stamp, attr)))
    }

    pub(crate) async fn return_share(&self, s: &Arc<Session>, inode: &Arc<Inode>, stamp: u64) {
        let is_held = {
            let mut st = inode.state.lock();
            !s.is_over() && st.lease.recall_share(stamp) == Some(stamp)
        };
        if is_held {
            self.yield_share(s, inode, stamp, true).await;
        }
    }

    /// Commits everything under a share that is ending, and ends it.
    pub(super) async fn yield_share(&self, s: &Arc<Session>, inode: &Arc<Inode>, stamp: u64, is_voluntary: bool) {
        loop {
            {
                let mut st = inode.state.lock();
                if s.is_over() || st.lease.share() != Some(stamp) {
                    return;
                }

                if st.is_clean() {
                    st.lease.end_share();
                    st.note_if_synced();
                    self.garbage.bury(st.discard());
                    let sharing = st.sharing();
                    sharing.share = None;
                    sharing.backoffs = BACKOFFS_MAX.min(sharing.backoffs + 1);
                    if is_voluntary {
                        // Under the inode's lock, so that it cannot release a newer grant.
                        s.meta.release(vec![inode.ino]);
                        self.delegations.note_release(inode.ino, stamp);
                    }
                    return;
                }
            }

            // A failure has ended the session or is recorded for the file's handles.
            let _ = if inode.kind == Kind::Dir {
                let queued = inode.state.lock().namespace.queued();
                Box::pin(s.telling(inode.ino, self.commit_directory(s, inode, stamp, queued))).await
            } else {
                self.commits.sync_inode_in(s, inode).await
            };
            tokio::task::yield_now().await;
        }
    }
}
