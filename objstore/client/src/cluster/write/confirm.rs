//! Flushing remote OSDs.
//!
//! A shard counts only if its OSD confirms that it holds the shard and has flushed it, in the reply to a flush or to the put.
//! A stripe below its write quorum is read back from the confirmed shards and made redundant again. While too few shards are reachable
//! for that, the flush waits.

use super::flush::below;
use crate::cluster::Cluster;
use crate::cluster::health::lagging::Patience;
use crate::cluster::health::queues::Asked;
use crate::cluster::placement::plan::Known;
use crate::cluster::slot::{Slot, Slots};
use crate::{Error, Result};
use futures::stream::{self, FuturesUnordered, StreamExt};
use holdfast_objstore_proto::queue::Transfer;
use holdfast_objstore_proto::shard::{FlushToken, ShardKey};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const RETRY_AFTER: Duration = Duration::from_millis(100);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);
/// Stripes that one flush holds in memory to restore their redundancy.
const RESTORES_MAX: usize = 4;

/// The replies about one stripe's shards, as bits.
#[derive(Clone, Copy)]
struct Shards {
    unconfirmed: u64,
    absent: u64,
}

impl Cluster {
    /// Without a `limit`, it waits until the OSDs return or the client is closed.
    pub(crate) async fn flush_remote(&self, mut stripes: Vec<Arc<StripeMeta>>, limit: Option<Duration>) -> Result<Vec<Arc<StripeMeta>>> {
        self.metrics.flushes.inc_by(!stripes.is_empty() as u64);
        let deadline = limit.map(|limit| Instant::now() + limit);
        let (mut pending, mut pause): (Vec<usize>, _) = ((0..stripes.len()).collect(), RETRY_AFTER);
        let mut watch = self.admission.watch_flush(stripes.first().map(|stripe| stripe.id));
        let mut is_first = true;
        loop {
            let is_last = deadline.map_or_else(|| self.is_closed(), |deadline| self.has_waited(deadline));
            let slots = self.slots();
            let batch: Vec<_> = pending.iter().map(|at| stripes[*at].clone()).collect();
            // If a stripe could not be written again without a lagging OSD, the next attempt waits for that OSD.
            let replies = self.confirm(&batch, &slots, std::mem::take(&mut is_first)).await;
            let settled: Vec<_> =
                stream::iter(0..batch.len()).map(|n| self.settle(&batch[n], replies[n], &slots)).buffered(RESTORES_MAX).collect().await;

            let mut failure = None;
            for (at, result) in std::mem::take(&mut pending).into_iter().zip(settled) {
                match result {
                    Ok(durable) => stripes[at] = durable,
                    Err(e @ Error::Unavailable { .. }) => {
                        pending.push(at);
                        failure = Some(e);
                    }
                    Err(e) => return Err(e),
                }
            }

            let Some(failure) = failure else { return Ok(stripes) };
            if is_last {
                return Err(failure);
            }

            watch.set_blocked(pending.iter().any(|at| matches!(self.write_code(stripes[*at].code), Err(Error::Full))));
            sleep(pause).await;
            pause = (pause * 2).min(RETRY_AFTER_MAX);
        }
    }

    /// See [`Objects::await_readable`](crate::Objects::await_readable).
    pub(crate) async fn await_readable_remote(&self, mut stripes: Vec<Arc<StripeMeta>>) -> Result<()> {
        loop {
            let slots = self.slots();
            let replies = self.confirm(&stripes, &slots, false).await;

            for (stripe, shards) in std::mem::take(&mut stripes).into_iter().zip(replies) {
                let (k, m) = (usize::from(stripe.code.k), u32::from(stripe.code.m));
                if shards.absent.count_ones() > m {
                    return Err(Error::Lost { stripe: stripe.id, why: "too many OSDs lost its shards after the flush".into() });
                }

                if shards.unconfirmed.count_ones() <= m {
                    if shards.unconfirmed != 0 || has_leaving_home(&stripe, &slots) {
                        self.repair.degraded(stripe.id);
                    }
                } else if self.is_closed() {
                    return Err(Error::Unavailable { up: stripe.code.n() - shards.unconfirmed.count_ones() as usize, need: k });
                } else {
                    stripes.push(stripe);
                }
            }

            if stripes.is_empty() {
                return Ok(());
            }
            sleep(RETRY_AFTER_MAX).await;
        }
    }

