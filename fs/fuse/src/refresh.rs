//! Has the kernel fetch an inode's attributes until it stores them. The VFS decides when that is needed.
//!
//! FUSE has no notification that sets attributes, so a thread of this process calls statx(2) on its own mount.

use crate::op::NodeId;
use crate::own_threads::{self, Failure, OwnThreads, unshare_descriptors};
use crate::place::Place;
use holdfast_fs_vfs::Refreshed;
use holdfast_objstore_base::BoxFuture;
use parking_lot::Mutex;
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The kernel discards every reply during a write that extends a file through the page cache. This outlasts a commit, but not a stream.
const ATTEMPTS_MAX: u32 = 100;
const ATTEMPTS_WITHOUT_PAUSE: u32 = 4;
const PAUSE: Duration = Duration::from_millis(1);
/// The type of FUSE's file handles, from the kernel's exportfs.h.
const FILEID_INO64_GEN: i32 = 0x81;

/// The kernel's `struct file_handle` for one FUSE inode.
#[repr(C)]
struct FileHandle {
    bytes: u32,
    kind: i32,
    node_high: u32,
    node_low: u32,
    generation: u32,
}

/// Refreshes inodes of one mount. Clones share their threads' identities.
#[derive(Clone)]
pub struct Refresher(Arc<Mount>, OwnThreads);

struct Mount {
    place: Place,
    device: Option<(u32, u32)>,
    threads: Mutex<Vec<u32>>,
}

impl Refresher {
    /// `place` must have its present path. This sends no request.
    pub(crate) fn at(place: &Place) -> Self {
        let device = stored_at(&place.path).ok().map(|root| device_of(&root));
        Self(Arc::new(Mount { place: place.clone(), device, threads: Mutex::default() }), OwnThreads::default())
    }

    /// Whether a request from `thread` is part of a refresh.
    pub fn owns(&self, thread: u32) -> bool {
        self.0.threads.lock().contains(&thread)
    }

    /// `caller` is a thread that may have the inode open.
    pub fn refresh(&self, node: NodeId, caller: u32) -> BoxFuture<'static, Refreshed> {
        self.refresh_with(move |mount| mount.refresh(node, caller))
    }

    /// The size that the kernel has stored for `node`. This sends no request for that inode.
    pub fn stored_size(&self, node: NodeId, caller: u32) -> BoxFuture<'static, Option<u64>> {
        let size = self.on_own_thread(move |mount| {
            mount.as_own(|| statx(mount.open(node, caller)?.as_raw_fd(), c"", libc::AT_STATX_DONT_SYNC)).map(|found| found.stx_size)
        });
        Box::pin(async move { size.await.ok()?.ok() })
    }

    /// Has the kernel look up a name in the root.
    pub fn look_up(&self, name: &[u8]) -> BoxFuture<'static, Refreshed> {
        let name = PathBuf::from(OsStr::from_bytes(name));
        self.refresh_with(move |mount| mount.look_up(&name).map_or(Refreshed::Unreachable, |_| Refreshed::Stored))
    }

    /// Blocks while `work` sends requests through the mount's root. `work` must not log or wake a task.
    pub(crate) fn with_root<T: Send>(&self, work: impl FnOnce(&File) -> T + Send) -> Option<T> {
        let unshared = || {
            let root = unshare_descriptors().then(|| self.0.open_root())?.ok()?;
            Some(self.0.as_own(|| work(&root)))
        };
        std::thread::scope(|scope| own_threads::builder().spawn_scoped(scope, unshared).ok()?.join().ok()?)
    }

    fn refresh_with(&self, work: impl FnOnce(&Mount) -> Refreshed + Send + 'static) -> BoxFuture<'static, Refreshed> {
        let refreshed = self.on_own_thread(work);
        Box::pin(async move {
            refreshed.await.unwrap_or_else(|failure| match failure {
                Failure::NoThread => Refreshed::Discarded,
                Failure::NoTable => Refreshed::Unreachable,
            })
        })
    }

    /// `work` must not log or wake a task.
    fn on_own_thread<T: Send + 'static>(&self, work: impl FnOnce(&Mount) -> T + Send + 'static) -> BoxFuture<'static, Result<T, Failure>> {
        let mount = self.0.clone();
        self.1.run(move || work(&mount))
    }
}

impl Mount {
    /// Runs `work` as a thread that [`Refresher::owns`].
    fn as_own<T>(&self, work: impl FnOnce() -> T) -> T {
        let me = nix::unistd::gettid().as_raw() as u32;
        self.threads.lock().push(me);
        let result = work();
        self.threads.lock().retain(|thread| *thread != me);
        result
    }

