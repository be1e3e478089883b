//! Reconciling: what an OSD holds against what metadata knows, range by range. The backstop for whatever was written and never published,
//! missed deletes, and OSDs that were out of contact.
//!
//! What always holds. Only ranges that no session may publish any more are looked at; each is fenced at the OSD before its live ids are
//! asked for, so nothing can arrive behind the look. An OSD is given all fences before it serves. Ids of an earlier incarnation of the
//! metadata (there was a restore) are never deleted: those that nothing refers to are counted for the operator.
//! A pass goes on where it stopped when an OSD failed or the process was busy; a full one runs at startup and once an hour.
//! The end of a session costs only a pass over the ranges that were closed since.
//! What it leaves out: reading shards (scrub does, and calls [`range`] for what it walks over).

use crate::records::{Failure, Ranges};
use holdfast_objstore_proto::shard::{Error, ShardKey, ShardService};
use holdfast_objstore_proto::{OsdId, StripeId, StripeRange};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Shards looked at in one step; between steps other work runs.
const PAGE: usize = 512;
/// Ids that lie no further apart are looked at together. In wider gaps metadata may know any number of stripes that the OSD has nothing of:
/// those in packs, or on the other OSDs.
const APART_MAX: u64 = 64;
/// Between two checks for remote OSDs that have joined or returned.
const POLL: Duration = Duration::from_secs(1);
/// Between two full passes.
const EVERY: Duration = Duration::from_secs(3600);
/// After a pass that an OSD or metadata cut short.
const AGAIN: Duration = Duration::from_secs(30);
/// Lists made anew when an OSD has seen a newer one.
const TRIES_MAX: u32 = 3;

/// Raises at one OSD the fence of every range that is closed. To be called before it serves, also when it comes back or is new.
pub async fn fence(osd: &dyn ShardService, ranges: &dyn Ranges) -> Result<(), Failure> {
    let (_, closed) = ranges.closed()?;
    osd.fence(closed).await.map_err(said)
}

fn said(e: Error) -> Failure {
    e.to_string()
}

/// Reconciles one range of stripe ids at one OSD: fences it, and drops every stripe of it that the OSD holds and metadata does not know.
/// Answers how many were dropped, durably. `range` must be closed (part of one of [`Ranges::closed`]) and should hold no more
/// ids than fit in memory as a list; it may be repeated at any time. For scrub, which walks over a device's shards anyway.
pub async fn range(osd: &dyn ShardService, ranges: &dyn Ranges, range: StripeRange) -> Result<u64, Failure> {
    for _ in 1..TRIES_MAX {
        match range_once(osd, ranges, range).await? {
            Err(Error::Stale { .. }) => {}
            done => return done.map_err(said),
        }
    }
    range_once(osd, ranges, range).await?.map_err(said)
}

async fn range_once(osd: &dyn ShardService, ranges: &dyn Ranges, range: StripeRange) -> Result<Result<u64, Error>, Failure> {
    osd.fence(vec![range]).await.map_err(said)?;
    // Before the look, so that it claims no more than was looked at.
    let stamp = ranges.stamp()?;
    let live = ranges.held_in(range)?;
    Ok(osd.retire(range, live, stamp).await)
}

/// How far reconciling is, for `status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Progress {
    /// Whole passes over all OSDs since the start.
    pub passes: u64,
    /// Stripes deleted that nothing referred to.
    pub deleted: u64,
    /// Shards of an earlier incarnation that nothing refers to, on all OSDs. They are kept.
    pub unconfirmed: u64,
    pub running: bool,
    #[serde(skip)]
    pub last_error: Option<(Instant, String)>,
}

/// The closed ranges that one instance of an OSD has been reconciled with.
struct Reconciled {
    service: Weak<dyn ShardService>,
    closed: Arc<Vec<StripeRange>>,
}

/// The background pass.
pub struct Reconciler {
    ranges: Arc<dyn Ranges>,
    progress: Mutex<Progress>,
    /// Where a pass that was cut short goes on, by OSD: behind this key.
    cursors: Mutex<BTreeMap<OsdId, ShardKey>>,
    /// What each OSD has that is unconfirmed: in its last whole pass, and in the one under way.
    unconfirmed: Mutex<BTreeMap<OsdId, (u64, u64)>>,
}

impl Reconciler {
    pub fn new(ranges: Arc<dyn Ranges>) -> Arc<Self> {
        Arc::new(Self { ranges, progress: Mutex::default(), cursors: Mutex::default(), unconfirmed: Mutex::default() })
    }

    pub fn progress(&self) -> Progress {
        let unconfirmed = self.unconfirmed.lock().values().map(|(last, now)| (*last).max(*now)).sum();
        Progress { unconfirmed, ..self.progress.lock().clone() }
    }

