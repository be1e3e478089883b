//! This mount's share of an inode that others change too: its claims, and its end.
//!
//! A share only permits buffering. The inode counts as not held, so reads and all other changes go to the service, which calls this
//! mount back like any other. A share ends only when everything under it is committed. `docs/dev/SHARES.md` describes the protocol.

use super::Session;
use super::lease::Granted;
use crate::inode::{Inode, State};
use crate::namespace::quota::Scope;
use crate::types::Result;
use crate::vfs::Vfs;
use bytes::Bytes;
use holdfast_meta_client::{ByteRanges, Claim, Claimed, MetaError, Use};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, InodeFlags, Kind};
use std::collections::{BTreeSet, HashMap};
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
/// An fsync recalls the other writers after this long. A resent request starts its peeks again, so slow writers could starve it.
const FLUSH_WAIT: Duration = Duration::from_secs(3);
/// A sequential writer claims as much again as it has, once it has this much. Each recall quadruples the threshold.
const RUN_BYTES_MIN: u64 = 256 << 10;
const BACKOFFS_MAX: u32 = 4;
const AHEAD_BYTES_MAX: u64 = 64 << 20;

#[derive(Default)]
pub(crate) struct Sharing {
    share: Option<Share>,
    /// Until when writes do not ask, and the attributes of the refusal.
    refused: Option<(Duration, Attr)>,
    backoffs: u32,
    /// The new inodes of creates between their claim and their place in the queue.
    pub creating: BTreeSet<InodeId>,
}

pub(crate) struct Share {
    /// With this mount's writes. Other mounts can change only the size and the times.
    attr: Attr,
    ranges: ByteRanges,
    claimed_at: Duration,
    /// Recently queued creates. An entry holds while its inode is being created.
    pub names: HashMap<Bytes, InodeId>,
}

pub(crate) enum RangeClaim {
    Granted,
    Refused,
    /// The share has ended, and the write delegation may be free.
    Ended,
}

impl State {
    pub(crate) fn sharing(&mut self) -> &mut Sharing {
        self.session.sharing.get_or_insert_default()
    }

    pub(crate) fn share(&self) -> Option<&Share> {
        self.session.sharing.as_ref()?.share.as_ref()
    }

    pub(crate) fn share_mut(&mut self) -> Option<&mut Share> {
        self.session.sharing.as_mut()?.share.as_mut()
    }

    pub(crate) fn shared_attr(&self) -> Option<&Attr> {
        self.share().map(|share| &share.attr)
    }

    /// The attributes that buffered writes change: those of the delegation or of the share.
    pub(crate) fn written_attr(&self) -> Option<&Attr> {
        self.attr.as_ref().or_else(|| self.shared_attr())
    }

    pub(crate) fn has_claimed(&self, range: &Range<u64>) -> bool {
        // A command holds the inode's order while it waits for recalls, so this share must stay clean meanwhile.
        self.lease.usable_share().is_some()
            && !self.namespace.is_changing()
            && self.share().is_some_and(|share| share.ranges.contains(range))
    }
}

impl super::SessionHold {
    pub fn shared_attr_mut(&mut self) -> Option<&mut Attr> {
        Some(&mut self.sharing.as_mut()?.share.as_mut()?.attr)
    }
}

impl Vfs {
    /// The attributes of a refusal that is too recent to ask again. A quota needs the current size.
    pub(crate) fn recent_refusal(&self, inode: &Inode) -> Option<Attr> {
        let st = inode.state.lock();
        let (until, attr) = st.session.sharing.as_ref()?.refused.as_ref()?;
        (!st.lease.is_held() && !st.namespace.has_quota() && self.boot_time() < *until).then(|| attr.clone())
    }

    /// For a write that got `attr` instead of the delegation. An append has no range.
    pub(crate) async fn claim_range(&self, inode: &Arc<Inode>, range: Option<Range<u64>>, attr: &Attr) -> Result<RangeClaim> {
        let (s, now) = (self.session().await?, self.boot_time());
        if !s.meta.has_shares() {
            return Ok(RangeClaim::Refused);
        }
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
        inode.state.lock().sharing().refused = Some((self.boot_time() + REFUSAL, attr.clone()));
        Ok(RangeClaim::Refused)
    }

