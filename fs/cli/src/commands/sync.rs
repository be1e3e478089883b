//! `holdfast admin sync`: through the administration API, or else through the mount, which serves any user.

use anyhow::Context;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::admin::on_mount::point_of;
use holdfast_fs_fuse::{XATTR_SYNC, XATTR_SYNC_BEGIN};
use nix::sys::statvfs::{FsFlags, fstatvfs};
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub async fn run(path: &Path) -> anyhow::Result<()> {
    let point = point_of(path);
    let mount = point.as_deref().unwrap_or(path);
    let (mut client, name) = match Client::by_mount(mount).await {
        Ok(found) => found,
        Err(refusal) if point.is_none() => return Err(refusal),
        Err(refusal) => return sync_as_user(mount, path).unwrap_or(Err(refusal)),
    };

    let directory = File::open(mount).with_context(|| format!("cannot open {}", mount.display()))?;
    // The process says more about a loss than the kernel does, so the kernel's call must leave it unreported.
    let _ = ask(&directory, XATTR_SYNC_BEGIN);
    let pushed = push_kernel_pages(&directory).with_context(|| format!("syncfs {}", mount.display()));
    client.sync(name).await.and(pushed)
}

/// `None` if the mount does not offer this. `fs/fuse/src/vfs/user_sync.rs` describes the protocol.
fn sync_as_user(mount: &Path, path: &Path) -> Option<anyhow::Result<()>> {
    // The user may be unable to list the root of the mount.
    let file = File::open(mount).or_else(|_| File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path));
    let file = match file {
        Ok(file) => file,
        // The caller's refusal says more about a process that has ended.
        Err(_) if nix::unistd::geteuid().is_root() => return None,
        Err(error) => return Some(Err(error).with_context(|| format!("cannot open {}", path.display()))),
    };

    if let Err(error) = ask(&file, XATTR_SYNC_BEGIN) {
        // The mount of a flat bucket has no attributes, and nothing to write.
        let is_read_only = fstatvfs(&file).is_ok_and(|found| found.flags().contains(FsFlags::ST_RDONLY));
        return (is_read_only && error.raw_os_error() == Some(libc::EOPNOTSUPP)).then_some(Ok(()));
    }

    let pushed = push_kernel_pages(&file);
    let synced = ask(&file, XATTR_SYNC);
    Some(pushed.and(synced).with_context(|| {
        format!(
            "some data on {} is lost or could not be written (a loss of another user is reported until that user or root has synced)",
            mount.display()
        )
    }))
}

fn ask(file: &File, name: &CStr) -> io::Result<()> {
    let mut errno = 0_u8;
    // SAFETY: the name ends with NUL, and the buffer has the given length.
    let len = unsafe { libc::fgetxattr(file.as_raw_fd(), name.as_ptr(), (&raw mut errno).cast(), 1) };

    match (len, errno) {
        (1, 0) => Ok(()),
        (1, errno) => Err(io::Error::from_raw_os_error(errno.into())),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Sends the dirty pages of shared mappings to the process that serves the mount.
fn push_kernel_pages(file: &File) -> io::Result<()> {
    // SAFETY: a plain call on a descriptor that lives for the call.
    if unsafe { libc::syncfs(file.as_raw_fd()) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
