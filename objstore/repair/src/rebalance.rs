//! Moves shards from fuller OSDs to emptier ones.
//!
//! The usage that OSDs report only triggers a pass. The bytes come from the census of a scan, so garbage and pending drops
//! cause no moves. Rebalancing yields to repair, and waits while an OSD is unavailable.
//!
//! The census counts shards before compression, so each OSD's bytes are scaled by what it saves. A move counts at its full size, which
//! never takes it too far. Further passes move the rest.

mod loads;

use crate::mend::Outcome;
use crate::pace::{Priority, Work};
use crate::queue::Job;
use crate::records::Failure;
use crate::repair::Shared;
use futures::future::join_all;
use holdfast_objstore_client::Usage;
use holdfast_objstore_proto::scan::{Balance, ScanResult};
use holdfast_objstore_proto::shard::ShardKey;
use holdfast_objstore_proto::{OsdId, StripeMeta};
use loads::{Loads, Weights};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A pass starts above this spread. It aims lower, so that small changes do not start another.
const START_PERCENT: u64 = 6;
/// After a pass that moved nothing, the next waits this many times as long as that pass took.
const REST_TIMES: u32 = 20;
/// Between two checks whether the scan has ended.
const POLL: Duration = Duration::from_millis(50);

/// The progress of rebalancing under the current leader, for `status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Rebalance {
    /// `idle`, `moving`, or `waiting` for repair or for an unavailable OSD.
    pub state: &'static str,
    pub moved_shards: u64,
    pub moved_bytes: u64,
    /// Bytes that OSDs hold above their share. Zero when idle.
    pub remaining_bytes: u64,
    /// The difference between the fullest and the emptiest OSD, as a percentage of the mean usage.
    pub spread_percent: u64,
}

impl Default for Rebalance {
    fn default() -> Self {
        Self { state: "idle", moved_shards: 0, moved_bytes: 0, remaining_bytes: 0, spread_percent: 0 }
    }
}

impl Shared {
    pub(crate) async fn rebalance_on(&self) {
        let mut weights = Weights::default();
        // The usage at which a pass last found nothing to move, and the earliest time for the next.
        let mut settled: Option<(Loads, Instant)> = None;
        loop {
            sleep(LOOK_EVERY).await;

            let osds = self.staying();
            weights.update(&osds);
            let reported = Loads::new(&osds, &weights, |u| u.space.live);
            let rests =
                |(before, until): &(Loads, Instant)| before.covers(&osds) && (Instant::now() < *until || before.resembles(&reported));

            if reported.spread_percent() <= START_PERCENT || settled.as_ref().is_some_and(rests) {
                self.show("idle", &reported);
            } else if !reported.covers(&osds) || !self.is_idle() || self.records.may_be_old() {
                self.show("waiting", &reported);
            } else if let Some(stored) = self.stored_balance(&osds, &weights).filter(|stored| stored.resembles(&reported)) {
                settled = Some((stored, Instant::now()));
            } else {
                let (begun, layout) = (Instant::now(), self.layout().digest);
                settled = None;
                match self.rebalance_pass(&osds, &weights).await.inspect(|_| self.workers.rebalance.advance(0)) {
                    Ok((0, 0)) => {
                        settled = Some((reported, Instant::now() + begun.elapsed() * REST_TIMES));
                        self.store_balance(Balance { layout, bytes: osds.iter().map(|u| (u.osd, u.space.live)).collect() }).await;
                    }
                    Ok((0, _)) => sleep(self.config.retry).await,
                    // The reported usage includes the old copies until they are dropped.
                    Ok(_) => sleep(self.config.grace).await,
                    Err(why) => {
                        self.workers.rebalance.fail(&why);
                        tracing::debug!("rebalancing was interrupted: {why}");
                    }
                }
            }
        }
    }

    fn staying(&self) -> Vec<Usage> {
        let impaired = self.objects.impaired();
        let mut staying: Vec<Usage> = self.objects.usage().into_iter().filter(|u| !u.leaving).collect();
        // An impaired OSD is no target.
        staying.iter_mut().filter(|u| impaired.iter().any(|(osd, _)| *osd == u.osd)).for_each(|u| u.space.free = 0);
        staying
    }