    /// Flushes every OSD with an unconfirmed shard of the stripes. Shards that the write skipped are named too, because they may have arrived since.
    async fn confirm(&self, stripes: &[Arc<StripeMeta>], slots: &Slots, may_bypass: bool) -> Vec<Shards> {
        let unconfirmed = |stripe: &StripeMeta| stripe.code.all_shards() & !self.confirmed.take(stripe, slots);
        let mut replies: Vec<_> = stripes.iter().map(|stripe| Shards { unconfirmed: unconfirmed(stripe), absent: 0 }).collect();
        let mut asked: BTreeMap<OsdId, Vec<(usize, FlushToken)>> = BTreeMap::new();
        for (at, stripe) in stripes.iter().enumerate() {
            for (shard, osd) in (0u8..).zip(&stripe.osds).filter(|(shard, _)| replies[at].unconfirmed >> shard & 1 == 1) {
                asked.entry(*osd).or_default().push((at, FlushToken { key: ShardKey { stripe: stripe.id, shard }, digest: stripe.digest }));
            }
        }
        if asked.is_empty() {
            return replies;
        }

        let mut flushes = FuturesUnordered::new();
        for (osd, tokens) in &asked {
            if let Some(slot) = slots.get(*osd) {
                let flush = slot.service.flush_shards(tokens.iter().map(|(_, token)| *token).collect());
                flushes.push(async move { (slot.osd, flush.await) });
            } else {
                // An OSD that was removed from the cluster does not return.
                tokens.iter().for_each(|(at, token)| replies[*at].absent |= 1 << token.key.shard);
            }
        }
        self.metrics.osd_flushes.inc_by(flushes.len() as u64);

        // A late OSD is judged beside all others of the stripes, also those that had nothing left to flush.
        let homes = BTreeSet::from_iter(stripes.iter().flat_map(|stripe| stripe.osds.iter().copied()));
        let mut hedge = self.hedge(&self.flush_times, homes.iter().copied());
        let mut late: Asked = homes.iter().map(|osd| (*osd, asked.contains_key(osd) && slots.get(*osd).is_some())).collect();
        let mut check_at = Instant::now() + hedge.delay;
        let mut patience = Patience::new(stripes.iter().map(|stripe| u64::from(stripe.len)).sum());
        while !flushes.is_empty() {
            let has_quorum = stripes.iter().zip(&replies).all(|(stripe, shards)| below(stripe, shards.unconfirmed, slots).is_none());
            tokio::select! {
                biased;
                Some((osd, reply)) = flushes.next() => {
                    patience.note_answer();
                    late.iter_mut().for_each(|(other, is_late)| *is_late &= *other != osd);
                    let (Some(tokens), Ok(absent)) = (asked.remove(&osd), reply) else { continue };
                    let absent = BTreeSet::from_iter(absent);
                    for (at, FlushToken { key, .. }) in tokens {
                        match absent.contains(&key) {
                            true => replies[at].absent |= 1 << key.shard,
                            false => replies[at].unconfirmed &= !(1 << key.shard),
                        }
                    }
                }
                () = hedge.due(self, &late, Transfer::default()), if has_quorum => break,
                () = patience.exhausted(self, || late.clone()), if may_bypass && !has_quorum => {
                    let can_go_on = |s: &StripeMeta, lacks| {
                        let can_rewrite = || self.can_make_up(s, lacks) && self.can_bypass(&late, s.id, s.code, s.len, &Known::default());
                        below(s, lacks, slots).is_none() || can_rewrite()
                    };
                    if stripes.iter().zip(&replies).all(|(stripe, shards)| can_go_on(stripe, shards.unconfirmed)) {
                        asked.keys().filter_map(|osd| slots.get(*osd)).for_each(Slot::mark_overdue_until_flushed);
                        break;
                    }
                }
                () = sleep_until(check_at), if !has_quorum => {
                    let hung = asked.keys().all(|osd| slots.get(*osd).is_none_or(|s| s.hangs()));
                    let can_go_on = |s: &StripeMeta, lacks| below(s, lacks, slots).is_none() || self.can_make_up(s, lacks);
                    if hung && stripes.iter().zip(&replies).all(|(stripe, shards)| can_go_on(stripe, shards.unconfirmed)) {
                        break;
                    }
                    check_at = Instant::now() + RETRY_AFTER;
                }
            }
        }

        self.metrics.flush_hedges.inc_by(u64::from(!flushes.is_empty()));
        hedge.record();
        replies
    }

    /// The record to publish. `Unavailable` means that a later attempt may succeed.
    async fn settle(&self, stripe: &Arc<StripeMeta>, shards: Shards, slots: &Slots) -> Result<Arc<StripeMeta>> {
        let missing = shards.unconfirmed;
        let Some(short) = below(stripe, missing, slots) else {
            self.metrics.missing_shards.inc_by((missing & !stripe.missing).count_ones() as u64);
            self.metrics.late_shards.inc_by((stripe.missing & !missing).count_ones() as u64);
            if has_leaving_home(stripe, slots) {
                self.repair.degraded(stripe.id);
            }
            return Ok(if missing == stripe.missing { stripe.clone() } else { Arc::new(StripeMeta { missing, ..(**stripe).clone() }) });
        };
        if shards.absent.count_ones() > stripe.code.m as u32 {
            return Err(Error::Lost { stripe: stripe.id, why: "too many OSDs lost its shards before the flush".into() });
        }
        let restored = match self.can_make_up(stripe, missing) {
            true => Box::pin(self.make_up(stripe, missing, slots)).await,
            false => Box::pin(self.rebuild_absent(stripe, shards, slots)).await,
        };
        restored.inspect(|_| self.repair.degraded(stripe.id)).ok_or(Error::Unavailable { up: short.up, need: short.need })
    }

    /// A full cluster has no space for a new stripe. An OSD that has lost a shard still has space for that shard.
    async fn rebuild_absent(&self, stripe: &Arc<StripeMeta>, shards: Shards, slots: &Slots) -> Option<Arc<StripeMeta>> {
        if shards.absent == 0 || shards.unconfirmed.count_ones() > stripe.code.m.into() {
            return None;
        }
        let _memory = if stripe.len > STRIPE_BYTES_MAX { Some(self.reserve_memory(stripe.len).await) } else { None };
        let mut rebuilt = stripe.clone();
        let missing = self.make_again(&mut rebuilt, shards.unconfirmed, shards.absent).await;
        below(&rebuilt, missing, slots).is_none().then_some(rebuilt)
    }
}

fn has_leaving_home(stripe: &StripeMeta, slots: &Slots) -> bool {
    stripe.osds.iter().any(|osd| slots.get(*osd).is_none_or(|slot| slot.leaving()))
}
