//! Mounts in the place of a dead mount. A program that uses paths must never reach the directory below it in between.
//!
//! Linux 6.5 can attach the new mount beneath the dead one. With an older kernel, the directory is immutable while it is uncovered.

use crate::mountpoint::{detach, is_holdfast, mounted_at, statfs_errno};
use libc::{AT_FDCWD, c_long, c_ulong};
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use nix::unistd::{getegid, geteuid};
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// From linux/mount.h.
const FSOPEN_CLOEXEC: c_long = 1;
const FSMOUNT_CLOEXEC: c_long = 1;
const FSCONFIG_SET_FLAG: c_long = 0;
const FSCONFIG_SET_STRING: c_long = 1;
const FSCONFIG_CMD_CREATE: c_long = 6;
const MOVE_MOUNT_F_EMPTY_PATH: c_long = 0x4;
const MOVE_MOUNT_T_SYMLINKS: c_long = 0x10;
const MOVE_MOUNT_BENEATH: c_long = 0x200;
const OPEN_TREE_CLONE: c_long = 1;
/// FS_IMMUTABLE_FL of ioctl_iflags(2).
const IMMUTABLE: libc::c_int = 0x10;

/// The flags of mount(2) that belong to the filesystem, and those that belong to the mount with their `MOUNT_ATTR_*`.
const FILESYSTEM_FLAGS: [(c_ulong, &str); 3] = [(libc::MS_RDONLY, "ro"), (libc::MS_SYNCHRONOUS, "sync"), (libc::MS_DIRSYNC, "dirsync")];
const MOUNT_FLAGS: [(c_ulong, c_long); 6] = [
    (libc::MS_RDONLY, 0x1),
    (libc::MS_NOSUID, 0x2),
    (libc::MS_NODEV, 0x4),
    (libc::MS_NOEXEC, 0x8),
    (libc::MS_NOATIME, 0x10),
    (libc::MS_NOSYMFOLLOW, 0x20_0000),
];

/// mount(2), which replaces a dead Holdfast mount on `target`.
pub(crate) fn mount(source: &CStr, target: &CStr, fs_type: &CStr, flags: c_ulong, data: &CStr) -> io::Result<()> {
    let point = Path::new(OsStr::from_bytes(target.to_bytes()));
    let mount_on_top = || {
        // SAFETY: all four are strings ended by a zero byte that outlive the call.
        checked(unsafe { libc::mount(source.as_ptr(), target.as_ptr(), fs_type.as_ptr(), flags, data.as_ptr().cast()) }.into()).map(drop)
    };
    if !has_dead_mount(point) {
        return mount_on_top();
    }

    // A seccomp filter may hide the newer calls, and they take no source of more than 255 bytes.
    let Ok(new) = create(source, fs_type, flags, data) else { return while_uncovered(point, mount_on_top) };
    take_place(&new, target)
}

/// The same for a mount from [`create`].
pub(crate) fn attach_at(new: &OwnedFd, target: &CStr) -> io::Result<()> {
    let is_taken = has_dead_mount(Path::new(OsStr::from_bytes(target.to_bytes())));
    // The target on an automount point is a link in /proc.
    if is_taken { take_place(new, target) } else { attach(new, target, MOVE_MOUNT_T_SYMLINKS) }
}

/// Puts a dead stand-in in the place of a dead mount. The kernel then frees that mount's device number, and gives it to the next mount
/// unless a lower one is free. The file handles of NFS-Ganesha contain that number.
pub(crate) fn free_device_number(target: &CStr, fs_type: &CStr, flags: c_ulong) -> io::Result<()> {
    if !has_dead_mount(Path::new(OsStr::from_bytes(target.to_bytes()))) {
        return Ok(());
    }

    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let data = format!("fd={},rootmode=40000,user_id={},group_id={},allow_other", device.as_raw_fd(), geteuid(), getegid());
    let stand_in = create(c"holdfast", fs_type, flags, &CString::new(data)?)?;
    drop(device);

    swap(&stand_in, target)
}

fn has_dead_mount(point: &Path) -> bool {
    mounted_at(point).is_ok_and(|there| there.as_ref().is_some_and(is_holdfast)) && statfs_errno(point) == libc::ENOTCONN
}

fn take_place(new: &OwnedFd, target: &CStr) -> io::Result<()> {
    swap(new, target)?;
    tracing::warn!(mountpoint = %target.to_string_lossy(), "replaced a mount whose daemon had died");
    Ok(())
}

fn swap(new: &OwnedFd, target: &CStr) -> io::Result<()> {
    let point = Path::new(OsStr::from_bytes(target.to_bytes()));
    match attach(new, target, MOVE_MOUNT_BENEATH) {
        Ok(()) => detach(point),
        Err(_) => while_uncovered(point, || attach(new, target, 0)),
    }
}

fn checked(result: c_long) -> io::Result<c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// # Safety
/// `result` comes from a call that returns a new descriptor.
unsafe fn descriptor(result: c_long) -> io::Result<OwnedFd> {
    // SAFETY: the new descriptor has no other owner.
    checked(result).map(|fd| unsafe { OwnedFd::from_raw_fd(fd as RawFd) })
}

