//! The purger ends backup holds, and frees what deleted snapshots and released holds kept. It is separate from the scheduler because a
//! snapshot can wait for a mount, and space must return meanwhile.

use super::super::core::Core;
use super::scheduler::Failures;
use super::{PackStore, Signal, Worker};
use holdfast_meta_core::hold::{self, BackupHold};
use holdfast_meta_core::read;
use holdfast_meta_core::snapshot::{self, Snapshot};
use holdfast_objstore_base::date;
use holdfast_objstore_proto::meta::{Command, HoldChange, MetaError, MetaResult, Reply, SnapshotChange, TimeNs};
use parking_lot::Mutex;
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

#[derive(Default)]
pub(crate) struct Retention {
    pub schedules: Signal,
    pub failures: Failures,
    /// Held from the beginning of a hold until its seal.
    pub capturing: tokio::sync::Mutex<()>,
    purge: Signal,
    purging: AtomicBool,
    can_give_way: AtomicBool,
    /// A write is waiting for space.
    starving: AtomicBool,
    gave_way: Mutex<Option<Instant>>,
    store: OnceLock<Weak<dyn PackStore>>,
    /// The numbers of the snapshots that restores are using, once for each restore.
    pinned: Mutex<Vec<u64>>,
}

/// Keeps a snapshot from being deleted.
pub(crate) struct Pinned<'a>(&'a Retention, u64);

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        let mut pinned = self.0.pinned.lock();
        if let Some(at) = pinned.iter().position(|number| *number == self.1) {
            pinned.swap_remove(at);
        }
    }
}

impl Retention {
    pub(super) fn attach(&self, store: &Arc<dyn PackStore>) {
        self.store.get_or_init(|| Arc::downgrade(store));
    }

    /// A snapshot or a hold has changed.
    pub fn changed(&self) {
        self.purging.store(true, Ordering::Relaxed);
        self.purge.notify();
    }

    pub fn pin(&self, snapshot: &Snapshot) -> Pinned<'_> {
        self.pinned.lock().push(snapshot.number);
        Pinned(self, snapshot.number)
    }

    pub fn is_pinned(&self, snapshot: &Snapshot) -> bool {
        self.pinned.lock().contains(&snapshot.number)
    }

    pub fn is_purging(&self) -> bool {
        self.purging.load(Ordering::Relaxed)
    }

    pub fn can_give_way(&self) -> bool {
        self.can_give_way.load(Ordering::Relaxed)
    }

    pub fn hurry(&self) {
        if self.can_give_way() {
            self.starving.store(true, Ordering::Relaxed);
            self.purge.notify();
        }
    }

    /// `gain`: the bytes that ending the default holds would surely free.
    fn is_short(&self, gain: u64) -> bool {
        let room = self.store.get().and_then(Weak::upgrade).map(|store| store.room());
        let starving = self.starving.swap(false, Ordering::Relaxed);
        room.is_some_and(|room| match starving {
            true => room.free < room.total / STARVING_PARTS,
            // A store without reachable OSDs reports no space at all.
            false => room.free < room.total / FREE_PARTS && room.own > 0 && gain >= room.total / WORTH_PARTS,
        })
    }
}

pub(crate) async fn purge(core: Arc<Core>, predecessors: u64) {
    repeat(&core, &core.work.workers.purger, &core.work.retention.purge, || run_purges(&core, predecessors)).await;
}

/// Runs `round` after each signal, and after the pause that it returns.
pub(super) async fn repeat<F: Future<Output = MetaResult<Option<Duration>>>>(
    core: &Core,
    worker: &Worker,
    signal: &Signal,
    round: impl Fn() -> F,
) {
    loop {
        let pause = match core.work.or_stop(round()).await {
            None | Some(Err(MetaError::Failed(_))) => return,
            Some(Ok(pause)) => {
                worker.advance(0);
                pause
            }
            Some(Err(error)) => {
                if error != MetaError::NotLeader {
                    worker.fail(&error);
                    let name = worker.status().unwrap_or_default().name;
                    tracing::warn!(%error, "the worker `{name}` failed; trying again later");
                }
                Some(worker.back_off())
            }
        };
        let wait = async {
            match pause {
                Some(pause) => drop(tokio::time::timeout(pause, signal.notified()).await),
                None => signal.notified().await,
            }
        };
        if !core.work.unless_stopped(wait).await {
            return;
        }
    }
}

pub(crate) fn now(core: &Core) -> TimeNs {
    TimeNs::try_from(core.clock.wall_ns()).unwrap_or(TimeNs::MAX)
}

pub(super) fn pause_of(nanos: TimeNs) -> Duration {
    Duration::from_nanos(nanos.max(0).unsigned_abs()).clamp(Duration::from_millis(1), CLOCK_CHECK)
}

