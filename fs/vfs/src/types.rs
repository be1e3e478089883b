//! Arguments and replies of the operations, and the two small traits round them. No FUSE in here: the adapter translates.
//!
//! What always holds: offsets and lengths are bytes, times are nanoseconds since the epoch, names are one path component.
//! What it leaves out: errno (the adapter chooses it from [`Error`]) and wire layout.

use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::{Kind, TimeNs, XattrCondition};
use std::time::Duration;

/// The root of the mount.
pub const ROOT: NodeId = NodeId(1);
/// Preferred I/O size, for `st_blksize`.
pub const BLKSIZE: u32 = 4096;

/// A node as the kernel knows it. 1 is the root of the mounted bucket; every other is its inode's number. Never reused, so the
/// generation is always 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(pub u64);

/// An open file or directory (`fh`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct HandleId(pub u64);

/// Who asks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Caller {
    pub uid: u32,
    pub gid: u32,
    pub pid: u32,
}

/// Named by what went wrong; the adapter maps each to one errno (named in brackets).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// [ENOENT]
    #[error("no such entry")]
    NotFound,
    /// [ENODATA]
    #[error("no such extended attribute")]
    NoAttribute,
    /// [ESTALE]
    #[error("the inode is gone")]
    Stale,
    /// [EEXIST]
    #[error("entry exists")]
    Exists,
    /// [ENOTDIR]
    #[error("not a directory")]
    NotDir,
    /// [EISDIR]
    #[error("is a directory")]
    IsDir,
    /// [ENOTEMPTY]
    #[error("directory is not empty")]
    NotEmpty,
    /// [EINVAL]
    #[error("invalid argument")]
    Invalid,
    /// [ENAMETOOLONG]
    #[error("name too long")]
    NameTooLong,
    /// [EPERM]
    #[error("operation not permitted")]
    NotPermitted,
    /// [EMLINK]
    #[error("too many links")]
    TooManyLinks,
    /// [ENOSPC]
    #[error("no space")]
    NoSpace,
    /// [EDQUOT]
    #[error("the quota is exceeded")]
    QuotaExceeded,
    /// [EXDEV]
    #[error("the name would cross the border of a directory quota")]
    CrossesQuota,
    /// [EFBIG]
    #[error("file too large")]
    FileTooLarge,
    /// [EBADF]
    #[error("no such handle, or not open for this")]
    BadHandle,
    /// [ENXIO] lseek past the last data.
    #[error("no data or hole there")]
    NoSuchOffset,
    /// [EOPNOTSUPP]
    #[error("not supported")]
    NotSupported,
    /// [ENOSYS] The kernel stops asking.
    #[error("not implemented")]
    NotImplemented,
    /// [EIO] Data or metadata could not be read, written or made durable; the log says why.
    #[error("input or output error")]
    Io,
}

pub type Result<T> = std::result::Result<T, Error>;

/// Why a mount could not start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The service opens no session now, for a reason that no errno can carry.
    #[error("{0}")]
    NoSession(String),
    #[error(transparent)]
    Failed(#[from] Error),
}

/// `struct stat` without padding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileAttr {
    /// The node, which is also `st_ino`.
    pub node: NodeId,
    pub kind: Kind,
    /// Permission bits, suid, sgid, sticky: `& 0o7777`. The file type is `kind.mode_bits()`.
    pub mode: u32,
    pub nlink: u32,
    pub uid: u32,
    pub gid: u32,
    pub rdev: u32,
    pub size: u64,
    /// Units of 512 bytes.
    pub blocks: u64,
    pub atime: TimeNs,
    pub mtime: TimeNs,
    pub ctime: TimeNs,
    pub btime: TimeNs,
}

/// Attributes and how long the kernel may keep them (zero: not at all).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttrReply {
    pub attr: FileAttr,
    pub attr_valid: Duration,
}

/// A name's inode. Counts as one lookup of `attr.node`, to be given back with `forget`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryReply {
    pub attr: FileAttr,
    pub attr_valid: Duration,
    /// How long the kernel may keep the name.
    pub entry_valid: Duration,
}

