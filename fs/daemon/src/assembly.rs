//! Opening the metadata on top of the local OSDs, for a single process and for a member.

use crate::data::Shares;
use crate::osds::OsdSet;
use crate::snapshots::{self, Roots};
use crate::{mirrors, storage, store, upkeep};
use anyhow::bail;
use holdfast_fs_node::{Background, BackgroundDeps, Guard, Packs, Store, Witness, ensure_home};
use holdfast_meta_log::raft::mirror::undecided;
use holdfast_meta_server::{Deps, External, Moved, OpenError, Service, superblock};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{RealClock, RealDisk};
use holdfast_objstore_client::{Cluster, Config};
use holdfast_objstore_external::S3Store;
use holdfast_objstore_host::layout::Layout;
use prometheus_client::registry::Registry;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A process during startup, once its OSDs are open. Most fields become those of [`crate::data::Running`].
pub struct Assembly {
    pub layout: Layout,
    pub disk: Arc<RealDisk>,
    pub shares: Shares,
    pub limits: crate::outage::Limits,
    pub budget: Budget,
    pub osds: Arc<OsdSet>,
    pub store: Option<Arc<S3Store>>,
    pub external_log: Option<External>,
    pub roots: Arc<Roots>,
    pub unconfirmed: Arc<AtomicBool>,
    pub witness: Arc<Witness>,
    pub accept_stale: bool,
    pub registry: Registry,
    pub rebuilt: Option<String>,
}

impl Assembly {
    pub fn objects_config(&self, base: Config) -> Config {
        store::objects_config(base, self.store.as_ref(), self.shares, self.limits)
    }

    /// Connects the metadata and the OSDs by function calls.
    pub async fn single_process(&mut self) -> anyhow::Result<Background> {
        let (code, osds) = (self.layout.code, self.osds.clone());
        let store = Store::new(osds.services(), self.budget.clone(), self.objects_config(Config::default()));
        osds.list().iter().filter(|o| o.draining()).for_each(|o| store.objects.set_leaving(o.id, true));
        if self.layout.lost_home().is_some() {
            self.rebuild_metadata(store.objects.clone()).await?;
        }
        self.read_snapshots_from(store.objects.clone());
        if self.store.is_some() {
            self.accept_rollback()?;
        }
        let service = self.open_metadata(Service::open).await?;
        let guard = self.guard(&service, &store).await?;
        let (scrubs, unconfirmed) = (upkeep::scrub_file(osds.clone()), self.unconfirmed.clone());
        let deps = BackgroundDeps {
            service,
            code,
            clock: Arc::new(RealClock),
            scrubs,
            unconfirmed,
            guard,
            osds: Arc::new(move || osds.services()),
        };
        let background = Background::new(&store, deps);
        background.service.make_snapshots(background.packs.clone(), self.roots.clone(), code);
        background.fence_osds().await;
        ensure_home(&*background.service, code, crate::owner()).await?;
        self.roots.attach(background.repair.clone());
        Ok(background)
    }

    /// With `--accept-stale`, has the metadata begin a new, unconfirmed incarnation. The log of a networked cluster does that itself.
    fn accept_rollback(&self) -> anyhow::Result<()> {
        if self.accept_stale {
            self.disk.create_dir_all(&self.layout.meta_dir())?;
            superblock::write_to_raise(&*self.disk, &self.layout.meta_dir(), self.layout.cluster.to_be_bytes(), true)?;
        }
        Ok(())
    }

    /// Refuses stale metadata in a single process whose log or data is stored elsewhere.
    async fn guard(&self, service: &Arc<Service>, store: &Store) -> anyhow::Result<Option<Arc<Guard>>> {
        if self.store.is_none() && self.external_log.is_none() {
            return Ok(None);
        }
        let (external, seed) = (store.objects.external().cloned(), storage::random_u128() as u64);
        Guard::single(service.clone(), self.witness.clone(), external, seed).await.map(Some).map_err(anyhow::Error::msg)
    }

    /// Lets an external log rebuild the local database.
    pub fn read_snapshots_from(&self, objects: Arc<Cluster>) {
        if let Some(log) = &self.external_log {
            log.pool.tell(|pool| *pool = Some(Arc::new(Packs { objects, code: self.layout.code })));
        }
    }

    /// Rebuilds a lost database from its snapshot in `objects`.
    pub async fn rebuild_metadata(&mut self, objects: Arc<Cluster>) -> anyhow::Result<()> {
        let (layout, disk) = (&self.layout, &self.disk);
        // Before anything is made that the start could not go on with: it would be made again and again.
        if let Some(why) = undecided(&**disk, &mirrors::config(layout, &**disk, false)).filter(|_| !self.accept_stale) {
            bail!("{why}");
        }
        let said = snapshots::rebuild(layout, disk, &Packs { objects, code: layout.code }, &snapshots::read(layout, &**disk)).await?;
        tracing::error!("{said}");
        self.rebuilt = Some(said);
        Ok(())
    }

    /// Opens the local metadata with `open`, and records in the cluster files where it is.
    pub async fn open_metadata<T>(&mut self, open: impl AsyncFnOnce(Deps) -> Result<T, OpenError>) -> anyhow::Result<T> {
        if self.external_log.is_some() {
            self.accept_rollback()?;
        }
        let (external, holder_wait_max) = (self.external_log.clone(), self.limits.for_requests());
        let open = async |mut deps: Deps| {
            deps.config.external = external;
            deps.config.holder_wait_max = Some(holder_wait_max);
            open(deps).await
        };
        let moved = on_state_moved(self.osds.clone(), self.unconfirmed.clone(), self.layout.cluster);
        let opened =
            storage::open_metadata(&self.layout, self.disk.clone(), self.shares, self.accept_stale, moved, &mut self.registry, open)
                .await?;
        if self.layout.level.get() > self.layout.committed_level {
            // Every cluster file is older than the metadata. They must refuse older releases before any new format is written.
            self.osds.remember(None)?;
        }
        if self.rebuilt.is_some() {
            // From now on it counts; before, the next start would have done the same again.
            self.osds.found_home()?;
            self.layout = self.osds.layout();
        }
        self.unconfirmed.store(superblock::is_restored(&*self.disk, &self.layout.meta_dir())?, Ordering::Release);
        Ok(opened)
    }
}

/// Writes down that the metadata's state has moved to another folder, because its own has failed.
fn on_state_moved(osds: Arc<OsdSet>, unconfirmed: Arc<AtomicBool>, cluster: u128) -> Moved {
    let tell = move |dir: &Path| {
        let data = dir.parent().ok_or("it is not in a data directory")?;
        osds.move_home(data).map_err(|e| format!("{e:#}"))
    };
    Moved { cluster: cluster.to_be_bytes(), unconfirmed, tell: Arc::new(tell) }
}
