//! Aborts a connection that only the threads of killed processes keep open.
//!
//! A notification can wait, unkillably, for a lock that an unanswered request holds. Its thread keeps the device open, so the kernel
//! never fails that request. A mount is never aborted for its silence alone, because it may be waiting for a takeover.

use crate::dev::DevFd;
use crate::mountpoint::{abort_in_place, canonical, is_holdfast, mounted_at, statfs_errno};
use nix::fcntl::{FcntlArg, fcntl};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The released threads get 5 s to exit. Without supervision, they hold the ports and directory locks of their process.
const EXIT_CHECKS: u32 = 100;
const EXIT_PAUSE: Duration = Duration::from_millis(50);

/// Makes /proc show that `device` serves the mount at `path`. Only recent kernels show that by themselves.
///
/// The mark is a shared lock on the byte at the mount's device number. It belongs to the open file, so every duplicate shows it.
pub(crate) fn mark(device: &DevFd, path: &Path) {
    let Some(number) = device_number(path) else { return };
    let lock = libc::flock { l_type: libc::F_RDLCK as _, l_whence: libc::SEEK_SET as _, l_start: number, l_len: 1, l_pid: 0 };
    if let Err(error) = fcntl(device, FcntlArg::F_OFD_SETLK(&lock)) {
        tracing::debug!(%error, "cannot mark the mount's descriptor");
    }
}

/// Turns a mount at `point` that hangs after a kill into an ordinary dead mount. Blocks, and needs root.
pub fn abort_if_orphaned(point: &Path) {
    let Ok(path) = canonical(point) else { return };
    let Some(number) = device_number(&path) else { return };
    // A device number can be reused by a mount whose process is not visible here, so the mount must be silent too.
    if last_holders(number).is_empty() || statfs_errno(&path) != libc::ETIMEDOUT {
        return;
    }
    let threads = last_holders(number);
    if threads.is_empty() || device_number(&path) != Some(number) {
        return;
    }
    if let Err(error) = abort_in_place(&path) {
        tracing::error!(%error, "{} hangs because its process was killed; run `umount -f -c` on it as root", path.display());
        return;
    }
    tracing::warn!("aborted the mount on {}, which hung after its process was killed", path.display());
    for _ in 0..EXIT_CHECKS {
        if !threads.iter().any(|thread| thread.exists()) {
            break;
        }
        std::thread::sleep(EXIT_PAUSE);
    }
}

fn device_number(path: &Path) -> Option<libc::off_t> {
    let mount = mounted_at(path).ok()?.filter(is_holdfast)?;
    let (major, minor) = mount.device.split_once(':')?;
    libc::makedev(major.parse().ok()?, minor.parse().ok()?).try_into().ok()
}

/// The threads of this user's ended processes that hold the marked device. Empty if a living process, such as a supervisor, holds it too.
fn last_holders(number: libc::off_t) -> Vec<PathBuf> {
    let (ended, living): (Vec<PathBuf>, Vec<PathBuf>) = numbered(Path::new("/proc")).into_iter().partition(|process| is_zombie(process));
    let user = nix::unistd::geteuid().as_raw();
    let mut threads: Vec<PathBuf> = ended.iter().flat_map(|process| numbered(&process.join("task"))).collect();
    threads.retain(|thread| thread.metadata().is_ok_and(|found| found.uid() == user) && holds(thread, number));
    if !threads.is_empty() && living.iter().any(|process| holds(process, number)) {
        threads.clear();
    }
    threads
}

/// The processes, threads or descriptors in a directory of /proc.
fn numbered(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    entries
        .flatten()
        .filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit))
        .map(|entry| entry.path())
        .collect()
}

fn is_zombie(process: &Path) -> bool {
    fs::read(process.join("status")).is_ok_and(|status| String::from_utf8_lossy(&status).contains("\nState:\tZ"))
}

fn holds(task: &Path, number: libc::off_t) -> bool {
    let range = format!(" {number} {number}");
    numbered(&task.join("fd")).iter().any(|descriptor| {
        let info = task.join("fdinfo").join(descriptor.file_name().unwrap_or_default());
        descriptor.read_link().is_ok_and(|target| target.ends_with("dev/fuse"))
            && fs::read_to_string(info).is_ok_and(|text| text.lines().any(|line| line.starts_with("lock:") && line.ends_with(&range)))
    })
}
