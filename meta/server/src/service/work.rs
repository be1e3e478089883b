//! Background work of the service: freeing orphans, deleting retired stripes, packing small ones.
//!
//! What always holds: it is woken by what makes work (only cold stripes are looked for now and then); it stops at the next step when told to; what fails is tried
//! again, ever less often.
//! What it leaves out: repair and scrubbing (they are the object cluster's).

mod buckets;
mod compaction;
mod counting;
mod dead_bytes;
pub(super) mod events;
mod external;
mod finishing;
mod lifecycle;
mod orphans;
mod packs;
mod recovery_root;
mod relief;
mod repacking;
pub(super) mod replication;
pub(super) mod retention;
mod rewriter;
mod salvage;
pub(super) mod scheduler;
mod snapshots;
mod store;
mod stripes;
#[cfg(feature = "testing")]
mod testing;
mod trimming;
mod unconfirmed;
mod worn;
mod writer;

pub use compaction::CompactionConfig;
pub use repacking::RepackStatus;
pub use rewriter::Redundancy;
pub use scheduler::OverdueSchedule;
pub use snapshots::{SnapshotStatus, SnapshotStore, Snapshots};
pub use store::{PackStore, PackWrite, Room, Turn};
pub use stripes::{NoStripes, StripeReaper};

pub(crate) use compaction::PartialWrites;
pub(crate) use orphans::Orphans;
pub(crate) use snapshots::{Known, is_system_name};
pub(crate) use stripes::is_bulk_write;

use super::core::Core;
use holdfast_objstore_base::exec;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_base::worker::{self, Worker};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::{Outcome, Reply};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

/// What a command may leave behind that its answer does not name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Leaves {
    Nothing,
    /// Retired stripes.
    Stripes,
    /// Those, and orphans.
    Orphans,
}

/// A wake-up that is not lost when nobody waits yet.
#[derive(Default)]
pub(crate) struct Signal(Notify);

impl Signal {
    pub(crate) fn notify(&self) {
        self.0.notify_one();
    }
    pub(crate) async fn notified(&self) {
        self.0.notified().await;
    }
}

#[derive(Default)]
pub(crate) struct Work {
    pub orphans: Orphans,
    pub stripes: Signal,
    pub compaction: compaction::Compaction,
    pub trimming: trimming::Trimming,
    repacking: repacking::Shared,
    recovery_chain: tokio::sync::Mutex<recovery_root::Chain>,
    pub retention: retention::Retention,
    /// Existing files may have to be counted.
    pub counting: Signal,
    pub lifecycle: lifecycle::Lifecycle,
    pub buckets: buckets::Buckets,
    finishing: finishing::Finishing,
    replication: replication::Replication,
    pub(super) events: events::Events,
    /// Set while restored metadata is unconfirmed.
    unconfirmed: OnceLock<Arc<AtomicBool>>,
    packing: AtomicBool,
    /// While rewriting worn stripes gives nothing.
    worn_rest: worn::Rest,
    searched: salvage::Searched,
    sharing: dead_bytes::Sharing,
    /// A session ended: its ranges are closed.
    pub ranges: Signal,
    /// Space is short: what was retired is to be deleted now.
    hurry: Signal,
    /// It has been when the packer looked last: nothing retired waits.
    short: AtomicBool,
    /// The same for what is dead in stripes that are partly alive.
    worn: Signal,
    /// A bulk write was published since the reaper last read the retired stripes.
    bulk: AtomicBool,
    bulk_published: Notify,
    stop: Told<bool>,
    workers: Workers,
}

struct Workers {
    orphans: Worker,
    scheduler: Worker,
    purger: Worker,
    usage: Worker,
    finisher: Worker,
    buckets: Worker,
    replicator: Worker,
    lifecycle: Worker,
    reaper: Worker,
    compactor: Worker,
    packer: Worker,
    restager: Worker,
    images: Worker,
}

impl Default for Workers {
    fn default() -> Self {
        Self {
            orphans: Worker::new("orphans", "files"),
            scheduler: Worker::new("scheduler", "snapshots"),
            purger: Worker::new("purger", "steps"),
            usage: Worker::new("usage", "steps"),
            finisher: Worker::new("finisher", "files"),
            buckets: Worker::new("buckets", "steps"),
            replicator: Worker::new("replicator", "turns"),
            lifecycle: Worker::new("lifecycle", "objects"),
            reaper: Worker::new("reaper", "stripes"),
            compactor: Worker::new("compactor", "chunks"),
            packer: Worker::new("packer", "bytes"),
            restager: Worker::new("restager", "bytes"),
            images: Worker::new("snapshots", "snapshots"),
        }
    }
}

