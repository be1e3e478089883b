//! Putting one stripe right: look at the suspect shards, make what lacks, commit, give back what is no longer named.
//!
//! What always holds: the caller has the stripe in hand. What is written is committed by compare-and-swap against the record that was looked
//! at; when that fails, what was written is given back and the stripe is looked at anew. What the old record named is given back only
//! after the new one is durable, and after a grace for readers of the old one.

use crate::pace::{Priority, Work};
use crate::queue::{Job, Stuck};
use crate::repair::Shared;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_client::{Error, Examined, Rebuild, Standing};
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::stripe::shard_bytes;
use holdfast_objstore_proto::{Code, OsdId, StripeMeta};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Stripes that cannot be repaired are logged so many times; `status` counts them.
const LOST_LOGGED: u64 = 100;

/// What became of a stripe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It lacked nothing, or nothing refers to it any more.
    Clean,
    Mended,
    Widened,
    /// It has gained a shard, and gets the next one after the stripes in more danger.
    Improved,
    /// Its record changed meanwhile: look again.
    Again,
    Stuck(Stuck),
}

/// Shards of a record that another record does not name where they are. (A place that both name is left alone whatever lies there.)
pub(crate) fn unnamed(of: &StripeMeta, by: Option<&StripeMeta>) -> Vec<(OsdId, ShardKey)> {
    let named = |shard: usize, osd: OsdId| by.is_some_and(|b| b.osds.get(shard) == Some(&osd));
    let shards = of.osds.iter().enumerate().filter(|(shard, osd)| !named(*shard, **osd));
    shards.map(|(shard, osd)| (*osd, ShardKey { stripe: of.id, shard: shard as u8 })).collect()
}

/// The shards, as bits, whose OSD matches. `standing` is in order. An OSD that was removed is given as `None`.
pub(crate) fn shards_on(stripe: &StripeMeta, standing: &[Standing], matches: impl Fn(Option<&Standing>) -> bool) -> u64 {
    // Until an OSD is removed, the id is the position.
    let search = |osd: &OsdId| standing.binary_search_by_key(osd, |s| s.osd).ok().map(|at| &standing[at]);
    let of = |osd: &OsdId| standing.get(usize::from(osd.0)).filter(|s| s.osd == *osd).or_else(|| search(osd));
    stripe.osds.iter().enumerate().filter(|(_, osd)| matches(of(osd))).fold(0, |bits, (shard, _)| bits | 1 << shard)
}

/// The shards on unavailable OSDs, as bits.
pub(crate) fn shards_down(stripe: &StripeMeta, standing: &[Standing]) -> u64 {
    shards_on(stripe, standing, |osd| osd.is_none_or(|osd| !osd.up))
}

impl Shared {
    /// What the repair of a stripe will probably use, judged from its record.
    pub(crate) fn work_of(&self, job: &Job) -> Work {
        let mut work = Work { priority: Priority::Normal, osds: Vec::new(), shard_bytes: 0, bytes: job.bytes };
        let Ok(Some(stripe)) = self.records.stripe(job.id) else { return work };
        let standing = self.objects.standing();
        let (down, leaving) = (shards_down(&stripe, &standing), shards_on(&stripe, &standing, |osd| osd.is_none_or(|osd| osd.leaving)));
        let gone = (job.suspect | stripe.missing | down) & stripe.code.all_shards();
        // A shard on an OSD that is expected back is not rebuilt.
        work.osds = self.objects.likely_homes(&stripe, gone & (!down | leaving));
        if !work.osds.is_empty() {
            work.priority = match stripe.code.m.saturating_sub(gone.count_ones() as u8) {
                0 => Priority::Urgent,
                spare => Priority::Degraded { spare },
            };
            work.osds.extend(self.objects.likely_sources(&stripe, gone));
        }
        let moving = (leaving | self.objects.crowded(&stripe)) & !gone;
        work.osds.extend(self.objects.likely_homes(&stripe, moving));
        let read_in_place = moving | gone & !down;
        work.osds.extend(stripe.osds.iter().enumerate().filter(|(shard, _)| read_in_place >> shard & 1 == 1).map(|(_, osd)| *osd));
        work.shard_bytes = stripe.shard_bytes().into();
        if let Some(code) = self.new_code(&stripe) {
            let homes = self.objects.likely_homes_in(&stripe, code);
            if !homes.is_empty() && gone != 0 && gone.count_ones() >= u32::from(stripe.code.m) {
                work.priority = Priority::Urgent;
            }
            work.osds.extend(homes);
            work.osds.extend(self.objects.likely_sources(&stripe, gone));
            work.shard_bytes = work.shard_bytes.max(shard_bytes(code, stripe.len).into());
        }
        work
    }

