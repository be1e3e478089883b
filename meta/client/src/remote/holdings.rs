//! The grants and open inodes of a session, and the notices that the leader has yet to receive. No I/O.
//!
//! The table never contains a grant that was returned: the session would reclaim it from the next leader, against its new holder.
//! A reply can cross a return. The returned stamp is therefore remembered until the leader has confirmed the return and every call
//! that began before the confirmation has ended.

use super::wire::{BATCH_MAX, Notice};
use crate::{Glimpsed, Grant, Use};
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::InodeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Whether the leader could open an inode, once it has answered.
pub(super) type Verdict = Arc<Told<Option<bool>>>;

#[derive(Default)]
pub(super) struct Holdings {
    grants: BTreeMap<InodeId, (u64, Use)>,
    stamp_max: u64,
    recalling: BTreeSet<(InodeId, u64)>,
    /// The highest stamp of each inode that was recalled or released.
    revoked: BTreeMap<InodeId, u64>,
    /// Confirmed returns, each with the first call that cannot have crossed it.
    confirmed: VecDeque<(u64, InodeId, u64)>,
    calls: BTreeSet<u64>,
    next_call: u64,
    /// The replies to earlier calls may carry delegations that were revoked without being named.
    first_valid_call: u64,
    opens: BTreeMap<InodeId, (u64, Verdict)>,
    notices: VecDeque<Notice>,
    progress: BTreeSet<InodeId>,
    downgrades: u64,
    /// Those of `downgrades` that the leader knows of.
    confirmed_downgrades: Arc<Told<u64>>,
    closes: u64,
    confirmed_closes: Arc<Told<u64>>,
}

impl Holdings {
    pub fn begin_call(&mut self) -> u64 {
        self.calls.insert(self.next_call);
        self.next_call += 1;
        self.next_call - 1
    }

    pub fn end_call(&mut self, call: u64) {
        self.calls.remove(&call);
        self.prune();
    }

    /// Returns every read delegation for the caller to end, and voids the calls in flight.
    pub fn void_reads(&mut self) -> Vec<(InodeId, u64)> {
        self.first_valid_call = self.next_call;
        self.grants.iter().filter(|(_, (_, using))| *using == Use::Read).map(|(ino, (stamp, _))| (*ino, *stamp)).collect()
    }

    /// Whether the call must be sent again instead of using its reply.
    pub fn is_void(&self, call: u64) -> bool {
        call < self.first_valid_call
    }

    fn prune(&mut self) {
        let oldest = self.calls.first().copied().unwrap_or(self.next_call);
        while let Some((_, ino, stamp)) = self.confirmed.pop_front_if(|(safe_from, ..)| *safe_from <= oldest) {
            if self.revoked.get(&ino) == Some(&stamp) {
                self.revoked.remove(&ino);
            }
        }
    }

    /// Records a grant from a reply, or removes it from the reply if it is already revoked.
    pub fn accept(&mut self, ino: InodeId, grant: &mut Grant, using: Use) {
        let Grant::Excl { stamp } = *grant else { return };
        if self.revoked.get(&ino).is_some_and(|revoked| stamp <= *revoked) {
            *grant = Grant::Through;
            return;
        }
        self.stamp_max = self.stamp_max.max(stamp);
        let held = self.grants.entry(ino).or_insert((stamp, using));
        *held = (held.0.max(stamp), held.1.max(using));
    }

    fn revoke(&mut self, ino: InodeId, stamp: u64) {
        self.stamp_max = self.stamp_max.max(stamp);
        let revoked = self.revoked.entry(ino).or_default();
        *revoked = stamp.max(*revoked);
    }

    /// False if an earlier leader's recall of this grant is still running.
    pub fn begin_recall(&mut self, ino: InodeId, stamp: u64) -> bool {
        self.revoke(ino, stamp);
        self.recalling.insert((ino, stamp))
    }

    pub fn end_recall(&mut self, ino: InodeId, stamp: u64) {
        self.recalling.remove(&(ino, stamp));
        self.revoke(ino, stamp);
        if self.grants.get(&ino).is_some_and(|held| held.0 <= stamp) {
            self.grants.remove(&ino);
        }
        self.notices.push_back(Notice::Return { ino, stamp });
    }

    /// The session has answered a glimpse of the current leader and keeps a delegation.
    pub fn end_glimpse(&mut self, ino: InodeId, stamp: u64, answer: Glimpsed) {
        if let Some(held) = self.grants.get_mut(&ino).filter(|held| held.0 == stamp && answer == Glimpsed::Shared) {
            held.1 = Use::Read;
        }
        self.notices.push_back(Notice::Glimpsed { ino, stamp, answer });
    }

    /// False unless the session has this write delegation.
    pub fn downgrade(&mut self, ino: InodeId, stamp: u64) -> bool {
        let Some(held) = self.grants.get_mut(&ino).filter(|held| **held == (stamp, Use::Write)) else { return false };
        held.1 = Use::Read;
        self.downgrades += 1;
        self.notices.push_back(Notice::Downgrade { ino, stamp });
        true
    }

