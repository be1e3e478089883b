//! The mount's kernel side: FUSE requests in, replies and cache invalidations out.
//!
//! What it is: our own operation and reply types, a trait a filesystem implements, and bindings that drive it: a loop of our own
//! on `/dev/fuse` (the default) and the `fuser` crate (the second, which keeps the seam honest). Two small filesystems
//! for the bench, [`null`] and [`passthrough`], show what the path costs by itself.
//! What always holds: every request is answered once; no input from the device can panic a decoder; a request in hand is
//! counted in `base::exec`; payload is not copied between the device and the filesystem, and is page-aligned.
//! What it leaves out: POSIX semantics (`fs/vfs`), locks (the kernel keeps them local unless a filesystem asks), FUSE over
//! io_uring. Only this crate knows a FUSE binding.

mod automount;
mod decode;
mod delivery;
mod dev;
mod dirbuf;
mod encode;
mod filesystem;
mod footprint;
mod fuseblk;
mod fuser;
mod fusermount;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod isolated;
mod lineage;
mod metrics;
mod mount;
mod mountpoint;
mod notify;
#[cfg(feature = "testing")]
pub mod null;
pub mod op;
mod options;
mod orphan;
mod own_threads;
pub mod passthrough;
mod place;
mod pool;
mod refresh;
pub mod replace;
mod reply;
mod sleeper;
mod utab;
mod vfs;
mod wire;
mod writebacks;

pub use automount::AutomountPoint;
pub use delivery::reply_stored;
pub use dev::{LoopError, Pauser};
pub use dirbuf::{DirBuffer, DirPlusBuffer, Dirent};
pub use filesystem::{Answer, Context, Filesystem, Forget, InitReply, KernelInfo, WriteProgress};
pub use fuseblk::{SyncCover, fsname_of, hold_mount_namespace};
pub use lineage::lineage;
pub use metrics::Metrics;
pub use mount::{Adopted, Connection, Mounted, RunError, Unmounter, abandon, mount};
pub use mountpoint::{FS_TYPE, MountError, Unmounted, abort, canonical, check_mountpoint, detach, is_holdfast, remount};
pub use notify::{Notifier, Notify, NotifyError, NotifyResult};
pub use op::{Handle, NodeId, Op};
pub use options::{Binding, MAX_WRITE_RANGE, MountOptions, OnLoss, parse_options};
pub use orphan::abort_if_orphaned;
pub use place::Place;
pub use refresh::Refresher;
pub use replace::set_immutable;
pub use reply::{Attr, Entry, Opened, Reply};
pub use sleeper::Sleeper;
pub use vfs::{FlatAdapter, VfsAdapter, WindDown, XATTR_SYNC, XATTR_SYNC_BEGIN};
pub use wire::flags;
