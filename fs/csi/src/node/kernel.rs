//! Bind mounts and the mount table. None of these calls sends a request to a FUSE mount, so they also work on a dead or waiting one.

use holdfast_objstore_base::real::{MountLine, mounts};
use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The path as the mount table shows it. Its last component is not looked up.
pub fn canonical(path: &str) -> io::Result<PathBuf> {
    let path = Path::new(path);
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if path.is_absolute() => Ok(parent.canonicalize()?.join(name)),
        _ => Err(io::Error::new(io::ErrorKind::InvalidInput, "the path must be absolute")),
    }
}

/// The mount on top at `point`, if it is Holdfast's.
pub fn holdfast_at(point: &Path) -> io::Result<Option<MountLine>> {
    Ok(mounts()?.into_iter().rfind(|mount| mount.at == point).filter(holdfast_fs_fuse::is_holdfast))
}

/// Whether both paths show the same Holdfast mount.
pub fn is_bound(source: &Path, target: &Path) -> io::Result<bool> {
    Ok(holdfast_at(source)?.zip(holdfast_at(target)?).is_some_and(|(source, target)| source.device == target.device))
}

/// Whether the mount on top at `point` is read-only. statvfs(3) would ask the filesystem.
pub fn is_read_only(point: &Path) -> io::Result<bool> {
    let table = String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo")?).into_owned();
    let is_at_point = |line: &&str| holdfast_objstore_base::real::parse_mounts(line).iter().any(|mount| mount.at == point);
    Ok(table.lines().rfind(is_at_point).and_then(|line| line.split(' ').nth(5)).is_some_and(|flags| flags.starts_with("ro")))
}

/// Takes every Holdfast mount off `point`, without waiting for its users.
pub fn detach_all(point: &Path) -> io::Result<()> {
    while holdfast_at(point)?.is_some() {
        holdfast_fs_fuse::detach(point)?;
    }
    Ok(())
}

/// Shows the Holdfast mount `source` on `target`, in place of any earlier one.
///
/// The mount becomes read-only before it is attached. A remount afterwards would not reach the copy in kubelet's namespace.
pub fn bind(source: &Path, target: &Path, is_read_only: bool) -> io::Result<()> {
    let (from, to) = (CString::new(source.as_os_str().as_bytes())?, CString::new(target.as_os_str().as_bytes())?);
    let before = holdfast_at(source)?;

    // SAFETY: the path is a C string that outlives the call.
    let tree =
        unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, from.as_ptr(), libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC) };
    // SAFETY: the call has returned a new descriptor.
    let tree = unsafe { OwnedFd::from_raw_fd(checked(tree)? as RawFd) };
    if before.is_none() || holdfast_at(source)? != before {
        return Err(io::Error::other(format!("{} is not a Holdfast mount", source.display())));
    }

    if is_read_only {
        let change = libc::mount_attr { attr_set: libc::MOUNT_ATTR_RDONLY, attr_clr: 0, propagation: 0, userns_fd: 0 };
        let (pointer, size) = (&raw const change, size_of_val(&change));
        // SAFETY: the structure has the given size, and outlives the call.
        checked(unsafe { libc::syscall(libc::SYS_mount_setattr, tree.as_raw_fd(), c"".as_ptr(), libc::AT_EMPTY_PATH, pointer, size) })?;
    }

    detach_all(target)?;
    match std::fs::create_dir(target) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }

    let flags = libc::MOVE_MOUNT_F_EMPTY_PATH;
    // SAFETY: both paths are C strings that outlive the call.
    checked(unsafe { libc::syscall(libc::SYS_move_mount, tree.as_raw_fd(), c"".as_ptr(), libc::AT_FDCWD, to.as_ptr(), flags) }).map(drop)
}

fn checked(result: libc::c_long) -> io::Result<libc::c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
