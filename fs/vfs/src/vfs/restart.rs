//! Continues a mount that another process has served, from the records of its [ledger](crate::ledger).
//!
//! The new process opens a session of its own, which takes the locks and some delegations from the old one.
//! `docs/design/kernel.md` explains the order of the steps.

use crate::error::from_meta;
use crate::handle::Handle;
use crate::inode::Inode;
use crate::ledger::Note;
use crate::ledger::record::Record;
use crate::loss::{Cause, Loss};
use crate::tables::session::Session;
use crate::types::{HandleId, Result};
use crate::vfs::Vfs;
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use holdfast_meta_client::locks::{Lock, LockOwner};
use holdfast_meta_client::takeover::{INODES_MAX, Takeover};
use holdfast_meta_client::{Grant, MetaError, Use};
use holdfast_objstore_proto::meta::Kind;
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Each may occupy a notifier thread.
const DROPS_AT_ONCE: usize = 8;
/// Without the predecessor's delegations, requests wait this long for the kernel's caches to go. A request may hold a page's lock.
const CACHES_GO: Duration = Duration::from_secs(1);

/// What the previous process has left.
#[derive(Debug, Default)]
pub struct Legacy {
    pub(crate) session: SessionId,
    pub(crate) bucket_root: InodeId,
    pub(crate) root: InodeId,
    pub(crate) processes: u64,
    nodes: Vec<(InodeId, Kind, u64)>,
    names: BTreeMap<InodeId, Vec<Bytes>>,
    /// The inode, the flags and the state.
    handles: BTreeMap<u64, (InodeId, i32, u64)>,
    /// With the time of the latest update, or 0.
    unsynced: BTreeMap<InodeId, u64>,
    directory_losses: BTreeSet<(InodeId, u64)>,
    reported: Vec<(InodeId, u32)>,
    errors: BTreeMap<InodeId, u64>,
    /// With the boot time before which each lost its writes.
    pub(crate) incomplete: Vec<(InodeId, u64)>,
    locks: Vec<Lock>,
    lock_users: Vec<(LockOwner, HandleId)>,
    held: BTreeMap<InodeId, Use>,
    pub(crate) prefixes: Vec<Record>,
    /// The handle, the cookie and the key.
    pub(crate) listed: Vec<(HandleId, u64, Bytes)>,
    /// The nodes of the cluster.
    pub addresses: BTreeSet<String>,
    /// Set if the mount had stopped.
    pub loss: Option<Loss>,
    /// `None` after a crash. Otherwise the requests that wait for locks.
    pub waiting: Option<Vec<Bytes>>,
}

impl Legacy {
    pub fn new(records: Vec<Record>) -> Self {
        let (mut legacy, mut waiting, mut is_sealed) = (Self::default(), Vec::new(), false);

        for record in records {
            match record {
                Record::Mount { session, bucket_root, root, processes } => {
                    (legacy.session, legacy.bucket_root, legacy.root, legacy.processes) = (session, bucket_root, root, processes);
                }
                Record::Node { lookups: 0, .. } => {}
                Record::Node { lookups, ino, kind } => legacy.nodes.push((ino, kind, lookups)),
                Record::Name { dir, name } => legacy.names.entry(dir).or_default().push(name),
                Record::Handle { state, id, ino, flags } => _ = legacy.handles.insert(id, (ino, flags, state)),
                Record::Unsynced { updated_ns, ino } => {
                    let latest = legacy.unsynced.entry(ino).or_default();
                    *latest = updated_ns.max(*latest);
                }
                Record::Errors { state, ino } => _ = legacy.errors.insert(ino, state),
                Record::Lock(lock) => legacy.locks.push(lock),
                Record::LockUser { handle, owner } => legacy.lock_users.push((owner, HandleId(handle))),
                Record::Prefix { .. } => legacy.prefixes.push(record),
                Record::Held { writes, ino } => _ = legacy.held.insert(ino, if writes { Use::Write } else { Use::Read }),
                Record::Waiting(request) => waiting.push(request),
                Record::Sealed => is_sealed = true,
                Record::Stopped(loss) => legacy.loss = Some(loss),
                Record::Listed { handle, cookie, key } => legacy.listed.push((HandleId(handle), cookie, key)),
                Record::Address(address) => _ = legacy.addresses.insert(String::from_utf8_lossy(&address).into()),
                Record::DirectoryLoss { at_ns, dir } => _ = legacy.directory_losses.insert((dir, at_ns)),
                Record::Reported { dir, thread } => legacy.reported.push((dir, thread)),
                Record::Incomplete { before_ns, ino } => legacy.incomplete.push((ino, before_ns)),
            }
        }

        Self { waiting: is_sealed.then_some(waiting), ..legacy }
    }