/// A mount that is not attached anywhere.
pub(crate) fn create(source: &CStr, fs_type: &CStr, flags: c_ulong, data: &CStr) -> io::Result<OwnedFd> {
    // SAFETY: the call reads one string, and returns a new descriptor.
    let context = unsafe { descriptor(libc::syscall(libc::SYS_fsopen, fs_type.as_ptr(), FSOPEN_CLOEXEC)) }?;
    let configure = |command: c_long, key: Option<&CStr>, value: Option<&CStr>| {
        let [key, value] = [key, value].map(|text| text.map_or(std::ptr::null(), CStr::as_ptr));
        // SAFETY: each pointer is null or a string that outlives the call.
        checked(unsafe { libc::syscall(libc::SYS_fsconfig, context.as_raw_fd(), command, key, value, 0) })
    };

    configure(FSCONFIG_SET_STRING, Some(c"source"), Some(source))?;
    let (fs_type, data) = (fs_type.to_string_lossy(), data.to_string_lossy());
    let subtype = fs_type.split_once('.').map(|(_, subtype)| format!("subtype={subtype}"));
    let named_flags = FILESYSTEM_FLAGS.into_iter().filter(|(flag, _)| flags & flag != 0).map(|(_, name)| name);
    for option in crate::options::split(&data).into_iter().chain(subtype.as_deref()).chain(named_flags) {
        match option.split_once('=') {
            Some((key, value)) => configure(FSCONFIG_SET_STRING, Some(&CString::new(key)?), Some(&CString::new(value.trim_matches('"'))?))?,
            None => configure(FSCONFIG_SET_FLAG, Some(&CString::new(option)?), None)?,
        };
    }
    configure(FSCONFIG_CMD_CREATE, None, None)?;

    let attributes: c_long = MOUNT_FLAGS.into_iter().filter(|(flag, _)| flags & flag != 0).map(|(_, attribute)| attribute).sum();
    // SAFETY: the call takes only integers, and returns a new descriptor.
    unsafe { descriptor(libc::syscall(libc::SYS_fsmount, context.as_raw_fd(), FSMOUNT_CLOEXEC, attributes)) }
}

fn attach(mount: &OwnedFd, target: &CStr, flags: c_long) -> io::Result<()> {
    let flags = flags | MOVE_MOUNT_F_EMPTY_PATH;
    // SAFETY: both strings outlive the call.
    checked(unsafe { libc::syscall(libc::SYS_move_mount, mount.as_raw_fd(), c"".as_ptr(), AT_FDCWD, target.as_ptr(), flags) }).map(drop)
}

/// Detaches the dead mount and runs `mount`.
fn while_uncovered(point: &Path, mount: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let protected = covered_directory(point).and_then(|dir| Ok(set_immutable(&dir, true)?.then_some(dir)));
    if let Err(error) = &protected {
        tracing::warn!(%error, "programs can write below {} while its mount is replaced", point.display());
    }

    let mounted = detach(point).and_then(|()| mount());
    if let Ok(Some(dir)) = protected
        && let Err(error) = set_immutable(&dir, false)
    {
        tracing::warn!(%error, "the directory below {} stays immutable", point.display());
    }
    mounted
}

/// A copy of the parent's mount has nothing mounted on it.
fn covered_directory(point: &Path) -> io::Result<File> {
    let (parent, name) = point.parent().zip(point.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let (parent, flags) = (CString::new(parent.as_os_str().as_bytes())?, OPEN_TREE_CLONE | c_long::from(libc::O_CLOEXEC));
    // SAFETY: the call reads one string, and returns a new descriptor.
    let copy = unsafe { descriptor(libc::syscall(libc::SYS_open_tree, AT_FDCWD, parent.as_ptr(), flags)) }?;
    Ok(openat(&copy, name, OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())?.into())
}

/// Returns whether that has changed the directory.
pub fn set_immutable(dir: &File, is_immutable: bool) -> io::Result<bool> {
    let control = |request, flags: &mut libc::c_int| {
        // SAFETY: both requests read or write one integer, which outlives the call.
        checked(unsafe { libc::ioctl(dir.as_raw_fd(), request, std::ptr::from_mut(flags)) }.into())
    };

    let mut flags = 0;
    control(libc::FS_IOC_GETFLAGS, &mut flags)?;
    if (flags & IMMUTABLE != 0) == is_immutable {
        return Ok(false);
    }
    flags ^= IMMUTABLE;
    control(libc::FS_IOC_SETFLAGS, &mut flags).map(|_| true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::mount::{MsFlags, mount};

    #[test]
    fn an_uncovered_directory_is_immutable_only_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let (point, stray) = (dir.path(), dir.path().join("stray"));
        let has_flag = || set_immutable(&File::open(point).unwrap(), true).and_then(|_| set_immutable(&File::open(point)?, false)).is_ok();
        if !has_flag() || mount(Some("cover"), point, Some("tmpfs"), MsFlags::empty(), None::<&str>).is_err() {
            return println!("skipped: needs root, and a filesystem with immutable directories");
        }

        let created = while_uncovered(point, || File::create(&stray).map(drop));
        assert_eq!(created.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        File::create(&stray).unwrap();
    }
}