    /// Passes over the OSDs that `osds` answers, again and again; ends when metadata does.
    pub async fn run(self: Arc<Self>, osds: impl Fn() -> Vec<Arc<dyn ShardService>> + Sync) {
        let (mut done, mut full_at) = (BTreeMap::new(), Instant::now() + EVERY);
        loop {
            if Instant::now() >= full_at {
                done.clear();
                full_at = Instant::now() + EVERY;
            }
            self.progress.lock().running = true;
            let there = osds();
            self.unconfirmed.lock().retain(|id, _| there.iter().any(|osd| osd.osd() == *id));
            let closed = self.ranges.closed().map(|(_, closed)| Arc::new(closed));
            let (mut whole, mut current) = (true, BTreeSet::new());
            for osd in there.into_iter().filter(|o| o.failure().is_none()) {
                match self.catch_up(&osd, closed.clone(), &mut done).await {
                    Ok(()) => current.extend([osd.osd()]),
                    Err(_) if self.ranges.is_over() => return tracing::debug!("reconcile was cut short"),
                    Err(e) => {
                        whole = false;
                        self.progress.lock().last_error = Some((Instant::now(), format!("{}: {e}", osd.osd())));
                        tracing::warn!(osd = %osd.osd(), "reconcile was cut short and will go on: {e}");
                    }
                }
            }
            {
                let mut p = self.progress.lock();
                p.running = false;
                p.passes += whole as u64;
            }
            let behind = async {
                tokio::time::sleep(if whole { POLL } else { 5 * POLL }).await;
                while !osds().iter().any(|o| o.remote().is_some() && o.failure().is_none() && !current.contains(&o.osd())) {
                    tokio::time::sleep(POLL).await;
                }
            };
            tokio::select! {
                biased;
                () = self.ranges.more_closed() => {}
                () = tokio::time::sleep_until(if whole { full_at } else { Instant::now() + AGAIN }) => {}
                () = behind => {}
            }
        }
    }

    /// Reconciles the ranges that were closed since the OSD's last pass, or everything if it has had none.
    async fn catch_up(
        &self,
        osd: &Arc<dyn ShardService>,
        closed: Result<Arc<Vec<StripeRange>>, Failure>,
        done: &mut BTreeMap<OsdId, Reconciled>,
    ) -> Result<(), Failure> {
        let (closed, service) = (closed?, Arc::downgrade(osd));
        // Only a full pass counts the unconfirmed shards again.
        let has_unconfirmed = self.unconfirmed.lock().get(&osd.osd()).is_some_and(|(last, _)| *last > 0);
        match done.get(&osd.osd()).filter(|before| before.service.ptr_eq(&service) && !has_unconfirmed) {
            None => self.pass(&**osd).await.map(drop)?,
            Some(before) => {
                osd.fence(closed.to_vec()).await.map_err(said)?;
                for new in difference(&closed, &before.closed) {
                    self.pass_range(&**osd, new).await?;
                }
            }
        }
        done.insert(osd.osd(), Reconciled { service, closed });
        Ok(())
    }

    async fn pass_range(&self, osd: &dyn ShardService, closed: StripeRange) -> Result<(), Failure> {
        let mut after = ShardKey::before(closed.first);
        loop {
            let mut page = osd.list(after, PAGE).await.map_err(said)?;
            page.retain(|key| closed.contains(key.stripe));
            for run in runs(&page) {
                let deleted = range(osd, &*self.ranges, run).await?;
                self.progress.lock().deleted += deleted;
                tokio::task::yield_now().await;
            }
            if page.len() < PAGE {
                return Ok(());
            }
            after = page.last().copied();
        }
    }

    /// One pass over one OSD, from where the last one stopped.
    pub async fn pass(&self, osd: &dyn ShardService) -> Result<u64, Failure> {
        fence(osd, &*self.ranges).await?;
        let (stamp, closed) = self.ranges.closed()?;
        let mut after = self.cursors.lock().get(&osd.osd()).copied();
        let mut deleted = 0;
        let count = |more: u64, begins: bool| {
            let mut unconfirmed = self.unconfirmed.lock();
            let (_, now) = unconfirmed.entry(osd.osd()).or_default();
            *now = if begins { 0 } else { *now } + more;
        };
        count(0, after.is_none());
        loop {
            let page = osd.list(after, PAGE).await.map_err(said)?;
            let (Some(first), Some(last)) = (page.first().map(|k| k.stripe), page.last()) else { break };
            if first.incarnation != stamp.incarnation || last.stripe.incarnation != stamp.incarnation {
                count(self.unreferenced(&page, stamp.incarnation)?, false);
            }
            for (n, r) in runs(&page).into_iter().flat_map(|run| within(&closed, run)).enumerate() {
                deleted += range(osd, &*self.ranges, r).await?;
                if n % 16 == 15 {
                    tokio::task::yield_now().await;
                }
            }
            after = Some(*last);
            self.cursors.lock().insert(osd.osd(), *last);
            tokio::task::yield_now().await;
        }
        self.cursors.lock().remove(&osd.osd());
        self.unconfirmed.lock().entry(osd.osd()).and_modify(|(last, now)| *last = *now);
        let mut p = self.progress.lock();
        p.deleted += deleted;
        drop(p);
        if deleted > 0 {
            tracing::info!(osd = %osd.osd(), stripes = deleted, "reconcile deleted what nothing refers to");
        }
        Ok(deleted)
    }

