//! The lowest part: the mount's settings, its tables of inodes and handles, and the current session.
//!
//! A table's guard is never held across an await. An inode's lock is taken inside a table's guard, never the other way round.

pub(crate) mod numbers;
pub(crate) mod peers;
pub(crate) mod queue;
mod read_notes;
pub(crate) mod resident;
pub(crate) mod rewrites;
pub(crate) mod session;
pub(crate) mod stall;
pub(crate) mod standstill;
pub(crate) mod traffic;
mod unsettled;

use crate::budget::DirtyBudget;
use crate::error_log::Unheard;
use crate::handle::Handle;
use crate::inode::Inode;
use crate::metrics::Metrics;
use crate::types::{Config, Error, HandleId, KernelNotify, NodeId, Result};
use dashmap::DashMap;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::meta::{Bucket, Kind, TimeNs};
use holdfast_objstore_proto::stripe::StripeSizes;
use holdfast_objstore_proto::{Code, InodeId};
use parking_lot::Mutex;
use peers::Peers;
use resident::Resident;
use session::Session;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Asking for the size visits every OSD. A stripe that has become too long meanwhile is split when it is written.
const SIZE_AGE_NS_MAX: u64 = 200_000_000;
/// Each process numbers its handles in a range of its own, because the kernel may repeat a release.
const HANDLES_PER_PROCESS: u64 = 1 << 42;

pub(crate) struct Tables {
    pub objects: Arc<dyn Objects>,
    pub notify: Arc<dyn KernelNotify>,
    pub clock: Arc<dyn Clock>,
    pub config: Config,
    pub runtime: tokio::runtime::Handle,
    pub bucket: Bucket,
    /// The bucket's root, or the mounted subdirectory.
    pub root: InodeId,
    pub leased: bool,
    pub inodes: DashMap<InodeId, Arc<Inode>>,
    pub handles: DashMap<u64, Arc<Handle>>,
    /// The unreported losses of files that have left `inodes`.
    pub unheard: Mutex<Unheard>,
    pub resident: Resident,
    pub read_notes: read_notes::ReadNotes,
    pub traffic: traffic::Meter,
    callers: traffic::Callers,
    pub budget: DirtyBudget,
    /// Another process has served this mount before.
    pub is_resumed: bool,
    current: Mutex<Arc<Session>>,
    /// The code of new stripes. It replaces `bucket.code`, which is the code at the time of mounting.
    code: Mutex<Code>,
    /// The boot time until which the size of new stripes holds, and that size.
    stripe_size: Mutex<(u64, Option<StripeSizes>)>,
    next_handle: AtomicU64,
    pub stopping: AtomicBool,
    /// The shutdown needs no further session.
    pub is_shut_down: AtomicBool,
    /// The leader has said so with a write delegation. The data of a removed file is then still needed.
    pub keeps_versions: AtomicBool,
    /// A delegation has said that the bucket has quotas for users or groups. They may have been removed since.
    pub has_met_owner_quotas: AtomicBool,
    /// The kernel passes no sync(2) to this mount.
    pub misses_syncs: AtomicBool,
    /// The kernel's NFS server has changed something.
    pub has_nfs_server: AtomicBool,
    /// The number of handles for writing that have been released.
    pub released_writers: AtomicU64,
    /// After an unmount, the mount may still have dirty data.
    is_mounted: AtomicBool,
    peers: Peers<Tables>,
    metrics: Arc<Metrics>,
}

/// What a mount starts with.
pub(crate) struct Start {
    pub objects: Arc<dyn Objects>,
    pub notify: Arc<dyn KernelNotify>,
    pub clock: Arc<dyn Clock>,
    pub config: Config,
    pub bucket: Bucket,
    pub root: InodeId,
    pub session: Arc<Session>,
    /// The processes that have served the mount before.
    pub earlier_processes: u64,
}

impl Tables {
    pub fn new(start: Start, budget: DirtyBudget, metrics: Arc<Metrics>, peers: Peers<Tables>) -> Arc<Self> {
        Arc::new(Self {
            leased: start.session.meta.lease_left().is_some(),
            code: Mutex::new(start.bucket.code),
            read_notes: read_notes::ReadNotes::new(start.config.notes_reads),
            objects: start.objects,
            notify: start.notify,
            clock: start.clock,
            config: start.config,
            runtime: tokio::runtime::Handle::current(),
            bucket: start.bucket,
            root: start.root,
            inodes: DashMap::new(),
            handles: DashMap::new(),
            unheard: Mutex::default(),
            resident: Resident::default(),
            traffic: Default::default(),
            callers: Default::default(),
            budget,
            is_resumed: start.earlier_processes > 0,
            current: Mutex::new(start.session),
            stripe_size: Mutex::default(),
            next_handle: AtomicU64::new(1 + start.earlier_processes * HANDLES_PER_PROCESS),
            stopping: AtomicBool::new(false),
            is_shut_down: AtomicBool::new(false),
            keeps_versions: AtomicBool::new(false),
            has_met_owner_quotas: AtomicBool::new(false),
            misses_syncs: AtomicBool::new(false),
            has_nfs_server: AtomicBool::new(false),
            released_writers: AtomicU64::new(0),
            is_mounted: AtomicBool::new(true),
            peers,
            metrics,
        })
    }
}

impl Tables {
    /// The code of new stripes.
    pub fn code(&self) -> Code {
        *self.code.lock()
    }

    /// Reads the bucket's code again. An operator can change it, and that of an empty `home` follows the layout.
    pub async fn reload_code(&self) -> Result<()> {
        let meta = self.current_session().meta.clone();
        let bucket = meta.bucket(self.bucket.name.clone()).await.map_err(crate::error::from_meta)?;
        *self.code.lock() = bucket.code;
        Ok(())
    }

    /// Bytes of dirty data and of buffered writes in flight, on all mounts of the process.
    pub fn dirty_bytes(&self) -> u64 {
        self.budget.bytes_used()
    }

    /// `None` where stripes are neither large nor shared.
    pub(crate) fn stripe_bytes(&self) -> Option<u32> {
        self.stripe_sizes().map(|sizes| sizes.now)
    }

    pub(crate) fn stripe_sizes(&self) -> Option<StripeSizes> {
        let (now, mut size) = (self.clock.boot_ns(), self.stripe_size.lock());
        if now >= size.0 {
            *size = (now + SIZE_AGE_NS_MAX, self.objects.stripe_sizes(self.code()));
        }
        size.1
    }

    pub fn outage_timeout(&self) -> Option<Duration> {
        self.config.outage_timeout
    }

    pub(crate) fn boot_time(&self) -> Duration {
        Duration::from_nanos(self.clock.boot_ns())
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    pub fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    pub fn ledger(&self) -> &crate::ledger::Ledger {
        &self.config.ledger
    }

    pub(crate) fn keeps_versions(&self) -> bool {
        self.keeps_versions.load(Ordering::Relaxed)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub(crate) fn now(&self) -> TimeNs {
        self.clock.wall_ns() as TimeNs
    }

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
        handle.used();
        handle.check_lock().map(|()| handle)
    }

    pub(crate) fn add_handle(&self, mut handle: Handle) -> HandleId {
        handle.opened_ns = self.clock.boot_ns();
        let id = self.new_handle_id();
        self.handles.insert(id.0, Arc::new(handle.noted(&self.config.ledger, id.0)));
        id
    }

    pub(crate) fn new_handle_id(&self) -> HandleId {
        HandleId(self.next_handle.fetch_add(1, Ordering::Relaxed))
    }
}
