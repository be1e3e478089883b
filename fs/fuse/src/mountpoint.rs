//! The mount point: what is there now, mounting on it, and taking the mount away.

use crate::dev::DevFd;
use crate::fuseblk::{self, SyncCover};
use crate::options::{Binding, MountOptions};
use crate::{fusermount, own_threads, replace};
use holdfast_objstore_base::real::{MountLine, mounts};
use nix::unistd::geteuid;
use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

/// The filesystem type in `/proc/mounts`.
pub const FS_TYPE: &str = "fuse.holdfast";
/// How long a mount that is already there may take to say whether it is alive.
const STAT_MAX: Duration = Duration::from_secs(5);

/// Why a mount failed; each is a sentence for the user.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("the mount point {} does not exist", .0.display())]
    Missing(PathBuf),
    #[error("the mount point {} is not a directory", .0.display())]
    NotDirectory(PathBuf),
    #[error("something is already mounted on {}", .0.display())]
    Busy(PathBuf),
    #[error("{} was left behind by another filesystem that died; unmount it first", .0.display())]
    Dead(PathBuf),
    #[error("/dev/fuse is missing: load the kernel module 'fuse', or give the container the device")]
    NoDevice,
    #[error("not permitted to mount on {}: mounting needs access to it and to /dev/fuse{}, and root also needs CAP_SYS_ADMIN", .0.display(), device_mode())]
    NotPermitted(PathBuf),
    #[error("the kernel speaks FUSE {major}.{minor}; at least 7.31 is needed")]
    OldKernel { major: u32, minor: u32 },
    #[error("mount option 'syncfs' cannot be used: {0}; without the option, files are committed when they are closed")]
    NoSyncfs(String),
    #[error("mounting on {} failed: {error}", .path.display())]
    Io { path: PathBuf, error: io::Error },
}

fn device_mode() -> String {
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata("/dev/fuse").map_or(String::new(), |device| format!(" (mode {:o}, owner {})", device.mode() & 0o777, device.uid()))
}

/// How an unmount ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unmounted {
    /// Nobody used it: it is gone, everything it cached has been written.
    Clean,
    /// Files were open or directories in use: it is out of the tree and ends with its last user.
    Detached,
    /// There was nothing to unmount.
    Absent,
}

pub fn is_holdfast(mount: &MountLine) -> bool {
    mount.fs_type == FS_TYPE || mount.fs_type == fuseblk::FS_TYPE
}

/// The mount on top at exactly this (canonical) path.
pub(crate) fn mounted_at(path: &Path) -> io::Result<Option<MountLine>> {
    Ok(mounts()?.into_iter().rfind(|m| m.at == path))
}

/// The absolute path of a mount point without touching what may be mounted on it.
pub fn canonical(path: &Path) -> io::Result<PathBuf> {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => {
            let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
            let whole = parent.canonicalize()?.join(name);
            // A symbolic link is followed. Unlike lstat(2), readlink(2) sends no request to a mount that hangs.
            if whole.read_link().is_ok() { whole.canonicalize() } else { Ok(whole) }
        }
        _ => path.canonicalize(),
    }
}

/// `statfs`, given up on after a while: a live mount whose daemon hangs would never answer. Not `stat`: that is answered from the
/// kernel's cache for a while after the daemon died.
pub(crate) fn statfs_errno(path: &Path) -> i32 {
    let (tx, rx) = mpsc::channel();
    let Ok(path) = CString::new(path.as_os_str().as_bytes()) else { return 0 };
    let asked = std::thread::Builder::new().name("fuse-statfs".into()).spawn(move || {
        let mut answer = std::mem::MaybeUninit::<libc::statfs>::uninit();
        // SAFETY: the path is a string and the answer has room; it is not read.
        let failed = unsafe { libc::statfs(path.as_ptr(), answer.as_mut_ptr()) } != 0;
        let errno = if failed { io::Error::last_os_error().raw_os_error().unwrap_or(0) } else { 0 };
        // The asker may have given up.
        let _ = tx.send(errno);
    });
    match asked {
        Ok(_) => rx.recv_timeout(STAT_MAX).unwrap_or(libc::ETIMEDOUT),
        Err(_) => 0,
    }
}

