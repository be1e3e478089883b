//! The trait the bindings drive.

use crate::flags;
use crate::metrics::Metrics;
use crate::op::{NodeId, Op};
use crate::reply::Reply;
use holdfast_objstore_base::BoxFuture;

/// Who asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Context {
    pub uid: u32,
    pub gid: u32,
    /// Of the calling thread; 0 when it is in another namespace or the kernel itself asks.
    pub pid: u32,
    /// The request's number, as [`Filesystem::interrupted`] names it.
    pub unique: u64,
}

/// What the kernel said at INIT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KernelInfo {
    pub major: u32,
    pub minor: u32,
    /// Flags on offer, as in [`crate::flags`].
    pub flags: u64,
    /// Bytes.
    pub max_readahead: u32,
}

/// What the filesystem wants at INIT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InitReply {
    /// Wanted flags; those not on offer are dropped.
    pub flags: u64,
    /// Time stamps are multiples of this many nanoseconds.
    pub time_gran_ns: u32,
}

impl Default for InitReply {
    fn default() -> Self {
        Self { flags: flags::WANTED, time_gran_ns: 1 }
    }
}

/// An answer, now or later.
pub enum Answer<'a> {
    Ready(Reply),
    Later(BoxFuture<'a, Reply>),
}

/// Returns a number that changes while written data is being stored. It must not block.
pub type WriteProgress = Box<dyn Fn() -> u64 + Send>;

/// A node that the kernel forgets `lookups` lookups of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forget {
    pub node: NodeId,
    pub lookups: u64,
}

/// A filesystem, as a binding sees it. Several threads call it at once.
///
/// `handle` must be quick to return; what may wait goes into the future, which is first polled at once, on the same thread,
/// inside a tokio runtime. The future is dropped unfinished only when the mount ends.
pub trait Filesystem: Send + Sync + 'static {
    /// Called once, before anything else, by whoever mounts.
    fn init(&self, _kernel: &KernelInfo) -> InitReply {
        InitReply::default()
    }

    /// Answers one operation.
    fn handle(&self, context: Context, op: Op) -> Answer<'_>;

    /// Lookup counts to take back; must not wait.
    fn forget(&self, _items: &[Forget]) {}

    /// Whether the release may end a lock. The binding then keeps it in order with the lock requests.
    fn may_hold_locks(&self, _release: &crate::op::Release) -> bool {
        false
    }

    /// The caller of this operation, still unanswered, has got a signal. It goes on waiting until it is answered; EINTR is fine.
    fn interrupted(&self, _unique: u64) {}

    /// While changes cannot proceed: a future for the end of the outage, or an errno. Changes wait unstarted, so a kill cancels them.
    fn outage(&self) -> Option<BoxFuture<'_, Result<(), i32>>> {
        None
    }

    /// A change of `node`, or of `name` in it, ended after the kernel was given EINTR for its killed caller.
    fn changed_unreported(&self, _node: NodeId, _name: Option<bytes::Bytes>) {}

    /// A request for `node` failed with EIO or ENOSPC after the kernel was given another reply.
    fn failure_unreported(&self, _node: NodeId) {}

    /// Called before a lock request that does not wait. The result runs if the request succeeds after the kernel was given an error.
    fn undo_for_lock(&self, _request: &crate::op::Setlk) -> Option<Undo> {
        None
    }

    /// The kernel repeats an open of `node` that a crashed process had read.
    fn open_repeated(&self, _node: NodeId) {}

    /// A request gets EIO once it has waited this long without [`Self::write_progress`]. Its work continues.
    /// Only the `/dev/fuse` loop applies it.
    fn request_timeout(&self) -> Option<std::time::Duration> {
        None
    }

    fn write_progress(&self) -> WriteProgress {
        Box::new(|| 0)
    }

    /// Whether a close is what makes a file durable. The close of an exiting program is then worth waiting for.
    fn commits_at_close(&self) -> bool {
        false
    }

    /// Whether a sync is a call to another process, which any thread can make.
    fn syncs_remotely(&self) -> bool {
        false
    }

    /// Whether every request waits because the cluster cannot be reached. Must not block.
    fn is_cut_off(&self) -> bool {
        false
    }

    /// Where the binding records its requests. Called once.
    fn metrics(&self) -> Metrics {
        Metrics::default()
    }

    /// The mount is over. Nothing follows.
    fn destroy(&self) {}
}

/// Takes back the effect of a request. It must not block.
pub type Undo = Box<dyn FnOnce() + Send>;
