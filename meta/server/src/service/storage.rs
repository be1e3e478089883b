//! A member's database and log. They are replaced in the running process when the cluster was recovered from another node.
//!
//! The old database is kept under another name. The marker that the log wrote goes last, so a startup completes an interrupted replacement.

use super::open::Startup;
use super::{Deps, OpenError, Service};
use crate::{Metrics, superblock};
use holdfast_meta_log::raft;
use parking_lot::Mutex;
use std::sync::Arc;

pub(super) struct Storage {
    local: Mutex<Arc<Service>>,
    /// What the storage was opened with.
    deps: Deps,
    pub metrics: Metrics,
    /// Locked for writing while the storage is replaced.
    pub replacing: tokio::sync::RwLock<()>,
}

impl Storage {
    pub async fn open(deps: Deps) -> Result<(Storage, Startup), OpenError> {
        let metrics = Metrics::default();
        let (local, startup) = Service::open_storage(deps.clone(), metrics.clone()).await?;
        local.core.depose();
        Ok((Storage { local: Mutex::new(local), deps, metrics, replacing: tokio::sync::RwLock::default() }, startup))
    }

    /// A service that never leads.
    pub fn local(&self) -> Arc<Service> {
        self.local.lock().clone()
    }

    pub fn is_superseded(&self) -> bool {
        self.local().core.log.is_superseded() && self.deps.disk.exists(&raft::superseded_marker(&superblock::wal_path(&self.deps.dir)))
    }

    /// Closes superseded storage, and opens an empty one that the leader can fill. The caller holds `replacing`.
    pub async fn replace(&self) -> Result<Startup, OpenError> {
        // The checkpoint of a shutdown puts every applied command into the database that is kept.
        self.local().shutdown().await?;
        let mut deps = self.deps.clone();
        // Copies and snapshots protect only a sole voter's database.
        (deps.config.copies, deps.config.snapshots, deps.log.mirrors.accept_stale) = (None, None, false);
        // No two logs may share an identity.
        deps.log.id = deps.log.id.wrapping_add(deps.clock.boot_ns().into());
        let (local, startup) = Service::open_storage(deps, self.metrics.clone()).await?;
        local.core.depose();
        *self.local.lock() = local;
        Ok(startup)
    }

    /// Whether the superblock asks for the operator's confirmation.
    pub fn is_restored(&self) -> Result<bool, OpenError> {
        Ok(superblock::is_restored(&*self.deps.disk, &self.deps.dir)?)
    }

    pub fn clear_restored(&self) -> Result<(), OpenError> {
        let Deps { disk, dir, .. } = &self.deps;
        if let superblock::Found::Ready(cluster) = superblock::inspect(&**disk, dir)?
            && self.is_restored()?
        {
            superblock::confirm(&**disk, dir, cluster)?;
        }
        Ok(())
    }
}
