//! Flushing: one device flush per flush domain, whatever the number of stripes and OSDs.
//!
//! What always holds: a stripe is answered only when a write quorum of its shards is stable; shards whose flush failed, or came
//! after the hedge, are named missing; so are those that an OSD acknowledged which another has replaced since. What the stripe needs of them
//! is made anew. A shard that was missing but arrived before the flush is flushed with the rest and no longer
//! missing.

use super::quorum;
use crate::cluster::Cluster;
use crate::cluster::health::queues::Asked;
use crate::cluster::slot::{Owed, Slot, Slots};
use crate::{Error, Objects, Result};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::queue::Transfer;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{OsdId, StripeMeta, shard};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a flush that an OSD is needed for waits for another to come in its place.
const CHANGE_MAX: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(50);
const RETURN_CHECK: Duration = Duration::from_secs(2);

/// OSDs whose flush was answered Ok.
type Flushed = SmallVec<OsdId, 6>;
/// A stripe that a flush left below its quorum.
pub(crate) struct Below {
    missing: u64,
    pub up: usize,
    pub need: usize,
}

/// OSDs to flush, by their domain.
type Domains = SmallVec<(u64, SmallVec<Arc<Slot>, 6>), 6>;

async fn flush_domain(slots: SmallVec<Arc<Slot>, 6>) -> Flushed {
    let (begun, first) = (Instant::now(), slots.first().cloned());
    let is_demand = !crate::demand::is_maintenance();
    let flushed: Flushed = match &first {
        Some(one) if slots.len() == 1 => one.service.flush().await.ok().map(|()| one.osd).into_iter().collect(),
        _ => flush_together(slots).await.iter().filter(|(_, r)| r.is_ok()).map(|(s, _)| s.osd).collect(),
    };
    // The device flushes once for all of them.
    if let Some(first) = first.filter(|_| is_demand) {
        first.demand.record(begun, 0);
    }
    flushed
}

/// Flushes OSDs of one domain. All are asked before the first is polled, so that one flush of the device serves them all.
pub(crate) async fn flush_together(slots: SmallVec<Arc<Slot>, 6>) -> SmallVec<(Arc<Slot>, shard::Result<()>), 6> {
    let flushes: SmallVec<_, 6> = slots.iter().map(|s| s.service.flush()).collect();
    let results = join_all(flushes).await;
    slots.into_iter().zip(results).collect()
}

impl Cluster {
    pub(crate) async fn flush_stripes(&self, mut stripes: Vec<Arc<StripeMeta>>) -> Result<Vec<Arc<StripeMeta>>> {
        self.flush_in_place(&mut stripes).await.map(|()| stripes)
    }

    /// After an error, `stripes` has the new records of those that were rebuilt or narrowed.
    async fn flush_in_place(&self, stripes: &mut [Arc<StripeMeta>]) -> Result<()> {
        if stripes.is_empty() {
            return Ok(());
        }
        self.metrics.flushes.inc();
        if self.are_durable(stripes) {
            return Ok(());
        }

        let (mut until, mut last) = (None, false);
        loop {
            let slots = self.slots();
            match self.flush_with(stripes, &slots, last).await {
                Ok(()) => return Ok(()),
                Err(e) if last => return Err(e),
                Err(_) => {}
            }
            let now = Instant::now();
            last = now >= *until.get_or_insert(now + CHANGE_MAX) || !self.are_changing(stripes, &slots);
            if !last {
                failpoint::reached("client.flush_again");
                tokio::time::sleep(LOOK_AGAIN).await;
            }
        }
    }

    /// Whether the puts have made every shard stable. A flush would then only wait for the shards of other writers.
    fn are_durable(&self, stripes: &[Arc<StripeMeta>]) -> bool {
        let slots = self.slots();
        stripes.iter().all(|stripe| self.confirmed.take(stripe, &slots) == stripe.code.all_shards() && went(stripe, &slots) == 0)
    }

    /// Waits for OSDs that were given up because they hung, and for the space to replace the shards of failed ones.
    pub(crate) async fn flush_local_without_limit(&self, mut stripes: Vec<Arc<StripeMeta>>) -> Result<Vec<Arc<StripeMeta>>> {
        // Space may be freed during an attempt, so only one that also began with space is final.
        let mut began_with_space = false;
        let mut watch = self.admission.watch_flush(stripes.first().map(|stripe| stripe.id));
        loop {
            let was_expected = self.expects_return();
            match self.flush_in_place(&mut stripes).await {
                Err(Error::Unavailable { .. }) if was_expected || self.expects_return() => watch.set_blocked(false),
                Err(Error::Unavailable { up, .. })
                    if self.are_restorable(&stripes, up) && !(began_with_space && self.has_space_for(&stripes)) =>
                {
                    watch.set_blocked(!self.has_space_for(&stripes));
                }
                flushed => return flushed.map(|()| stripes),
            }
            tokio::time::sleep(RETURN_CHECK).await;
            began_with_space = self.has_space_for(&stripes);
        }
    }

