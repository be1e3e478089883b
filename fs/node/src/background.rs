//! The work that runs beside a leading metadata service: reaping, packing, compaction, repair and reconciliation.

use crate::records::ServiceRecords;
use crate::{Collector, Guard, Packs, ServiceRanges, Store, WorkerStatus};
use holdfast_meta_server::Service;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::worker::Worker;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::{Command, MetaResult, Reply};
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::topology::TopologyChange;
use holdfast_objstore_repair::{Config, Reconciler, Repair, ScrubStore, reconcile};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

/// Lists the cluster's current OSDs.
pub type OsdList = Arc<dyn Fn() -> Vec<Arc<dyn ShardService>> + Send + Sync>;

pub struct BackgroundDeps {
    pub service: Arc<Service>,
    /// The cluster's default code.
    pub code: Code,
    pub clock: Arc<dyn Clock>,
    pub scrubs: Arc<dyn ScrubStore>,
    /// Set while restored metadata is unconfirmed. No stripe from before the restore is then deleted.
    pub unconfirmed: Arc<AtomicBool>,
    /// `None` where the metadata log and the OSDs share their directories, which then expose a stale log.
    pub guard: Option<Arc<Guard>>,
    pub osds: OsdList,
}

pub struct Background {
    pub service: Arc<Service>,
    pub packs: Arc<Packs>,
    pub repair: Arc<Repair>,
    pub reconciler: Arc<Reconciler>,
    /// Takes the place of the reconciler for an external store.
    pub collector: Option<Arc<Collector>>,
    pub guard: Option<Arc<Guard>>,
    osds: OsdList,
    unconfirmed: Arc<AtomicBool>,
    locating: Mutex<Option<JoinHandle<()>>>,
}

impl Background {
    /// Starts the reaper, the packer and the compactor. They stop with the service.
    pub fn new(store: &Store, deps: BackgroundDeps) -> Background {
        Background::with_config(store, deps, Config::default())
    }

    pub(crate) fn with_config(store: &Store, deps: BackgroundDeps, mut config: Config) -> Background {
        let BackgroundDeps { service, code, clock, scrubs, unconfirmed, guard, osds } = deps;
        let packs = Arc::new(Packs::new(store.objects.clone(), code));
        let collector = Collector::new(service.clone(), packs.clone(), unconfirmed.clone(), guard.clone());
        service.allow_lifecycle(unconfirmed.clone());
        if let Some(collector) = &collector {
            service.reap_stripes(collector.clone());
            // The store checks its own disks and charges for reads, so scrubs run only on request.
            (config.light_every, config.deep_every) = (Duration::MAX, Duration::MAX);
        } else {
            service.reap_stripes(packs.clone());
        }
        service.pack_stripes(packs.clone());
        store.reclaim_from(&service);
        let keepers = Arc::downgrade(&service);
        store.objects.find_buckets_with(move |stripe| keepers.upgrade()?.stripe_keeper(stripe).ok()?);
        let records = Arc::new(ServiceRecords(service.clone(), unconfirmed.clone(), Some(packs.clone())));
        let repair = Repair::new(store.objects.clone(), records, clock, scrubs, config);
        packs.pace.get_or_init(|| repair.copy_pace());
        store.report_to(&repair.sink());
        let reconciler = Reconciler::new(Arc::new(ServiceRanges(service.clone())), repair.clone());
        Background { service, packs, repair, reconciler, collector, guard, osds, unconfirmed, locating: Mutex::default() }
    }

    /// Commits a zone or a class, and starts to move the stored data. Not cancel-safe.
    pub async fn change_topology(&self, change: TopologyChange) -> MetaResult<()> {
        if let Reply::Error(error) = self.service.propose(Command::ChangeTopology(change)).await? {
            return Err(error);
        }
        self.packs.objects.set_topology(self.service.topology().await?);
        self.repair.look_at_all();
        Ok(())
    }

    /// Makes every OSD in service refuse the late writes of ended sessions.
    pub async fn fence_osds(&self) {
        let ranges = ServiceRanges(self.service.clone());
        for osd in (self.osds)() {
            if osd.failure().is_none()
                && let Err(e) = reconcile::fence(&*osd, &ranges).await
            {
                tracing::warn!("{}: its fences could not be raised: {e}", osd.osd());
            }
        }
    }

    /// Starts repair and reconciliation on the calling runtime.
    pub fn start(&self) {
        self.repair.start();
        if self.collector.is_none() && self.unconfirmed.load(Ordering::Acquire) {
            let (service, objects, repair) = (self.service.clone(), self.packs.objects.clone(), self.repair.clone());
            *self.locating.lock() = Some(tokio::spawn(async move { crate::locate::as_osds_return(&service, &objects, &repair).await }));
        }
        let (osds, runtime) = (self.osds.clone(), tokio::runtime::Handle::current());
        match &self.collector {
            Some(collector) => collector.worker.spawn(&runtime, collector.clone().run()),
            None => self.reconciler.worker.spawn(&runtime, self.reconciler.clone().run(move || osds())),
        }
    }

    /// Stops what [`Background::start`] started.
    pub async fn stop(&self) {
        self.sweeper().abort();
        self.locating.lock().take().inspect(JoinHandle::abort);
        self.repair.stop().await;
    }

    fn sweeper(&self) -> &Worker {
        self.collector.as_ref().map_or(&self.reconciler.worker, |collector| &collector.worker)
    }

    /// The progress of the reconciler, or of the collector that takes its place.
    pub fn swept(&self) -> reconcile::Progress {
        self.collector.as_ref().map_or_else(|| self.reconciler.progress(), |collector| collector.progress())
    }

    pub fn workers(&self) -> Vec<WorkerStatus> {
        let swept = self.swept();
        let sweeper = self.sweeper().report(swept.passes, Some(swept.running.into()));
        let guard = self.guard.as_ref().and_then(|guard| guard.worker.status());
        self.service.workers().into_iter().chain(self.repair.workers()).chain(sweeper).chain(guard).collect()
    }
}
