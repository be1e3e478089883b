//! The mount as its callers see it, and what spans its parts: the start, open, write, truncation, the next session and a restart.
//!
//! `forwarded` has the operations that one part answers alone.

mod access_times;
pub(crate) mod behind;
pub(crate) mod durability;
mod events;
pub(crate) mod flat;
mod forwarded;
pub(crate) mod group;
mod kernel_requests;
mod open;
mod range;
mod reconnect;
pub(crate) mod restart;
mod sizes;
mod subdir;
mod tmpfile;
mod truncate;
mod versions;
mod write;

use crate::commits::Commits;
use crate::data::{Reader, Writer};
use crate::delegations::Delegations;
use crate::garbage::Garbage;
use crate::kernel::Kernel;
use crate::ledger::{Note, Record};
use crate::losses::Losses;
use crate::names::Names;
use crate::recalls::Recalls;
use crate::returning::Returns;
use crate::tables::session::Session;
use crate::tables::{Start, Tables};
use crate::types::{Config, ConnectError, Error, KernelNotify, Result};
use events::Events;
use group::MountGroup;
use holdfast_meta_client::MetaService;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::meta::{Kind, Name};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often the clockwork looks for old data.
const TICK: Duration = Duration::from_millis(500);
/// With `batch_writeback`, the pause after several files. It keeps batches large when files are created slowly.
const BATCH_INTERVAL: Duration = Duration::from_secs(2);

/// A mounted bucket. Made by [`Vfs::connect`].
pub struct Vfs {
    me: Weak<Vfs>,
    service: Arc<dyn MetaService>,
    tables: Arc<Tables>,
    losses: Arc<Losses>,
    kernel: Arc<Kernel>,
    delegations: Arc<Delegations>,
    reader: Arc<Reader>,
    writer: Arc<Writer>,
    commits: Arc<Commits>,
    recalls: Arc<Recalls>,
    names: Arc<Names>,
}

impl Vfs {
    /// Opens a caching session and mounts a bucket. `budget` is the process's: dirty data takes at most half of it. Call it on the runtime
    /// that is to do background work.
    ///
    /// Errors: `NotFound` without such a bucket, `Stale` without such a snapshot, `NotDir` without such a subdirectory,
    /// `NoSession` when the service does not answer or has too many sessions.
    pub async fn connect(
        service: Arc<dyn MetaService>,
        objects: Arc<dyn Objects>,
        bucket: Name,
        notify: Arc<dyn KernelNotify>,
        budget: Budget,
        clock: Arc<dyn Clock>,
        config: Config,
    ) -> std::result::Result<Arc<Vfs>, ConnectError> {
        let legacy = config.legacy.clone();
        let events = Events::new(&config);
        let meta = reconnect::connect(&*service, &config, bucket.clone(), events.clone()).await.map_err(crate::error::from_connect)?;
        let session = Arc::new(Session::new(meta, 0));
        let bucket = session.meta.bucket(bucket).await.map_err(crate::error::from_meta)?;
        let group = config.group.clone().unwrap_or_else(|| MountGroup::new(budget.clone()));
        // For as long as the session lasts: the bucket cannot be deleted under the mount.
        session.meta.opened(bucket.root).await.map_err(crate::error::from_meta)?;
        let root = match reconnect::check_name(&*session.meta, &bucket).await {
            Ok(()) if let Some(legacy) = &legacy => (legacy.bucket_root == bucket.root).then_some(legacy.root).ok_or(Error::NotFound),
            Ok(()) => subdir::find(&*session.meta, &bucket, &config).await,
            Err(error) => Err(crate::error::from_meta(error)),
        };
        if root.is_err() {
            session.meta.close_session().await;
        }
        let root = root?;
        subdir::keep(&*session.meta, &bucket, root).await.map_err(crate::error::from_meta)?;
        let earlier_processes = legacy.as_ref().map_or(0, |legacy| legacy.processes);
        let record = Record::Mount { session: session.id, bucket_root: bucket.root, root, processes: earlier_processes + 1 };
        let note = config.ledger.note(|| record);
        let config = Config { legacy: None, group: None, ..config };
        let start = Start { objects, notify, clock, config, bucket, root, session: session.clone(), earlier_processes };
        let vfs = Vfs::assemble(service, start, &group, note, budget.bytes_max());
        // The kernel never forgets the root.
        vfs.tables.looked_up(root, Kind::Dir);
        if let Some(legacy) = &legacy {
            vfs.losses.own_session_ended(legacy.session);
        }
        events.attach(&vfs, &session);
        vfs.start_write_back();

        Box::pin(vfs.delegations.returns.claim_archives()).await;
        if legacy.is_none() {
            vfs.delegations.returns.await_returns().await;
        }
        Ok(vfs)
    }

    /// An `async fn` is compiled in the crate that awaits it. This plain function keeps the task in this crate, at its optimisation level.
    fn start_write_back(&self) {
        self.tables.runtime.spawn(write_back_periodically(self.me.clone()));
        if self.tables.leased {
            self.tables.runtime.spawn(pin_periodically(self.me.clone()));
        }
        self.tables.runtime.spawn(give_up_periodically(self.me.clone()));
        self.tables.runtime.spawn(access_times::commit_periodically(self.me.clone()));
    }

