//! Freeing inodes without names that nobody has open, and what truncations and aborted uploads left.
//!
//! What always holds: an inode is claimed and seen to be an orphan at one moment, so nobody opens it afterwards and nothing that
//! has a name is ever claimed. Before that it was seen to be an orphan `orphan_grace` earlier, so who found its last name just before it
//! went can still open it. Freeing goes in bounded steps through the log.
//! What it leaves out: the stripes that become free (`stripes`).

use super::runner::{Fault, Next, Report, Task, Worker};
use crate::service::effects::{Effect, Subscription};
use crate::service::handles::{Clients, Context};
use futures::{StreamExt, stream};
use holdfast_meta_core::limits::REAP_ORPHANS_MAX;
use holdfast_meta_core::{KvRead, StateError, read};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Command, MetaError, Reply};
use std::future::ready;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Batches that are freed at the same time.
const BATCHES_AT_ONCE: usize = 4;
/// Chunks that a batch frees of each orphan.
const BATCH_CHUNKS: u32 = 2;
/// Large orphans of one batch that are freed at the same time, by commands of their own.
const AT_ONCE: usize = 64;
/// Orphans looked at in one view of the state.
const PAGE: usize = 256;
/// Orphans of a look at all that wait out their grace together.
const SWEEP_MAX: usize = 1 << 16;

/// Where a look at all goes on: after this orphan, or at the first.
type Sweep = Option<Option<InodeId>>;

pub(super) struct OrphanReaper {
    clients: Clients,
    sweep: Sweep,
    space_wanted: Subscription,
}

impl OrphanReaper {
    /// It begins with the orphans that earlier terms have left.
    pub fn new(ctx: &Context, clients: Clients) -> Self {
        ctx.effects().orphans.look_at_all();
        Self { clients, sweep: None, space_wanted: ctx.effects().subscribe(&[Effect::SpaceWanted]) }
    }

    /// A writer that lacks space waits for every orphan, even one that frees nothing. It therefore shortens the grace to a quarter.
    async fn pass_grace(&self, grace: Duration) {
        self.space_wanted.take();
        tokio::time::sleep(grace / 4).await;
        let _ = tokio::time::timeout(grace - grace / 4, self.space_wanted.next()).await;
    }
}

impl Worker for OrphanReaper {
    const NAME: &str = "orphans";
    const UNIT: &str = "files";
    const IS_CANCEL_SAFE: bool = false;

    fn report(&self) -> Report {
        Box::new(|task| task.progress.report(task.ctx.metrics().orphans_reaped.get(), Some(task.ctx.effects().orphans.queued() as u64)))
    }

    async fn wait_to_start(&mut self, task: &Task) {
        self.clients.reclaimed().await;
        self.wait(task, None).await;
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let ctx = &task.ctx;
        let queue = &ctx.effects().orphans;
        // What was taken from the queue is among all.
        let due = due(ctx, &self.clients, &mut self.sweep).await.inspect_err(|_| queue.look_at_all());
        queue.in_hand.store(due.as_ref().map_or(0, Vec::len) + usize::from(self.sweep.is_some()), Ordering::Release);
        let batches = Vec::from_iter(due?.chunks(REAP_ORPHANS_MAX).map(<[InodeId]>::to_vec));
        // Who found a name just before it went may still be on the way to open it. What is queued meanwhile waits for its own turn.
        let grace = ctx.config().orphan_grace;
        if !batches.is_empty() && !grace.is_zero() {
            ctx.or_stop(self.pass_grace(grace)).await.ok_or(Fault::Over)?;
        }
        // Those that are freed at once share their flushes. What has begun is ended.
        let clients = &self.clients;
        let begun = stream::iter(batches).take_while(|_| ready(!ctx.is_stopping()));
        let freed = begun.map(|batch| async move {
            let freed = free(ctx, clients, &batch).await.inspect_err(|_| queue.look_at(batch.clone()));
            let _ = queue.in_hand.try_update(Ordering::Release, Ordering::Relaxed, |n| n.checked_sub(batch.len()));
            freed
        });
        let results: Vec<_> = freed.buffer_unordered(BATCHES_AT_ONCE).collect().await;
        results.into_iter().collect::<Result<(), MetaError>>()?;
        Ok(if self.sweep.is_some() { Next::Now } else { Next::WhenWoken })
    }

    async fn wait(&mut self, task: &Task, _: Option<Duration>) {
        task.ctx.effects().orphans.changed().await;
    }