    /// Whether each stripe could be decoded from `stable` shards, and enough OSDs work to mirror it.
    fn are_restorable(&self, stripes: &[Arc<StripeMeta>], stable: usize) -> bool {
        let working = self.slots().list.iter().filter(|slot| slot.failure().is_none()).count();
        working >= 2 && stripes.iter().all(|stripe| stable >= stripe.code.k.into())
    }

    /// Whether every working OSD could take a whole copy of any of the stripes.
    fn has_space_for(&self, stripes: &[Arc<StripeMeta>]) -> bool {
        let bytes = stripes.iter().map(|stripe| stripe.len).fold(STRIPE_BYTES_MAX, u32::max);
        self.slots().list.iter().all(|slot| slot.failure().is_some() || slot.service.space().free > bytes.into())
    }

    /// One try, with the OSDs there are now; the last one makes up for what failed.
    async fn flush_with(&self, stripes: &mut [Arc<StripeMeta>], slots: &Slots, last: bool) -> Result<()> {
        let mut missing: SmallVec<u64, 8> = SmallVec::new();
        for stripe in stripes.iter_mut() {
            self.take_late(stripe);
            let went = went(stripe, slots);
            let mut lacks = stripe.missing | went;
            if went != 0 {
                failpoint::reached("client.flush_of_another");
            }
            if went != 0 && below(stripe, lacks, slots).is_some() {
                lacks = Box::pin(self.make_again(stripe, lacks, went)).await;
            }
            missing.push(lacks);
        }
        let domains = domains_of(stripes, &missing, slots);
        self.metrics.domain_flushes.inc_by(domains.len() as u64);
        self.metrics.osd_flushes.inc_by(domains.iter().map(|(_, slots)| slots.len() as u64).sum());
        let mut stable: SmallVec<OsdId, 16> = SmallVec::new();
        if domains.len() <= 1 {
            for (_, slots) in domains {
                stable.extend(flush_domain(slots).await);
            }
        } else {
            Box::pin(self.flush_domains(domains, stripes, &missing, slots, &mut stable)).await;
        }
        for (stripe, missing) in stripes.iter_mut().zip(missing) {
            *stripe = match self.flushed(stripe, missing, slots, &stable) {
                Ok(flushed) => flushed,
                Err(Below { up, need, .. }) if !last => return Err(Error::Unavailable { up, need }),
                Err(Below { missing, up, need }) => {
                    Box::pin(self.make_up(stripe, missing, slots)).await.ok_or(Error::Unavailable { up, need })?
                }
            };
        }
        Ok(())
    }

    /// An OSD of these stripes is being replaced, or was since the set was `slots`.
    fn are_changing(&self, stripes: &[Arc<StripeMeta>], slots: &Slots) -> bool {
        let now = self.slots();
        let same = |osd: &OsdId| match (now.get(*osd), slots.get(*osd)) {
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            (a, b) => a.is_none() && b.is_none(),
        };
        stripes.iter().any(|s| went(s, &now) != 0 || !s.osds.iter().all(same))
    }

    /// What was missing when the stripe was written and has arrived since is missing no more.
    fn take_late(&self, stripe: &mut Arc<StripeMeta>) {
        if stripe.missing == 0 {
            return;
        }
        let late = self.late.take(stripe.id, stripe.digest) & stripe.missing;
        if late != 0 {
            self.metrics.late_shards.inc_by(late.count_ones() as u64);
            *stripe = Arc::new(StripeMeta { missing: stripe.missing & !late, ..(**stripe).clone() });
        }
    }

