//! Names and attributes: their operations and their caches.
//!
//! [`InodeNames`] is this part's state in an inode. Other parts use its methods.

mod ahead;
mod attr;
mod by_name;
mod claimed;
mod delegated;
mod dir;
pub(crate) mod dircache;
mod file_handle;
mod guesses;
mod link;
mod listed;
mod lookup;
pub(crate) mod make;
mod moves;
mod overtaking;
pub(crate) mod quota;
mod rename;
mod snapshots;
mod stalled_listings;
mod stalled_removals;
mod statfs;
mod unlink;
mod unnamed;
mod xattr;
mod xattr_cache;

use crate::commits::Commits;
use crate::data::{Reader, Writer};
use crate::delegations::Delegations;
use crate::inode::{Inode, Scope, State};
use crate::kernel::Kernel;
use crate::losses::Losses;
use crate::names::dircache::DirCache;
use crate::recalls::Recalls;
use crate::tables::Tables;
use crate::tables::resident::Charge;
use crate::types::{Error, NodeId, Result};
use bytes::Bytes;
use holdfast_meta_client::{Grant, rules};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{InodeFlags, Kind};
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;

pub(crate) struct Names {
    me: Weak<Names>,
    tables: Arc<Tables>,
    losses: Arc<Losses>,
    kernel: Arc<Kernel>,
    delegations: Arc<Delegations>,
    reader: Arc<Reader>,
    writer: Arc<Writer>,
    commits: Arc<Commits>,
    recalls: Arc<Recalls>,
    xattr_capacity: Arc<Semaphore>,
    ahead: ahead::ListingAhead,
    stalled_listings: parking_lot::Mutex<stalled_listings::Copies>,
    pub quotas: quota::Quotas,
}

impl Names {
    #[expect(clippy::too_many_arguments, reason = "it takes each part that it holds")]
    pub fn new(
        tables: &Arc<Tables>,
        losses: &Arc<Losses>,
        kernel: &Arc<Kernel>,
        delegations: &Arc<Delegations>,
        reader: &Arc<Reader>,
        writer: &Arc<Writer>,
        commits: &Arc<Commits>,
        recalls: &Arc<Recalls>,
        memory_bytes: u64,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            tables: tables.clone(),
            losses: losses.clone(),
            kernel: kernel.clone(),
            delegations: delegations.clone(),
            reader: reader.clone(),
            writer: writer.clone(),
            commits: commits.clone(),
            recalls: recalls.clone(),
            xattr_capacity: xattr_cache::capacity(memory_bytes),
            ahead: Default::default(),
            stalled_listings: Default::default(),
            quotas: Default::default(),
        })
    }
}

/// The names in one inode, and its place in the queue of changes.
///
/// `queued`, `creation` and `queued_writes` change when an entry is queued or committed; `creation` never exceeds `queued`.
/// `changed_at` advances whenever `changing` falls or an entry is queued.
#[derive(Default)]
pub(crate) struct InodeNames {
    /// The number of the last uncommitted queue entry that concerns the inode, or 0.
    queued: u64,
    /// The same for the entry that creates it.
    creation: u64,
    /// The same for the entry that empties it. Until then, the committed map is void and nothing else may publish.
    emptying: u64,
    /// The first name of an unnamed file is queued. The file stays pinned until that is committed.
    is_being_linked: bool,
    /// The last entry that changes one of its names. It is valid while `queued` is not 0.
    naming: u64,
    /// The same for the last entry that is more than its data.
    last_step: u64,
    /// The last entry that would fail if the inode were gone. It may be committed.
    last_essential_step: u64,
    was_unlinked_in_stall: bool,
    /// `attr_changes` when the dirty data was last given a place in the queue.
    queued_writes: u64,
    /// This mount created the inode, and no other client has looked at it.
    private: bool,
    /// Synchronous commands under way.
    changing: u32,
    /// When this mount last changed the inode, in the order of `Vfs::next_change`.
    changed_at: u64,
    /// Operations of ours under way in this directory.
    dir_ops: u32,
    entries: Option<Box<DirCache>>,
    /// The file that the kernel has last found in this directory without a delegation.
    last_found: Option<Box<(Bytes, InodeId)>>,
    /// A symlink's target, which never changes.
    target: Option<(Bytes, Charge)>,
    xattrs: xattr_cache::XattrCache,
    quota: Scope,
}

impl InodeNames {
    /// The queue entry that makes its names durable, or 0.
    pub fn naming(&self) -> u64 {
        self.naming.min(self.queued)
    }

    /// The queue entry that makes everything but its data durable, or 0.
    pub fn last_step(&self) -> u64 {
        self.last_step.min(self.queued)
    }

    pub fn last_essential_step(&self) -> u64 {
        self.last_essential_step
    }

    pub fn note_step(&mut self, number: u64, is_essential: bool) {
        self.last_step = number;
        if is_essential {
            self.last_essential_step = number;
        }
    }

