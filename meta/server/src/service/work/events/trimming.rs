//! Decides which events to remove: those past their retention, those that nobody can read, and the oldest of the largest log.

use super::super::runner::Task;
use super::ages::{Ages, period_ns};
use super::former::former_period;
use super::{ROUND_INTERVAL, step};
use crate::service::handles::Context;
use crate::service::reads::cold::Rows;
use holdfast_meta_core::events::{self, Log, Stored};
use holdfast_objstore_proto::events::EventChange;
use holdfast_objstore_proto::meta::MetaResult;
use tokio::time::Instant;

/// For all logs together: about eight million events.
const BYTES_MAX: u64 = 1 << 30;
/// Consumers that keep up lose nothing with this much, even on a full device.
const BYTES_MIN: u64 = 1 << 20;
/// The logs get at most this part of the free space of the metadata's device. The database can need twice their size.
const FREE_SPACE_DIVISOR: u64 = 8;

/// Keeps `logs` up to date. Only trimming for space may take much longer than a round.
pub(super) async fn trim(task: &Task, ages: &mut Ages, logs: &mut [Log]) -> MetaResult<()> {
    let ctx = &task.ctx;
    let deadline = Instant::now() + ROUND_INTERVAL;
    for log in logs.iter_mut() {
        while Instant::now() < deadline && trim_obsolete(task, ages, log).await? {}
        ages.forget_below(log.bucket, log.first);
    }
    if Instant::now() >= deadline {
        super::wake_worker(ctx);
    }
    let mut excess = excess(ctx, logs.iter().map(|log| log.bytes).sum());
    while excess > 0
        && let Some(largest) = logs.iter_mut().max_by_key(|log| log.bytes)
    {
        match trim_page(task, largest, |_| true).await? {
            0 => break,
            freed => excess = excess.saturating_sub(freed),
        }
    }
    Ok(())
}

/// The bytes by which all logs together are too large.
pub(super) fn excess(ctx: &Context, total: u64) -> u64 {
    if total > BYTES_MIN { total.saturating_sub(budget(ctx)) } else { 0 }
}

fn budget(ctx: &Context) -> u64 {
    ctx.free_bytes().map_or(BYTES_MAX, |free| (free / FREE_SPACE_DIVISOR).clamp(BYTES_MIN, BYTES_MAX))
}

/// Returns whether it removed anything.
async fn trim_obsolete(task: &Task, ages: &mut Ages, log: &mut Log) -> MetaResult<bool> {
    let ctx = &task.ctx;
    if log.oldest.is_none() {
        return Ok(false);
    }
    // No cursor reaches back past an interruption, but a webhook may still need those events.
    let mut needed_from = log.first;
    if log.first.saturating_add(1) < log.unbroken_from {
        needed_from = ctx.view_applied(|kv| events::positions(kv, log.bucket).map(Ok))?.into_values().fold(log.unbroken_from, u64::min);
    }
    if needed_from <= log.first && !ages.is_due(log) {
        return Ok(false);
    }

    let (bucket, keep_ns) = (log.bucket, period_ns(log));
    let former = former_period(ctx, log)?;
    let period_of = |number| if former.numbers.contains(&number) { former.keep_ns.max(keep_ns) } else { keep_ns };
    let mut last_seen = log.first;
    let is_obsolete = |stored: &Stored| {
        last_seen = stored.number;
        stored.number < needed_from || ages.is_older(bucket, stored, period_of(stored.number))
    };
    let freed = trim_page(task, log, is_obsolete).await?;
    // Interruptions skip numbers, so `log.first` can be lower.
    ages.forget_below(bucket, last_seen);
    Ok(freed > 0)
}

/// Removes the oldest events while they are obsolete, and returns their bytes. The read also spares the command a wait for the device.
async fn trim_page(task: &Task, log: &mut Log, is_obsolete: impl FnMut(&Stored) -> bool) -> MetaResult<u64> {
    let ctx = &task.ctx;
    let Log { bucket, first, .. } = *log;
    let read = || ctx.view_applied(|kv| events::stored_from(kv, bucket, first, usize::MAX).map(Ok));
    let page = ctx.when_cached(Rows::Events(bucket, first), read).await?;
    let obsolete = Vec::from_iter(page.into_iter().take_while(is_obsolete));
    let Some(last) = obsolete.last() else { return Ok(0) };
    step(task, EventChange::Trim { bucket, below: last.number + 1 }).await?;
    *log = ctx.view_applied(|kv| Log::of(kv, bucket).map(Ok))?.unwrap_or_default();
    Ok(obsolete.iter().map(|stored| stored.bytes).sum())
}