    /// Flushes several domains at once, and past the hedge is content when every stripe has its quorum.
    async fn flush_domains(
        &self,
        domains: Domains,
        stripes: &[Arc<StripeMeta>],
        missing: &[u64],
        slots: &Slots,
        stable: &mut SmallVec<OsdId, 16>,
    ) {
        let mut waiting: SmallVec<u64, 6> = domains.iter().map(|(d, _)| *d).collect();
        let asked: SmallVec<Arc<Slot>, 16> = domains.iter().flat_map(|(_, s)| s.iter().cloned()).collect();
        let mut flushes: FuturesUnordered<_> =
            domains.into_iter().map(|(domain, slots)| async move { (domain, flush_domain(slots).await) }).collect();
        let mut hedge = self.hedge(&self.flush_times, asked.iter().map(|slot| slot.osd));
        let look = tokio::time::sleep(hedge.delay);
        tokio::pin!(look);
        loop {
            let lacks = |(stripe, missing): (&Arc<StripeMeta>, &u64)| missing | unstable(stripe, *missing, stable);
            let enough = stripes.iter().zip(missing).all(|s| below(s.0, lacks(s), slots).is_none());
            let late: Asked = asked.iter().map(|slot| (slot.osd, waiting.contains(&slot.domain))).collect();
            tokio::select! {
                biased;
                answer = flushes.next() => match answer {
                    None => return hedge.record(),
                    Some((domain, flushed)) => {
                        waiting.retain(|d| *d != domain);
                        stable.extend(flushed);
                    }
                },
                () = hedge.due(self, &late, Transfer::default()), if enough => break,
                () = &mut look, if !enough => {
                    let hang = asked.iter().filter(|s| waiting.contains(&s.domain)).all(|s| s.hangs());
                    let mut all = stripes.iter().zip(missing);
                    if hang && all.all(|s| below(s.0, lacks(s), slots).is_none() || self.can_make_up(s.0, lacks(s))) {
                        failpoint::reached("client.flush_left_hanging");
                        break;
                    }
                    look.as_mut().reset(Instant::now() + LOOK_AGAIN * 10);
                }
            }
        }
        failpoint::reached("client.flush_hedged");
        self.metrics.flush_hedges.inc();
        let owed: Option<SmallVec<Owed, 6>> =
            asked.iter().filter(|s| waiting.contains(&s.domain)).map(|s| s.owe(self.config.owed_max)).collect();
        let Some(owed) = owed else { return };
        tokio::spawn(async move {
            while flushes.next().await.is_some() {}
            hedge.record();
            drop(owed);
        });
    }

    /// Whether a stripe can be read without the shards it lacks, and written without the OSDs that hang.
    pub(crate) fn can_make_up(&self, stripe: &StripeMeta, lacks: u64) -> bool {
        stripe.code.n() - lacks.count_ones() as usize >= stripe.code.k as usize && self.can_go_round(stripe.id, stripe.code, stripe.len)
    }

    /// The stripe's record after the flush.
    fn flushed(
        &self,
        stripe: &Arc<StripeMeta>,
        missing: u64,
        slots: &Slots,
        stable: &[OsdId],
    ) -> std::result::Result<Arc<StripeMeta>, Below> {
        let failed = unstable(stripe, missing, stable);
        self.metrics.missing_shards.inc_by(failed.count_ones() as u64);
        let missing = missing | failed;
        if let Some(below) = below(stripe, missing, slots) {
            failpoint::reached("client.flush_below_quorum");
            return Err(below);
        }
        if missing == stripe.missing {
            return Ok(stripe.clone());
        }
        Ok(Arc::new(StripeMeta { missing, ..(**stripe).clone() }))
    }
}

/// Shards that were acknowledged by an OSD which another has replaced since, as bits.
fn went(stripe: &StripeMeta, slots: &Slots) -> u64 {
    let went = |osd: OsdId| slots.get(osd).is_some_and(|s| !s.answers_for(stripe.id, stripe.digest));
    present(stripe, stripe.missing).filter(|(_, osd)| went(*osd)).map(|(i, _)| 1 << i).sum()
}

/// The OSDs to flush, by domain.
fn domains_of(stripes: &[Arc<StripeMeta>], missing: &[u64], slots: &Slots) -> Domains {
    let mut domains = Domains::new();
    for (stripe, missing) in stripes.iter().zip(missing) {
        for slot in present(stripe, *missing).filter_map(|(_, osd)| slots.get(osd)) {
            match domains.iter_mut().find(|(d, _)| *d == slot.domain) {
                None => domains.push((slot.domain, SmallVec::from([slot.clone()]))),
                Some((_, of)) if of.iter().any(|s| s.osd == slot.osd) => {}
                Some((_, of)) => of.push(slot.clone()),
            }
        }
    }
    domains
}

/// Shards that should be there, and their homes.
fn present(stripe: &StripeMeta, missing: u64) -> impl Iterator<Item = (usize, OsdId)> + '_ {
    stripe.osds.iter().copied().enumerate().filter(move |(i, _)| missing >> i & 1 == 0)
}

/// Shards that should be there and are not stable, as bits.
fn unstable(stripe: &StripeMeta, missing: u64, stable: &[OsdId]) -> u64 {
    present(stripe, missing).filter(|(_, osd)| !stable.contains(osd)).map(|(i, _)| 1 << i).sum()
}

/// What a stripe that lacks `missing` has and needs, if that is not enough to answer for it.
pub(crate) fn below(stripe: &StripeMeta, missing: u64, slots: &Slots) -> Option<Below> {
    let there = !missing & stripe.code.all_shards();
    let (up, need) = (
        there.count_ones() as usize,
        quorum::needed_in_zones(stripe.code, there, |shard| (slots.zone_of(stripe, shard), slots.site_of(stripe, shard))),
    );
    (up < need && !slots.survivor_has(stripe.code, there, |shard| stripe.osds[shard])).then_some(Below { missing, up, need })
}