/// A bind mount, a container's volume or an automount point is a mount point like any directory. Covering Holdfast would repeat a
/// mount by mistake, and covering the system's own filesystems would break it.
fn may_cover(mount: &MountLine) -> bool {
    !is_holdfast(mount) && mount.at != Path::new("/") && !matches!(mount.fs_type.as_str(), "proc" | "sysfs" | "devtmpfs")
}

/// [`prepare`], without a path walk if another process has opened the point.
pub(crate) fn prepare_for(options: &MountOptions) -> Result<PathBuf, MountError> {
    if options.automount_link.is_some() { Ok(options.mountpoint.clone()) } else { prepare(&options.mountpoint) }
}

/// Checks that `path` can be mounted on, and returns it in canonical form.
/// Root [replaces](crate::replace) a mount of ours whose daemon died. Another user has to clear it away first.
pub(crate) fn prepare(path: &Path) -> Result<PathBuf, MountError> {
    loop {
        let (real, is_dead) = examine(path)?;
        if !is_dead || geteuid().is_root() {
            return Ok(real);
        }
        umount2(&real, libc::MNT_DETACH).map_err(|error| path_error(path, error))?;
        tracing::warn!(mountpoint = %real.display(), "cleared away a mount whose daemon had died");
    }
}

fn path_error(path: &Path, error: io::Error) -> MountError {
    match error.kind() {
        io::ErrorKind::NotFound => MountError::Missing(path.into()),
        io::ErrorKind::NotADirectory => MountError::NotDirectory(path.into()),
        io::ErrorKind::PermissionDenied => MountError::NotPermitted(path.into()),
        _ => MountError::Io { path: path.into(), error },
    }
}

/// The canonical path of a usable mount point, and whether a dead Holdfast mount is on it.
fn examine(path: &Path) -> Result<(PathBuf, bool), MountError> {
    let io = |error| path_error(path, error);
    let real = canonical(path).map_err(io)?;
    crate::orphan::abort_if_orphaned(&real);
    if let Some(there) = mounted_at(&real).map_err(io)? {
        // Only FUSE mounts die, and statfs(2) would trigger an automount.
        if there.fs_type.starts_with("fuse") && statfs_errno(&real) == libc::ENOTCONN {
            return if is_holdfast(&there) { Ok((real, true)) } else { Err(MountError::Dead(real)) };
        }
        if !may_cover(&there) {
            return Err(MountError::Busy(real));
        }
    }
    if !std::fs::metadata(&real).map_err(io)?.is_dir() {
        return Err(MountError::NotDirectory(real));
    }
    Ok((real, false))
}

/// Whether a mount can be tried: what [`crate::mount`] would refuse before it asks the kernel is refused here. A mount of ours
/// whose daemon died stays, and keeps programs out of the directory below it. Returns the canonical path.
pub fn check_mountpoint(options: &MountOptions) -> Result<PathBuf, MountError> {
    let real = if options.automount_link.is_some() { options.mountpoint.clone() } else { examine(&options.mountpoint)?.0 };
    if options.syncfs {
        fuseblk::check(options).map_err(MountError::NoSyncfs)?;
    }
    crate::mount::open_device(&real, false).map(|_| real)
}

fn cstring(bytes: &[u8]) -> io::Result<CString> {
    CString::new(bytes).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))
}