/// The answer to a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupReply {
    Found(EntryReply),
    /// No such name, which the kernel may remember for `entry_valid` (a reply with node 0); ENOENT when that is zero.
    Absent {
        entry_valid: Duration,
    },
}

/// An open file or directory and how the kernel is to treat it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenReply {
    pub handle: HandleId,
    /// FOPEN_DIRECT_IO: opened with O_DIRECT, or while the file is shared.
    pub direct_io: bool,
    /// FOPEN_KEEP_CACHE: pages the kernel has are good.
    pub keep_cache: bool,
    /// FOPEN_PARALLEL_DIRECT_WRITES (only with `direct_io`).
    pub parallel_direct_writes: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateReply {
    pub entry: EntryReply,
    pub open: OpenReply,
}

/// A time to set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetTime {
    Now,
    At(TimeNs),
}

/// setattr: what is `None` stays.
#[derive(Debug, Clone, Default)]
pub struct SetAttrArgs {
    /// `& 0o7777`.
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// Truncate or extend.
    pub size: Option<u64>,
    pub atime: Option<SetTime>,
    pub mtime: Option<SetTime>,
    pub ctime: Option<TimeNs>,
    /// FATTR_FH: ftruncate.
    pub handle: Option<HandleId>,
    /// FATTR_KILL_SUIDGID: clear suid, and sgid of an executable, with a truncation.
    pub kill_suidgid: bool,
}

/// open, and the open half of create.
#[derive(Debug, Clone, Copy, Default)]
pub struct OpenFlags {
    /// `O_*` as open(2) has them.
    pub flags: i32,
    /// FUSE_OPEN_KILL_SUIDGID, with O_TRUNC.
    pub kill_suidgid: bool,
}

/// create.
#[derive(Debug, Clone)]
pub struct CreateArgs {
    pub parent: NodeId,
    pub name: Bytes,
    /// Permission bits after the umask.
    pub mode: u32,
    pub open: OpenFlags,
}

/// mknod (and mkdir, with `Kind::Dir`).
#[derive(Debug, Clone)]
pub struct MknodArgs {
    pub parent: NodeId,
    pub name: Bytes,
    pub kind: Kind,
    pub mode: u32,
    pub rdev: u32,
}

/// rename, with the `RENAME_*` flags of renameat2(2): NOREPLACE and EXCHANGE, one at most; others are `Invalid`.
#[derive(Debug, Clone)]
pub struct RenameArgs {
    pub parent: NodeId,
    pub name: Bytes,
    pub new_parent: NodeId,
    pub new_name: Bytes,
    pub flags: u32,
}

#[derive(Debug, Clone, Copy)]
pub struct ReadArgs {
    pub node: NodeId,
    pub handle: HandleId,
    pub offset: u64,
    pub len: u32,
}

/// Where the kernel puts the bytes of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadKind {
    /// Into its page cache.
    Fill,
    /// Into the caller's buffer. The mount may cache them.
    Plain,
    /// The same with O_DIRECT, so nobody does.
    Direct,
}

/// write. Aligned payloads of direct writes go to the devices as they are, without a copy.
#[derive(Debug, Clone)]
pub struct WriteArgs {
    pub node: NodeId,
    pub handle: HandleId,
    pub offset: u64,
    pub data: Bytes,
    /// The request's open flags have O_APPEND: `offset` is a guess. Not the handle's flags: fcntl(2) changes them.
    pub append: bool,
    /// The request's open flags have O_DIRECT: reply when the write quorum's devices have the bytes.
    pub direct: bool,
    /// The request's open flags have O_SYNC or O_DSYNC: durable and published before the reply.
    pub sync: bool,
    /// FUSE_WRITE_KILL_SUIDGID.
    pub kill_suidgid: bool,
    /// FUSE_WRITE_CACHE: the kernel writes back a mapped page. Never waits for a recall; `handle` may be any handle of the node.
    pub from_cache: bool,
}