    /// Builds the parts, from the lowest up. `note` is the ledger's record of the mount.
    fn assemble(service: Arc<dyn MetaService>, start: Start, group: &MountGroup, note: Note, memory_bytes: u64) -> Arc<Vfs> {
        let (evictions, evicted) = tokio::sync::mpsc::unbounded_channel();
        let tables = Tables::new(start, group.budget.clone(), group.metrics.clone(), group.tables.clone());
        let garbage = Garbage::new(&tables);
        let losses = Losses::new(&tables);
        let kernel = Kernel::new(&tables, &losses);
        let returns = Returns::new(&tables, &losses, service.clone());
        let delegations = Delegations::new(&tables, &garbage, &losses, &kernel, returns, evictions, note);
        let reader = Reader::new(&tables, &kernel, &delegations, group.maps.clone(), group.blocks.clone());
        let writer = Writer::new(&tables, &garbage, &losses, &delegations, &reader, group.writers.clone());
        tables.objects.admission().add_buffers(Arc::<Writer>::downgrade(&writer));
        let commits = Commits::new(&tables, &garbage, &losses, &kernel, &delegations, &writer);
        let recalls = Recalls::new(&tables, &garbage, &kernel, &delegations, &commits, group.recallers.clone());
        let names = Names::new(&tables, &losses, &kernel, &delegations, &reader, &writer, &commits, &recalls, memory_bytes);
        let vfs = Arc::new_cyclic(|me| Vfs {
            me: me.clone(),
            service,
            tables,
            losses,
            kernel,
            delegations,
            reader,
            writer,
            commits,
            recalls,
            names,
        });
        group.tables.join(&vfs.tables);
        group.writers.join(&vfs.writer);
        group.recallers.join(&vfs.recalls);
        group.mounts.join(&vfs);
        vfs.tables.runtime.spawn(reconnect::reconnect_after(evicted, Arc::downgrade(&vfs)));
        vfs
    }
}

impl Drop for Vfs {
    fn drop(&mut self) {
        // A task may keep the lower parts for a moment longer.
        self.tables.set_unmounted();
        tracing::debug!(dirty = self.dirty_bytes(), "mount dropped");
    }
}

/// Ends when the mount stops or is dropped.
pub(crate) async fn write_back_periodically(vfs: Weak<Vfs>) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(vfs) = vfs.upgrade().filter(|vfs| !vfs.tables.is_stopping()) else { return };
        if vfs.do_periodic_work().await > 1 && vfs.tables.config.batch_writeback {
            ticks.reset_after(BATCH_INTERVAL);
        }
    }
}

/// Gives up idle write delegations, and the waiting data of deleted files.
/// It has a task of its own, because write-back can wait for the devices for a long time.
async fn give_up_periodically(vfs: Weak<Vfs>) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(vfs) = vfs.upgrade().filter(|vfs| !vfs.tables.is_stopping()) else { return };
        vfs.recalls.downgrade_idle();
        vfs.commits.abandon_deleted_files().await;
    }
}

/// It has a task of its own, because a pin waits for the leader.
async fn pin_periodically(vfs: Weak<Vfs>) {
    let mut open = Default::default();
    loop {
        tokio::time::sleep(TICK).await;
        let Some(delegations) = vfs.upgrade().filter(|vfs| !vfs.tables.is_stopping()).map(|vfs| vfs.delegations.clone()) else { return };
        open = delegations.pin_lasting_reads(&open).await;
    }
}

impl Vfs {
    /// Drains the mount and ends its session. The kernel must be gone, or quiet.
    pub async fn shutdown(&self) -> Result<()> {
        self.tables.stopping.store(true, Ordering::Release);
        let synced = self.commits.sync_all().await;
        self.commits.delete_all_garbage().await;
        self.commit_last_reads().await;
        self.tables.is_shut_down.store(true, Ordering::SeqCst);
        let session = self.tables.current_session();
        let has_lost_writes = self.commits.has_unsynced();
        if self.delegations.end_for_stop(&session).await {
            if has_lost_writes { session.meta.abandon_session().await } else { session.meta.close_session().await }
        }
        synced
    }

    /// For a stop that has given up on the cluster. Ends the session here, and saves its closed files in an archive.
    pub async fn save_closed_files(&self) {
        self.tables.stopping.store(true, Ordering::Release);
        self.tables.is_shut_down.store(true, Ordering::SeqCst);
        self.delegations.end_for_stop(&self.tables.current_session()).await;
    }

    /// The closed files that only this process has, because their archive could not be saved.
    pub fn unsaved_paths(&self) -> Vec<String> {
        self.delegations.returns.unsaved_paths()
    }

    /// One look at the clock: writes back and publishes what is old. Done in the background twice a second; tests with a clock of their own call it.
    pub async fn tick(&self) {
        let s = self.tables.current_session();
        // The queue has its own timer, which such a test cannot await.
        let _ = s.queue.drain().await;
        self.do_periodic_work().await;
    }

    /// Returns the number of inodes that were due for write-back.
    async fn do_periodic_work(&self) -> usize {
        if self.tables.current_session().meta.delegations().crowded {
            drop(Arc::clone(&self.recalls).spawn_sweep());
        }
        self.commits.write_back_due().await
    }
}