    fn show(&self, state: &'static str, loads: &Loads) {
        let remaining_bytes = if state == "idle" { 0 } else { loads.excess_bytes() };
        *self.rebalance.lock() = Rebalance { state, remaining_bytes, spread_percent: loads.spread_percent(), ..Rebalance::default() };
    }

    /// The usage at which this or an earlier leader found nothing to move.
    fn stored_balance(&self, osds: &[Usage], weights: &Weights) -> Option<Loads> {
        let stored = self.records.balance().ok()?.filter(|stored| stored.layout == self.layout().digest)?;
        let bytes: BTreeMap<OsdId, u64> = stored.bytes.into_iter().collect();
        Some(Loads::new(osds, weights, |u| bytes.get(&u.osd).copied().unwrap_or(0)))
    }

    async fn store_balance(&self, balance: Balance) {
        if self.records.count() >= self.config.large_table_stripes
            && let Err(why) = self.records.record_scan(ScanResult::Balance(balance)).await
        {
            self.workers.rebalance.fail(&why);
        }
    }

    /// Returns how many moves succeeded and how many were tried. It reads records only while it looks for moves.
    async fn rebalance_pass(&self, osds: &[Usage], weights: &Weights) -> Result<(usize, usize), Failure> {
        let asked = self.walks.ask_quiet();
        while !self.walks.is_fulfilled(asked) {
            sleep(POLL).await;
        }

        let census = self.walks.census.lock().clone().unwrap_or_default();
        let (mut loads, mut page) =
            (Loads::new(osds, weights, |u| u.space.compressed(census.bytes.get(&u.osd).copied().unwrap_or(0))), Vec::new());
        let (mut moved, mut tried) = (0, 0);

        while !loads.is_even() && self.next_page(&mut page).await? {
            while self.queue.is_busy() {
                sleep(LOOK_EVERY).await;
            }
            if !loads.covers(&self.staying()) {
                return Err("the OSDs changed".into());
            }

            let mut moves = Vec::new();
            for stripe in &page {
                if let Some((shard, to)) =
                    loads.take_move(stripe, self.objects.harmless_moves(stripe), |after| self.objects.crowded(after) == 0)
                {
                    moves.push(self.move_shard(stripe, shard, to));
                    self.show("moving", &loads);
                }
            }

            // A failed move stays counted in `loads`. The next pass corrects that.
            tried += moves.len();
            moved += join_all(moves).await.into_iter().filter(|moved| *moved).count();
        }
        Ok((moved, tried))
    }

    /// Replaces `page` with the records that follow it. At the end it is empty, and the next call starts over.
    async fn next_page(&self, page: &mut Vec<Arc<StripeMeta>>) -> Result<bool, Failure> {
        let begun = Instant::now();
        *page = self.records.stripes(page.last().map(|s| s.id), self.config.page)?.into_iter().map(|(stripe, _)| stripe).collect();
        self.pace.after(begun.elapsed()).await;
        Ok(!page.is_empty())
    }

    async fn move_shard(&self, stripe: &Arc<StripeMeta>, shard: usize, to: OsdId) -> bool {
        let bytes = stripe.shard_bytes().into();
        let _turn = self.pace.admit(Work { priority: Priority::Low, osds: vec![stripe.osds[shard], to], shard_bytes: bytes, bytes }).await;
        let Some(_held) = self.queue.hold(stripe.id) else { return false };
        // With an outdated record, the copy could replace a shard that the current record names.
        if self.in_doubt.lock().contains(&stripe.id) || self.records.stripe(stripe.id).ok().flatten().as_ref() != Some(stripe) {
            return false;
        }
        let Ok(new) = self.objects.copy_shard(stripe.clone(), shard, to, self.task()).await else {
            self.bury(vec![(to, ShardKey { stripe: stripe.id, shard: shard as u8 })]);
            return false;
        };
        if self.commit(stripe, &new).await != Outcome::Mended {
            self.queue.push(Job::of(stripe, 0));
            return false;
        }
        self.metrics.rebalanced_shards.inc();
        self.metrics.rebalanced_bytes.inc_by(stripe.shard_bytes().into());
        true
    }
}