#[derive(Debug, Clone)]
pub struct SetXattrArgs {
    pub name: Bytes,
    pub value: Bytes,
    pub condition: XattrCondition,
    /// With an access ACL: the caller is outside the file's group.
    pub clear_sgid: bool,
}

/// copy_file_range.
#[derive(Debug, Clone, Copy)]
pub struct CopyArgs {
    pub from: HandleId,
    pub from_offset: u64,
    pub to: HandleId,
    pub to_offset: u64,
    pub len: u64,
}

/// A directory entry. `next` is the cookie a reader passes to go on after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirItem {
    pub node: NodeId,
    pub name: Bytes,
    pub kind: Kind,
    pub next: u64,
    /// readdirplus, except for `.` and `..`: as a lookup would answer.
    pub entry: Option<EntryReply>,
}

/// statfs, in units of `bsize` bytes of what a user can store after the code's overhead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StatFs {
    pub bsize: u32,
    pub blocks: u64,
    pub bfree: u64,
    pub bavail: u64,
    /// Without a quota on files, a round number that is never used up.
    pub files: u64,
    pub ffree: u64,
    pub namelen: u32,
}

/// What lseek looks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seek {
    Data,
    Hole,
}

/// Takes things out of the kernel's caches. Implemented by the binding, on a thread of its own that serves no request.
pub trait KernelNotify: Send + Sync + 'static {
    /// The thread, its process and that process's ancestors. Empty if the thread cannot be observed.
    fn lineage(&self, _thread: u32) -> BoxFuture<'static, Vec<Task>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// False only if the two threads surely belong to different processes. It does not wait, even while one executes a program.
    fn may_share_process(&self, thread: u32, other: u32) -> bool {
        thread == other
    }

    /// FUSE_NOTIFY_INVAL_INODE. `offset < 0`: attributes only. Otherwise also pages of `[offset, offset + len)`, `len` 0: to the end;
    /// dirty mapped pages come back as WRITEs before it completes.
    fn inval_inode(&self, node: NodeId, offset: i64, len: i64) -> BoxFuture<'static, ()>;
    /// [`Self::inval_inode`] for pages, with a way to see that it is blocked.
    fn inval_pages(&self, node: NodeId, offset: i64, len: i64) -> PageInvalidation {
        PageInvalidation { done: self.inval_inode(node, offset, len), is_asleep: Box::new(|| true) }
    }
    /// Completes when the mapped pages that the kernel was already writing back during [`Self::inval_inode`] have arrived too.
    fn written_back(&self, _node: NodeId) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    /// FUSE_NOTIFY_INVAL_ENTRY with FUSE_EXPIRE_ONLY. Takes the directory's lock in the kernel.
    fn inval_entry(&self, parent: NodeId, name: Bytes) -> BoxFuture<'static, ()>;
    /// The same without FUSE_EXPIRE_ONLY: the kernel frees the name and all unused ones below it, and detaches their mounts.
    fn drop_entry(&self, _parent: NodeId, _name: Bytes) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    /// Drops the attributes of many nodes, and the listings of those that are marked as directories. It waits for no request.
    fn inval_attrs_and_listings(&self, nodes: Vec<(NodeId, bool)>) -> BoxFuture<'static, ()> {
        let each = Vec::from_iter(nodes.into_iter().map(|(node, is_dir)| self.inval_inode(node, if is_dir { 0 } else { -1 }, 0)));
        Box::pin(async { _ = futures::future::join_all(each).await })
    }
    /// Completes when `thread` has processed a reply that it was sent `age` ago. Thread 0 is unknown.
    fn reply_stored(&self, _thread: u32, _age: Duration) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    /// Has the kernel fetch the attributes of `node` until it stores them. `thread` may have the inode open.
    fn refresh_inode(&self, _node: NodeId, _thread: u32) -> BoxFuture<'static, Refreshed> {
        Box::pin(std::future::ready(Refreshed::Stored))
    }
    /// The size that the kernel has for `node` now, unless this process cannot name the inode. `thread` may have it open.
    fn stored_size(&self, _node: NodeId, _thread: u32) -> BoxFuture<'static, Option<u64>> {
        Box::pin(std::future::ready(None))
    }
    /// Has the kernel look up a name in the root, as a program would.
    fn look_up_in_root(&self, _name: Bytes) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    /// Whether a request from `thread` is part of [`Self::refresh_inode`].
    fn is_refresher(&self, _thread: u32) -> bool {
        false
    }
}