impl Work {
    /// Looks at what a command's answer left behind.
    pub(crate) fn after(&self, reply: &Reply, leaves: Leaves) {
        match reply {
            Reply::Unlinked { ino, nlink: 0 } | Reply::Renamed { replaced: Some((ino, 0)), .. } => self.orphans.look_at([*ino]),
            Reply::Put { replaced: Some(ino), .. } | Reply::Removed { ino: Some(ino) } => self.orphans.look_at([*ino]),
            Reply::PutVersion { replaced: Some(ino), .. } => self.orphans.look_at([*ino]),
            Reply::Protected => self.lifecycle.changed.notify(),
            Reply::Batch(outcomes) => self
                .orphans
                .look_at(outcomes.iter().filter_map(|outcome| if let Outcome::Orphaned(ino) = outcome { Some(*ino) } else { None })),
            _ => {}
        }
        if leaves >= Leaves::Orphans {
            self.orphans.look_at_all();
        }
        if leaves >= Leaves::Stripes {
            self.stripes.notify();
        }
    }

    /// Waits for `work`, or for the end: `None` then.
    async fn or_stop<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stop.until(|s| s.then_some(())) => None,
            done = work => Some(done),
        }
    }

    /// The same for what is only waited for: whether to go on.
    async fn unless_stopped(&self, until: impl Future<Output = ()>) -> bool {
        self.or_stop(until).await.is_some()
    }

    /// Whether inline bytes are packed here, so that writers may send some.
    pub(crate) fn packs(&self) -> bool {
        self.packing.load(Ordering::Relaxed)
    }

    /// Waits `grace`, so that what is retired meanwhile goes along; less when space is short. False: it is to stop.
    async fn gather(&self, grace: Duration) -> bool {
        let wait = async {
            tokio::select! {
                biased;
                () = tokio::time::sleep(grace) => {}
                () = self.hurry.notified() => {}
            }
        };
        let at_once = grace.is_zero() || self.short.load(Ordering::Relaxed);
        if at_once { !self.stopping() } else { self.unless_stopped(wait).await }
    }

    /// Asks for retired stripes to be deleted now, and for worn ones to be looked at.
    pub(crate) fn hurry(&self) {
        self.hurry.notify();
        self.stripes.notify();
        self.worn.notify();
    }

    pub(crate) fn request_stop(&self) {
        self.stop.tell(|s| *s = true);
    }

    fn stopping(&self) -> bool {
        self.stop.get()
    }
}

impl crate::Service {
    pub fn workers(&self) -> Vec<worker::Status> {
        let (core, workers, counts) = (&self.core, &self.core.work.workers, &self.core.metrics);
        let stats = core.state.view(|kv| holdfast_meta_core::read::stats(kv)).ok().and_then(Result::ok).unwrap_or_default();
        // That worker ends at once where no images are stored.
        let stores_images = core.config.snapshots.is_some() && !core.has_several_voters() || core.log.external().is_some();
        let reports = [
            workers.orphans.report(counts.orphans_reaped.get(), Some(core.work.orphans.queued() as u64)),
            workers.scheduler.report(counts.scheduled_snapshots.get(), None),
            workers.purger.report(counts.purge_steps.get(), None),
            workers.usage.report(counts.count_steps.get(), None),
            core.work.finishing.status(&workers.finisher),
            workers.buckets.report(counts.bucket_job_steps.get(), None),
            workers.replicator.status().filter(|_| core.work.replication.has_replicas()),
            core.work.events.worker.status().filter(|status| status.done > 0 || status.failing),
            workers.lifecycle.report(counts.lifecycle_expired.get(), Some(self.lifecycle_backlog())),
            workers.reaper.report(counts.stripes_deleted.get(), Some(stats.retired)),
            workers.compactor.report(counts.compacted_chunks.get(), Some(self.compaction_backlog())),
            workers.packer.report(counts.drained_bytes.get(), Some(stats.staged_bytes)),
            workers.restager.report(counts.restaged_bytes.get(), None),
            workers.images.report(counts.snapshots.get(), None).filter(|_| stores_images),
        ];
        reports.into_iter().flatten().collect()
    }
}