/// Mounts, through fusermount3 if this process may not. The kernel queues INIT on the returned device.
pub(crate) fn mount(path: &Path, o: &MountOptions) -> Result<(DevFd, SyncCover), MountError> {
    let open_device = || crate::mount::open_device(path, o.binding == Binding::Fuser);
    let (target, options, flags) = (o.automount_link.as_deref().unwrap_or(path), kernel_options(o), kernel_flags(o));
    let target = cstring(target.as_os_str().as_bytes()).map_err(|error| MountError::Io { path: path.into(), error })?;

    if o.automount_link.is_none()
        && let Err(error) = cstring(FS_TYPE.as_bytes()).and_then(|fs_type| replace::free_device_number(&target, &fs_type, flags))
    {
        tracing::debug!(%error, "the dead mount keeps its device number");
    }

    let cover = if o.nosyncfs {
        SyncCover::Waived
    } else {
        let device = open_device()?;
        let data = format!("fd={},{options},blksize=4096", device.as_raw_fd());
        let create = |source: &str| {
            replace::create(&cstring(source.as_bytes())?, &cstring(fuseblk::FS_TYPE.as_bytes())?, flags, &cstring(data.as_bytes())?)
        };
        let attach =
            |new: OwnedFd| replace::attach_at(&new, &target).map_err(|error| format!("the kernel does not attach the mount: {error}"));
        match fuseblk::create(o, create).and_then(attach) {
            Ok(()) => return Ok((device, SyncCover::Syncfs)),
            Err(why) if o.syncfs => return Err(MountError::NoSyncfs(why)),
            Err(why) => SyncCover::Close(why),
        }
    };

    let device = open_device()?;
    let data = format!("fd={},{options}", device.as_raw_fd());
    let call = || replace::mount(&cstring(o.fsname.as_bytes())?, &target, &cstring(FS_TYPE.as_bytes())?, flags, &cstring(data.as_bytes())?);
    let Err(error) = call() else { return Ok((device, cover)) };
    match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) if !geteuid().is_root() => {
            fusermount::mount(path, o).map(|device| (device, cover)).map_err(|error| MountError::Io { path: path.into(), error })
        }
        Some(libc::EPERM | libc::EACCES) => Err(MountError::NotPermitted(path.into())),
        Some(libc::EBUSY) => Err(MountError::Busy(path.into())),
        Some(libc::ENODEV) => Err(MountError::NoDevice),
        _ => Err(MountError::Io { path: path.into(), error }),
    }
}

