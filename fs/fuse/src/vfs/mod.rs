//! The mount proper: our operations as calls of `fs/vfs`.
//!
//! What it is: decode → vfs → reply, nothing else. What always holds: the errno of every vfs error is chosen here, in one table.

mod acting;
mod create;
mod credentials;
mod dirs;
mod durable_changes;
mod flat;
mod load;
mod locks;
mod moved;
mod permission;
mod privileges;
mod ranges;
mod read_only;
mod repeat;
mod root_squash;
mod set_id;
mod sizes;
mod syncfs;
mod system_call;
mod translate;
mod user_sync;
mod versions;
mod xattrs;

pub use flat::FlatAdapter;
pub use read_only::WindDown;
pub use user_sync::{XATTR_SYNC, XATTR_SYNC_BEGIN};

use crate::filesystem::{Answer, Context, Filesystem, Forget, InitReply, KernelInfo, Undo, WriteProgress};
use crate::flags;
use crate::metrics::Metrics;
use crate::op::{self, Op};
use crate::reply::{Parts, Reply};
use holdfast_fs_vfs::{self as fs, Caller, HandleId, NodeId, OpenFlags, ReadArgs, ReadKind, RenameArgs, Vfs, WriteArgs};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::XATTR_QUOTA;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::oneshot;
use translate::{attr, entry, errno, opened};

/// A vfs, as a binding sees it.
pub struct VfsAdapter {
    vfs: Arc<Vfs>,
    /// Lock requests by number. Dropping the sender interrupts one.
    interrupts: Mutex<HashMap<u64, oneshot::Sender<()>>>,
    lookups: moved::LatestLookups,
    metrics: Metrics,
    wind_down: WindDown,
    exchanges: versions::Exchanges,
    size_turn: tokio::sync::Mutex<()>,
    announced: user_sync::Announced,
    nfs_threads: durable_changes::NfsThreads,
    root_squash: Option<root_squash::RootSquash>,
    set_id: set_id::SetIdMarker,
}

impl VfsAdapter {
    pub fn new(vfs: Arc<Vfs>) -> Self {
        Self {
            vfs,
            interrupts: Mutex::default(),
            lookups: Default::default(),
            metrics: Metrics::default(),
            wind_down: WindDown::default(),
            exchanges: Default::default(),
            size_turn: Default::default(),
            announced: Default::default(),
            nfs_threads: Default::default(),
            root_squash: None,
            set_id: Default::default(),
        }
    }

    pub fn wind_down(&self) -> WindDown {
        self.wind_down.clone()
    }

    /// The mounts of a process share their metrics.
    pub fn with_metrics(self, metrics: Metrics) -> Self {
        Self { metrics, ..self }
    }
}

fn node(n: op::NodeId) -> NodeId {
    NodeId(n.0)
}

fn caller(c: Context) -> Caller {
    Caller { uid: c.uid, gid: c.gid, pid: c.pid }
}

fn handle(h: op::Handle) -> HandleId {
    HandleId(h.0)
}

/// A result as a reply.
fn reply<T>(result: fs::Result<T>, make: impl FnOnce(T) -> Reply) -> Reply {
    match result {
        Ok(value) => make(value),
        Err(e) => Reply::Err(errno(e)),
    }
}

fn empty(result: fs::Result<()>) -> Reply {
    reply(result, |()| Reply::Empty)
}

fn later<'a>(work: impl Future<Output = Reply> + Send + 'a) -> Answer<'a> {
    Answer::Later(Box::pin(work))
}

impl Filesystem for VfsAdapter {
    fn init(&self, kernel: &KernelInfo) -> InitReply {
        self.vfs.set_kernel(translate::features(kernel));
        self.set_id.set_kernel(kernel);
        let mut reply = InitReply::default();
        reply.flags |= flags::POSIX_ACL | flags::DONT_MASK | flags::EXPORT_SUPPORT;
        // Storing a size zeroes the cached bytes beyond it. The kernel must then drop those pages, because the size can be a late one.
        reply.flags &= !flags::EXPLICIT_INVAL_DATA;
        if self.vfs.is_leased() {
            // Cached pages then expire with the attributes, even while this process is stopped.
            reply.flags |= flags::AUTO_INVAL_DATA;
        }
        if self.vfs.supports_locks() {
            reply.flags |= flags::POSIX_LOCKS | flags::FLOCK_LOCKS;
        }
        reply
    }

