//! A member's database and log. They are replaced in the running process when the cluster was recovered from another node.
//!
//! The old database is kept under another name. The marker that the log wrote goes last, so a startup completes an interrupted replacement.

use super::open::Startup;
use crate::service::{Deps, OpenError, Service};
use crate::{Metrics, superblock};
use holdfast_meta_log::raft;
use holdfast_objstore_base::disk::Disk;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Runs while the storage is closed, and may block. Returns where the storage is afterwards. After an error it stays closed.
pub(crate) type Relocation = Box<dyn FnOnce() -> Result<(PathBuf, raft::mirror::Config), String> + Send>;

pub(crate) struct Storage {
    local: Mutex<Arc<Service>>,
    /// What the storage was opened with.
    deps: Mutex<Deps>,
    /// The superblock says that this member may not vote yet.
    pub rejoining: AtomicBool,
    pub metrics: Metrics,
    /// Locked for writing while the storage is replaced.
    pub replacing: tokio::sync::RwLock<()>,
}

impl Storage {
    pub async fn open(deps: Deps) -> Result<(Storage, Startup), OpenError> {
        let metrics = Metrics::default();
        let (local, startup) = Service::open_storage(deps.clone(), metrics.clone()).await?;
        local.core.depose();
        local.core.state.set_awaits_space(true);
        let rejoining = superblock::is_rejoining(&*deps.disk, &deps.dir)?.into();
        Ok((
            Storage { local: Mutex::new(local), deps: Mutex::new(deps), rejoining, metrics, replacing: tokio::sync::RwLock::default() },
            startup,
        ))
    }

    /// A service that never leads.
    pub fn local(&self) -> Arc<Service> {
        self.local.lock().clone()
    }

    fn location(&self) -> (Arc<dyn Disk>, PathBuf) {
        let deps = self.deps.lock();
        (deps.disk.clone(), deps.dir.clone())
    }

    pub fn is_superseded(&self) -> bool {
        let (disk, dir) = self.location();
        self.local().core.log.is_superseded() && disk.exists(&raft::superseded_marker(&superblock::wal_path(&dir)))
    }

    /// Records that the member has caught up, if it has.
    pub fn finish_rejoining(&self) -> Result<(), OpenError> {
        if self.rejoining.load(Ordering::Acquire) && !self.local().core.log.is_rejoining() {
            let (disk, dir) = self.location();
            if let superblock::Found::Ready(cluster) = superblock::inspect(&*disk, &dir)? {
                superblock::write_ready(&*disk, &dir, cluster)?;
                self.rejoining.store(false, Ordering::Release);
            }
        }
        Ok(())
    }

    /// Closes the storage and opens it again. Superseded storage is then empty. The caller holds `replacing`.
    pub async fn reopen(&self, relocation: Option<Relocation>) -> Result<Startup, OpenError> {
        // The checkpoint of a shutdown puts every applied command into the database that is kept.
        self.local().shutdown().await?;
        if let Some(relocation) = relocation {
            let moved = tokio::task::spawn_blocking(relocation).await.unwrap_or_else(|e| Err(e.to_string()));
            let mut deps = self.deps.lock();
            (deps.dir, deps.log.mirrors) = moved.map_err(OpenError::Refused)?;
        }
        let mut deps = self.deps.lock().clone();
        // Copies and snapshots protect only a sole voter's database. One that has none yet may still get them.
        deps.config.copies.take_if(|copies| copies.count > 0);
        (deps.config.snapshots, deps.log.mirrors.accept_stale) = (None, false);
        // No two logs may share an identity.
        deps.log.id = deps.log.id.wrapping_add(deps.clock.boot_ns().into());
        let (local, startup) = Service::open_storage(deps, self.metrics.clone()).await?;
        local.core.depose();
        local.core.state.set_awaits_space(true);
        *self.local.lock() = local;
        Ok(startup)
    }

    /// Whether the superblock asks for the operator's confirmation.
    pub fn is_restored(&self) -> Result<bool, OpenError> {
        let (disk, dir) = self.location();
        Ok(superblock::is_restored(&*disk, &dir)?)
    }

    pub fn clear_restored(&self) -> Result<(), OpenError> {
        let (disk, dir) = &self.location();
        if let superblock::Found::Ready(cluster) = superblock::inspect(&**disk, dir)?
            && self.is_restored()?
        {
            superblock::confirm(&**disk, dir, cluster)?;
        }
        Ok(())
    }
}
