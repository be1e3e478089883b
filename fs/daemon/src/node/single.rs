//! A single process: the metadata and the OSDs on the data thread, connected by function calls.

mod status;

use super::member::Member;
use super::{LocalNode, Mode, upkeep};
use crate::api;
use crate::storage::osds::{OsdManager, OsdSet};
use crate::storage::{LogOptions, Storage, random_u128};
use crate::thread::{Thread, spare_cores};
use holdfast_fs_node::osds::{Single, growth, offline};
use holdfast_fs_node::{Background, BackgroundDeps, Guard, Store, ensure_home};
use holdfast_meta_client::MetaService;
use holdfast_meta_server::Service;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_client::{Cluster, Config, Objects};
use holdfast_objstore_proto::Code;
use prometheus_client::registry::Registry;
use std::sync::Arc;

pub async fn open(storage: &mut Storage, log: &LogOptions, registry: &mut Registry) -> anyhow::Result<Single> {
    let (code, osds) = (storage.layout.code, storage.osds.clone());
    let store = Store::new(osds.services(), storage.budget.clone(), storage.objects_config(Config::default()));

    let workers = futures::future::try_join_all((0..spare_cores()).map(|_| Thread::start("shards"))).await?;
    store.objects.work_on(workers.iter().map(|thread| thread.handle.clone()).collect());
    // They end with the calling thread.
    tokio::spawn(async move {
        let _workers = workers;
        std::future::pending::<()>().await;
    });

    osds.list().iter().filter(|o| o.draining()).for_each(|o| store.objects.set_leaving(o.id, true));

    if storage.layout.lost_home().is_some() {
        storage.rebuild_metadata(log, store.objects.clone()).await?;
    }
    storage.read_snapshots_from(log, store.objects.clone());
    if storage.store.is_some() {
        storage.accept_rollback(log)?;
    }

    let service = storage.open_metadata(log, registry, Service::open).await?;
    // The guard refuses stale metadata where the log or the data is stored elsewhere.
    let guard = if storage.store.is_some() || log.external.is_some() {
        let (external, seed) = (store.objects.external().cloned(), random_u128() as u64);
        Some(Guard::single(service.clone(), storage.witness.clone(), external, seed).await.map_err(anyhow::Error::msg)?)
    } else {
        None
    };

    let (scrubs, unconfirmed, clock) = (upkeep::scrub_file(osds.clone()), storage.unconfirmed.clone(), Arc::new(RealClock));
    let deps = BackgroundDeps { service, code, clock, scrubs, unconfirmed, guard, osds: Arc::new(move || osds.services()) };
    let topology = deps.service.topology().await?;
    storage.osds.apply_topology(topology.clone());
    store.objects.set_topology(topology);
    let background = Background::new(&store, deps);
    background.service.make_snapshots(background.packs.clone(), storage.roots.clone(), code);

    background.fence_osds().await;
    ensure_home(&*background.service, code, crate::owner()).await?;
    storage.roots.attach(&background.repair);
    Ok(Single::new(background, storage.osds.table.clone(), storage.unconfirmed.clone()))
}

impl Mode for Single {
    fn objects(&self) -> Arc<Cluster> {
        self.background.packs.objects.clone()
    }
    fn meta(&self) -> Arc<dyn MetaService> {
        self.background.service.clone()
    }
    fn code(&self) -> Code {
        self.background.packs.code()
    }
    fn current_layout(&self) -> BoxFuture<'_, Result<(Code, usize), api::Error>> {
        Box::pin(async { Ok((self.code(), self.objects().osds().len())) })
    }
    fn leading(&self) -> Result<Arc<Background>, api::Error> {
        Ok(self.background.clone())
    }
    fn upgrade<'a>(&'a self, osds: &'a Arc<OsdSet>) -> BoxFuture<'a, anyhow::Result<FormatLevel>> {
        Box::pin(osds.upgrade(&self.background.service))
    }
    fn failure(&self) -> Option<String> {
        self.background.service.failure()
    }
    fn member(&self) -> Option<&Member> {
        None
    }
    fn cluster(&self) -> offline::Cluster<'_> {
        offline::Cluster::Single(self)
    }
    fn start(&self, _: &Arc<LocalNode>) {
        self.background.start();
    }

    fn pool(&self) -> growth::Pool {
        Single::pool(self)
    }
    fn follow_disks<'a>(&'a self, osds: &'a OsdManager) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(Single::follow_disks(self, osds))
    }

    /// Updates the witnesses and the disk records. In a networked cluster, the leader does that.
    fn run<'a>(&'a self, _: &'a OsdManager) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let witnesses = async {
                if let Some(guard) = &self.background.guard {
                    guard.run().await;
                }
            };
            futures::join!(witnesses, self.keep_disk_records());
        })
    }

    fn stop(&self) -> BoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async {
            self.background.stop().await;
            if let Some(guard) = &self.background.guard {
                guard.finish().await;
            }
            Ok(self.background.service.shutdown().await?)
        })
    }
}
