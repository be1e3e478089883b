//! The open storage of a process, and opening the metadata on top of it.

use super::encryption::Encryption;
use super::osds::OsdSet;
use super::snapshots;
use super::{mirrors, recovery, store, witness};
use crate::settings::{Limits, Shares};
use anyhow::bail;
use holdfast_fs_node::osds::Roots;
use holdfast_fs_node::{Packs, Witness};
use holdfast_meta_log::Blocking;
use holdfast_meta_log::raft::mirror::undecided;
use holdfast_meta_server::{Deps, External, Moved, OpenError, superblock};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_client::{Cluster, Config};
use holdfast_objstore_external::S3Store;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_host::lock::Locks;
use holdfast_objstore_host::opening::{self, Late};
use prometheus_client::registry::Registry;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub struct Storage {
    /// The layout at startup. `osds` has the current one.
    pub layout: Layout,
    pub shares: Shares,
    pub limits: Limits,
    /// The memory for dirty and cached file data.
    pub budget: Budget,
    pub osds: Arc<OsdSet>,
    pub store: Option<Arc<S3Store>>,
    pub roots: Arc<Roots>,
    /// The metadata was restored from a backup and no operator has agreed yet that what it does not know is deleted.
    pub unconfirmed: Arc<AtomicBool>,
    pub witness: Arc<Witness>,
    /// What this start rebuilt of the metadata.
    pub rebuilt: Option<super::snapshots::Rebuild>,
}

/// How the metadata log is opened.
pub struct LogOptions {
    pub external: Option<External>,
    /// Start although the newest metadata may be missing.
    pub accept_stale: bool,
    /// The mounts of the previous process may have unlinked files open.
    pub keeps_orphans: bool,
}

impl Storage {
    /// Opens the OSDs on the calling thread. Those on slow devices arrive later through [`Late`].
    pub async fn open(
        mut layout: Layout,
        disk: RealDisk,
        encryption: Arc<Encryption>,
        locks: Arc<Locks>,
        store: Option<Arc<S3Store>>,
        shares: Shares,
        limits: Limits,
    ) -> anyhow::Result<(Late, Storage)> {
        layout.end_offline_if_needed(&disk);
        let (disk, budget) = (Arc::new(disk), Budget::new(shares.files));
        tokio::spawn(holdfast_objstore_base::buf::tend_spares(budget.clone()));
        let (states, late) = opening::open(&layout, disk.clone(), shares.memory).await?;
        let osds = Arc::new(OsdSet::new(layout.clone(), states, disk.clone(), encryption, locks, shares));
        osds.remember(None)?;
        let unconfirmed = Arc::new(AtomicBool::new(false));
        let roots = Roots::new(disk, Blocking::Pool, layout.metadata_parity(), osds.list(), unconfirmed.clone());
        let witness = witness::open(&osds);
        Ok((late, Storage { layout, shares, limits, budget, osds, store, roots, unconfirmed, witness, rebuilt: None }))
    }

    pub fn objects_config(&self, base: Config) -> Config {
        store::objects_config(base, self.store.as_ref(), self.shares, self.limits)
    }

    /// With `--accept-stale`, has the metadata begin a new, unconfirmed incarnation. The log of a networked cluster does that itself.
    pub fn accept_rollback(&self, log: &LogOptions) -> anyhow::Result<()> {
        if log.accept_stale {
            self.osds.disk.create_dir_all(&self.layout.meta_dir())?;
            superblock::write_to_raise(&*self.osds.disk, &self.layout.meta_dir(), self.layout.cluster.to_be_bytes(), true)?;
        }
        Ok(())
    }

    /// Lets an external log rebuild the local database.
    pub fn read_snapshots_from(&self, log: &LogOptions, objects: Arc<Cluster>) {
        if let Some(log) = &log.external {
            log.pool.tell(|pool| *pool = Some(Arc::new(Packs::new(objects, self.layout.code))));
        }
    }

    /// Rebuilds a lost database from its snapshot in `objects`.
    pub async fn rebuild_metadata(&mut self, log: &LogOptions, objects: Arc<Cluster>) -> anyhow::Result<()> {
        let (layout, disk) = (&self.layout, &self.osds.disk);
        // Before anything is made that the start could not go on with: it would be made again and again.
        if let Some(why) = undecided(&**disk, &mirrors::config(layout, &**disk, false)).filter(|_| !log.accept_stale) {
            bail!("{why}");
        }
        let rebuild = snapshots::rebuild(layout, disk, &Packs::new(objects, layout.code), &snapshots::read(layout, &**disk)).await?;
        tracing::error!("{}; the database is rebuilt in {}", rebuild.lost, rebuild.dir.display());
        tracing::debug!("{}", rebuild.sentence());
        self.rebuilt = Some(rebuild);
        Ok(())
    }

    /// Opens the local metadata with `open`, and records in the cluster files where it is.
    pub async fn open_metadata<T>(
        &mut self,
        log: &LogOptions,
        registry: &mut Registry,
        open: impl AsyncFnOnce(Deps) -> Result<T, OpenError>,
    ) -> anyhow::Result<T> {
        if log.external.is_some() {
            self.accept_rollback(log)?;
        }

        let (external, holder_wait_max) = (log.external.clone(), self.limits.for_requests());
        let objects = self.store.clone().map(|store| recovery::Objects { store, local: Some(self.osds.clone()) });
        let open = async |mut deps: Deps| {
            deps.config.recovery_store = objects.map(|objects| Arc::new(objects) as _);
            deps.config.external = external;
            deps.config.keeps_orphans = log.keeps_orphans;
            deps.config.holder_wait_max = Some(holder_wait_max);
            open(deps).await
        };

        let moved = on_state_moved(self.osds.clone(), self.unconfirmed.clone(), self.layout.cluster);
        let opened =
            super::open_metadata(&self.layout, self.osds.disk.clone(), self.shares, log.accept_stale, moved, registry, open).await?;

        if self.layout.level.get() > self.layout.committed_level {
            // Every cluster file is older than the metadata. They must refuse older releases before any new format is written.
            self.osds.remember(None)?;
        }
        if self.rebuilt.is_some() {
            // From now on it counts; before, the next start would have done the same again.
            self.osds.found_home()?;
            self.layout = self.osds.layout();
        }

        self.unconfirmed.store(superblock::is_restored(&*self.osds.disk, &self.layout.meta_dir())?, Ordering::Release);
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