/// The result of [`KernelNotify::inval_pages`].
pub struct PageInvalidation {
    pub done: BoxFuture<'static, ()>,
    /// Whether it sleeps in the kernel, as it does on a locked page. True also if that cannot be observed.
    pub is_asleep: Box<dyn Fn() -> bool + Send + Sync>,
}

/// The outcome of [`KernelNotify::refresh_inode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refreshed {
    Stored,
    /// The kernel discarded every reply. A later attempt may succeed.
    Discarded,
    /// This process has no way to name the inode.
    Unreachable,
}

/// Kernel behaviour that decides what the kernel may cache. The default has every feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KernelFeatures {
    /// A name can be expired without unmounting what is below it. Otherwise no name is cached.
    pub expires_names: bool,
    /// Expiry also reaches names that are cached as absent. Otherwise those are not cached.
    pub expires_absent_names: bool,
    /// FOPEN_DIRECT_IO handles can be mapped, and their writes drop cached pages (Linux 6.6). Otherwise that flag is not used.
    pub coherent_direct_io: bool,
    /// A reader that has slept on a page looks it up again (Linux 5.12). Otherwise a file grows only after its readers have run.
    pub rechecks_awaited_pages: bool,
    pub page_bytes: u64,
}

impl Default for KernelFeatures {
    fn default() -> Self {
        Self { expires_names: true, expires_absent_names: true, coherent_direct_io: true, rechecks_awaited_pages: true, page_bytes: 4096 }
    }
}

/// For a vfs without a kernel above it.
pub struct NoKernel;

