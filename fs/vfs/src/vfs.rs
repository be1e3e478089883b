//! The mount: what it holds, how it starts and ends, and its clockwork.
//!
//! What always holds: inodes and handles live in two concurrent tables; a guard of a table is never held across an await, and an inode's mutex is
//! taken inside a table's guard, never the other way round.
//! What it leaves out: the operations (ops).

use crate::budget::DirtyBudget;
use crate::errors::{Losses, Unheard};
use crate::full::Allowance;
use crate::garbage::Garbage;
use crate::group::MountGroup;
use crate::handle::Handle;
use crate::inline::Keeper;
use crate::inode::Inode;
use crate::locks::MountLocks;
use crate::metrics::Metrics;
use crate::neighbours::Neighbours;
use crate::pin::Pins;
use crate::recall::RecentRecalls;
use crate::resident::Resident;
use crate::session::{Events, Session};
use crate::throttle::Throttle;
use crate::types::{Config, Error, FileAttr, HandleId, KernelFeatures, KernelNotify, NodeId, ROOT, Result};
use dashmap::DashMap;
use futures::stream::{self, StreamExt};
use holdfast_meta_client::MetaService;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::meta::{Attr, Bucket, Kind, Name, TimeNs};
use holdfast_objstore_proto::{Code, InodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};

/// How often the clockwork looks for old data.
const TICK: Duration = Duration::from_millis(500);
/// With `batch_writeback`, the pause after several files. It keeps batches large when files are created slowly.
const BATCH_INTERVAL: Duration = Duration::from_secs(2);
/// How long a stopping mount waits while nothing at all gets done, unless there is an outage timeout.
const STALLED: Duration = Duration::from_secs(60);
/// The interval at which a sync checks its progress.
const STALL_CHECK: Duration = Duration::from_secs(1);
/// Inodes written back at once by the clockwork and by `sync_all`.
const SYNCS_AT_ONCE: usize = 16;

/// Cached map chunks in the order they were loaded.
#[derive(Default)]
pub(crate) struct LoadedMaps {
    pub queue: VecDeque<LoadedChunk>,
    /// Extents of all in the queue when they were loaded.
    pub extents: usize,
    /// Counts loadings.
    pub loadings: u64,
}

pub(crate) struct LoadedChunk {
    pub ino: InodeId,
    pub chunk: u32,
    pub extents: usize,
    pub loading: u64,
}

/// A mounted bucket. Made by [`Vfs::connect`].
pub struct Vfs {
    pub(crate) me: Weak<Vfs>,
    pub(crate) service: Arc<dyn MetaService>,
    pub(crate) objects: Arc<dyn Objects>,
    pub(crate) notify: Arc<dyn KernelNotify>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) config: Config,
    pub(crate) budget: DirtyBudget,
    pub(crate) group: Arc<MountGroup>,
    pub(crate) locks: MountLocks,
    pub(crate) bucket: Bucket,
    /// The bucket's root, or the mounted subdirectory.
    pub(crate) root: InodeId,
    /// The code of new stripes. It replaces `bucket.code`, which is the code at the time of mounting.
    code: Mutex<Code>,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) session: Mutex<Arc<Session>>,
    pub(crate) session_changed: Notify,
    pub(crate) leased: bool,
    /// The cluster refuses a new session, so operations fail without waiting for one.
    pub(crate) refused: AtomicBool,
    /// The refresh of a changed mode or owner has found an inode unreachable.
    pub(crate) unrefreshed_access: Arc<AtomicBool>,
    pub(crate) inodes: DashMap<InodeId, Arc<Inode>>,
    pub(crate) handles: DashMap<u64, Arc<Handle>>,
    next_handle: AtomicU64,
    /// Inodes with unpublished changes.
    pub(crate) active: Mutex<BTreeMap<InodeId, Arc<Inode>>>,
    /// Inodes with dirty pages since the budget was last tight.
    pub(crate) pressable: Mutex<Vec<Arc<Inode>>>,
    /// Stripes in flight from buffered writes.
    pub(crate) flights: Semaphore,
    pub(crate) recent: Mutex<RecentRecalls>,
    kernel: OnceLock<KernelFeatures>,
    pub(crate) maps: Mutex<LoadedMaps>,
    pub(crate) neighbours: Mutex<Neighbours>,
    /// Bytes kept with maps.
    pub(crate) inlined: Keeper,
    pub(crate) xattr_capacity: Arc<Semaphore>,
    pub(crate) garbage: Mutex<Garbage>,
    /// What has landed is being published, because a stripe found no room.
    pub(crate) making_room: AtomicBool,
    pub(crate) allowance: Allowance,
    pub(crate) quotas: crate::quota::Quotas,
    pub(crate) throttle: Throttle,
    pub(crate) traffic: crate::traffic::Meter,
    /// Losses of files that the kernel has forgotten, of which nobody has heard.
    pub(crate) unheard: Mutex<Unheard>,
    pub(crate) losses: Losses,
    /// Bytes that have landed since what had landed was published for want of room.
    pub(crate) hidden: AtomicU64,
    /// Bytes that have landed within committed files since overwrites last started a publish.
    pub(crate) overwritten: AtomicU64,
    /// The boot time before which overwrites start no publish.
    pub(crate) rested_at: AtomicU64,
    pub(crate) resident: Resident,
    pub(crate) pins: Mutex<Pins>,
    /// Counts this mount's own changes.
    pub(crate) changes: AtomicU64,
    pub(crate) lingering: Semaphore,
    stopping: AtomicBool,
    /// The progress at which `sync_all` gave up. Later steps of the stop do not wait for the same outage again.
    gave_up_at: Mutex<Option<u64>>,
    metrics: Arc<Metrics>,
}