    pub fn note_unlink_in_stall(&mut self) {
        self.was_unlinked_in_stall = true;
    }

    pub fn was_unlinked_in_stall(&self) -> bool {
        self.was_unlinked_in_stall
    }

    /// The queue still has the names that it changes.
    pub fn forget_entries(&mut self) {
        self.entries = None;
    }

    /// The queue entry `number` concerns the inode. `change` is the mount's count of its own changes.
    pub fn enqueued(&mut self, number: u64, change: u64, changes_names: bool) {
        self.queued = number;
        self.changed_at = change;
        if changes_names {
            self.naming = number;
        }
    }

    /// `writes` is [`crate::data::FileData::attr_changes`] when the dirty data was queued.
    pub fn note_queued_writes(&mut self, writes: u64) {
        self.queued_writes = writes;
    }

    /// The entries up to `last` are committed. Returns whether none is left for this inode.
    pub fn dequeue_through(&mut self, last: u64) -> bool {
        if self.queued <= last {
            self.queued = 0;
            self.is_being_linked = false;
            self.was_unlinked_in_stall = false;
        }
        self.queued == 0
    }

    pub fn end_creation(&mut self) {
        self.creation = 0;
    }

    pub fn end_emptying(&mut self) {
        self.emptying = 0;
    }

    pub fn is_being_emptied(&self) -> bool {
        self.emptying > 0
    }

    pub fn is_being_linked(&self) -> bool {
        self.is_being_linked
    }

    pub fn queued(&self) -> u64 {
        self.queued
    }

    /// The queue entry that creates or empties it, or 0. Until that is committed, the file has no committed data.
    pub fn origin(&self) -> u64 {
        self.creation.max(self.emptying)
    }

    /// Whether the metadata service does not know the inode yet.
    pub fn is_being_created(&self) -> bool {
        self.creation > 0
    }

    pub fn is_created_after(&self, entry: u64) -> bool {
        self.creation > entry
    }

    pub fn is_changing(&self) -> bool {
        self.changing > 0
    }

    pub fn changed_after(&self, change: u64) -> bool {
        self.changed_at > change
    }

    pub fn is_idle(&self) -> bool {
        self.dir_ops == 0 && self.changing == 0 && self.queued == 0
    }

    pub fn is_private(&self) -> bool {
        self.private
    }

    /// Another client has looked at the inode.
    pub fn share(&mut self) {
        self.private = false;
    }

    pub fn has_quota(&self) -> bool {
        self.quota != Scope::Unlimited
    }

    pub fn set_quota(&mut self, scope: Scope) {
        self.quota = scope;
    }

    /// The kernel learns these flags with a reply.
    pub fn report_flags(&mut self, flags: InodeFlags) {
        self.xattrs.reported = flags;
    }

    /// Drops the caches and the place in the queue.
    pub fn discard(&mut self) {
        self.xattrs.invalidate();
        self.entries = None;
        (self.queued, self.creation, self.private) = (0, 0, false);
        self.emptying = 0;
        self.is_being_linked = false;
        (self.last_essential_step, self.was_unlinked_in_stall) = (0, false);
    }
}

impl State {
    /// The cached entries of a directory.
    pub(crate) fn cached_entries(&self) -> impl Iterator<Item = (&bytes::Bytes, holdfast_objstore_proto::InodeId)> {
        self.namespace.entries.iter().flat_map(|entries| entries.present())
    }

    /// Whether every write so far has its place in the queue.
    pub(crate) fn is_data_queued(&self) -> bool {
        self.namespace.queued > 0 && self.namespace.queued_writes == self.data.attr_changes()
    }
}

pub(crate) fn check_name(name: &[u8]) -> Result<()> {
    rules::check_name(name).map_err(crate::error::from_meta)
}

/// An operation of ours under way in a directory: keeps the inode in the table.
pub(crate) struct DirOp<'a> {
    commits: &'a Commits,
    pub dir: Arc<Inode>,
    /// The grant when the operation began. A name that it makes may be cached only if this grant lasts.
    pub grant: Grant,
}

impl Names {
    pub(crate) fn in_dir(&self, node: NodeId) -> Result<DirOp<'_>> {
        let dir = self.tables.inode(node)?;
        if dir.kind != Kind::Dir {
            return Err(Error::NotDir);
        }
        let grant = {
            let mut st = dir.state.lock();
            st.namespace.dir_ops += 1;
            st.lease.current()
        };
        Ok(DirOp { commits: &self.commits, dir, grant })
    }
}

impl Drop for DirOp<'_> {
    fn drop(&mut self) {
        let forgotten = {
            let mut st = self.dir.state.lock();
            st.namespace.dir_ops -= 1;
            st.namespace.dir_ops == 0 && st.lookups == 0 && st.opens == 0
        };
        if forgotten {
            self.commits.reap(&self.dir);
        }
    }
}
