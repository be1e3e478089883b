//! Packing: staged bytes, the rest of half-dead packs and cold small stripes are copied into packs; between them worn stripes are
//! rewritten (`worn`).
//!
//! What always holds: a pack is durable before it is committed, and the commit moves only stripes that are still where they were copied
//! from, so a crash or a change at any moment leaves each stripe in one place. Staged bytes go in the order of the log. Other packs
//! are made in steps (`repacking`), and what is staged has its turn between them.
//! What it leaves out: deleting what packs took the place of (`stripes`); staged bytes that cannot be packed for long (`relief`); extents,
//! which never change.

use super::repacking::{self, Repacker};
use super::rewriter::{Content, Job, Purpose, Rewriter};
use super::runner::{Fault, Next, Report, Task, Worker};
use super::space::{Space, applied_stats};
use super::worn::Worn;
use crate::service::effects::Effect;
use crate::service::handles::{Clients, Context};
use crate::service::store::PackStore;
use holdfast_meta_core::read::{self, Gathered, PackBounds};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::meta::Home;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// One pack: a stripe's worth of bytes, and no more members than one command moves without keeping others waiting.
pub(super) const BOUNDS: PackBounds = PackBounds { bytes_max: STRIPE_BYTES_MAX as u64, members_max: 512 };

/// The shortest time between a failed round and the next.
const HURRIED_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Packer {
    pub(super) ctx: Context,
    pub(super) space: Arc<Space>,
    pub(super) store: Arc<dyn PackStore>,
    pub(super) worn: Worn,
    pub(super) rewriter: Rewriter,
    pub(super) repacker: Repacker,
    /// Half-dead packs up to here were looked at, and could not all be read.
    sparse_after: Option<StripeId>,
    /// Half-dead packs that the last pass over all of them left, for they could not be read.
    pub(super) sparse_left: i64,
    /// When all that was staged was taken up last.
    drained_at: Instant,
    /// The last round failed.
    failed: bool,
}

/// The packer as a worker. Writers may send their bytes inline until it is dropped, however that happens.
pub(super) struct Packing {
    packer: Packer,
    clients: Clients,
}

impl Packing {
    pub fn new(clients: Clients, space: Arc<Space>, store: Arc<dyn PackStore>) -> Self {
        clients.accept_inline(true);
        Self { packer: Packer::new(space, store), clients }
    }
}

impl Drop for Packing {
    fn drop(&mut self) {
        self.clients.accept_inline(false);
    }
}

impl Worker for Packing {
    const NAME: &str = "packer";
    const UNIT: &str = "bytes";
    const WAKES_ON: &[Effect] = &[Effect::SpaceWanted, Effect::RepackingWanted];
    const USES_MAINTENANCE_THREAD: bool = true;

    fn report(&self) -> Report {
        Box::new(|task| task.progress.report(task.ctx.metrics().drained_bytes.get(), Some(applied_stats(&task.ctx).staged_bytes)))
    }

    async fn wait_to_start(&mut self, task: &Task) {
        self.packer.due(task).await;
    }

    async fn run_round(&mut self, _: &Task) -> Result<Next, Fault> {
        // Half a pack does no harm: its shards are garbage, and what it was made of is where it was.
        self.packer.round().await?;
        Ok(Next::WhenWoken)
    }

    async fn wait(&mut self, task: &Task, _: Option<Duration>) {
        self.packer.due(task).await;
    }

    async fn failed(&mut self, task: &Task, fault: &Fault) {
        failpoint::reached("meta.pack_failed");
        task.ctx.metrics().pack_failures.inc();
        tracing::warn!(error = %fault, "small writes could not be packed; trying again later");
        // Only of a session that is over nothing can be published any more.
        self.packer.rewriter.close().await;
    }

    async fn wait_to_retry(&mut self, task: &Task, backoff: Duration) {
        // A writer that lacks space ends the pause, because it waits until several rounds have failed.
        match tokio::time::timeout(backoff, task.effects.next()).await {
            Ok(()) => tokio::time::sleep(HURRIED_PAUSE).await,
            Err(_) => self.packer.due(task).await,
        }
    }

    async fn close(&mut self) {
        self.packer.rewriter.close().await;
    }
}

impl Packer {
    pub(super) fn new(space: Arc<Space>, store: Arc<dyn PackStore>) -> Self {
        let ctx = space.ctx.clone();
        let now = Instant::now();
        let (repacker, worn) = (Repacker::new(now + ctx.config().pack_cold), Worn::default());
        let rewriter = Rewriter::new(space.clone(), store.clone(), "packer");
        Self { ctx, space, store, worn, rewriter, repacker, sparse_after: None, sparse_left: 0, drained_at: now, failed: false }
    }