    /// Returns the stamp of the share and the attributes of the answer, unless the claim is refused.
    pub(crate) async fn claim(&self, s: &Arc<Session>, inode: &Arc<Inode>, claim: Claim) -> Result<Option<(u64, Attr)>> {
        let _granting = self.granting();
        let Claimed { grant, mut attr, range, .. } = s.meta.claim(inode.ino, claim).await.map_err(|e| self.meta_error(s, e))?;
        let quota = if attr.flags.intersects(InodeFlags::QUOTA) { Scope::Unknown } else { Scope::Unlimited };
        attr.flags = attr.flags.without(InodeFlags::QUOTA);
        let (mut st, now) = (inode.state.lock(), self.boot_time());
        if !self.is_current(s) {
            return Ok(None);
        }
        if let Some(stamp) = self.sessions.recent.lock().seen(inode.ino) {
            st.lease.seen_recall(stamp);
        }
        let granted = st.lease.grant_share(grant);
        let Some(stamp) = st.lease.share().filter(|_| granted != Granted::No) else { return Ok(None) };
        if granted == Granted::New {
            st.namespace.set_quota(quota);
            st.data.begin_share(attr.size);
            st.session.is_contended = true;
            st.sharing().share = Some(Share { attr: attr.clone(), ranges: ByteRanges::default(), claimed_at: now, names: HashMap::new() });
            self.runtime.spawn(return_when_idle(self.me.clone(), s.clone(), inode.clone(), stamp));
        }
        let share = st.share_mut().expect("it lives as long as its stamp");
        (share.claimed_at, share.attr.size) = (now, share.attr.size.max(attr.size));
        if range.is_empty() {
            self.metrics().vfs_claimed_names.inc();
        } else {
            self.metrics().vfs_claimed_ranges.inc();
            share.ranges.insert(range);
        }
        Ok(Some((stamp, attr)))
    }

    pub(crate) async fn return_share(&self, s: &Arc<Session>, inode: &Arc<Inode>, stamp: u64) {
        let is_held = {
            let mut st = inode.state.lock();
            self.is_current(s) && st.lease.recall_share(stamp) == Some(stamp)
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
                if !self.is_current(s) || st.lease.share() != Some(stamp) {
                    return;
                }
                if st.is_clean() {
                    st.lease.end_share();
                    st.note_if_synced();
                    self.bury(st.discard());
                    let sharing = st.sharing();
                    sharing.share = None;
                    sharing.backoffs = BACKOFFS_MAX.min(sharing.backoffs + 1);
                    if is_voluntary {
                        // Under the inode's lock, so that it cannot release a newer grant.
                        s.meta.release(vec![inode.ino]);
                        self.note_release(inode.ino, stamp);
                    }
                    return;
                }
            }
            // A failure has ended the session or is recorded for the file's handles.
            let _ = self.sync_inode_in(s, inode).await;
            tokio::task::yield_now().await;
        }
    }

    /// Commits what other mounts have written. They have nothing uncommitted while this mount holds a delegation.
    pub(crate) async fn flush_other_writers(&self, inode: &Inode) -> Result<()> {
        if !self.is_shared() {
            return Ok(());
        }
        let s = self.session().await?;
        if inode.state.lock().lease.is_held() {
            return Ok(());
        }
        if s.meta.has_shares()
            && let Ok(flushed) = tokio::time::timeout(FLUSH_WAIT, s.meta.flush(inode.ino)).await
        {
            return flushed.map_err(|e| self.meta_error(&s, e));
        }
        let granting = self.granting();
        match s.meta.getattr(inode.ino).await {
            Ok((attr, grant)) => _ = self.granted(&s, &granting, inode, &attr, grant, Use::Read),
            // A directory that has been removed has nothing to commit.
            Err(MetaError::Stale) => {}
            Err(error) => return Err(self.meta_error(&s, error)),
        }
        Ok(())
    }
}

async fn return_when_idle(vfs: Weak<Vfs>, s: Arc<Session>, inode: Arc<Inode>, stamp: u64) {
    let idle = if inode.kind == Kind::Dir { DIRECTORY_IDLE } else { FILE_IDLE };
    loop {
        tokio::time::sleep(idle / 4).await;
        let Some(vfs) = vfs.upgrade().filter(|_| !s.is_over()) else { return };
        let claimed_at = {
            let st = inode.state.lock();
            st.share().filter(|_| st.lease.share() == Some(stamp)).map(|share| share.claimed_at)
        };
        let Some(claimed_at) = claimed_at else { return };
        if vfs.boot_time() >= claimed_at + idle {
            vfs.return_share(&s, &inode, stamp).await;
            inode.state.lock().sharing().backoffs = 0;
            return;
        }
    }
}
