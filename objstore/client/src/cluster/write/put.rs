//! One round of a write: sends every shard to its home and says which are there.
//!
//! What always holds: a shard that a home refused for want of room or service is offered to a spare before it counts as missing.
//! In one flush domain the round waits for every answer. Over several, once the hedge has passed, the quorum is enough; the
//! rest goes on in the background, bounded per OSD.

use super::encoded::Encoded;
use super::parity::Route;
use super::quorum;
use crate::StripeWrite;
use crate::cluster::Cluster;
use crate::cluster::health::lagging::{Overdue, Patience};
use crate::cluster::health::queues::Asked;
use crate::cluster::placement::plan::{Known, Plan};
use crate::cluster::slot::{Owed, Slot};
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::exec;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_ec::placement::without;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::queue::Transfer;
use holdfast_objstore_proto::shard::{self, ShardHead, ShardKey, ShardPut};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Between two looks whether those that a round waits for hang.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// When the OSDs flush the shards of a write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flush {
    Later,
    WithPut,
}

/// How shards reach their first homes.
#[derive(Clone)]
pub(crate) struct Sending {
    route: Option<Arc<Route>>,
    flush: Flush,
}

impl Sending {
    const PLAIN: Sending = Sending { route: None, flush: Flush::Later };

    /// Stripes that are in flight together measure the link. A flush would count against one way of the parity only.
    pub fn new(route: Option<Arc<Route>>, flush: Flush) -> Self {
        let flush = if route.as_ref().is_none_or(|route| route.is_alone()) { flush } else { Flush::Later };
        Self { route, flush }
    }
}

impl Slot {
    /// Returns whether the shard is durable.
    pub(crate) async fn put(&self, put: ShardPut, flush: Flush) -> shard::Result<bool> {
        match flush {
            Flush::Later => self.service.put(put).await.map(|()| false),
            Flush::WithPut => self.service.put_and_flush(put).await,
        }
    }
}

/// What became of a round.
pub(crate) struct Round {
    /// Bit i: shard i is acknowledged by `homes[i]`.
    pub acked: u64,
    /// Those of them that their home has also flushed.
    pub durable: u64,
    pub homes: SmallVec<Arc<Slot>, 6>,
    pub refused: SmallVec<(Arc<Slot>, u8, shard::Error), 2>,
    spares: SmallVec<Arc<Slot>, 6>,
    host_max: usize,
    policy: Option<crate::cluster::placement::topology::Policy>,
    slots: Arc<crate::cluster::slot::Slots>,
}

impl Round {
    /// Takes an answer; the slot to try next for the same shard, if any.
    fn answer(&mut self, shard: u8, result: shard::Result<bool>) -> Option<Arc<Slot>> {
        let at = shard as usize;
        let error = match result {
            Ok(is_durable) => {
                self.acked |= 1 << at;
                self.durable |= u64::from(is_durable) << at;
                return None;
            }
            Err(error) => error,
        };

        let elsewhere = matches!(error, shard::Error::Full { .. } | shard::Error::Down { .. });
        self.refused.push((self.homes[at].clone(), shard, error));
        let spare = elsewhere.then(|| self.spare_for(at)).flatten()?;
        self.homes[at] = spare.clone();
        Some(spare)
    }

    /// Takes the roomiest spare of those whose host and device have fewest of the other shards.
    fn spare_for(&mut self, at: usize) -> Option<Arc<Slot>> {
        if let Some(cost) = self.policy.map(|policy| policy.instead_of(&self.homes, at)) {
            let costs = self.spares.iter().enumerate().rev().filter_map(|(spare, slot)| Some((spare, cost(slot)?)));
            let (best, _) = costs.min_by_key(|(_, cost)| *cost)?;
            return Some(self.spares.remove(best));
        }
        let others = without(self.homes.iter().map(|home| home.site), at);
        let sharing = |spare: &usize| self.spares[*spare].site.sharing(&others);
        let best = (0..self.spares.len()).rev().min_by_key(sharing).filter(|best| sharing(best).host < self.host_max)?;
        Some(self.spares.remove(best))
    }

    /// How many acknowledged shards it takes to be done: no more than there are, when it is.
    pub fn needed(&self, code: Code) -> usize {
        if self.acked.count_ones() == 1 && self.slots.survivor_has(code, self.acked, |shard| self.homes[shard].osd) {
            return 1;
        }
        quorum::needed_in_zones(code, self.acked, |shard| (self.homes[shard].zone(), self.homes[shard].site))
    }

    /// A shard is nowhere because its last home is full.
    pub fn lacks_room(&self) -> bool {
        let homeless = |slot: &Slot, shard: usize| self.acked >> shard & 1 == 0 && self.homes[shard].osd == slot.osd;
        self.refused.iter().any(|(slot, shard, e)| matches!(e, shard::Error::Full { .. }) && homeless(slot, *shard as usize))
    }

