//! Estimates the bytes that rewriting could free.
//!
//! The metadata counts no dead bytes inside the members of packs. They show only as stored bytes minus live bytes, where every shared
//! byte cancels one of them. The leader therefore measures the shared bytes when that difference has moved. The result is only a hint.

use super::packs::Packer;
use super::runner::Fault;
use super::space::Space;
use holdfast_meta_core::read::{self, Stats};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Less than one part of this many of the stored bytes is not worth a pass.
const WORTH_PARTS: u64 = 64;
/// Stripe records per step of a survey.
const RECORDS: usize = 1024;
/// Between surveys, the leader rests this many times as long as the last one took.
const REST_FACTOR: u32 = 100;

#[derive(Default)]
pub(super) struct Sharing(Mutex<State>);

#[derive(Default)]
struct State {
    /// Live bytes beyond the length of their stripes, at the last survey.
    shared: u64,
    /// Dead bytes in members minus shared bytes, at the last look.
    balance: i64,
    /// The sum of its changes since the last survey.
    drift: u64,
    rests_until: Option<Instant>,
}

pub(super) fn worth_min(stats: &Stats) -> u64 {
    u64::from(STRIPE_BYTES_MAX).max(stats.bytes / WORTH_PARTS)
}

impl Space {
    pub(super) fn dead_bytes(&self, stats: &Stats) -> u64 {
        let shared = self.sharing.0.lock().shared;
        stats.dead_bytes().max((stats.bytes + shared).saturating_sub(stats.live).min(stats.counted_dead_bytes() + stats.packed_bytes))
    }

    pub(super) fn is_survey_due(&self) -> bool {
        let Ok(stats) = self.ctx.view(|kv| read::stats(kv)) else { return false };
        let balance = (stats.bytes + stats.staged_bytes) as i64 - (stats.counted_dead_bytes() + stats.live) as i64;
        let mut state = self.sharing.0.lock();
        state.drift += std::mem::replace(&mut state.balance, balance).abs_diff(balance);
        stats.packs > 0 && state.drift >= worth_min(&stats) && state.rests_until.is_none_or(|until| until <= Instant::now())
    }
}

impl Packer {
    pub(super) async fn survey_sharing(&mut self) -> Result<(), Fault> {
        if !self.space.is_survey_due() {
            return Ok(());
        }
        let (began, mut shared, mut after) = (Instant::now(), 0, None);
        loop {
            let (found, next) = self.ctx.view(|kv| read::shared_bytes(kv, after, RECORDS))?;
            (shared, after) = (shared + found, next);
            if after.is_none() {
                break;
            }
            self.drain_if_due().await?;
            tokio::task::yield_now().await;
        }
        let mut state = self.space.sharing.0.lock();
        *state = State { shared, drift: 0, rests_until: Some(Instant::now() + began.elapsed() * REST_FACTOR), ..*state };
        Ok(())
    }
}