    fn handle(&self, c: Context, mut op: Op) -> Answer<'_> {
        self.count_request(c, &op);
        self.set_id.mark(c, &mut op);
        let needs_user = acting::needs_user(&op);
        let answer = repeat::across_sessions(&self.vfs, op, move |op| self.dispatch_if_permitted(c, op));
        if needs_user { acting::for_user(c.uid, answer) } else { answer }
    }

    fn may_hold_locks(&self, release: &op::Release) -> bool {
        self.vfs.may_hold_locks(node(release.ino), handle(release.handle))
    }

    fn interrupted(&self, unique: u64) {
        self.interrupts.lock().remove(&unique);
    }

    fn metrics(&self) -> Metrics {
        self.metrics.clone()
    }

    fn destroy(&self) {
        // A stopped mount can stay in place without a connection. Its owner watches for the unmount.
        if !self.vfs.is_stopped() {
            self.vfs.set_unmounted();
        }
    }

    fn outage(&self) -> Option<BoxFuture<'_, Result<(), i32>>> {
        let is_lapsed = self.vfs.is_leased() && self.vfs.is_lease_lapsed() && !self.vfs.is_stopped();
        if is_lapsed { Some(Box::pin(async { self.vfs.wait_for_lease().await.map_err(errno) })) } else { None }
    }

    fn changed_unreported(&self, changed: op::NodeId, name: Option<bytes::Bytes>) {
        self.vfs.changed_unreported(node(changed), name);
    }

    fn open_repeated(&self, opened: op::NodeId) {
        self.vfs.open_repeated(node(opened));
    }

    fn failure_unreported(&self, failed: op::NodeId) {
        self.vfs.failure_unreported(node(failed));
    }

    fn undo_for_lock(&self, request: &op::Setlk) -> Option<Undo> {
        self.undo_for(request)
    }

    fn is_cut_off(&self) -> bool {
        self.vfs.is_lease_lapsed()
    }

    fn request_timeout(&self) -> Option<std::time::Duration> {
        self.vfs.outage_timeout()
    }

    fn write_progress(&self) -> WriteProgress {
        let metrics = self.vfs.metrics().clone();
        Box::new(move || metrics.write_progress())
    }

    fn commits_at_close(&self) -> bool {
        self.vfs.commits_at_close()
    }

    fn syncs_remotely(&self) -> bool {
        self.vfs.is_leased()
    }

    fn forget(&self, items: &[Forget]) {
        let nodes: Vec<(NodeId, u64)> = items.iter().map(|f| (node(f.node), f.lookups)).collect();
        self.vfs.forget(&nodes);
    }
}