    /// Shards that are neither acknowledged nor refused for good by their present homes.
    fn pending(&self) -> impl Iterator<Item = (usize, &Arc<Slot>)> {
        let refused = |at: usize, home: &Slot| self.refused.iter().any(|(s, shard, _)| *shard as usize == at && s.osd == home.osd);
        self.homes.iter().enumerate().filter(move |(at, home)| self.acked >> at & 1 == 0 && !refused(*at, home))
    }

    /// Every home, and whether its answer is pending.
    fn asked(&self) -> Asked {
        let pending = self.pending().fold(0u64, |bits, (at, _)| bits | 1 << at);
        self.homes.iter().enumerate().map(|(at, home)| (home.osd, pending >> at & 1 == 1)).collect()
    }

    pub fn fenced(&self) -> bool {
        self.refused.iter().any(|(_, _, e)| matches!(e, shard::Error::Fenced { .. }))
    }
}

/// The number of a shard, and whether it is durable.
type Answer = (u8, shard::Result<bool>);

async fn put_on(slot: Arc<Slot>, put: ShardPut, Sending { route, flush }: Sending) -> Answer {
    let (ShardKey { stripe, shard }, digest) = (put.head.key, put.head.digest);
    let (begun, bytes, is_demand) = (Instant::now(), put.data.len(), !crate::demand::is_maintenance());
    let result = match route {
        Some(route) => Box::pin(route.put(&slot, put, flush)).await,
        None => slot.put(put, flush).await,
    };
    if is_demand {
        slot.demand.record(begun, bytes);
    }
    if result.is_ok() {
        slot.acknowledged(stripe, digest);
    }
    (shard, result)
}

impl Cluster {
    /// Puts all shards of `encoded` as planned. A spare always gets a plain put.
    pub(crate) async fn put_all(&self, write: &StripeWrite, encoded: &Encoded, plan: Plan, known: &Known, sending: Sending) -> Round {
        let mut round = Round {
            acked: 0,
            durable: 0,
            homes: plan.homes,
            refused: SmallVec::new(),
            spares: plan.spares,
            host_max: plan.host_max,
            policy: plan.policy,
            slots: self.slots(),
        };
        let one_domain = self.one_domain() || round.homes.iter().all(|s| s.domain == round.homes[0].domain);
        if one_domain && encoded.code.n() == 1 {
            // A set of futures would only cost.
            let mut slot = Some(round.homes[0].clone());
            while let Some(to) = slot {
                let (_, result) = put_on(to, self.shard_put(write, encoded, 0), Sending::PLAIN).await;
                slot = self.answer(&mut round, 0, result);
            }
            return round;
        }
        let puts: FuturesUnordered<_> = (0..encoded.code.n() as u8)
            .map(|shard| put_on(round.homes[shard as usize].clone(), self.shard_put(write, encoded, shard), sending.clone()))
            .collect();
        if one_domain {
            exec::side_by_side(self.all_answers(write, encoded, &mut round, puts)).await;
        } else {
            exec::side_by_side(Box::pin(self.quorum_of_answers(write, encoded, &mut round, puts, known, &sending))).await;
        }
        round
    }

    async fn all_answers(
        &self,
        write: &StripeWrite,
        encoded: &Encoded,
        round: &mut Round,
        mut puts: FuturesUnordered<impl Future<Output = Answer> + Send + 'static>,
    ) {
        let mut again = FuturesUnordered::new();
        while let Some((shard, result)) = next_of(&mut puts, &mut again).await {
            if let Some(spare) = self.answer(round, shard, result) {
                again.push(put_on(spare, self.shard_put(write, encoded, shard), Sending::PLAIN));
            }
        }
    }