    pub fn follows_crash(&self) -> bool {
        self.waiting.is_none()
    }

    pub fn has_unsynced(&self) -> bool {
        !self.unsynced.is_empty()
    }

    /// Makes the mount stop although it may have lost no change. The crash has ended its descriptors and their locks.
    pub fn stop_for_ended_connection(&mut self) {
        if self.loss.is_none() && !self.has_unsynced() {
            self.loss = Some(Loss { cause: Cause::Crash, inodes: 0, locks: self.locks.len() as u64, names: Bytes::new() });
        }
    }

    /// The inodes that have lost changes which no descriptor has reported.
    pub(crate) fn unreported(&self) -> impl Iterator<Item = InodeId> {
        let unseen = self.errors.iter().filter(|(_, state)| **state & 1 != 0).map(|(ino, _)| ino);
        unseen.chain(self.unsynced.keys()).copied()
    }
}

impl Vfs {
    /// Rebuilds the tables, and takes over from the predecessor's session. Call it once, before the first operation.
    /// The kernel must accept notifications by then, and all mounts of the process must exist.
    ///
    /// `rival` is the session of a process that ended in the middle of this step. It may have what the predecessor had.
    pub async fn take_over(self: &Arc<Self>, legacy: &Legacy, rival: Option<SessionId>) -> Result<()> {
        let s = self.tables.current_session();
        let cause = if legacy.follows_crash() { Cause::Crash } else { Cause::Eviction };
        self.losses.stop.follows_crash.store(legacy.follows_crash(), Ordering::Release);
        match &legacy.loss {
            Some(loss) => self.losses.stop_with(loss.clone()),
            None => self.losses.stop_if_lost(cause, &Vec::from_iter(legacy.unsynced.keys().copied()), &[]),
        }
        self.tables.adopt_nodes(&legacy.nodes);
        let open = self.adopt_handles(legacy);
        // This process was started as soon as the previous one had ended.
        self.adopt_losses(legacy, self.losses.process_start_ns().await);
        self.adopt_incomplete(legacy);
        let dirs = legacy.names.iter().filter_map(|(dir, names)| self.kernel.adopt_names(*dir, names));
        let cached: Vec<_> = open
            .into_iter()
            .inspect(|inode| self.kernel.adopt_open_file(inode, legacy.held.get(&inode.ino).copied()))
            .chain(dirs)
            .collect();

        // The predecessor still keeps unlinked files alive, and keeps others from changing what the kernel has cached.
        self.delegations.report_handles(&s).await;
        let nodes = legacy.nodes.iter().map(|&(ino, kind, _)| (self.tables.node_of(ino), kind == Kind::Dir));
        self.tables.notify.inval_attrs_and_listings(nodes.collect()).await;

        let claim = |inode: &Arc<Inode>| match inode.kind {
            Kind::Dir => Some((inode.ino, Use::Read)),
            _ => legacy.held.get(&inode.ino).map(|using| (inode.ino, *using)),
        };
        let inodes = cached.iter().filter(|_| !self.losses.is_stopped()).filter_map(claim).take(INODES_MAX).collect();
        let detached = self.detached_owners(legacy);
        let (mut lost, kept): (Vec<Lock>, Vec<Lock>) =
            legacy.locks.iter().partition(|lock| self.losses.is_stopped() || detached.contains(&lock.owner));
        let mut damaged = BTreeSet::from_iter(legacy.unsynced.keys().copied().chain(detached.iter().map(|owner| owner.ino)));
        if self.losses.is_stopped() {
            // A stopped mount refuses the pages that mappings have dirtied.
            damaged.extend(legacy.held.iter().filter(|(_, using)| **using == Use::Write).map(|(ino, _)| *ino));
        }
        let takeover = Takeover { predecessor: legacy.session, locks: kept.clone(), inodes, lost: Vec::from_iter(damaged) };
        let taken = match (s.meta.take_over(takeover.clone()).await, rival) {
            (Err(MetaError::Stale), Some(predecessor)) => s.meta.take_over(Takeover { predecessor, ..takeover }).await,
            (taken, _) => taken,
        };
        self.losses.track_own_losses(legacy.unsynced.keys().copied());
        let granting = self.delegations.granting();
        for (attr, stamp, using) in taken.iter().flatten().cloned() {
            // A directory needs its delegation only for the kernel's names.
            let using = if attr.kind == Kind::File { using } else { Use::Read };
            if let Some(inode) = self.tables.cached_inode(attr.ino) {
                self.delegations.acquired(&s, &granting, &inode, attr, Grant::Excl { stamp }, using);
            }
        }
        drop(granting);
        self.recalls.is_taking_over.tell(|is| *is = false);
        if taken.is_err() {
            lost.extend(&kept);
        }
        self.delegations.fail_holders(&lost, &legacy.lock_users);
        match &taken {
            Ok(_) => self.delegations.adopt_locks(&kept, &legacy.lock_users),
            Err(MetaError::Stale | MetaError::NotPermitted) => {
                tracing::warn!(locks = legacy.locks.len(), "the previous session could not be taken over, so its locks are lost");
                self.losses.stop_if_lost(cause, &[], &Vec::from_iter(lost.iter().map(|lock| lock.owner.ino)));
                cached.iter().for_each(|inode| inode.state.lock().kernel.session_ended(s.generation));
            }
            Err(error) => return Err(from_meta(error.clone())),
        }
        let dropped = self.tables.runtime.spawn(self.clone().drop_all_inherited(s.clone(), cached));
        if taken.is_err() && !self.losses.is_stopped() {
            let _ = tokio::time::timeout(CACHES_GO, dropped).await;
        }
        Ok(())
    }

