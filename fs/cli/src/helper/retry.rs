//! The mount option `retry`: the helper protects its mount point and tries until the mount succeeds, or an error shows that waiting is useless.
//!
//! Each attempt is a process of its own, because a failed one leaves threads behind, and a mount must fork before it has any.

use super::MOUNT_FAILURE;
use anyhow::Context;
use holdfast_fs_daemon::api::{self, Kind};
use holdfast_fs_daemon::supervision;
use holdfast_fs_fuse::MountOptions;
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{self, ForkResult};
use std::time::Duration;

/// The unit's `RestartSec`.
const PAUSE: Duration = Duration::from_secs(5);

/// The exit status of an attempt that must not be repeated. It passes a supervisor, and mount(8) never sees it.
pub const LASTING_FAILURE: u8 = 33;

/// Whether a setting is wrong, or the cluster has refused. An unknown error may pass, and a machine must then still get its mount.
pub fn is_lasting(error: &anyhow::Error) -> bool {
    error.downcast_ref::<api::Error>().is_some_and(|error| matches!(error.kind, Kind::Invalid | Kind::NotFound | Kind::Denied))
}

/// Returns only in a process that makes one attempt. The process must not have started a thread.
pub fn fork_attempts(options: &MountOptions) -> anyhow::Result<()> {
    // A supervisor starts its children with the same command line.
    if supervision::is_child() {
        return Ok(());
    }

    loop {
        // An attempt may have cleared away a dead mount that hid the directory.
        crate::mount_point::protect_if_empty(&options.mountpoint);

        // SAFETY: the process has one thread.
        let ForkResult::Parent { child } = unsafe { unistd::fork() }.context("cannot start an attempt to mount")? else { return Ok(()) };
        match waitpid(child, None)? {
            WaitStatus::Exited(_, code) if code == i32::from(LASTING_FAILURE) => std::process::exit(MOUNT_FAILURE.into()),
            WaitStatus::Exited(_, code) if code != i32::from(MOUNT_FAILURE) => std::process::exit(code),
            // The attempt has printed why. Waiting cannot repair the mount point, and `mount -a` must get past a mounted line.
            _ if !is_usable(options)? => std::process::exit(MOUNT_FAILURE.into()),
            _ => eprintln!("mount.holdfast: trying again in {} s", PAUSE.as_secs()),
        }
        std::thread::sleep(PAUSE);
    }
}

/// Asks in a child, because the check starts a thread if something is mounted there.
fn is_usable(options: &MountOptions) -> anyhow::Result<bool> {
    // SAFETY: the process has one thread.
    match unsafe { unistd::fork() }.context("cannot check the mount point")? {
        ForkResult::Child => std::process::exit(holdfast_fs_fuse::check_mountpoint(options).is_err().into()),
        ForkResult::Parent { child } => Ok(matches!(waitpid(child, None)?, WaitStatus::Exited(_, 0))),
    }
}