    async fn quorum_of_answers(
        &self,
        write: &StripeWrite,
        encoded: &Encoded,
        round: &mut Round,
        mut puts: FuturesUnordered<impl Future<Output = Answer> + Send + 'static>,
        known: &Known,
        sending: &Sending,
    ) {
        let mut patience = Patience::new(0);
        let times = if sending.flush == Flush::WithPut { &self.flushed_write_times } else { &self.write_times };
        let mut hedge = self.hedge(times, round.homes.iter().map(|home| home.osd));
        let transfer = Transfer { bytes: encoded.shards[0].0.len() as u64, is_put: true, is_background: crate::demand::is_maintenance() };
        let look = tokio::time::sleep(LOOK_EVERY);
        tokio::pin!(look);
        let mut again = FuturesUnordered::new();
        loop {
            let enough = round.acked.count_ones() as usize >= round.needed(encoded.code);
            let asked = if enough { round.asked() } else { Asked::new() };
            let may_bypass = known.may_bypass && !enough && round.acked.count_ones() >= encoded.code.k.into();
            let due = async {
                if let Some(route) = &sending.route {
                    route.settled().await;
                }
                hedge.due(self, &asked, transfer).await
            };
            tokio::select! {
                biased;
                answer = next_of(&mut puts, &mut again) => match answer {
                    None => {
                        hedge.record();
                        return;
                    }
                    Some((shard, result)) => {
                        patience.note_answer();
                        if let Some(spare) = self.answer(round, shard, result) {
                            again.push(put_on(spare, self.shard_put(write, encoded, shard), Sending::PLAIN));
                        }
                    }
                },
                () = due, if enough => break,
                () = patience.exhausted(self, || round.asked()), if may_bypass => {
                    if self.can_bypass(&round.asked(), write.id, encoded.code, encoded.len, known) {
                        return self.leave(round, puts, again);
                    }
                }
                () = &mut look, if !enough => {
                    let hang = round.pending().all(|(_, home)| home.hangs());
                    if hang && self.can_go_round(write.id, encoded.code, encoded.len) {
                        return self.leave(round, puts, again);
                    }
                    look.as_mut().reset(Instant::now() + LOOK_EVERY);
                }
            }
            if round.fenced() {
                return;
            }
        }
        failpoint::reached("client.write_hedged");
        self.metrics.write_hedges.inc();
        let owed: Option<SmallVec<Owed, 2>> = round.pending().map(|(_, home)| home.owe(self.config.owed_max)).collect();
        // Past the limit they are let go: an OSD finishes what was handed to it, nobody hears of it.
        let Some(owed) = owed else { return };
        let (late, id, digest) = (self.late.clone(), write.id, encoded.digest);
        tokio::spawn(async move {
            while let Some((shard, result)) = next_of(&mut puts, &mut again).await {
                if result.is_ok() {
                    failpoint::reached("client.late_shard");
                    late.arrived(id, digest, shard as usize);
                }
            }
            hedge.record();
            drop(owed);
        });
    }

    /// Leaves a round below its quorum because the OSDs that have not answered hang or lag: the next goes without them. What they may still write is
    /// garbage that reconciling finds.
    fn leave(
        &self,
        round: &mut Round,
        mut puts: FuturesUnordered<impl Future<Output = Answer> + Send + 'static>,
        mut again: FuturesUnordered<impl Future<Output = Answer> + Send + 'static>,
    ) {
        failpoint::reached("client.write_left_hanging");
        let pending: SmallVec<(u8, Arc<Slot>), 6> = round.pending().map(|(shard, home)| (shard as u8, home.clone())).collect();
        let owed: Option<SmallVec<Owed, 2>> = pending.iter().map(|(_, home)| home.owe(self.config.owed_max)).collect();
        let overdue: SmallVec<Overdue, 2> = pending.iter().map(|(_, home)| home.mark_overdue()).collect();
        let down = |osd| shard::Error::Down { osd, why: "it has not answered for some seconds".into() };
        round.refused.extend(pending.into_iter().map(|(shard, home)| (home.clone(), shard, down(home.osd))));
        let Some(owed) = owed else { return };
        tokio::spawn(async move {
            while next_of(&mut puts, &mut again).await.is_some() {}
            drop((owed, overdue));
        });
    }

    fn answer(&self, round: &mut Round, shard: u8, result: shard::Result<bool>) -> Option<Arc<Slot>> {
        let spare = round.answer(shard, result)?;
        failpoint::reached("client.put_replaced");
        self.metrics.replaced_puts.inc();
        Some(spare)
    }

    pub(crate) fn shard_put(&self, write: &StripeWrite, encoded: &Encoded, shard: u8) -> ShardPut {
        self.metrics.puts.inc();
        let (data, crcs) = &encoded.shards[shard as usize];
        let head = ShardHead {
            key: ShardKey { stripe: write.id, shard },
            codec: encoded.codec,
            code: encoded.code,
            stripe_len: encoded.len,
            digest: encoded.digest,
            session: write.session,
            epoch: write.epoch,
            hint: write.hint,
        };
        ShardPut { head, data: data.clone(), crcs: crcs.clone(), background: write.claim.is_background() }
    }
}

/// The next answer of either set; `None` when both are empty.
async fn next_of<A, B, T>(first: &mut FuturesUnordered<A>, second: &mut FuturesUnordered<B>) -> Option<T>
where
    A: Future<Output = T>,
    B: Future<Output = T>,
{
    match (first.is_empty(), second.is_empty()) {
        (true, true) => None,
        (false, true) => first.next().await,
        (true, false) => second.next().await,
        (false, false) => tokio::select! {
            biased;
            answer = first.next() => answer,
            answer = second.next() => answer,
        },
    }
}
