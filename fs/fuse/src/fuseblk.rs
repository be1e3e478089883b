//! The block device behind `-o syncfs`.
//!
//! The kernel forwards sync(2) and syncfs(2) to `fuseblk` mounts, which need a block device as their source. A loop device over a
//! memory file serves. It holds only the mount's `fsname`, which the mount table no longer shows. The kernel frees it with the mount.

use crate::mountpoint::MountError;
use crate::options::{Binding, MountOptions};
use holdfast_objstore_base::real::MountLine;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

pub(crate) const FS_TYPE: &str = "fuseblk.holdfast";
/// The first Linux release that sends FUSE_SYNCFS to `fuseblk` mounts. No INIT flag announces it.
const LINUX_MIN: (u32, u32) = (6, 18);
const DEVICE_BYTES: u64 = 1 << 20;
/// Another program may take a free loop device first.
const ATTACH_TRIES: usize = 64;

const LOOP_CONFIGURE: libc::Ioctl = 0x4C0A;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4C82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;

/// `struct loop_config` of `<linux/loop.h>`. The unnamed fields stay zero.
#[repr(C, align(8))]
struct LoopConfig {
    fd: i32,
    before_flags: [u8; 56],
    flags: u32,
    after_flags: [u8; 240],
}

/// An attached loop device. The kernel detaches it once this value and any mount of it are gone.
pub(crate) struct LoopDevice {
    pub path: String,
    _open: File,
}

/// The device that a mount with these options needs, if any.
pub(crate) fn device_for(options: &MountOptions) -> Result<Option<LoopDevice>, MountError> {
    if !options.syncfs {
        return Ok(None);
    }
    if options.binding == Binding::Fuser {
        return Err(MountError::NoSyncfs("binding=fuser does not support it".into()));
    }
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease")
        .map_err(|e| MountError::NoSyncfs(format!("cannot read the kernel version: {e}")))?;
    if !forwards_syncfs(&release) {
        let (major, minor) = LINUX_MIN;
        return Err(MountError::NoSyncfs(format!("it needs Linux {major}.{minor} or later, and this is {}", release.trim())));
    }
    attach(&options.fsname).map(Some).map_err(|e| MountError::NoSyncfs(format!("it needs a loop device: {e}")))
}

fn forwards_syncfs(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|n| n.parse::<u32>().ok());
    numbers.next().zip(numbers.next()).is_some_and(|version| version >= LINUX_MIN)
}

fn checked(result: i32) -> io::Result<i32> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn open(path: &str) -> io::Result<File> {
    File::options().read(true).write(true).open(path).map_err(|e| io::Error::new(e.kind(), format!("{path}: {e}")))
}

fn attach(fsname: &str) -> io::Result<LoopDevice> {
    // SAFETY: the name is a C string, and the new descriptor has no other owner.
    let mut backing = unsafe { File::from_raw_fd(checked(libc::memfd_create(c"holdfast".as_ptr(), libc::MFD_CLOEXEC))?) };
    backing.write_all(fsname.as_bytes())?;
    backing.set_len(DEVICE_BYTES)?;
    let config = LoopConfig { fd: backing.as_raw_fd(), before_flags: [0; 56], flags: LO_FLAGS_AUTOCLEAR, after_flags: [0; 240] };
    let control = open("/dev/loop-control")?;
    for _ in 0..ATTACH_TRIES {
        // SAFETY: this request takes no argument.
        let number = checked(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) })?;
        let path = format!("/dev/loop{number}");
        let device = open(&path)?;
        // SAFETY: `config` has the layout that this request reads, and outlives the call.
        match checked(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, &raw const config) }) {
            Err(e) if e.raw_os_error() == Some(libc::EBUSY) => {}
            result => return result.map(|_| LoopDevice { path, _open: device }),
        }
    }
    Err(io::Error::from_raw_os_error(libc::EBUSY))
}

/// The `fsname` that a filesystem was mounted with.
pub fn fsname_of(mount: &MountLine) -> io::Result<PathBuf> {
    if mount.fs_type != FS_TYPE {
        return Ok(mount.source.clone());
    }
    let name = BufReader::new(File::open(&mount.source)?).split(0).next().transpose()?;
    Ok(OsString::from_vec(name.unwrap_or_default()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_releases_compare_as_numbers() {
        assert!(["6.18.0", "6.18-rc1", "7.0.1-arch1\n", "10.1+"].into_iter().all(forwards_syncfs));
        assert!(!["6.1.0-59-amd64", "6.9.12", "6.17.13", "5.19.0", ""].into_iter().any(forwards_syncfs));
    }
}