/// `predecessors`: the last hold that an earlier service began. Nobody else will seal it, and its backup cannot be finished.
async fn run_purges(core: &Arc<Core>, predecessors: u64) -> MetaResult<Option<Duration>> {
    let retention = &core.work.retention;
    let mut pause = end_holds(core, predecessors).await?;
    let (has_deleted, has_released) = core.view_applied(|kv| Ok(Ok((snapshot::first_deleted(kv)?.is_some(), hold::has_released(kv)?))))?;
    retention.purging.store(has_deleted || has_released, Ordering::Relaxed);
    let steps = [(has_released, Command::Hold(HoldChange::Purge)), (has_deleted, Command::Snapshot(SnapshotChange::Purge))];
    for (_, step) in steps.into_iter().filter(|(is_needed, _)| *is_needed) {
        purge_some(core, step).await?;
        if retention.gave_way.lock().is_some_and(|at| at.elapsed() < RETURN_WAIT) {
            core.work.hurry();
        }
        pause = Some(Duration::ZERO);
    }
    if has_released && core.view_applied(|kv| snapshot::totals(kv).map(Ok))?.holds == 0 {
        core.work.compaction.rescan();
    }
    Ok(pause)
}

/// A bounded number of steps, so that a large snapshot does not keep a hold from giving way.
async fn purge_some(core: &Core, step: Command) -> MetaResult<()> {
    const STEPS_MAX: usize = 64;
    for _ in 0..STEPS_MAX {
        drop(core.state.room().await);
        let reply = core.propose_own(step.clone()).await?;
        core.metrics.purge_steps.inc();
        core.work.stripes.notify();
        if reply != (Reply::Reaped { done: false }) {
            // Worn stripes that had to stay can be rewritten now.
            core.work.worn_rest.end();
            break;
        }
    }
    Ok(())
}

async fn change_hold(core: &Core, change: HoldChange) -> MetaResult<()> {
    match core.propose_own(Command::Hold(change)).await {
        Ok(_) | Err(MetaError::NotFound) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Releases the expired holds, and the oldest default hold if space is short. Returns when to look again.
async fn end_holds(core: &Core, predecessors: u64) -> MetaResult<Option<Duration>> {
    let (retention, time) = (&core.work.retention, core.view_applied(|kv| read::for_expiry(kv, now(core)).map(Ok))?);
    let (all, stats) = (core.view_applied(|kv| hold::holds(kv).map(Ok))?, core.view_applied(|kv| read::stats(kv))?);
    let active = all.iter().filter(|hold| !hold.is_released);
    let (expired, held): (Vec<BackupHold>, Vec<BackupHold>) = active.partition(|hold| hold.expires <= time);
    for hold in &expired {
        change_hold(core, HoldChange::Release { id: hold.id }).await?;
    }
    for hold in held.iter().filter(|hold| !hold.is_complete && hold.id <= predecessors) {
        if core.view_applied(|kv| hold::is_pending(kv, hold).map(Ok))? {
            // The holds have changed.
            return change_hold(core, HoldChange::Release { id: hold.id }).await.map(|()| Some(Duration::ZERO));
        } else if hold.end.is_none() {
            change_hold(core, HoldChange::Seal { id: hold.id }).await?;
        }
    }
    let oldest = held.iter().rfind(|hold| hold.gives_way);
    // A hold also keeps partly overwritten stripes from being rewritten.
    let helps = held.iter().any(|hold| hold.gives_way && hold.bytes > 0) || core.worth(&stats) > 0;
    let helps = helps && !core.is_unconfirmed()?;
    retention.can_give_way.store(oldest.is_some() && helps, Ordering::Relaxed);
    let is_settled = held.len() == all.len() && retention.gave_way.lock().is_none_or(|at| at.elapsed() >= RETURN_WAIT);
    // The stripes of a newer hold may only pass to an older one that stays.
    let gain: u64 = held.iter().rev().take_while(|hold| hold.gives_way).map(|hold| hold.bytes).sum();
    if let Some(oldest) = oldest.filter(|_| retention.is_short(gain) && helps && is_settled) {
        let (id, is_stored) = (oldest.id, core.has_level_4()?);
        change_hold(core, if is_stored { HoldChange::GiveWay { id } } else { HoldChange::Release { id } }).await?;
        *retention.gave_way.lock() = (oldest.bytes > 0).then(Instant::now);
        let note = warning(oldest);
        tracing::warn!("{note}");
        forget_warning(core);
        core.notes.lock().extend((!is_stored).then_some(note));
    }
    let expiry = held.iter().map(|hold| pause_of(hold.expires.saturating_sub(time))).min();
    Ok(expiry.map(|expiry| if oldest.is_some() { expiry.min(SPACE_CHECK) } else { expiry }))
}

fn warning(hold: &BackupHold) -> String {
    format!("{GAVE_WAY} (it was taken at {}); free some space and take a new one", date::iso(hold.created.unsigned_abs()))
}

/// The warning that the state keeps until the next backup, from format level 4 on.
pub(crate) fn stored_warning(core: &Core) -> Option<String> {
    core.state.view(hold::gave_way).ok()?.as_ref().map(warning)
}

/// Below format level 4 the warning is only in memory.
pub(crate) fn forget_warning(core: &Core) {
    core.notes.lock().retain(|note| !note.starts_with(GAVE_WAY));
}
