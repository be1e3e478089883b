//! Deleting retired stripes: at their OSDs first, then in the state.
//!
//! What always holds: a stripe is deleted only after its retirement is committed; it is forgotten only after it is deleted durably.
//! Both steps may be repeated. Stripes retired within a grace are deleted together; where space is short the grace ends at once, for it is
//! not what protects readers: the object cluster waits for reads under way before it deletes, and a later one that still has
//! the old map finds the stripe gone and looks at the map again.
//! A bulk write ends the grace too, so that the writer can reuse the space of what it overwrites.
//! What it leaves out: shards that no record names; reconciling finds those.

use super::runner::{Fault, Next, Report, Task, Worker};
use super::space::{Space, applied_stats};
use super::unconfirmed::last_kept;
use crate::service::effects::{Effect, Subscription};
use crate::service::handles::{Clients, Context};
use holdfast_meta_core::read;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::meta::{Command, MetaResult};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Stripes that share one grace.
const ROUND_MAX: usize = 65_536;

/// Stripes read from the state at a time.
const PAGE: usize = 512;

const CONFIRMATION_POLL: Duration = Duration::from_secs(1);

/// Deletes stripes from the object cluster.
pub trait StripeReaper: Send + Sync + 'static {
    /// Deletes all shards of the stripes, durably, wherever they can be reached; may be repeated.
    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<(), String>>;
}

/// For a service without an object cluster: there is nothing to delete.
pub struct NoStripes;

impl StripeReaper for NoStripes {
    fn delete(&self, _: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

pub(super) struct Reaper {
    clients: Clients,
    space: Arc<Space>,
    store: Arc<dyn StripeReaper>,
    space_wanted: Subscription,
    bulk_written: Subscription,
    /// A bulk write has ended the last grace. The next round has the stripes that it retired.
    follows_bulk: bool,
}

impl Reaper {
    pub fn new(ctx: &Context, clients: Clients, space: Arc<Space>, store: Arc<dyn StripeReaper>) -> Self {
        let space_wanted = ctx.effects().subscribe(&[Effect::SpaceWanted]);
        let bulk_written = ctx.effects().subscribe(&[Effect::BulkWritten]);
        Self { clients, space, store, space_wanted, bulk_written, follows_bulk: false }
    }

    /// Waits for the end of a round's grace, so that what is retired meanwhile shares the next one.
    async fn pass_grace(&mut self, grace: Duration) {
        self.follows_bulk = self.bulk_written.take();
        if (self.follows_bulk && !self.clients.has_download()) || grace.is_zero() || self.space.short.load(Ordering::Relaxed) {
            return;
        }
        tokio::select! {
            biased;
            () = tokio::time::sleep(grace) => {}
            () = self.space_wanted.next() => {}
            () = self.bulk_written.next() => self.follows_bulk = true,
        }
    }
}

impl Worker for Reaper {
    const NAME: &str = "reaper";
    const UNIT: &str = "stripes";
    const WAKES_ON: &[Effect] = &[Effect::StripesRetired, Effect::BulkWritten, Effect::SpaceWanted];
    const IS_CANCEL_SAFE: bool = false;

    fn report(&self) -> Report {
        Box::new(|task| task.progress.report(task.ctx.metrics().stripes_deleted.get(), Some(applied_stats(&task.ctx).retired)))
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let ctx = &task.ctx;
        let is_keeping = ctx.is_unconfirmed().unwrap_or(true);
        let follows_bulk = std::mem::take(&mut self.follows_bulk) | self.bulk_written.take();
        let round = round(ctx).await?;
        if round.is_empty() {
            return Ok(if is_keeping { Next::After(CONFIRMATION_POLL) } else { Next::WhenWoken });
        }
        // A download may have begun since the bulk write, and this round may hold stripes that were retired after that.
        if !follows_bulk || self.clients.has_download() {
            ctx.or_stop(self.pass_grace(ctx.config().stripe_grace)).await.ok_or(Fault::Over)?;
        }
        let mut outcome = Ok(Next::Now);
        for batch in round.chunks(ctx.config().stripe_batch.max(1)) {
            match delete(ctx, &*self.store, batch).await {
                Ok(()) => {}
                Err(Fault::Over) => return Err(Fault::Over),
                Err(fault) => {
                    task.progress.fail(&fault);
                    outcome = Err(fault);
                }
            }
        }
        outcome
    }

    async fn failed(&mut self, _: &Task, _: &Fault) {
        // Each batch has logged its own failure.
    }

    async fn wait_to_retry(&mut self, _: &Task, backoff: Duration) {
        tokio::time::sleep(backoff).await;
    }
}

/// What is retired now, up to a bound, looked up a page at a time so that nobody waits long for the state.
pub(super) async fn round(ctx: &Context) -> MetaResult<Vec<Arc<StripeMeta>>> {
    let mut round: Vec<Arc<StripeMeta>> = Vec::new();
    let last_kept = last_kept(ctx)?;
    while round.len() < ROUND_MAX {
        let after = round.last().map(|s| s.id).or(last_kept);
        let page = ctx.view(|kv| read::retired(kv, after, PAGE))?;
        let more = page.len() == PAGE;
        round.extend(page);
        if !more {
            break;
        }
        tokio::task::yield_now().await;
    }
    Ok(round)
}

/// Deletes and forgets one batch.
pub(super) async fn delete(ctx: &Context, reaper: &dyn StripeReaper, batch: &[Arc<StripeMeta>]) -> Result<(), Fault> {
    // Half a deletion does no harm: it is made again.
    let deleted = ctx.or_stop(async { reaper.delete(batch.to_vec()).await }).await.ok_or(Fault::Over)?;
    let done = match deleted {
        Ok(()) => ctx
            .propose_own(Command::ForgetStripes { stripes: batch.iter().map(|s| s.id).collect() })
            .await
            .map(drop)
            .map_err(|e| e.to_string()),
        Err(why) => Err(why),
    };
    match done {
        Ok(()) => {
            ctx.metrics().stripes_deleted.inc_by(batch.len() as u64);
            Ok(())
        }
        Err(why) => {
            failpoint::reached("meta.stripe_delete_failed");
            ctx.metrics().stripe_delete_failures.inc();
            tracing::warn!(stripes = batch.len(), error = %why, "retired stripes could not be deleted; trying again later");
            Err(Fault::Later(why))
        }
    }
}
