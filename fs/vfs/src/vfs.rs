//! The mount: what it holds, and how it starts and ends.
//!
//! What always holds: inodes and handles live in two concurrent tables; a guard of a table is never held across an await, and an inode's mutex is
//! taken inside a table's guard, never the other way round.
//! What it leaves out: the operations, and the state that is private to the folders `data`, `namespace`, `kernel` and `session`.

use crate::data::MountData;
use crate::group::MountGroup;
use crate::handle::Handle;
use crate::inode::Inode;
use crate::kernel::MountKernel;
use crate::ledger::Record;
use crate::metrics::Metrics;
use crate::namespace::MountNames;
use crate::resident::Resident;
use crate::session::{Events, Session, Sessions};
use crate::types::{Config, Error, HandleId, KernelNotify, NodeId, Result};
use dashmap::DashMap;
use holdfast_meta_client::MetaService;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Bucket, Kind, Name, TimeNs};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// Each process numbers its handles in a range of its own, because the kernel may repeat a release.
const HANDLES_PER_PROCESS: u64 = 1 << 42;

/// A mounted bucket. Made by [`Vfs::connect`].
pub struct Vfs {
    pub(crate) me: Weak<Vfs>,
    pub(crate) objects: Arc<dyn Objects>,
    pub(crate) notify: Arc<dyn KernelNotify>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) config: Config,
    pub(crate) group: Arc<MountGroup>,
    pub(crate) bucket: Bucket,
    /// The bucket's root, or the mounted subdirectory.
    pub(crate) root: InodeId,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) leased: bool,
    /// Another process has served this mount before.
    pub(crate) is_resumed: bool,
    /// Until the inherited delegations are in the table.
    pub(crate) is_taking_over: Told<bool>,
    pub(crate) inodes: DashMap<InodeId, Arc<Inode>>,
    pub(crate) handles: DashMap<u64, Arc<Handle>>,
    pub(crate) resident: Resident,
    pub(crate) traffic: crate::traffic::Meter,
    pub(crate) data: MountData,
    pub(crate) namespace: MountNames,
    pub(crate) kernel: MountKernel,
    pub(crate) sessions: Sessions,
    pub(crate) stop: crate::loss::Stop,
    pub(crate) incomplete: crate::incomplete::Incomplete,
    next_handle: AtomicU64,
    stopping: AtomicBool,
    metrics: Arc<Metrics>,
}

impl Vfs {
    /// Opens a caching session and mounts a bucket. `budget` is the process's: dirty data takes at most half of it. Call it on the runtime
    /// that is to do background work.
    ///
    /// Errors: `NotFound` without such a bucket, `Stale` without such a snapshot, `NotDir` without such a subdirectory,
    /// `Io` when the service does not answer.
    pub async fn connect(
        service: Arc<dyn MetaService>,
        objects: Arc<dyn Objects>,
        bucket: Name,
        notify: Arc<dyn KernelNotify>,
        budget: Budget,
        clock: Arc<dyn Clock>,
        config: Config,
    ) -> Result<Arc<Vfs>> {
        let legacy = config.legacy.clone();
        let events = Arc::new(Events::default());
        let meta = service.connect_mount(&config.client, bucket.clone(), events.clone()).await.map_err(crate::error::from_meta)?;
        let session = Arc::new(Session::new(meta, 0));
        let bucket = session.meta.bucket(bucket).await.map_err(crate::error::from_meta)?;
        let group = config.group.clone().unwrap_or_else(|| MountGroup::new(budget.clone()));
        // For as long as the session lasts: the bucket cannot be deleted under the mount.
        session.meta.opened(bucket.root).await.map_err(crate::error::from_meta)?;
        let root = match crate::session::evict::check_name(&*session.meta, &bucket).await {
            Ok(()) if let Some(legacy) = &legacy => Some(legacy.root).filter(|_| legacy.bucket_root == bucket.root).ok_or(Error::NotFound),
            Ok(()) => crate::namespace::subdir::find(&*session.meta, &bucket, &config).await,
            Err(error) => Err(crate::error::from_meta(error)),
        };
        if root.is_err() {
            session.meta.close_session().await;
        }
        let root = root?;
        crate::namespace::subdir::keep(&*session.meta, &bucket, root).await.map_err(crate::error::from_meta)?;
        let earlier = legacy.as_ref().map_or(0, |legacy| legacy.processes);
        let record = Record::Mount { session: session.id, bucket_root: bucket.root, root, processes: earlier + 1 };
        let vfs = Arc::new_cyclic(|me| Vfs {
            me: me.clone(),
            objects,
            notify,
            clock,
            group: group.clone(),
            runtime: tokio::runtime::Handle::current(),
            leased: session.meta.lease_left().is_some(),
            is_resumed: legacy.is_some(),
            is_taking_over: Told::new(legacy.is_some()),
            inodes: DashMap::new(),
            handles: DashMap::new(),
            resident: Resident::default(),
            traffic: Default::default(),
            data: MountData::new(&group, &config, bucket.code),
            namespace: MountNames::new(budget.bytes_max()),
            kernel: MountKernel::default(),
            sessions: Sessions::new(service, session, config.ledger.note(|| record)),
            stop: Default::default(),
            incomplete: Default::default(),
            next_handle: AtomicU64::new(1 + earlier * HANDLES_PER_PROCESS),
            stopping: AtomicBool::new(false),
            metrics: group.metrics.clone(),
            bucket,
            root,
            config: Config { legacy: None, ..config },
        });
        group.join(&vfs);
        // The kernel never forgets the root.
        vfs.looked_up(vfs.root, Kind::Dir);
        if let Some(legacy) = &legacy {
            vfs.own_session_ended(legacy.session);
        }
        events.attach(&vfs, &vfs.current_session());
        vfs.runtime.spawn(crate::data::sync::write_back_periodically(Arc::downgrade(&vfs)));
        Ok(vfs)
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

    /// Drains the mount and ends its session. The kernel must be gone, or quiet.
    pub async fn shutdown(&self) -> Result<()> {
        self.stopping.store(true, Ordering::Release);
        let synced = self.sync_all().await;
        self.delete_all_garbage().await;
        let session = self.current_session();
        let has_lost_writes = self.has_unsynced();
        if session.end() {
            if has_lost_writes { session.meta.abandon_session().await } else { session.meta.close_session().await }
        }
        synced
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    // ---- ids ----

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
        handle.used();
        handle.check_lock().map(|()| handle)
    }

    pub(crate) fn add_handle(&self, handle: Handle) -> HandleId {
        let id = self.new_handle_id();
        self.handles.insert(id.0, Arc::new(handle.noted(&self.config.ledger, id.0)));
        id
    }

    pub(crate) fn new_handle_id(&self) -> HandleId {
        HandleId(self.next_handle.fetch_add(1, Ordering::Relaxed))
    }

    /// Removes an inode that neither the kernel nor a handle knows, gives its grant back, or writes back first what it still holds.
    pub(crate) fn reap(&self, inode: &Arc<Inode>) {
        let mut dirty = false;
        let s = self.current_session();
        self.inodes.remove_if(&inode.ino, |_, i| {
            let mut st = i.state.lock();
            if !Arc::ptr_eq(i, inode) || st.lookups > 0 || !st.is_idle() {
                return false;
            }
            if st.namespace.is_private() && st.is_nameless() {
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
}

impl Drop for Vfs {
    fn drop(&mut self) {
        tracing::debug!(dirty = self.dirty_bytes(), "mount dropped");
    }
}