    pub(crate) async fn mend(&self, job: &mut Job) -> Outcome {
        let stripe = match self.records.stripe(job.id) {
            Ok(Some(stripe)) if !stripe.osds.is_empty() => stripe,
            Ok(_) => {
                self.in_doubt.lock().remove(&job.id);
                self.queue.note_unreadable(job.id, None);
                return Outcome::Clean;
            }
            Err(why) => return self.failed(job, &why),
        };
        if self.in_doubt.lock().contains(&job.id) {
            return self.resolve_doubt(job, &stripe).await;
        }
        if job.suspect | stripe.missing == 0 && self.has_nowhere_to_go(&stripe) && !self.may_have_moved(&stripe) {
            return Outcome::Stuck(Stuck::Waiting);
        }
        let (seen, outcome) = match self.mend_known_faults(job, &stripe).await {
            Some(done) => done,
            None => {
                // A damaged one may have a head that is whole.
                let seen = self.objects.examine(&stripe, job.suspect | stripe.missing).await;
                if Box::pin(self.relocate(&stripe, seen)).await {
                    return Outcome::Again;
                }
                self.harms.corrupt(&stripe, seen.corrupt & !job.suspect);
                job.found(&stripe, seen.good, seen.corrupt | seen.absent);
                let outcome = self.put_right(job, &stripe, seen).await.unwrap_or_else(|error| match error {
                    Error::Lost { why, .. } => self.lost(job, &why),
                    error => self.failed(job, &error.to_string()),
                });
                (seen, outcome)
            }
        };
        let has_too_few = (seen.good | seen.down).count_ones() < u32::from(stripe.code.k);
        let is_unreadable = outcome == Outcome::Stuck(Stuck::Lost) || (has_too_few && matches!(outcome, Outcome::Stuck(_)));
        self.queue.note_unreadable(job.id, is_unreadable.then_some(seen.absent));
        if outcome == Outcome::Stuck(Stuck::Lost) {
            Box::pin(self.salvage(&stripe, seen)).await;
        }
        // Now it is certain that the record named them all the time.
        if matches!(outcome, Outcome::Mended | Outcome::Widened | Outcome::Improved) && !self.records.may_be_old() {
            self.harms.missing(&stripe, seen.absent & !stripe.missing);
        }
        outcome
    }

    /// Trusts the shards that nobody suspects, because a read of a source verifies it anyway.
    /// `None` if every shard must be examined. The record is unchanged then.
    async fn mend_known_faults(&self, job: &mut Job, stripe: &Arc<StripeMeta>) -> Option<(Examined, Outcome)> {
        let suspects = job.suspect | stripe.missing;
        if suspects.count_ones() > u32::from(stripe.code.m) || self.records.may_be_old() || self.new_code(stripe).is_some() {
            return None;
        }
        let seen = self.objects.examine_only(stripe, suspects).await;
        if seen.corrupt != 0 || seen.good.count_ones() < u32::from(stripe.code.k) {
            return None;
        }
        job.found(stripe, seen.good, seen.absent);
        Some((seen, Box::pin(self.put_right(job, stripe, seen)).await.ok()?))
    }

    /// Swaps the record for itself. Commands apply in order, so once this swap has a result, the earlier one cannot commit any more.
    async fn resolve_doubt(&self, job: &Job, stripe: &Arc<StripeMeta>) -> Outcome {
        match self.records.swap(stripe.clone(), stripe.clone()).await {
            Ok(_) => {
                self.in_doubt.lock().remove(&job.id);
                Outcome::Again
            }
            Err(why) => {
                self.metrics.swaps_lost.inc();
                self.failed(job, &why)
            }
        }
    }

    /// All that is wrong with the stripe is that shards are to leave their OSDs, and no other could take one: that is known without a look at
    /// any device, and there may be very many of them until somebody makes room.
    fn has_nowhere_to_go(&self, stripe: &StripeMeta) -> bool {
        let standing = self.objects.standing();
        let leaves = |osd: &OsdId| standing.iter().find(|s| s.osd == *osd).is_none_or(|s| s.leaving);
        stripe.osds.iter().any(leaves) && !self.objects.takes_shard(stripe) && self.new_code(stripe).is_none()
    }