impl Vfs {
    /// Opens a caching session and mounts a bucket. `budget` is the process's: dirty data takes at most half of it. Call it on the runtime
    /// that is to do background work.
    ///
    /// Errors: `NotFound` without such a bucket, `NotDir` without such a subdirectory, `Io` when the service does not answer.
    pub async fn connect(
        service: Arc<dyn MetaService>,
        objects: Arc<dyn Objects>,
        bucket: Name,
        notify: Arc<dyn KernelNotify>,
        budget: Budget,
        clock: Arc<dyn Clock>,
        config: Config,
    ) -> Result<Arc<Vfs>> {
        let events = Arc::new(Events::default());
        let meta = service.connect_mount(&config.client, bucket.clone(), events.clone()).await.map_err(crate::error::from_meta)?;
        let session = Arc::new(Session::new(meta, 0));
        let bucket = session.meta.bucket(bucket).await.map_err(crate::error::from_meta)?;
        let group = config.group.clone().unwrap_or_else(|| MountGroup::new(budget.clone()));
        // For as long as the session lasts: the bucket cannot be deleted under the mount.
        session.meta.opened(bucket.root).await.map_err(crate::error::from_meta)?;
        let root = crate::subdir::find(&*session.meta, &bucket, &config.subdir).await;
        if root.is_err() {
            session.meta.close_session().await;
        }
        let root = root?;
        let vfs = Arc::new_cyclic(|me| Vfs {
            me: me.clone(),
            xattr_capacity: crate::xattr_cache::capacity(budget.bytes_max()),
            service,
            objects,
            notify,
            clock,
            budget: group.budget.clone(),
            group: group.clone(),
            locks: MountLocks::default(),
            runtime: tokio::runtime::Handle::current(),
            leased: session.meta.lease_left().is_some(),
            refused: AtomicBool::new(false),
            unrefreshed_access: Arc::default(),
            session: Mutex::new(session),
            session_changed: Notify::new(),
            inodes: DashMap::new(),
            handles: DashMap::new(),
            next_handle: AtomicU64::new(1),
            active: Mutex::default(),
            pressable: Mutex::default(),
            flights: Semaphore::new(config.stripes_in_flight_max),
            recent: Mutex::default(),
            kernel: OnceLock::new(),
            maps: Mutex::default(),
            neighbours: Mutex::default(),
            inlined: Keeper::default(),
            garbage: Mutex::default(),
            making_room: AtomicBool::new(false),
            allowance: Allowance::default(),
            quotas: Default::default(),
            throttle: Throttle::default(),
            traffic: Default::default(),
            unheard: Mutex::default(),
            losses: Losses::new(group.metrics.vfs_write_errors.clone()),
            hidden: AtomicU64::new(0),
            overwritten: AtomicU64::new(0),
            rested_at: AtomicU64::new(0),
            resident: Resident::default(),
            pins: Mutex::default(),
            changes: AtomicU64::new(0),
            lingering: Semaphore::new(crate::forgotten::LINGERING_MAX),
            stopping: AtomicBool::new(false),
            gave_up_at: Mutex::default(),
            metrics: group.metrics.clone(),
            code: Mutex::new(bucket.code),
            bucket,
            root,
            config,
        });
        group.join(&vfs);
        // The kernel never forgets the root.
        vfs.looked_up(vfs.root, Kind::Dir);
        events.attach(Arc::downgrade(&vfs), 0);
        let weak = Arc::downgrade(&vfs);
        vfs.runtime.spawn(async move {
            let mut ticks = tokio::time::interval(TICK);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                match weak.upgrade() {
                    Some(vfs) if !vfs.stopping.load(Ordering::Acquire) => {
                        if vfs.write_back_due().await > 1 && vfs.config.batch_writeback {
                            ticks.reset_after(BATCH_INTERVAL);
                        }
                    }
                    _ => return,
                }
            }
        });
        Ok(vfs)
    }

    /// Describes the kernel above this mount. Call it once, before the first operation.
    pub fn set_kernel(&self, features: KernelFeatures) {
        self.kernel.get_or_init(|| features);
    }

    pub(crate) fn kernel(&self) -> KernelFeatures {
        self.kernel.get().copied().unwrap_or_default()
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    pub fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    pub(crate) fn code(&self) -> Code {
        *self.code.lock()
    }

    /// Reads the bucket's code again. An operator can change it, and that of an empty `home` follows the layout.
    pub async fn reload_code(&self) -> Result<()> {
        let meta = self.session.lock().meta.clone();
        let bucket = meta.bucket(self.bucket.name.clone()).await.map_err(crate::error::from_meta)?;
        *self.code.lock() = bucket.code;
        Ok(())
    }

    /// Bytes of dirty data and of buffered writes in flight, on all mounts of the process.
    pub fn dirty_bytes(&self) -> u64 {
        self.budget.bytes_used()
    }

    /// One look at the clock: writes back and publishes what is old. Done in the background twice a second; tests with a clock of their own call it.
    pub async fn tick(&self) {
        let s = self.session.lock().clone();
        // The queue has its own timer, which such a test cannot await.
        let _ = s.queue.drain().await;
        self.write_back_due().await;
    }

    /// Returns the number of inodes that were due.
    async fn write_back_due(&self) -> usize {
        let now = self.clock.boot_ns();
        self.allowance.renew();
        if self.leased && self.dirty_bytes() > 0 && self.is_tight(0) {
            // The space credit has shrunk.
            self.press();
        }
        self.forget_pressable();
        let meta = self.session.lock().meta.clone();
        if let Some(me) = self.me.upgrade().filter(|_| meta.delegations().crowded) {
            drop(me.spawn_sweep());
        }
        let age = self.config.dirty_age.as_nanos() as u64;
        let old = self.active_inodes().into_iter().filter(|inode| {
            let mut st = inode.state.lock();
            if self.deactivate(inode, &mut st) || st.queued > 0 && st.queued_writes == st.attr_changes {
                return false;
            }
            !st.syncing && (st.take_due_close(now) || st.unpublished_since.is_none_or(|since| now.saturating_sub(since) >= age))
        });
        let old: Vec<_> = old.collect();
        self.write_together(&old).await;
        let count = old.len();
        stream::iter(old).for_each_concurrent(SYNCS_AT_ONCE, |inode| async move { self.sync_in_background(&inode).await }).await;
        count
    }

    pub(crate) fn active_inodes(&self) -> Vec<Arc<Inode>> {
        self.active.lock().values().cloned().collect()
    }

    /// Makes everything durable and visible: every inode's data is written, flushed and published.
    ///
    /// Errors: the first write error met, or one from before of which nobody has heard, once; what failed is recorded for its handles as well.
    pub async fn syncfs(&self) -> Result<()> {
        self.sync_unless_stalled(self.config.outage_timeout, false).await
    }

    /// The same for a mount that is stopping. `Io` after [`Vfs::stop_timeout`] without progress: the log says how much stays unwritten.
    pub async fn sync_all(&self) -> Result<()> {
        self.sync_unless_stalled(Some(self.stop_timeout()), true).await
    }

    /// How long a stop waits without progress.
    pub fn stop_timeout(&self) -> Duration {
        self.config.outage_timeout.unwrap_or(STALLED)
    }

    /// Whether data or changes still have to be committed.
    pub fn has_unsynced(&self) -> bool {
        let s = self.session.lock().clone();
        !s.queue.is_drained() || self.active_inodes().iter().any(|inode| !inode.state.lock().is_clean())
    }

    fn has_given_up(&self) -> bool {
        *self.gave_up_at.lock() == Some(self.metrics.write_progress())
    }

    async fn sync_unless_stalled(&self, limit: Option<Duration>, is_stop: bool) -> Result<()> {
        let s = self.session.lock().clone();
        let all = async {
            // A loss is recorded on the inodes, and reported below.
            let _ = s.queue.drain().await;
            let inodes = self.active_inodes();
            self.write_together(&inodes).await;
            stream::iter(inodes)
                .map(|inode| async move { self.sync_inode(&inode).await })
                .buffer_unordered(SYNCS_AT_ONCE)
                .collect::<Vec<Result<()>>>()
                .await
        };
        let mut all = std::pin::pin!(all);
        let (mut before, mut idle) = (self.metrics.write_progress(), Duration::ZERO);
        loop {
            let synced = tokio::time::timeout(STALL_CHECK, &mut all).await;
            let now = self.metrics.write_progress();
            idle = if std::mem::replace(&mut before, now) == now { idle + STALL_CHECK } else { Duration::ZERO };
            match synced {
                Ok(results) => {
                    let before = self.unheard_before();
                    return results.into_iter().collect::<Result<()>>().and(before);
                }
                Err(_) if limit.is_none_or(|limit| idle < limit) && !self.has_given_up() => (),
                Err(_) => {
                    if is_stop {
                        *self.gave_up_at.lock() = Some(now);
                    }
                    failpoint::reached("vfs.sync_stalled");
                    let unwritten = self.active_inodes().iter().filter(|i| !i.state.lock().is_clean()).count();
                    tracing::error!(inodes = unwritten, bytes = self.dirty_bytes(), "writing back has stalled: not everything is durable");
                    return Err(Error::Io);
                }
            }
        }
    }

    /// Drains the mount and ends its session. The kernel must be gone, or quiet.
    pub async fn shutdown(&self) -> Result<()> {
        self.stopping.store(true, Ordering::Release);
        let synced = self.sync_all().await;
        self.active_inodes().iter().for_each(|inode| self.bury_dead(inode));
        // Nobody reads any more.
        let _ = tokio::time::timeout(if self.has_given_up() { STALL_CHECK } else { self.stop_timeout() }, self.delete_buried(true)).await;
        let session = self.session.lock().clone();
        if session.end() {
            session.meta.close_session().await;
        }
        synced
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    // ---- ids ----

    pub(crate) fn node_of(&self, ino: InodeId) -> NodeId {
        if ino == self.root { ROOT } else { NodeId(ino.0) }
    }

    pub(crate) fn ino_of(&self, node: NodeId) -> InodeId {
        if node == ROOT { self.root } else { InodeId(node.0) }
    }

    pub(crate) fn now(&self) -> TimeNs {
        self.clock.wall_ns() as TimeNs
    }

    // ---- tables ----

    /// A node the kernel knows.
    pub(crate) fn inode(&self, node: NodeId) -> Result<Arc<Inode>> {
        self.load_inode(self.ino_of(node), None).ok_or(Error::Stale)
    }

    /// Counts a lookup, making the inode when it is new.
    pub(crate) fn looked_up(&self, ino: InodeId, kind: Kind) -> Arc<Inode> {
        self.load_inode(ino, Some(kind)).expect("a lookup creates the inode")
    }

    pub(crate) fn handle(&self, id: HandleId) -> Result<Arc<Handle>> {
        let handle = self.handles.get(&id.0).map(|h| h.clone()).ok_or(Error::BadHandle)?;
        handle.check_lock().map(|()| handle)
    }

    pub(crate) fn add_handle(&self, handle: Handle) -> HandleId {
        let id = self.next_handle.fetch_add(1, Ordering::Relaxed);
        self.handles.insert(id, Arc::new(handle));
        HandleId(id)
    }

    /// Removes an inode that neither the kernel nor a handle knows, gives its grant back, or writes back first what it still holds.
    pub(crate) fn reap(&self, inode: &Arc<Inode>) {
        let mut dirty = false;
        let s = self.session.lock().clone();
        self.inodes.remove_if(&inode.ino, |_, i| {
            let mut st = i.state.lock();
            if !Arc::ptr_eq(i, inode) || st.lookups > 0 || !st.is_idle() {
                return false;
            }
            if st.private && st.is_nameless() {
                st.drop_dirty_data();
            }
            if !st.is_clean() {
                dirty = true;
                return false;
            }
            self.unload_inode(&s, i, &mut st);
            true
        });
        if dirty && let Some(me) = self.me.upgrade() {
            let inode = inode.clone();
            self.runtime.spawn(async move { me.part_with(&inode).await });
        }
    }

    // ---- replies ----

    /// Attributes for the kernel and how long it may keep them. `committed` counts where nothing is held.
    pub(crate) fn attr_of(&self, inode: &Inode, committed: &Attr) -> (FileAttr, Duration) {
        let (timeout, contended) = (self.kernel_timeout(), inode.kind == Kind::Dir || self.is_shared());
        let mut st = inode.state.lock();
        if !st.lease.is_held() {
            st.kernel_size.observe(committed.size);
        }
        let st = &mut *st;
        match &st.attr {
            Some(own) => st.kernel_attrs.record_own(own),
            None => st.kernel_attrs.observe(committed),
        }
        st.xattrs.reported = st.attr.as_ref().unwrap_or(committed).flags;
        // A recall can overtake the reply that creates the kernel's inode. S3 alone never changes a file in place.
        let current = st.attr.is_some() && (!contended || (st.in_kernel && st.invalidations.is_empty()));
        let valid = if st.lease.may_cache() && current { timeout } else { Duration::ZERO };
        (st.overlay(committed, self.node_of(inode.ino)), valid)
    }
}

impl Drop for Vfs {
    fn drop(&mut self) {
        tracing::debug!(dirty = self.budget.bytes_used(), "mount dropped");
    }
}