/// Changes the flags that the kernel enforces on an existing mount, such as `ro`.
pub fn remount(o: &MountOptions) -> io::Result<()> {
    let path = canonical(&o.mountpoint)?;
    let now = mounted_at(&path)?.filter(is_holdfast).ok_or_else(|| io::Error::other("it is not a Holdfast mount"))?;
    if (o.syncfs && now.fs_type != fuseblk::FS_TYPE) || (o.dirsync && !now.super_options.split(',').any(|option| option == "dirsync")) {
        return Err(io::Error::other("a remount cannot add syncfs, sync or dirsync; unmount, then mount again"));
    }
    // Without any atime flag, a remount keeps the old one.
    let flags = libc::MS_REMOUNT | kernel_flags(o) | if o.atime { libc::MS_RELATIME } else { 0 };
    let target = cstring(path.as_os_str().as_bytes())?;
    // SAFETY: the target is a C string that outlives the call, and a remount accepts null for the rest.
    let rc = unsafe { libc::mount(std::ptr::null(), target.as_ptr(), std::ptr::null(), flags, std::ptr::null()) };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Takes a mount out of the tree without waiting for its users. An unused `fuseblk` mount syncs first, so its process must be running.
pub fn detach(point: &Path) -> io::Result<()> {
    umount2(point, libc::MNT_DETACH)
}

fn kernel_flags(o: &MountOptions) -> libc::c_ulong {
    let mut flags = 0;
    for (on, bit) in [
        (o.read_only, libc::MS_RDONLY),
        (!o.suid, libc::MS_NOSUID),
        (!o.dev, libc::MS_NODEV),
        (!o.exec, libc::MS_NOEXEC),
        (!o.atime, libc::MS_NOATIME),
        (!o.symfollow, libc::MS_NOSYMFOLLOW),
        (o.sync, libc::MS_SYNCHRONOUS),
        (o.dirsync, libc::MS_DIRSYNC),
    ] {
        if on {
            flags |= bit;
        }
    }
    flags
}

fn kernel_options(o: &MountOptions) -> String {
    // SAFETY: these calls only read ids of this process.
    let (uid, gid) = unsafe { (libc::getuid(), libc::getgid()) };
    let permissions = if o.default_permissions { ",default_permissions" } else { "" };
    format!("rootmode={:o},user_id={uid},group_id={gid},allow_other{permissions}{}", libc::S_IFDIR, o.selinux_for_kernel())
}

pub(crate) fn umount2(path: &Path, flags: i32) -> io::Result<()> {
    let target = cstring(path.as_os_str().as_bytes())?;
    // SAFETY: a string ended by a zero byte that outlives the call.
    let rc = unsafe { libc::umount2(target.as_ptr(), flags | libc::UMOUNT_NOFOLLOW) };
    match (rc != 0).then(io::Error::last_os_error) {
        None => Ok(()),
        Some(e) if e.raw_os_error() == Some(libc::EPERM) && !geteuid().is_root() => fusermount::unmount(path, flags),
        Some(e) => Err(e),
    }
}

/// Unmounts in order; detaches when the mount is in use. The kernel first writes what it holds dirty, which the mount's own loop
/// must still serve: never call this on the loop's thread.
pub(crate) fn unmount(path: &Path) -> io::Result<Unmounted> {
    // The unmount of a `fuseblk` mount waits for this process. See `own_threads`.
    let unshared = || {
        own_threads::unshare_descriptors();
        unmount_or_detach(path)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("fuse-umount".into()).spawn_scoped(scope, unshared)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn unmount_or_detach(path: &Path) -> io::Result<Unmounted> {
    match umount2(path, 0) {
        Ok(()) => Ok(Unmounted::Clean),
        Err(e) if e.raw_os_error() == Some(libc::EINVAL) => Ok(Unmounted::Absent),
        Err(e) if e.raw_os_error() == Some(libc::EBUSY) => {
            umount2(path, libc::MNT_DETACH)?;
            Ok(Unmounted::Detached)
        }
        Err(e) => Err(e),
    }
}

/// Ends the connection at once and takes the mount out of the tree; waits for nobody.
pub fn abort(path: &Path) -> io::Result<()> {
    umount2(path, libc::MNT_FORCE | libc::MNT_DETACH)
}

/// Ends the connection, and leaves the dead mount in the tree. A forced unmount does that to a mount that is in use. It needs root.
pub(crate) fn abort_in_place(path: &Path) -> io::Result<()> {
    use nix::fcntl::OFlag;
    let _in_use = nix::fcntl::open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, nix::sys::stat::Mode::empty())?;
    match nix::mount::umount2(path, nix::mount::MntFlags::MNT_FORCE) {
        Ok(()) | Err(nix::Error::EBUSY) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Writes the kernel's read-ahead for the mount, which INIT can only lower.
pub(crate) fn set_read_ahead(path: &Path, bytes: u32) -> io::Result<()> {
    let line = mounted_at(path)?.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
    let suffix = if line.fs_type == fuseblk::FS_TYPE { "-fuseblk" } else { "" };
    std::fs::write(format!("/sys/class/bdi/{}{suffix}/read_ahead_kb", line.device), (bytes / 1024).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_mount_point_and_a_file_are_refused_with_a_sentence() {
        let dir = tempfile::tempdir().unwrap();
        let missing = prepare(&dir.path().join("nowhere")).unwrap_err();
        assert!(missing.to_string().contains("does not exist"), "{missing}");
        let file = dir.path().join("file");
        std::fs::write(&file, b"x").unwrap();
        assert!(matches!(prepare(&file).unwrap_err(), MountError::NotDirectory(_)));
        assert!(matches!(prepare(&file.join("below")).unwrap_err(), MountError::NotDirectory(_)));
        assert!(matches!(prepare(Path::new("/proc")).unwrap_err(), MountError::Busy(_)));
        let real = dir.path().canonicalize().unwrap();
        assert_eq!(prepare(dir.path()).unwrap(), real);
    }
}