    /// An error means that no shard could be rebuilt.
    async fn put_right(&self, job: &Job, stripe: &Arc<StripeMeta>, seen: Examined) -> Result<Outcome, Error> {
        let mut narrow = None;
        if let Some(code) = self.new_code(stripe) {
            match self.widen(stripe, code).await {
                // A change of code that has run out of space resumes by itself.
                Outcome::Stuck(_) if self.new_code(stripe).is_none() && self.reencoding_obstacle().is_some() => {}
                Outcome::Stuck(_) => narrow = Some(if code.m > stripe.code.m { Stuck::Waiting } else { Stuck::Narrow }),
                outcome => return Ok(outcome),
            }
        }
        let standing = self.objects.standing();
        // One that is not there any more was removed between the writing of the stripe and its publishing.
        let leaving = |osd: &OsdId| standing.iter().find(|s| s.osd == *osd).is_none_or(|s| s.leaving);
        let leaving = stripe.osds.iter().enumerate().filter(|(_, osd)| leaving(osd)).fold(0, |bits, (i, _)| bits | 1 << i);
        // One that would be lost with others of its stripe moves where a device has fewer of them.
        let moving = leaving | self.objects.crowded(stripe) & seen.good;
        // A shard whose OSD is out of service for now comes back with it; one that will not is made elsewhere.
        let deferred = self.deferred(stripe, &standing, seen.absent | seen.corrupt);
        let lost = seen.down & leaving & !deferred;
        let postponed = self.postponed(stripe, lost);
        let shards = seen.absent | seen.corrupt | lost & !postponed | seen.good & moving;
        let arrived = stripe.missing & seen.good;
        if shards == 0 && arrived == 0 {
            // A scan finds deferred shards again.
            let waits = seen.down & (!deferred | stripe.missing | job.suspect) != 0;
            return Ok(if waits { Outcome::Stuck(Stuck::Waiting) } else { narrow.map_or(Outcome::Clean, Outcome::Stuck) });
        }
        let mut made = stripe.clone();
        if shards != 0 {
            // What cannot be made now stays known as missing.
            let without = Arc::new(StripeMeta { missing: stripe.missing | seen.absent | seen.corrupt, ..(**stripe).clone() });
            let rebuild = Rebuild { stripe: without, shards, readable: seen.good & moving, task: self.task() };
            made = match self.objects.rebuild(rebuild).await {
                Ok(made) => made,
                // What has arrived meanwhile counts, whether the others can move or not.
                Err(Error::Unavailable { .. }) if arrived != 0 => stripe.clone(),
                Err(e) => return Err(e),
            };
        }
        let mut new = (*made).clone();
        new.missing &= !seen.good;
        let kept = (0..new.osds.len()).filter(|i| shards >> i & 1 == 1 && new.osds[*i] == stripe.osds[*i]).fold(0, |bits, i| bits | 1 << i);
        let unmade = new.missing & shards | kept & (leaving | seen.down);
        let shares_osd = (1..new.osds.len()).any(|shard| new.osds[..shard].contains(&new.osds[shard]));
        Ok(match self.commit(stripe, &Arc::new(new)).await {
            // One that found no home is tried again when there is one.
            Outcome::Mended if unmade != 0 || shares_osd => Outcome::Stuck(Stuck::Waiting),
            Outcome::Mended if postponed != 0 => Outcome::Improved,
            Outcome::Mended => narrow.map_or(Outcome::Mended, Outcome::Stuck),
            outcome => outcome,
        })
    }

    async fn widen(&self, stripe: &Arc<StripeMeta>, code: Code) -> Outcome {
        match self.objects.reencode(stripe.clone(), code, self.task()).await {
            Ok(new) => match self.commit(stripe, &new).await {
                Outcome::Mended => Outcome::Widened,
                outcome => outcome,
            },
            // Its shards are looked at one by one then.
            Err(e) => {
                tracing::debug!(stripe = %stripe.id, "it stays in {}: {e}", stripe.code);
                Outcome::Stuck(Stuck::Waiting)
            }
        }
    }

    pub(crate) async fn commit(&self, old: &Arc<StripeMeta>, new: &Arc<StripeMeta>) -> Outcome {
        match self.records.swap(old.clone(), new.clone()).await {
            Ok(true) => {
                self.moved.fetch_add(old.osds.iter().any(|osd| !new.osds.contains(osd)) as u64, Ordering::Relaxed);
                self.bury(unnamed(old, Some(new)));
                // The move freed an OSD, which may be a better place for another shard.
                if old.osds != new.osds && self.objects.crowded(new) & !shards_down(new, &self.objects.standing()) != 0 {
                    self.queue.push(Job::of(new, 0));
                }
                Outcome::Mended
            }
            // Either way what is named now is asked, not assumed: a swap that failed half way may have happened.
            answer => {
                failpoint::reached("repair.swap_lost");
                self.metrics.swaps_lost.inc();
                if let Err(why) = answer {
                    failpoint::reached("repair.swap_failed");
                    self.workers.repair.fail(format_args!("the repair of {} was not committed: {why}", old.id));
                    tracing::warn!(stripe = %old.id, "a repair was not committed: {why}");
                    self.in_doubt.lock().insert(old.id);
                    self.bury(unnamed(old, Some(new)));
                }
                // Only those that the record does not name by then are dropped.
                self.bury(unnamed(new, None));
                Outcome::Again
            }
        }
    }

    fn failed(&self, job: &Job, why: &str) -> Outcome {
        failpoint::reached("repair.failed");
        self.metrics.failures.inc();
        self.workers.repair.fail(format_args!("{} waits: {why}", job.id));
        tracing::debug!(stripe = %job.id, "it waits for repair: {why}");
        Outcome::Stuck(Stuck::Waiting)
    }

    fn lost(&self, job: &Job, why: &str) -> Outcome {
        failpoint::reached("repair.lost");
        self.workers.repair.fail(format_args!("{} cannot be repaired: {why}", job.id));
        // It is tried again and again; the log need not hear of it each time.
        if self.metrics.failures.inc() < LOST_LOGGED {
            tracing::error!(stripe = %job.id, "it cannot be repaired: {why}");
        }
        Outcome::Stuck(Stuck::Lost)
    }
}