    /// The owners whose locks end with the lost changes. `delegations::lost_locks` gives the reason.
    fn detached_owners(&self, legacy: &Legacy) -> BTreeSet<LockOwner> {
        let attached = self.delegations.attached_owners(&legacy.locks, &legacy.lock_users);
        let has_lost_updates = legacy.unsynced.values().any(|updated_ns| *updated_ns > 0);
        let has_lost_pages = attached.iter().any(|owner| legacy.unsynced.contains_key(&owner.ino));
        if has_lost_updates || has_lost_pages { attached } else { BTreeSet::new() }
    }

    /// Returns the open files.
    fn adopt_handles(&self, legacy: &Legacy) -> Vec<Arc<Inode>> {
        let mut open = BTreeMap::new();
        for (&id, &(ino, flags, state)) in &legacy.handles {
            // The kernel forgets an inode only after its last release. That release may still be unanswered.
            let inode = self.tables.load_inode(ino, None).unwrap_or_else(|| self.load_unknown_file(ino));
            let handle = Handle::adopt(inode.clone(), flags, state).noted(&self.tables.config.ledger, id);
            let mut st = inode.state.lock();
            st.opens += 1;
            st.writers += u32::from(handle.writable());
            st.kernel.handle_adopted(handle.is_cached() && handle.writable());
            drop(st);
            self.tables.handles.insert(id, Arc::new(handle));
            open.insert(ino, inode);
        }
        open.into_values().collect()
    }

    fn load_unknown_file(&self, ino: InodeId) -> Arc<Inode> {
        let inode = self.tables.looked_up(ino, Kind::File);
        inode.state.lock().remove_lookups(1);
        inode
    }

    fn adopt_losses(&self, legacy: &Legacy, ended_ns: u64) {
        for &ino in BTreeSet::from_iter(legacy.errors.keys().chain(legacy.unsynced.keys())) {
            let errors =
                self.losses.adopt_errors(ino, legacy.errors.get(&ino).copied().unwrap_or(0), legacy.unsynced.get(&ino).copied(), ended_ns);
            match self.tables.load_inode(ino, None) {
                Some(inode) => inode.state.lock().errors = errors,
                None if errors.is_pending() => self.tables.unheard.lock().keep(ino, errors),
                None => {}
            }
        }
        legacy.directory_losses.iter().for_each(|&(dir, at_ns)| self.losses.directory_lost(dir, at_ns));
        legacy.reported.iter().for_each(|&(dir, thread)| _ = self.losses.mark_reported(dir, thread));
        // The ledger lacks the kind of an inode that the kernel has forgotten.
        let dirs = legacy.unsynced.keys().filter(|ino| self.tables.cached_inode(**ino).is_none_or(|inode| inode.kind == Kind::Dir));
        dirs.for_each(|dir| self.losses.directory_lost(*dir, self.tables.clock.boot_ns()));
        if legacy.has_unsynced() {
            self.delegations.remember_holders(&legacy.locks);
            tracing::warn!(inodes = legacy.unsynced.len(), "changes that were not synced were lost with the previous process");
        }
    }

