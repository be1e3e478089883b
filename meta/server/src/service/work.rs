//! Background work of the service. [`Work::start`] lists the workers, and [`runner`] runs them.
//!
//! What always holds: it is woken by what makes work (only cold stripes are looked for now and then); it stops at the next step when told to; what fails is tried
//! again, ever less often.
//! What it leaves out: repair and scrubbing (they are the object cluster's).

mod buckets;
mod compaction;
mod counting;
mod dead_bytes;
pub(crate) mod denials;
pub(crate) mod events;
mod external;
mod finishing;
mod freezes;
mod growth;
mod lifecycle;
mod orphans;
mod packs;
mod recovery_root;
mod relief;
mod repacking;
pub(crate) mod replication;
mod retention;
mod rewriter;
mod runner;
mod salvage;
mod scheduler;
mod snapshots;
mod space;
mod stripes;
#[cfg(feature = "testing")]
mod testing;
mod trimming;
mod unconfirmed;
mod worn;
mod writer;

pub use compaction::CompactionConfig;
pub use repacking::RepackStatus;
pub use scheduler::OverdueSchedule;
pub use snapshots::{SnapshotStatus, SnapshotStore, Snapshots};
pub use stripes::{NoStripes, StripeReaper};

use super::Service;
use super::effects::{Effect, Subscription};
use super::handles::{Clients, Context, Holds};
use super::store::PackStore;
use holdfast_objstore_base::worker::Status;
use holdfast_objstore_proto::Code;
use runner::Runner;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// What has become available in a term. Each comes once, and starts the workers that need it.
pub(crate) enum Supply {
    /// The service has settled the sessions of its predecessors.
    Leadership,
    Reaper(Arc<dyn StripeReaper>),
    Store(Arc<dyn PackStore>),
    ImageStore(Arc<dyn PackStore>, Arc<dyn SnapshotStore>, Code),
    Sources(Arc<dyn replication::Sources>),
}

/// The workers of one term, and what some of them share with each other or with the operator's commands.
pub(crate) struct Work {
    ctx: Context,
    clients: Clients,
    runner: Runner,
    closed_ranges: Subscription,
    space: Arc<space::Space>,
    retention: Arc<retention::Retention>,
    schedule_failures: Arc<scheduler::Failures>,
    job_failures: Arc<buckets::Failures>,
    lifecycle_backlog: Arc<std::sync::atomic::AtomicU64>,
    events: Arc<events::Events>,
    site: Arc<replication::Site>,
    trimming: Arc<trimming::Trimming>,
    /// It outlasts the term.
    images: Arc<snapshots::Known>,
    has_maker: AtomicBool,
}

impl Work {
    /// `earlier` is that of another service on the same storage.
    pub fn new(ctx: Context, clients: Clients, holds: Holds, earlier: Option<&Work>) -> Self {
        Self {
            runner: Runner::new(ctx.clone()),
            closed_ranges: ctx.effects().subscribe(&[Effect::RangesClosed]),
            space: Arc::new(space::Space::new(ctx.clone())),
            retention: Arc::new(retention::Retention::new(&ctx)),
            schedule_failures: Arc::default(),
            job_failures: Arc::default(),
            lifecycle_backlog: Arc::default(),
            events: Arc::default(),
            site: Arc::new(replication::Site::new(ctx.clone(), clients.clone(), holds)),
            trimming: Arc::default(),
            images: earlier.map(|work| work.images.clone()).unwrap_or_default(),
            has_maker: AtomicBool::new(false),
            ctx,
            clients,
        }
    }

    /// The list of all workers. One line here starts a worker, shows it in the status and stops it with the term.
    pub fn start(&self, supply: Supply) {
        let Self { ctx, clients, runner, space, .. } = self;
        match supply {
            Supply::Leadership => {
                runner.spawn(orphans::OrphanReaper::new(ctx, clients.clone()));
                runner.spawn(scheduler::Scheduler::new(clients.clone(), self.schedule_failures.clone()));
                runner.spawn(retention::Purger::new(ctx, self.retention.clone(), space.clone()));
                runner.spawn(counting::UsageCounter::new(clients.clone()));
                runner.spawn(finishing::Finisher::new(ctx.clone(), clients.clone()));
                runner.spawn(buckets::BucketJobs::new(clients.clone(), self.job_failures.clone()));
                runner.spawn(events::Dispatcher::new(self.events.clone()));
                runner.spawn(lifecycle::Expirer::new(ctx.clone(), clients.clone(), self.lifecycle_backlog.clone()));
            }
            Supply::Reaper(store) => runner.spawn(stripes::Reaper::new(ctx, clients.clone(), space.clone(), store)),
            Supply::Store(store) => {
                self.retention.attach(&store);
                self.site.attach(&store);
                runner.spawn(compaction::Compactor::new(clients.clone(), space.clone(), store.clone()));
                runner.spawn(packs::Packing::new(clients.clone(), space.clone(), store));
                runner.spawn(relief::Restager);
            }
            Supply::ImageStore(pool, store, code) => {
                if ctx.external_log().is_some() {
                    runner.spawn(trimming::Trimmer::new(self.trimming.clone(), pool, code));
                } else if let Some(config) = self.images.config().filter(|_| !self.has_maker.swap(true, Ordering::AcqRel)) {
                    runner.spawn(snapshots::Maker::new(ctx.clone(), self.images.clone(), config, pool, store, code));
                }
            }
            Supply::Sources(sources) => {
                if self.site.set_sources(sources) {
                    runner.spawn(replication::Replicator::new(self.site.clone()));
                }
            }
        }
    }

    /// Waits until every worker has ended.
    pub async fn join(&self) {
        self.runner.join().await;
    }
}

impl Service {
    pub fn workers(&self) -> Vec<Status> {
        self.work.runner.statuses()
    }

    /// Completes when ranges were closed since the last call.
    pub async fn ranges_closed(&self) {
        self.work.closed_ranges.next().await;
    }
}
