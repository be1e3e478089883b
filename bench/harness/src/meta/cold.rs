//! Empties the caches before a cold job, and notes in the report what stayed warm.
//!
//! A Holdfast mount drops a file's delegation and map when the kernel forgets its inode. The mount's process keeps running.

use crate::daemon::Daemon;
use crate::machine;
use crate::session::Session;
use crate::target::{Target, evict};
use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// From linux/mount.h.
const FSPICK_CLOEXEC: libc::c_uint = 1;
const FSCONFIG_CMD_RECONFIGURE: libc::c_uint = 7;
/// Each mount keeps the delegation of its root. This allows for a few mounts.
const DELEGATIONS_KEPT_MAX: u64 = 4;
/// A mount that has returned no delegation for this long has finished.
const QUIET: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);

/// `dir` has the job's files.
pub fn empty_caches(target: &Target, dir: &Path, session: &mut Session) -> anyhow::Result<()> {
    let name = &target.name;
    let mount = machine::mount_of(dir)?;
    if let Some(daemon) = &target.daemon {
        // The mount keeps an inode that has unwritten changes.
        daemon.sync()?;
    }
    if !mount.fs_type.starts_with("fuse") {
        evict(dir);
        session.note(&format!("On {name}, the cold jobs ran with warm names and attributes, because it is no FUSE mount."));
    } else if let Err(error) = forget_inodes(&mount.at) {
        evict(dir);
        session.note(&format!("On {name}, the cold jobs ran with warm metadata. Only root can make the kernel forget it: {error}."));
    } else if let Some(daemon) = &target.daemon {
        if wait_for_delegations(daemon)?.is_some_and(|held| held > DELEGATIONS_KEPT_MAX) {
            session.note(&format!("On {name}, a cold job may have run partly warm: this mount or another client kept delegations."));
        }
    } else if target.servers.is_none() {
        session.note(&format!("On {name}, the cold jobs started with empty kernel caches. Its process may have caches of its own."));
    }
    target.drop_caches()
}

/// Reconfigures a mount without changing an option. The kernel then drops its unused names, and FUSE their inodes and pages.
fn forget_inodes(point: &Path) -> io::Result<()> {
    let point = CString::new(point.as_os_str().as_bytes())?;
    // SAFETY: the path is valid during the call.
    let picked = unsafe { libc::syscall(libc::SYS_fspick, libc::AT_FDCWD, point.as_ptr(), FSPICK_CLOEXEC) };
    if picked < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: fspick returned a new descriptor.
    let context = unsafe { OwnedFd::from_raw_fd(picked as i32) };
    let unused = std::ptr::null::<libc::c_void>();
    // SAFETY: this command takes no key and no value.
    if unsafe { libc::syscall(libc::SYS_fsconfig, context.as_raw_fd(), FSCONFIG_CMD_RECONFIGURE, unused, unused, 0) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// The mount returns its delegations in the background. Returns how many the leader still counts, if it can be asked.
fn wait_for_delegations(daemon: &Daemon) -> anyhow::Result<Option<u64>> {
    let mut held = daemon.delegations()?;
    let mut fell_at = Instant::now();
    while held.is_none_or(|held| held > DELEGATIONS_KEPT_MAX) && fell_at.elapsed() < QUIET {
        std::thread::sleep(POLL);
        let now = daemon.delegations()?;
        if now < held {
            held = now;
            fell_at = Instant::now();
        }
    }
    Ok(held)
}
