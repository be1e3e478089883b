//! A flat bucket as a read-only filesystem. Names come from the [`FlatView`], and open files are those of the vfs.

use super::translate::{attr, entry, statx};
use super::{VfsAdapter, handle, later, node, repeat, reply};
use crate::dirbuf::{DirBuffer, Dirent};
use crate::filesystem::{Answer, Context, Filesystem, Forget, InitReply, KernelInfo};
use crate::flags;
use crate::footprint::Footprint;
use crate::op::{Handle, Op};
use crate::reply::{Entry, Opened, Reply};
use holdfast_fs_vfs::{DirItem, FlatView};

const SUPPORTED: u64 = flags::ASYNC_READ
    | flags::ASYNC_DIO
    | flags::PARALLEL_DIROPS
    | flags::MAX_PAGES
    | flags::AUTO_INVAL_DATA
    | flags::EXPLICIT_INVAL_DATA
    | flags::EXPORT_SUPPORT
    | flags::POSIX_LOCKS
    | flags::FLOCK_LOCKS
    | flags::INIT_EXT
    | flags::DIRECT_IO_ALLOW_MMAP;

pub struct FlatAdapter {
    pub view: FlatView,
    pub files: VfsAdapter,
}

impl Filesystem for FlatAdapter {
    fn init(&self, kernel: &KernelInfo) -> InitReply {
        let mut reply = self.files.init(kernel);
        reply.flags &= SUPPORTED;
        reply
    }

    fn handle(&self, context: Context, op: Op) -> Answer<'_> {
        self.files.count_request(context, &op);
        repeat::across_sessions(&self.files.vfs, op, move |op| self.dispatch(context, op))
    }

    fn is_cut_off(&self) -> bool {
        self.files.is_cut_off()
    }

    fn request_timeout(&self) -> Option<std::time::Duration> {
        self.files.request_timeout()
    }

    fn write_progress(&self) -> crate::WriteProgress {
        self.files.write_progress()
    }

    fn forget(&self, items: &[Forget]) {
        items.iter().for_each(|item| self.view.forget(node(item.node), item.lookups));
    }

    fn metrics(&self) -> crate::Metrics {
        self.files.metrics()
    }

    fn destroy(&self) {
        self.files.destroy();
    }

    fn may_hold_locks(&self, release: &crate::op::Release) -> bool {
        self.files.may_hold_locks(release)
    }

    fn interrupted(&self, unique: u64) {
        self.files.interrupted(unique);
    }
}

impl FlatAdapter {
    fn dispatch(&self, context: Context, op: Op) -> Answer<'_> {
        let view = &self.view;
        match op {
            _ if self.files.vfs.is_stopped() => self.files.dispatch(context, op),
            Op::Lookup(o) => later(async move {
                reply(view.lookup(node(o.parent), o.name).await, |e| {
                    Reply::Entry(Entry { generation: view.generation(e.attr.node), ..entry(&e) })
                })
            }),
            Op::Getattr(o) if FlatView::is_directory(node(o.ino)) => {
                let found = view.directory_attr(node(o.ino));
                Answer::Ready(Reply::Attr(attr(&found.attr), found.attr_valid))
            }
            Op::Statx(o) if FlatView::is_directory(node(o.ino)) => Answer::Ready(statx(view.directory_attr(node(o.ino)))),
            Op::Opendir(_) => Answer::Ready(Reply::Opened(Opened { handle: Handle(view.opendir().0), flags: 0 })),
            Op::Readdir(o) => later(async move {
                let mut out = DirBuffer::new(o.size);
                let fill =
                    |e: &DirItem| out.push(&Dirent { ino: e.node.inode_number(), cookie: e.next, mode: e.kind.mode_bits(), name: &e.name });
                let listed = view.readdir(node(o.ino), handle(o.handle), o.cookie, fill).await;
                reply(listed, |()| out.finish())
            }),
            Op::Releasedir(o) => {
                view.releasedir(handle(o.handle));
                Answer::Ready(Reply::Empty)
            }
            // A remount can clear the kernel's read-only flag.
            Op::Open(o) if o.flags & libc::O_ACCMODE != libc::O_RDONLY => Answer::Ready(Reply::Err(libc::EROFS)),
            Op::Open(_)
            | Op::Getattr(_)
            | Op::Statx(_)
            | Op::Read(_)
            | Op::Flush(_)
            | Op::Release(_)
            | Op::Statfs(_)
            | Op::Getlk(_)
            | Op::Setlk(_) => self.files.dispatch(context, op),
            _ => Answer::Ready(Reply::Err(if Footprint::of(&op).is_change() { libc::EROFS } else { libc::ENOSYS })),
        }
    }
}