    /// Waits until there is a reason for a round.
    async fn due(&mut self, task: &Task) {
        let config = task.ctx.config();
        let mut since = None;
        loop {
            let now = self.ctx.state().staged_now();
            if now.stripes == 0 {
                since = None;
                tokio::select! {
                    biased;
                    () = self.ctx.state().packable() => {}
                    () = task.effects.next() => {}
                    () = tokio::time::sleep(config.worn_look) => {}
                    () = tokio::time::sleep_until(self.repacker.due) => return,
                }
                self.end_rests_if_due();
                let now = self.ctx.state().staged_now();
                let has_work =
                    || self.is_sparse() || self.is_repacking_wanted() || self.worn_below().is_some() || self.space.is_survey_due();
                if now.stripes == 0 && has_work() {
                    return;
                }
                continue;
            }
            let until = *since.get_or_insert_with(Instant::now) + config.pack_delay;
            if config.state.is_much(&now) || Instant::now() >= until {
                return;
            }
            tokio::select! {
                biased;
                () = self.ctx.state().packable() => {}
                () = tokio::time::sleep(config.pack_idle) => {
                    let then = self.ctx.state().staged_now();
                    if then.stripes > 0 && then.newest == now.newest {
                        return;
                    }
                }
            }
        }
    }

    fn end_rests_if_due(&mut self) {
        if self.space.worn_rest.take_ended() {
            self.end_rests();
        }
    }

    pub(super) async fn round(&mut self) -> Result<(), Fault> {
        self.end_rests_if_due();
        if std::mem::replace(&mut self.failed, true) {
            // A store that is full takes nothing until half-dead packs give back what is dead in them. The round tells what fails.
            while let Ok(true) = self.sparse().await {}
        }
        // What is staged may lack the very room that the rest of the round gives back.
        let drained = match self.drain().await {
            Err(Fault::Over) => return Err(Fault::Over),
            drained => drained,
        };
        let repacked = loop {
            match self.sparse().await {
                Ok(true) => self.drain_if_due().await?,
                Ok(false) => break Ok(()),
                Err(Fault::Over) => return Err(Fault::Over),
                // What is worn may be copied in smaller pieces.
                later => break later.map(drop),
            }
        };
        // Moving members is cheaper than rewriting maps, so it comes first.
        let thinned = self.rewrite_thin_packs().await;
        if !matches!(thinned, Ok(true)) {
            self.survey_sharing().await?;
            self.rewrite_worn().await?;
        }
        self.repack_step().await?;
        thinned?;
        repacked?;
        drained?;
        self.failed = false;
        Ok(())
    }

    /// Packs all that is staged now; what is staged meanwhile waits for its own turn.
    async fn drain(&mut self) -> Result<(), Fault> {
        let newest = self.ctx.state().staged_now().newest;
        self.drained_at = Instant::now();
        while let Some(found) = self.staged_until(newest)? {
            self.pack_staged(found).await?;
        }
        Ok(())
    }

    /// The same between other packs, when much waits, or may have waited for long. Where it has no room the round tells.
    pub(super) async fn drain_if_due(&mut self) -> Result<(), Fault> {
        let config = self.ctx.config();
        if config.state.is_much(&self.ctx.state().staged_now()) || self.drained_at + config.pack_delay <= Instant::now() {
            match self.drain().await {
                Err(why @ (Fault::Later(_) | Fault::NoLease)) => tracing::debug!("packing of small writes is postponed: {why}"),
                drained => drained?,
            }
        }
        Ok(())
    }

    /// Whether some pack is half dead, beside those that could not be read. A state that cannot be read is the next round's affair.
    fn is_sparse(&self) -> bool {
        self.ctx.view(|kv| read::stats(kv)).map_or(true, |s| s.sparse as i64 > self.sparse_left)
    }

    /// Rewrites half-dead packs into one; whether there may be more to do. What cannot be read keeps nothing behind it from its turn.
    async fn sparse(&mut self) -> Result<bool, Fault> {
        if self.sparse_after.is_none() && self.sparse_left > 0 && self.ctx.view(|kv| read::stats(kv))?.sparse as i64 == self.sparse_left {
            return Ok(false);
        }
        let (after, bounds) = (self.sparse_after, repacking::window(self.store.stripe_sizes(None), 2));
        let Some(found) = self.ctx.view(|kv| read::gather_sparse(kv, after, bounds))? else {
            if after.is_some() {
                self.sparse_after = None;
                self.sparse_left = self.ctx.view(|kv| read::stats(kv))?.sparse as i64;
            }
            return Ok(false);
        };
        let last = found.last;
        if !self.rewrite_packs(&found, Purpose::Reclaim).await? {
            self.sparse_after = Some(last);
        }
        Ok(true)
    }

    /// The next of what is staged, if the oldest of it is no younger than that.
    fn staged_until(&self, newest: u64) -> Result<Option<Gathered>, Fault> {
        let found = self.ctx.view(|kv| kv.gather_staged(BOUNDS))?;
        Ok(found.filter(|f| f.places.first().is_some_and(|p| matches!(p.from, Home::Staged { index } if index <= newest))))
    }

    /// Copies staged bytes into one pack and commits it. Those that went meanwhile are nobody's loss.
    async fn pack_staged(&mut self, mut found: Gathered) -> Result<(), Fault> {
        // Whole blocks first, so that they lie on blocks of the pack.
        found.places.sort_by_key(|place| !place.len.is_multiple_of(BLOCK as u32));
        let staged =
            found.places.into_iter().filter_map(|place| self.ctx.state().staged(place.stripe).map(|bytes| (place, bytes))).collect();
        let job = Job { bucket: found.bucket, code: found.code, purpose: Purpose::Drain, content: Content::Staged(staged) };
        self.ctx.metrics().drained_bytes.inc_by(self.rewriter.run(vec![job]).await?.bytes);
        Ok(())
    }
}
