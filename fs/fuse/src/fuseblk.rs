//! Mounts as `fuseblk`, the only kind of FUSE mount to which the kernel passes sync(2) and syncfs(2).
//!
//! Such a mount needs a block device, and the mount table shows that device's path as the source. The device node is therefore made
//! under the mount's `fsname`, in a filesystem that only the mounting thread sees. The table then reads as for a plain mount.
//!
//! Whoever drops the last reference to such a mount waits, unkillably, for the answer to DESTROY. See [`hold_mount_namespace`].

mod loop_device;
mod user_slice;

use crate::options::{Binding, MountOptions};
use holdfast_objstore_base::real::MountLine;
use loop_device::LoopDevice;
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{chroot, fchdir};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

pub(crate) const FS_TYPE: &str = "fuseblk.holdfast";
/// The first Linux release that sends FUSE_SYNCFS to `fuseblk` mounts. No INIT flag announces it.
const LINUX_MIN: (u32, u32) = (6, 18);
pub(crate) const MOUNT_NAMESPACE: &str = "/proc/thread-self/ns/mnt";

/// fsconfig(2) takes no longer value.
const SOURCE_BYTES_MAX: usize = 255;

/// How a mount keeps the promise of sync(2). Supervisors keep it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum SyncCover {
    /// The kernel passes the call to the mount.
    Syncfs,
    /// It does not, for this reason. The filesystem has to commit files when they are closed or renamed.
    Close(String),
    /// The mount has the option `nosyncfs`.
    Waived,
}

/// What can be known without mounting. The error completes the sentence "`syncfs` cannot be used: …".
pub(crate) fn check(options: &MountOptions) -> Result<File, String> {
    if options.binding == Binding::Fuser {
        return Err("binding=fuser does not support it".into());
    }

    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").map_err(|e| format!("cannot read the kernel version: {e}"))?;
    if !forwards_syncfs(&release) {
        let (major, minor) = LINUX_MIN;
        return Err(format!("it needs Linux {major}.{minor} or later, and this is {}", release.trim()));
    }

    if !nix::unistd::geteuid().is_root() {
        return Err("it needs root".into());
    }
    loop_device::open_control().map_err(no_device)
}

/// Attaches a device, and returns the mount that `create` makes of its path. Errors are those of [`check`].
pub(crate) fn create(options: &MountOptions, create: impl FnOnce(&str) -> io::Result<OwnedFd> + Send) -> Result<OwnedFd, String> {
    let control = check(options)?;
    match user_slice::leave(options.supervisor) {
        Err(why) if options.syncfs => tracing::warn!("a suspend of this machine can hang: {why}"),
        left => left?,
    }
    hold_mount_namespace().map_err(|e| format!("cannot open {MOUNT_NAMESPACE}: {e}"))?;

    let on_own_thread = || {
        let directory = enter_private_directory().map_err(no_device)?;
        let device = LoopDevice::attach(&control, &options.fsname).map_err(no_device)?;
        let source = usable_source(&options.fsname).map_or_else(|| device.usual_path(), String::from);
        let created = show_as(&device, &source).and_then(|()| create(&source));
        drop(directory);
        created.map_err(|e| format!("the kernel refuses the type {FS_TYPE}: {e}"))
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("fuse-mount".into()).spawn_scoped(scope, on_own_thread);
        thread.map_err(|e| format!("cannot start a thread: {e}"))?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Every process that may have the `/dev/fuse` of a `fuseblk` mount open must call it.
///
/// The last process of a mount namespace, such as a container's, unmounts everything before the kernel closes its files. It would
/// wait for ever for its own answer to DESTROY. A namespace that a descriptor holds ends only after all files are closed.
pub fn hold_mount_namespace() -> io::Result<()> {
    static HELD: OnceLock<File> = OnceLock::new();
    let _ = HELD.set(File::open(MOUNT_NAMESPACE)?);
    Ok(())
}

/// The `fsname` that a filesystem was mounted with.
pub fn fsname_of(mount: &MountLine) -> io::Result<PathBuf> {
    if mount.fs_type != FS_TYPE || !mount.source.to_string_lossy().starts_with(loop_device::PATH_PREFIX) {
        return Ok(mount.source.clone());
    }
    let name = BufReader::new(File::open(&mount.source)?).split(0).next().transpose()?;
    Ok(OsString::from_vec(name.unwrap_or_default()).into())
}

fn no_device(error: io::Error) -> String {
    format!("it needs a loop device: {error}")
}

fn forwards_syncfs(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|n| n.parse::<u32>().ok());
    numbers.next().zip(numbers.next()).is_some_and(|version| version >= LINUX_MIN)
}

/// `None` if no file can have this path. The table then shows the device, which holds the name.
fn usable_source(fsname: &str) -> Option<&str> {
    let source = fsname.trim_end_matches('/');
    let stays_inside = source.split('/').all(|name| name != "..");
    let ends_with_name = !matches!(source.rsplit('/').next(), Some("" | "."));
    (stays_inside && ends_with_name && source.len() <= SOURCE_BYTES_MAX && !source.starts_with(loop_device::PATH_PREFIX)).then_some(source)
}

/// Gives the calling thread a working directory of its own, in a new tmpfs that is mounted nowhere. Nothing outlasts a kill.
fn enter_private_directory() -> io::Result<OwnedFd> {
    let root = crate::replace::create(c"none", c"tmpfs", 0, c"mode=700")?;
    unshare(CloneFlags::CLONE_FS)?;
    fchdir(&root)?;
    Ok(root)
}

/// Makes the path `source` lead to the device, for the calling thread alone. That must be in its private directory.
fn show_as(device: &LoopDevice, source: &str) -> io::Result<()> {
    let node = Path::new(source.trim_start_matches('/'));
    node.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    device.make_node(node)?;
    if source.starts_with('/') {
        chroot(".")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_releases_compare_as_numbers() {
        assert!(["6.18.0", "6.18-rc1", "7.0.1-arch1\n", "10.1+"].into_iter().all(forwards_syncfs));
        assert!(!["6.1.0-59-amd64", "6.9.12", "6.17.13", "5.19.0", ""].into_iter().any(forwards_syncfs));
    }

    #[test]
    fn a_source_is_shown_only_if_it_is_a_path_within_the_private_directory() {
        for name in ["holdfast:/data", "holdfast:[::1]:7400/shared", "a,b,c/shared", "/mnt/disk 1/holdfast", "./data", "label"] {
            assert_eq!(usable_source(name), Some(name));
        }
        assert_eq!(usable_source("a/shared//"), Some("a/shared"));
        for name in ["", "/", ".", "data/.", "../data", "/a/../../b", "/dev/loop0", "a".repeat(256).as_str(), "a/".repeat(200).as_str()] {
            assert_eq!(usable_source(name), None, "{name}");
        }
    }
}