impl VfsAdapter {
    fn dispatch(&self, c: Context, op: Op) -> Answer<'_> {
        if let Some(errno) = self.refusal(&op).or_else(|| self.refusal_of_root(c, &op)) {
            return Answer::Ready(Reply::Err(errno));
        }
        match op {
            Op::Getlk(o) => self.test_lock(o),
            Op::Setlk(o) => self.set_lock(c.unique, &o),
            Op::Read(o) => self.read(c, o),
            Op::Write(o) => self.write(c.pid, o),
            Op::Syncfs => later(async move { empty(self.syncfs(c).await) }),
            Op::Getxattr(o) if user_sync::is_request(&o.name) => later(self.answer_user_sync(c, o)),
            Op::Fsync(_) | Op::Flush(_) | Op::Open(_) | Op::Release(_) | Op::Lseek(_) => self.on_file(c, op),
            Op::Opendir(_) | Op::Readdir(_) | Op::Readdirplus(_) | Op::Releasedir(_) | Op::Fsyncdir(_) => self.on_dir(c, op),
            other => self.on_name_durably(c, other),
        }
    }

    fn read(&self, c: Context, o: op::Read) -> Answer<'_> {
        let args = ReadArgs { node: node(o.ino), handle: handle(o.handle), offset: o.offset, len: o.size };
        // The kernel names a lock owner only in reads that bypass the page cache.
        let kind = match o.lock_owner {
            None => ReadKind::Fill,
            Some(_) if o.flags & libc::O_DIRECT != 0 => ReadKind::Direct,
            Some(_) => ReadKind::Plain,
        };
        if kind == ReadKind::Fill {
            self.vfs.note_reader(args.node, c.pid);
        }
        later(async move {
            let read = self.vfs.read_for(args, kind).await;
            self.count_read(c.uid, read.iter().flatten().map(|part| part.len()).sum());
            reply(read, |parts| Reply::Data(Parts::from_vec(parts)))
        })
    }

    fn write(&self, thread: u32, o: op::Write) -> Answer<'_> {
        let args = WriteArgs {
            node: node(o.ino),
            handle: handle(o.handle),
            offset: o.offset,
            data: o.data,
            append: o.flags & libc::O_APPEND != 0 && self.vfs.is_append(node(o.ino), o.offset),
            direct: o.flags & libc::O_DIRECT != 0,
            // O_SYNC holds the bit of O_DSYNC.
            sync: o.flags & libc::O_DSYNC != 0,
            kill_suidgid: o.kill_suidgid,
            from_cache: o.cached,
        };
        later(async move {
            let written = self.vfs.write_for(thread, args).await;
            if written.is_ok()
                && !o.cached
                && self.wind_down.syncs_writes()
                && let Err(e) = Box::pin(self.vfs.fsync(handle(o.handle), false)).await
            {
                return Reply::Err(errno(e));
            }
            if !o.cached && matches!(written, Err(fs::Error::NoSpace | fs::Error::QuotaExceeded)) {
                Box::pin(self.vfs.note_refused_write(node(o.ino))).await;
            }
            reply(written, Reply::Written)
        })
    }

    fn on_file(&self, c: Context, op: Op) -> Answer<'_> {
        let vfs = &*self.vfs;
        match op {
            Op::Fsync(o) => later(async move {
                self.notice_nfs_server(c);
                empty(vfs.fsync(handle(o.handle), o.datasync).await.inspect_err(|error| vfs.author_has_heard(c.pid, *error)))
            }),
            Op::Flush(o) => later(async move {
                let flushed = vfs.flush_for(c.pid, handle(o.handle)).await;
                vfs.closed_by(handle(o.handle), o.lock_owner.0);
                vfs.close_locks(node(o.ino), o.lock_owner.0).await;
                vfs.announce_close(node(o.ino), handle(o.handle)).await;
                empty(flushed)
            }),
            Op::Open(o) => later(async move {
                let flags = OpenFlags { flags: o.flags, kill_suidgid: o.kill_suidgid };
                reply(vfs.open_for(caller(c), node(o.ino), flags).await, |r| Reply::Opened(opened(&r)))
            }),
            Op::Release(o) if vfs.may_hold_locks(node(o.ino), handle(o.handle)) => {
                vfs.release(handle(o.handle));
                later(async move {
                    vfs.locks_released(node(o.ino), handle(o.handle)).await;
                    Reply::Empty
                })
            }
            Op::Release(o) => {
                vfs.release(handle(o.handle));
                Answer::Ready(Reply::Empty)
            }
            Op::Lseek(o) => {
                let seek = match o.whence as i32 {
                    libc::SEEK_DATA => fs::Seek::Data,
                    libc::SEEK_HOLE => fs::Seek::Hole,
                    _ => return Answer::Ready(Reply::Err(libc::EINVAL)),
                };
                later(async move { reply(vfs.lseek(handle(o.handle), o.offset, seek).await, Reply::Offset) })
            }
            _ => Answer::Ready(Reply::Err(libc::ENOSYS)),
        }
    }

    fn on_name(&self, c: Context, op: Op) -> Answer<'_> {
        let vfs = &*self.vfs;
        let caller = caller(c);
        match op {
            Op::Lookup(o) if o.name == "." => {
                later(async move { reply(vfs.lookup_by_id(node(o.parent)).await, |e| Reply::Entry(entry(&e))) })
            }
            Op::Lookup(o) => later(async move {
                reply(self.lookup(caller, o).await, |r| match r {
                    fs::LookupReply::Found(e) => Reply::Entry(entry(&e)),
                    fs::LookupReply::Absent { entry_valid } => Reply::Absent(entry_valid),
                })
            }),
            Op::Getattr(o) => later(async move {
                if vfs.is_shared_directory(node(o.ino))
                    && Box::pin(system_call::is_on_names(c.pid)).await
                    && let Some(r) = vfs.access_under_share(node(o.ino))
                {
                    return Reply::Attr(attr(&r.attr), r.attr_valid);
                }
                reply(vfs.getattr_for(caller, node(o.ino), o.handle.map(handle)).await, |r| Reply::Attr(attr(&r.attr), r.attr_valid))
            }),
            Op::Setattr(o) => later(async move { reply(self.setattr(caller, o).await, |r| Reply::Attr(attr(&r.attr), r.attr_valid)) }),
            Op::Statx(o) => later(async move { reply(vfs.getattr_for(caller, node(o.ino), o.handle.map(handle)).await, translate::statx) }),
            Op::Getxattr(o) if versions::is_request(&o.name) => later(self.exchange_versions(caller, o)),
            Op::Setxattr(o) if versions::is_request(&o.name) => Answer::Ready(self.allow_restore(caller, &o)),
            Op::Getxattr(o) if o.name == XATTR_QUOTA => later(self.report_quotas(caller, o)),
            Op::Getxattr(o) => later(self.getxattr(o)),
            Op::Listxattr(o) => later(self.listxattr(caller, o)),
            Op::Setxattr(o) => later(async move { empty(self.setxattr(caller, o).await) }),
            Op::Removexattr(o) => later(async move { empty(self.removexattr(caller, o).await) }),
            Op::Fallocate(o) => later(async move { empty(self.fallocate(caller, o).await) }),
            Op::CopyFileRange(o) => later(async move { reply(self.copy_file_range(caller, o).await, Reply::Written) }),
            Op::Create(o) => later(async move { reply(vfs.authored(c.pid, self.create(caller, o), |_| None).await, translate::created) }),
            Op::Tmpfile(o) => later(async move { reply(self.tmpfile(caller, o).await, translate::created) }),
            Op::Mknod(o) => {
                later(
                    async move { reply(vfs.authored(c.pid, self.mknod(caller, o), |e| Some(e.attr.node)).await, |e| Reply::Entry(entry(&e))) },
                )
            }
            Op::Mkdir(o) => {
                later(
                    async move { reply(vfs.authored(c.pid, self.mkdir(caller, o), |e| Some(e.attr.node)).await, |e| Reply::Entry(entry(&e))) },
                )
            }
            Op::Symlink(o) => later(async move {
                reply(vfs.authored(c.pid, vfs.symlink(caller, node(o.parent), o.name, o.target), |e| Some(e.attr.node)).await, |e| {
                    Reply::Entry(entry(&e))
                })
            }),
            Op::Readlink(o) => later(async move { reply(vfs.readlink(node(o.ino)).await, Reply::data) }),
            Op::Link(o) => later(async move {
                reply(vfs.authored(c.pid, vfs.link(node(o.ino), node(o.new_parent), o.new_name), |e| Some(e.attr.node)).await, |e| {
                    Reply::Entry(entry(&e))
                })
            }),
            Op::Unlink(o) => later(async move { empty(vfs.unlink(node(o.parent), o.name).await) }),
            Op::Rmdir(o) => later(async move { empty(vfs.rmdir(node(o.parent), o.name).await) }),
            Op::Rename(o) => later(async move {
                let args = RenameArgs {
                    parent: node(o.parent),
                    name: o.name,
                    new_parent: node(o.new_parent),
                    new_name: o.new_name,
                    flags: o.flags & !libc::RENAME_WHITEOUT,
                };
                let is_plain = args.flags == o.flags;
                let rename =
                    async { if is_plain { vfs.rename_for(caller, args).await } else { vfs.rename_with_whiteout(caller, args).await } };
                empty(vfs.authored(c.pid, rename, |()| None).await)
            }),
            Op::Statfs(o) => later(async move { Reply::Statfs(translate::statfs(&vfs.statfs_at(node(o.ino)).await)) }),
            _ => Answer::Ready(Reply::Err(libc::ENOSYS)),
        }
    }
}