    /// Shards of other incarnations that metadata does not know.
    fn unreferenced(&self, page: &[ShardKey], incarnation: u32) -> Result<u64, Failure> {
        let mut n = 0;
        for key in page.iter().filter(|k| k.stripe.incarnation != incarnation) {
            n += self.ranges.held_in(StripeRange { first: key.stripe, count: 1 })?.is_empty() as u64;
        }
        Ok(n)
    }
}

/// The ids of keys in order, as ranges without wide gaps.
fn runs(keys: &[ShardKey]) -> Vec<StripeRange> {
    let mut runs: Vec<StripeRange> = Vec::new();
    for id in keys.iter().map(|k| k.stripe) {
        match runs.last_mut() {
            Some(run)
                if (run.first.incarnation, run.first.group) == (id.incarnation, id.group)
                    && id.counter - run.first.counter < run.count + APART_MAX =>
            {
                run.count = id.counter - run.first.counter + 1;
            }
            _ => runs.push(StripeRange { first: id, count: 1 }),
        }
    }
    runs
}

/// The parts of a range that lie in `closed`, which are in order and of one incarnation.
fn within(closed: &[StripeRange], range: StripeRange) -> impl Iterator<Item = StripeRange> {
    let at = closed.partition_point(|c| c.first.counter.saturating_add(c.count) <= range.first.counter);
    closed[at..].iter().map_while(move |c| overlap(*c, range))
}

/// The parts of `closed` that lie outside `before`. Both lists are in order.
pub fn difference(closed: &[StripeRange], before: &[StripeRange]) -> Vec<StripeRange> {
    let mut parts = Vec::new();
    for range in closed {
        let part =
            |from: u64, to: u64| (from < to).then(|| StripeRange { first: StripeId { counter: from, ..range.first }, count: to - from });
        let mut from = range.first.counter;
        for known in within(before, *range) {
            parts.extend(part(from, known.first.counter));
            from = known.first.counter + known.count;
        }
        parts.extend(part(from, range.first.counter.saturating_add(range.count)));
    }
    parts
}

fn overlap(a: StripeRange, b: StripeRange) -> Option<StripeRange> {
    if (a.first.incarnation, a.first.group) != (b.first.incarnation, b.first.group) {
        return None;
    }
    let from = a.first.counter.max(b.first.counter);
    let to = a.first.counter.saturating_add(a.count).min(b.first.counter.saturating_add(b.count));
    (from < to).then(|| StripeRange { first: StripeId { counter: from, ..a.first }, count: to - from })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_holds_only_newly_closed_ids() {
        let r = |counter, count| StripeRange { first: StripeId { incarnation: 1, group: 0, counter }, count };
        assert_eq!(difference(&[r(0, 50), r(60, 5)], &[r(0, 10), r(20, 10)]), [r(10, 10), r(30, 20), r(60, 5)]);
        assert_eq!(difference(&[r(0, 50)], &[r(0, 50)]), []);
    }

    #[test]
    fn ranges_overlap_only_within_one_incarnation() {
        let id = |incarnation, counter| StripeId { incarnation, group: 0, counter };
        let r = |i, first, count| StripeRange { first: id(i, first), count };
        assert_eq!(overlap(r(1, 10, 10), r(1, 15, 100)), Some(r(1, 15, 5)));
        assert_eq!(overlap(r(1, 10, 10), r(1, 20, 5)), None);
        assert_eq!(overlap(r(1, 10, 10), r(2, 10, 10)), None);
        let closed = [r(1, 0, 10), r(1, 20, 10), r(1, 40, 10)];
        assert_eq!(within(&closed, r(1, 5, 30)).collect::<Vec<_>>(), [r(1, 5, 5), r(1, 20, 10)]);
        assert_eq!(within(&closed, r(1, 10, 10)).chain(within(&closed, r(2, 5, 30))).next(), None);
    }

    #[test]
    fn what_lies_far_apart_is_looked_at_apart() {
        let key = |incarnation, counter, shard| ShardKey { stripe: StripeId { incarnation, group: 0, counter }, shard };
        let keys = [key(1, 5, 0), key(2, 3, 0), key(2, 3, 1), key(2, 67, 0), key(2, 132, 0), key(2, 5000, 0)];
        let ranges: Vec<_> = runs(&keys).iter().map(|r| (r.first.incarnation, r.first.counter, r.count)).collect();
        assert_eq!(ranges, [(1, 5, 1), (2, 3, 65), (2, 132, 1), (2, 5000, 1)]);
    }
}