    async fn failed(&mut self, _: &Task, fault: &Fault) {
        tracing::warn!(error = %fault, "an orphan could not be freed; trying again later");
    }
}

/// What is an orphan at this moment, of what was queued and, during a look at all, of the next part of all.
/// What was queued with a name (its last handle was closed) is queued again when it loses it.
async fn due(ctx: &Context, clients: &Clients, sweep: &mut Sweep) -> Result<Vec<InodeId>, MetaError> {
    let (queued, begins_sweep) = ctx.effects().orphans.take(sweep.is_some());
    if begins_sweep {
        *sweep = Some(None);
    }
    let mut due = Vec::new();
    for page in Vec::from(queued).chunks(PAGE) {
        due.extend(ctx.view(|kv| orphans_among(kv, page).map(Ok))?);
        tokio::task::yield_now().await;
    }
    let Some(mut after) = sweep.take() else { return Ok(due) };
    let end = due.len() + SWEEP_MAX;
    while due.len() < end {
        let page = ctx.view(|kv| read::orphans(kv, after, PAGE))?;
        let Some(last) = page.last() else { return Ok(due) };
        after = Some(*last);
        // Writers wait for what is due. A kept orphan is queued again by its last close, or by the end of the restart.
        due.extend(page.into_iter().filter(|ino| !clients.are_restarting() && !clients.is_open(*ino)));
        tokio::task::yield_now().await;
    }
    *sweep = Some(after);
    Ok(due)
}

fn orphans_among(kv: &dyn KvRead, inos: &[InodeId]) -> Result<Vec<InodeId>, StateError> {
    inos.iter().filter_map(|&ino| read::is_orphan(kv, ino).map(|is| is.then_some(ino)).transpose()).collect()
}

/// Frees those of one batch that are orphans and that nobody has open.
pub(super) async fn free(ctx: &Context, clients: &Clients, batch: &[InodeId]) -> Result<(), MetaError> {
    let claimed = ctx.view(|kv| {
        let mut orphans = orphans_among(kv, batch)?;
        orphans.retain(|ino| clients.begin_free(*ino));
        Ok(Ok(orphans))
    })?;
    if claimed.is_empty() {
        return Ok(());
    }
    let freed = async {
        let rest = if claimed.len() > 1 { free_small(ctx, &claimed).await? } else { claimed.clone() };
        // Every command that has begun must end before the claims do.
        let results: Vec<_> = stream::iter(rest).map(|ino| free_claimed(ctx, ino)).buffer_unordered(AT_ONCE).collect().await;
        results.into_iter().collect::<Result<(), MetaError>>()
    };
    let freed = freed.await;
    claimed.iter().for_each(|ino| clients.end_free(*ino));
    ctx.publish(Effect::StripesRetired);
    freed
}

/// Frees the small ones with one command, and returns the others.
async fn free_small(ctx: &Context, claimed: &[InodeId]) -> Result<Vec<InodeId>, MetaError> {
    if ctx.or_stop(ctx.state().room()).await.is_none() {
        return Ok(Vec::new());
    }
    let command = Command::ReapOrphans { inos: claimed.to_vec(), chunks_max: ctx.config().reap_chunks.min(BATCH_CHUNKS) };
    let rest = match ctx.propose_own(command).await? {
        Reply::Reaped { done: true } => Vec::new(),
        _ => ctx.view_applied(|kv| orphans_among(kv, claimed).map(Ok))?,
    };
    ctx.metrics().orphans_reaped.inc_by((claimed.len() - rest.len()) as u64);
    ctx.publish(Effect::StripesRetired);
    Ok(rest)
}

async fn free_claimed(ctx: &Context, ino: InodeId) -> Result<(), MetaError> {
    while !ctx.is_stopping() {
        // What one step frees takes room in the overlays, however small the command is. One that has failed is told by the answer.
        if ctx.or_stop(ctx.state().room()).await.is_none() {
            break;
        }
        match ctx.propose_own(Command::ReapOrphan { ino, chunks_max: ctx.config().reap_chunks }).await {
            Ok(Reply::Reaped { done: false }) => ctx.publish(Effect::StripesRetired),
            Ok(_) => {
                ctx.metrics().orphans_reaped.inc();
                return Ok(());
            }
            // It went away by itself.
            Err(MetaError::Stale | MetaError::NotFound) => return Ok(()),
            Err(e) => return Err(e),
        }
    }
    Ok(())
}