    fn open_root(&self) -> io::Result<File> {
        self.open_if_is(&self.place.path, NodeId::ROOT).or_else(|error| self.open_if_is(&self.place.find().ok_or(error)?, NodeId::ROOT))
    }

    fn look_up(&self, name: &Path) -> io::Result<File> {
        let root = self.open_root()?;
        let path = Path::new(&format!("/proc/thread-self/fd/{}", root.as_raw_fd())).join(name);
        File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(path)
    }

    fn refresh(&self, node: NodeId, caller: u32) -> Refreshed {
        self.as_own(|| fetch_until_stored(&self.open(node, caller)?)).unwrap_or(Refreshed::Unreachable)
    }

    fn open(&self, node: NodeId, caller: u32) -> io::Result<File> {
        self.open_by_handle(node).or_else(|_| self.open_through(caller, node))
    }

    /// Needs CAP_DAC_READ_SEARCH. The mount point is opened each time, because an open descriptor would block its unmount.
    fn open_by_handle(&self, node: NodeId) -> io::Result<File> {
        let root = self.open_root()?;
        if node == NodeId::ROOT {
            return Ok(root);
        }
        let root = File::open(format!("/proc/thread-self/fd/{}", root.as_raw_fd()))?;
        let handle =
            FileHandle { bytes: 12, kind: FILEID_INO64_GEN, node_high: (node.0 >> 32) as u32, node_low: node.0 as u32, generation: 0 };
        // SAFETY: `handle` has the layout of a file handle with 12 bytes of payload, and outlives the call.
        match unsafe { libc::syscall(libc::SYS_open_by_handle_at, root.as_raw_fd(), &raw const handle, libc::O_PATH | libc::O_CLOEXEC) } {
            -1 => Err(io::Error::last_os_error()),
            // SAFETY: the call returned a new descriptor that nothing else owns.
            fd => Ok(unsafe { File::from_raw_fd(fd as i32) }),
        }
    }

    /// Finds the inode among the descriptors of a thread of the same user.
    fn open_through(&self, thread: u32, node: NodeId) -> io::Result<File> {
        let mut descriptors = std::fs::read_dir(format!("/proc/{thread}/fd"))?.flatten();
        descriptors.find_map(|entry| self.open_if_is(&entry.path(), node).ok()).ok_or(io::ErrorKind::NotFound.into())
    }

    fn open_if_is(&self, path: &Path, node: NodeId) -> io::Result<File> {
        let file = File::options().read(true).custom_flags(libc::O_PATH).open(path)?;
        let found = statx(file.as_raw_fd(), c"", libc::AT_STATX_DONT_SYNC)?;
        // The root has no inode number until its attributes are fetched.
        let is_node = found.stx_ino == holdfast_fs_vfs::NodeId(node.0).inode_number() || (found.stx_ino == 0 && node == NodeId::ROOT);
        if is_node && Some(device_of(&found)) == self.device { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
    }
}

/// A forced statx(2) returns the reply even if the kernel discards it. One without synchronisation returns what the kernel has stored.
fn fetch_until_stored(inode: &File) -> io::Result<Refreshed> {
    let values = |sync| {
        statx(inode.as_raw_fd(), c"", sync).map(|s| (s.stx_size, s.stx_mode, s.stx_uid, s.stx_gid, s.stx_ctime.tv_sec, s.stx_ctime.tv_nsec))
    };
    for attempt in 0..ATTEMPTS_MAX {
        if attempt >= ATTEMPTS_WITHOUT_PAUSE {
            std::thread::sleep(PAUSE);
        }
        if values(libc::AT_STATX_FORCE_SYNC)? == values(libc::AT_STATX_DONT_SYNC)? {
            return Ok(Refreshed::Stored);
        }
    }
    Ok(Refreshed::Discarded)
}

fn device_of(found: &libc::statx) -> (u32, u32) {
    (found.stx_dev_major, found.stx_dev_minor)
}

fn stored_at(path: &Path) -> io::Result<libc::statx> {
    statx(libc::AT_FDCWD, &CString::new(path.as_os_str().as_bytes())?, libc::AT_STATX_DONT_SYNC)
}

fn statx(dir: i32, path: &CStr, sync: i32) -> io::Result<libc::statx> {
    let mut found = std::mem::MaybeUninit::zeroed();
    // SAFETY: `path` is terminated, and `found` has room for the result.
    if unsafe { libc::statx(dir, path.as_ptr(), sync | libc::AT_EMPTY_PATH, libc::STATX_BASIC_STATS, found.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the structure consists of integers and was zeroed.
    Ok(unsafe { found.assume_init() })
}