impl Core {
    /// Starts freeing orphans and deleted snapshots, beginning with those a former run left, the snapshot schedules, and counting usage.
    pub(crate) fn start_orphans(self: &Arc<Self>) {
        self.work.orphans.kept.store(self.config.keeps_orphans, std::sync::atomic::Ordering::SeqCst);
        self.work.orphans.look_at_all();
        self.work.workers.orphans.spawn(&self.runtime, orphans::run(self.clone()));
        let last_hold = self.state.view(holdfast_meta_core::snapshot::totals).map_or(0, |totals| totals.last_hold);
        self.work.events.worker.spawn(&self.runtime, events::run(self.clone()));
        self.work.workers.scheduler.spawn(&self.runtime, scheduler::run(self.clone()));
        self.work.workers.purger.spawn(&self.runtime, retention::purge(self.clone(), last_hold));
        self.work.workers.usage.spawn(&self.runtime, counting::run(self.clone()));
        self.work.workers.finisher.spawn(&self.runtime, finishing::run(self.clone()));
        self.work.workers.buckets.spawn(&self.runtime, buckets::run(self.clone()));
    }

    /// Starts running lifecycle rules.
    pub(crate) fn start_lifecycle(self: &Arc<Self>) {
        self.work.workers.lifecycle.spawn(&self.runtime, lifecycle::run(self.clone()));
    }

    /// Starts deleting retired stripes.
    pub(crate) fn start_stripes(self: &Arc<Self>, reaper: Arc<dyn StripeReaper>) {
        self.work.stripes.notify();
        self.work.workers.reaper.spawn(&self.runtime, stripes::run(self.clone(), reaper));
    }

    /// Starts packing small stripes. From now on writers may send their bytes inline.
    pub(crate) fn start_packs(self: &Arc<Self>, store: Arc<dyn PackStore>) {
        self.work.packing.store(true, Ordering::Relaxed);
        self.credits.lock().attach(&store);
        self.work.retention.attach(&store);
        self.work.replication.attach(&store);
        let packing = Packing(self.clone());
        // Work that copies file data must not delay the threads that serve requests.
        let maintenance = exec::maintenance_runtime().unwrap_or_else(|| self.runtime.clone());
        self.work.workers.compactor.spawn(&maintenance, exec::background(compaction::run(self.clone(), store.clone())));
        let packs = packs::run(self.clone(), store);
        self.work.workers.packer.spawn(&maintenance, async move {
            let _packing = packing;
            packs.await;
        });
        self.work.workers.restager.spawn(&self.runtime, relief::run(self.clone()));
    }

    /// Whether a writer may send this many bytes inline.
    pub(crate) fn inline_room(&self, bytes: usize) -> bool {
        self.work.packs() && self.config.external.is_none() && self.state.staged_room(bytes)
    }

    /// Starts making snapshots in the pool, if the configuration speaks of them.
    pub(crate) fn start_snapshots(self: &Arc<Self>, packs: Arc<dyn PackStore>, store: Arc<dyn SnapshotStore>, code: Code) {
        if self.log.external().is_some() {
            return self.start_trimming(packs, code);
        }
        self.work.workers.images.spawn(&self.runtime, snapshots::run(self.clone(), packs, store, code));
    }

    /// Ends background work; none is left when it returns.
    pub(crate) async fn stop_work(&self) {
        self.work.request_stop();
        let Workers {
            orphans,
            scheduler,
            purger,
            usage,
            finisher,
            buckets,
            replicator,
            lifecycle,
            reaper,
            compactor,
            packer,
            restager,
            images,
        } = &self.work.workers;
        for worker in
            [orphans, scheduler, purger, usage, finisher, buckets, replicator, lifecycle, reaper, compactor, packer, restager, images]
        {
            worker.join().await;
        }
        self.work.events.worker.join().await;
    }
}

/// While it is there inline bytes are packed; it goes with the packer, however that ends.
struct Packing(Arc<Core>);

impl Drop for Packing {
    fn drop(&mut self) {
        self.0.work.packing.store(false, Ordering::Relaxed);
    }
}
