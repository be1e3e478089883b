//! The purger ends backup holds, and frees what deleted snapshots and released holds kept. It is separate from the scheduler because a
//! snapshot can wait for a mount, and space must return meanwhile.

use super::runner::{Fault, Next, Report, Task, Worker};
use super::space::Space;
use crate::service::effects::{Effect, Subscription};
use crate::service::handles::Context;
use crate::service::store::PackStore;
use holdfast_meta_core::hold::{self, BackupHold};
use holdfast_meta_core::{read, snapshot};
use holdfast_objstore_base::date;
use holdfast_objstore_proto::meta::{Command, HoldChange, MetaError, MetaResult, Reply, SnapshotChange, TimeNs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The longest sleep towards a time on the wall clock, which can be corrected meanwhile.
const CLOCK_CHECK: Duration = Duration::from_secs(30);
/// How often the free space is checked while a hold could give way.
const SPACE_CHECK: Duration = Duration::from_millis(250);
/// Default holds give way when less than one part of this many is free. That is before rewriting gets urgent.
const FREE_PARTS: u64 = 10;
/// They must then keep at least one part of this many of the space, or ending them would cost backups and change little.
const WORTH_PARTS: u64 = 50;
/// The free part while a write waits for space, which it can lack on one OSD.
const STARVING_PARTS: u64 = 4;
/// The time that the space of one hold gets to return before the next hold gives way.
const RETURN_WAIT: Duration = Duration::from_secs(1);
const GAVE_WAY: &str = "a metadata backup no longer holds its data, because the cluster was running out of space";

/// What a writer that waits for space can expect of the purger.
pub(super) struct Retention {
    /// Changes that the purger has not looked at yet. They count as purging.
    unseen: Subscription,
    purging: AtomicBool,
    can_give_way: AtomicBool,
    store: OnceLock<Weak<dyn PackStore>>,
}

impl Retention {
    pub fn new(ctx: &Context) -> Self {
        let unseen = ctx.effects().subscribe(&[Effect::RetentionChanged]);
        Self { unseen, purging: AtomicBool::new(false), can_give_way: AtomicBool::new(false), store: OnceLock::new() }
    }

    pub fn attach(&self, store: &Arc<dyn PackStore>) {
        self.store.get_or_init(|| Arc::downgrade(store));
    }
}

impl super::Work {
    pub fn is_purging(&self) -> bool {
        self.retention.unseen.is_pending() || self.retention.purging.load(Ordering::Relaxed)
    }

    pub fn holds_can_give_way(&self) -> bool {
        self.retention.can_give_way.load(Ordering::Relaxed)
    }

    /// The warning that the state keeps until the next backup.
    pub fn hold_warning(&self) -> Option<String> {
        self.ctx.state().view(hold::gave_way).ok()?.as_ref().map(warning)
    }

    /// Starts the purger of a leader that has taken over after this hold.
    #[cfg(test)]
    pub fn purge_after(&self, predecessors: u64) {
        self.runner.spawn(Purger { predecessors, ..Purger::new(&self.ctx, self.retention.clone(), self.space.clone()) });
    }
}

pub(super) struct Purger {
    retention: Arc<Retention>,
    space: Arc<Space>,
    /// The last hold that an earlier service began. Nobody else will seal it, and its backup cannot be finished.
    predecessors: u64,
    starved: Subscription,
    gave_way: Option<Instant>,
}

impl Worker for Purger {
    const NAME: &str = "purger";
    const UNIT: &str = "steps";
    const WAKES_ON: &[Effect] = &[Effect::RetentionChanged, Effect::WriteStarved];

    fn report(&self) -> Report {
        Box::new(|task| task.progress.report(task.ctx.metrics().purge_steps.get(), None))
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let ctx = &task.ctx;
        let mut pause = self.end_holds(ctx).await?;
        let (has_deleted, has_released) =
            ctx.view_applied(|kv| Ok(Ok((snapshot::first_deleted(kv)?.is_some(), hold::has_released(kv)?))))?;
        self.retention.purging.store(has_deleted || has_released, Ordering::Relaxed);
        self.retention.unseen.take();
        let steps = [(has_released, Command::Hold(HoldChange::Purge)), (has_deleted, Command::Snapshot(SnapshotChange::Purge))];
        for (_, step) in steps.into_iter().filter(|(is_needed, _)| *is_needed) {
            self.purge_some(ctx, step).await?;
            if self.gave_way.is_some_and(|at| at.elapsed() < RETURN_WAIT) {
                ctx.publish(Effect::SpaceWanted);
            }
            pause = Some(Duration::ZERO);
        }
        if has_released && ctx.view_applied(|kv| snapshot::totals(kv).map(Ok))?.holds == 0 {
            ctx.effects().fragments.rescan();
        }
        Ok(pause.into())
    }
}

impl Purger {
    pub fn new(ctx: &Context, retention: Arc<Retention>, space: Arc<Space>) -> Self {
        let predecessors = ctx.state().view(snapshot::totals).map_or(0, |totals| totals.last_hold);
        Self { retention, space, predecessors, starved: ctx.effects().subscribe(&[Effect::WriteStarved]), gave_way: None }
    }

    /// A bounded number of steps, so that a large snapshot does not keep a hold from giving way.
    async fn purge_some(&self, ctx: &Context, step: Command) -> MetaResult<()> {
        const STEPS_MAX: usize = 64;
        for _ in 0..STEPS_MAX {
            drop(ctx.state().room().await);
            let reply = ctx.propose_own(step.clone()).await?;
            ctx.metrics().purge_steps.inc();
            ctx.publish(Effect::StripesRetired);
            if reply != (Reply::Reaped { done: false }) {
                // Worn stripes that had to stay can be rewritten now.
                self.space.worn_rest.end();
                break;
            }
        }
        Ok(())
    }

    /// Releases the expired holds, and the oldest default hold if space is short. Returns when to look again.
    async fn end_holds(&mut self, ctx: &Context) -> MetaResult<Option<Duration>> {
        let time = ctx.view_applied(|kv| read::for_expiry(kv, ctx.wall_time()).map(Ok))?;
        let (all, stats) = (ctx.view_applied(|kv| hold::holds(kv).map(Ok))?, ctx.view_applied(|kv| read::stats(kv))?);
        let active = all.iter().filter(|hold| !hold.is_released);
        let (expired, held): (Vec<BackupHold>, Vec<BackupHold>) = active.partition(|hold| hold.expires <= time);

        for hold in &expired {
            change_hold(ctx, HoldChange::Release { id: hold.id }).await?;
        }
        for hold in held.iter().filter(|hold| !hold.is_complete && hold.id <= self.predecessors) {
            if ctx.view_applied(|kv| hold::is_pending(kv, hold).map(Ok))? {
                // The holds have changed.
                return change_hold(ctx, HoldChange::Release { id: hold.id }).await.map(|()| Some(Duration::ZERO));
            } else if hold.end.is_none() {
                change_hold(ctx, HoldChange::Seal { id: hold.id }).await?;
            }
        }

        let oldest = held.iter().rfind(|hold| hold.gives_way);
        // A hold also keeps partly overwritten stripes from being rewritten.
        let helps = held.iter().any(|hold| hold.gives_way && hold.bytes > 0) || self.space.worth(&stats) > 0;
        let helps = helps && !ctx.is_unconfirmed()?;
        self.retention.can_give_way.store(oldest.is_some() && helps, Ordering::Relaxed);

        let is_settled = held.len() == all.len() && self.gave_way.is_none_or(|at| at.elapsed() >= RETURN_WAIT);
        // The stripes of a newer hold may only pass to an older one that stays.
        let gain: u64 = held.iter().rev().take_while(|hold| hold.gives_way).map(|hold| hold.bytes).sum();
        if let Some(oldest) = oldest.filter(|_| self.is_short(gain) && helps && is_settled) {
            change_hold(ctx, HoldChange::GiveWay { id: oldest.id }).await?;
            self.gave_way = (oldest.bytes > 0).then(Instant::now);
            tracing::warn!("{}", warning(oldest));
        }

        let expiry = held.iter().map(|hold| pause_of(hold.expires.saturating_sub(time))).min();
        Ok(expiry.map(|expiry| if oldest.is_some() { expiry.min(SPACE_CHECK) } else { expiry }))
    }

    /// `gain`: the bytes that ending the default holds would surely free.
    fn is_short(&self, gain: u64) -> bool {
        let room = self.retention.store.get().and_then(Weak::upgrade).map(|store| store.room());
        let starving = self.starved.take();
        room.is_some_and(|room| match starving {
            true => room.free < room.total / STARVING_PARTS,
            // A store without reachable OSDs reports no space at all.
            false => room.free < room.total / FREE_PARTS && room.own > 0 && gain >= room.total / WORTH_PARTS,
        })
    }
}

pub(super) fn pause_of(nanos: TimeNs) -> Duration {
    Duration::from_nanos(nanos.max(0).unsigned_abs()).clamp(Duration::from_millis(1), CLOCK_CHECK)
}

async fn change_hold(ctx: &Context, change: HoldChange) -> MetaResult<()> {
    match ctx.propose_own(Command::Hold(change)).await {
        Ok(_) | Err(MetaError::NotFound) => Ok(()),
        Err(error) => Err(error),
    }
}

fn warning(hold: &BackupHold) -> String {
    format!("{GAVE_WAY} (it was taken at {}); free some space and take a new one", date::iso(hold.created.unsigned_abs()))
}