    async fn drop_all_inherited(self: Arc<Self>, s: Arc<Session>, inodes: Vec<Arc<Inode>>) {
        let (dirs, files): (Vec<_>, Vec<_>) = inodes.into_iter().partition(|inode| inode.kind == Kind::Dir);
        let all = |inodes: Vec<Arc<Inode>>, at_once: Option<usize>| {
            let (vfs, s) = (self.clone(), s.clone());
            self.tables
                .runtime
                .spawn(stream::iter(inodes).for_each_concurrent(at_once, move |inode| vfs.clone().drop_one(s.clone(), inode)))
        };
        // A directory's lock may be held for long, and must not delay other inodes.
        let _ = futures::future::join(all(dirs, None), all(files, Some(DROPS_AT_ONCE))).await;
        self.losses.stop.follows_crash.store(false, Ordering::Release);
    }

    async fn drop_one(self: Arc<Self>, s: Arc<Session>, inode: Arc<Inode>) {
        self.kernel.drop_inherited(&inode).await;
        let mut st = inode.state.lock();
        if !s.is_over() {
            st.kernel.pages_dropped(s.generation);
            self.kernel.note_held(&inode, &mut st);
        }
    }

    /// Records what `legacy` says about unanswered requests, for the case that this process ends before it serves.
    pub fn note_unserved(&self, legacy: &Legacy) -> Vec<Note> {
        let Some(waiting) = &legacy.waiting else { return Vec::new() };
        let records = waiting.iter().cloned().map(Record::Waiting).chain([Record::Sealed]);
        // The seal goes first when they are dropped.
        let mut notes = Vec::from_iter(records.map(|record| self.tables.config.ledger.note(|| record)));
        notes.reverse();
        notes
    }

    /// Whether the successor would lose nothing. The answer lasts only while no operation runs.
    pub fn is_ready_to_seal(&self) -> bool {
        if self.delegations.returns.has_only_copy() {
            return false;
        }

        let has_session = !self.tables.current_session().is_over() && !self.tables.is_lease_lapsed();
        self.losses.is_stopped() || !self.commits.has_unsynced() && (has_session || self.tables.is_shut_down.load(Ordering::SeqCst))
    }

    /// Writes back like a sync, but leaves all errors to be reported by the files.
    pub async fn write_back_for_restart(&self) -> Result<()> {
        if self.tables.is_shut_down.load(Ordering::SeqCst) {
            return Ok(());
        }

        let s = self.delegations.session().await?;
        s.queue.drain().await?;
        self.commits.sync_active_inodes().await;
        self.commit_last_reads().await;
        Ok(())
    }

    /// Completes and freezes the ledger. No operation may run, except the `waiting` ones, which are never answered by this process.
    pub fn seal(&self, waiting: Vec<Bytes>) {
        let (ledger, mut notes) = (&self.tables.config.ledger, Vec::<Note>::new());
        let inodes = Vec::from_iter(self.tables.inodes.iter().map(|inode| inode.clone()));
        inodes.iter().for_each(|inode| inode.state.lock().note_if_synced());
        notes.extend(waiting.into_iter().map(|request| ledger.note(|| Record::Waiting(request))));
        notes.push(ledger.note(|| Record::Sealed));
        ledger.freeze();
    }

    /// Call it on the fresh mount, before its first operation.
    pub async fn inherit_losses(&self, stopped: &Legacy) {
        if stopped.bucket_root != self.tables.bucket.root {
            return;
        }
        self.adopt_incomplete(stopped);
        let before_ns = self.losses.process_start_ns().await;
        stopped.unreported().for_each(|ino| self.losses.mark_incomplete(ino, before_ns));
    }

    fn adopt_incomplete(&self, legacy: &Legacy) {
        legacy.incomplete.iter().for_each(|&(ino, before_ns)| self.losses.mark_incomplete(ino, before_ns));
    }
}