    /// Completes when the leader knows of all downgrades so far.
    pub fn downgrades_confirmed(&self) -> impl Future<Output = ()> + use<> {
        let (count, confirmed) = (self.downgrades, self.confirmed_downgrades.clone());
        async move { confirmed.until(|confirmed| (*confirmed >= count).then_some(())).await }
    }

    pub fn release(&mut self, ino: InodeId) {
        if let Some((stamp, _)) = self.grants.remove(&ino) {
            self.revoke(ino, stamp);
            self.notices.push_back(Notice::Return { ino, stamp });
        }
    }

    pub fn progress(&mut self, ino: InodeId) {
        self.progress.insert(ino);
    }

    /// Counts a handle. The caller must close it again if the verdict is negative.
    pub fn open(&mut self, ino: InodeId) -> Verdict {
        let (count, verdict) = self.opens.entry(ino).or_default();
        *count += 1;
        if *count == 1 {
            self.notices.push_back(Notice::Open(ino));
        }
        verdict.clone()
    }

    pub fn close(&mut self, ino: InodeId) {
        let Some((count, _)) = self.opens.get_mut(&ino) else { return };
        *count -= 1;
        if *count == 0 {
            self.opens.remove(&ino);
            self.closes += 1;
            self.notices.push_back(Notice::Close(ino));
        }
    }

    /// Completes when the leader knows of all closes so far. `None` if it does already.
    pub fn unconfirmed_closes(&self) -> Option<impl Future<Output = ()> + use<>> {
        let count = self.closes;
        let confirmed = (self.confirmed_closes.get() < count).then(|| self.confirmed_closes.clone())?;
        Some(async move { confirmed.until(|confirmed| (*confirmed >= count).then_some(())).await })
    }

    pub fn has_notices(&self) -> bool {
        !self.notices.is_empty()
    }

    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.notices.extend(std::mem::take(&mut self.progress).into_iter().map(Notice::Progress));
        self.notices.drain(..self.notices.len().min(BATCH_MAX)).collect()
    }

    /// The leader has applied these notices.
    pub fn confirm(&mut self, notices: &[Notice], stale: &[InodeId]) {
        for notice in notices {
            match *notice {
                Notice::Return { ino, stamp } => self.confirmed.push_back((self.next_call, ino, stamp)),
                Notice::Downgrade { .. } => self.confirmed_downgrades.tell(|confirmed| *confirmed += 1),
                Notice::Close(_) => self.confirmed_closes.tell(|confirmed| *confirmed += 1),
                Notice::Open(ino) => {
                    if let Some((_, verdict)) = self.opens.get(&ino) {
                        verdict.tell(|verdict| *verdict = Some(!stale.contains(&ino)));
                    }
                }
                _ => {}
            }
        }
        self.prune();
    }

    /// Replaces the queued notices with a full report for a new leader. Replies of earlier leaders must be ignored from now on.
    ///
    /// The cache of an inode that is `changing` may lag behind the committed state.
    pub fn reclaim(&mut self, changing: &BTreeSet<InodeId>) {
        self.revoked = self.recalling.iter().copied().collect();
        self.confirmed.clear();
        self.notices.clear();
        self.confirmed_closes.tell(|confirmed| *confirmed = self.closes);
        // No call reaches the new leader before this report.
        self.confirmed_downgrades.tell(|confirmed| *confirmed = self.downgrades);
        for (&ino, &(stamp, using)) in &self.grants {
            self.notices.push_back(Notice::Reclaim { ino, stamp, using });
            if changing.contains(&ino) {
                self.notices.push_back(Notice::Lagging(ino));
            }
        }
        self.notices.extend(self.opens.keys().copied().map(Notice::Open));
        self.notices.push_back(Notice::Reclaimed { stamp_max: self.stamp_max });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INO: InodeId = InodeId(7);

    fn accepts(holdings: &mut Holdings, stamp: u64) -> bool {
        let mut grant = Grant::Excl { stamp };
        holdings.accept(INO, &mut grant, Use::Read);
        grant != Grant::Through
    }

    #[test]
    fn a_reply_that_crosses_a_release_grants_nothing() {
        let mut holdings = Holdings::default();
        assert!(accepts(&mut holdings, 5));
        holdings.release(INO);
        let call = holdings.begin_call();
        let notices = holdings.take_notices();
        holdings.confirm(&notices, &[]);
        assert!(!accepts(&mut holdings, 5));
        holdings.end_call(call);
        assert!(holdings.revoked.is_empty());
        holdings.reclaim(&BTreeSet::new());
        assert_eq!(holdings.take_notices(), [Notice::Reclaimed { stamp_max: 5 }]);
    }

    #[test]
    fn a_grant_under_recall_is_reclaimed_and_recalled_only_once() {
        let mut holdings = Holdings::default();
        assert!(accepts(&mut holdings, 5) && holdings.begin_recall(INO, 5));
        holdings.reclaim(&BTreeSet::new());
        assert_eq!(holdings.take_notices()[0], Notice::Reclaim { ino: INO, stamp: 5, using: Use::Read });
        assert!(!holdings.begin_recall(INO, 5) && !accepts(&mut holdings, 5));
        holdings.end_recall(INO, 5);
        assert_eq!(holdings.take_notices(), [Notice::Return { ino: INO, stamp: 5 }]);
    }
}