impl KernelNotify for NoKernel {
    fn inval_inode(&self, _: NodeId, _: i64, _: i64) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    fn inval_entry(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// Limits and times, fixed at connect.
#[derive(Debug, Clone)]
pub struct Config {
    /// Names the session in `status`.
    pub client: String,
    /// The other mounts of the process, if there can be any.
    pub group: Option<std::sync::Arc<crate::vfs::group::MountGroup>>,
    /// How long the kernel may keep names and attributes under a grant.
    pub valid: Duration,
    /// Dirty data older than this is written; what is written and unpublished for this long is published.
    pub dirty_age: Duration,
    /// Dirty and in-flight bytes of one inode above which its writers wait: bounds how long a recall takes.
    pub inode_dirty_bytes_max: u64,
    /// Stripes in flight from buffered writes.
    pub stripes_in_flight_max: usize,
    /// Unpublished extents of one inode above which a publish starts; at eight times as many its writers wait.
    pub pending_extents_max: usize,
    /// Extents that one Publish names at most, unless one stripe alone brings more.
    pub publish_extents_max: usize,
    /// The same in a batch, which should publish a closed file whole. So many extents still fit in one command.
    pub batch_extents_max: usize,
    /// How long a write waits for the replacement of failed local devices before EIO.
    pub unavailable_wait: Duration,
    /// How long a program waits in an outage before EIO. `None`: without limit. Dirty data stays in either case.
    pub outage_timeout: Option<Duration>,
    /// False if dirty data is dropped when the object cluster reports an outage, as `--store-timeout` asks.
    pub keeps_data_in_outage: bool,
    /// How long readers may go on with a stripe that was superseded before it was published.
    pub delete_grace: Duration,
    /// Read-ahead of one handle, at most.
    pub readahead_bytes_max: u64,
    /// Memory for the committed extent maps of all mounts of the process.
    pub map_cache_bytes: usize,
    /// A reader that has been in this many chunks of a file will visit the others too. The mount then maintains the map in the background.
    pub large_map_chunks: usize,
    /// Bytes kept with those maps because no OSD has them yet.
    pub inline_cache_bytes_max: usize,
    /// The data of small files that one batch carries. Further ones are written to stripes.
    pub batch_inline_bytes_max: usize,
    /// The store charges per request, so write-back hands it few, large batches.
    pub batch_writeback: bool,
    /// A large direct write is answered before the devices have it.
    pub write_behind: bool,
    /// On a remote mount, a read-write descriptor that is opened under a delegation uses the page cache.
    pub cache_rw: bool,
    /// Every change of names and attributes is committed before it returns.
    pub dirsync: bool,
    /// A process that has written through a descriptor syncs the file when it closes that.
    pub syncclose: bool,
    /// The name of the directory of snapshots at the root, if the mount has one.
    pub snapdir: Option<Bytes>,
    /// The path from the bucket's root to the mount's root. A mount of a subdirectory has no directory of snapshots.
    pub subdir: Vec<Bytes>,
    /// The snapshot to show instead of the bucket, with the inode numbers that its files have in the bucket.
    pub snapshot: Option<Bytes>,
    /// The mount has a scoped token. It hands its garbage to the leader, and asks for write delegations only to write.
    pub is_scoped: bool,
    /// The kernel refuses changes, until a remount of which the mount is not told.
    pub starts_read_only: bool,
    /// Reads advance the access times of files, as with `relatime`.
    pub notes_reads: bool,
    /// The mount stops if a crash of its previous process has lost changes or locks.
    pub stops_after_crash: bool,
    /// The same for an eviction.
    pub stops_after_eviction: bool,
    /// After an eviction, a thread that had closed a lost file gets an error from its next change.
    pub reports_to_authors: bool,
    /// Where a remote mount saves the closed files that its session could not commit. Without it, they are lost.
    pub archives: Option<std::sync::Arc<dyn crate::returning::Archives>>,
    /// A bug that the simulator plants: files return although another client has changed them.
    pub returns_unchecked: bool,
    /// Where the mount records what its next process needs.
    pub ledger: crate::ledger::Ledger,
    /// What the previous process has left. [`Vfs::take_over`](crate::Vfs::take_over) must follow.
    pub legacy: Option<std::sync::Arc<crate::vfs::restart::Legacy>>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            client: "mount".into(),
            group: None,
            valid: Duration::from_secs(3600),
            dirty_age: Duration::from_secs(5),
            inode_dirty_bytes_max: 64 << 20,
            stripes_in_flight_max: 8,
            // Each Publish rewrites the chunks that it touches, so large ones are cheaper. Writers wait if it has to be cut.
            pending_extents_max: 7680,
            publish_extents_max: 8192,
            batch_extents_max: 16_384,
            unavailable_wait: Duration::from_secs(30),
            outage_timeout: None,
            keeps_data_in_outage: true,
            delete_grace: Duration::from_secs(2),
            readahead_bytes_max: 16 << 20,
            map_cache_bytes: 64 << 20,
            large_map_chunks: 4,
            inline_cache_bytes_max: 4 << 20,
            batch_inline_bytes_max: 2 << 20,
            batch_writeback: false,
            write_behind: true,
            cache_rw: false,
            dirsync: false,
            syncclose: false,
            snapdir: Some(Bytes::from_static(b".snapshots")),
            subdir: Vec::new(),
            snapshot: None,
            is_scoped: false,
            starts_read_only: false,
            notes_reads: false,
            stops_after_crash: false,
            stops_after_eviction: false,
            reports_to_authors: false,
            archives: None,
            returns_unchecked: false,
            ledger: Default::default(),
            legacy: None,
        }
    }
}

/// A thread or a process.
#[derive(Debug, Clone, Copy)]
pub struct Task {
    pub id: u32,
    /// Boot time, rounded down.
    pub started_ns: u64,
    /// Its memory does not come from the next task of the lineage.
    pub begins_program: bool,
    /// It is a thread of the kernel's NFS server.
    pub is_nfs_server: bool,
}
