//! Mounting on an automount point on behalf of another process.
//!
//! While autofs waits for a mount, a path walk that reaches the point blocks, except in the automounter's process group. The mount
//! helper is in that group, but `holdfast up` is not. The helper therefore opens the point, and `up` mounts on the helper's descriptor.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// An open directory of an autofs filesystem.
pub struct AutomountPoint {
    /// The canonical path.
    pub path: PathBuf,
    /// Leads another process to the directory without a walk through `path`, while this value lives.
    pub link: PathBuf,
    _open: File,
}

impl AutomountPoint {
    /// `None` for any other path. It does not trigger the automounter.
    pub fn open(point: &Path) -> io::Result<Option<Self>> {
        let Ok(open) = File::options().read(true).custom_flags(libc::O_PATH).open(point) else { return Ok(None) };
        let link = Path::new("/proc/self").canonicalize()?.join(format!("fd/{}", open.as_raw_fd()));
        let path = link.read_link()?;
        // The table, because statfs(2) would wait for a FUSE mount that hangs.
        let holder = holdfast_objstore_base::real::mounts()?.into_iter().filter(|m| path.starts_with(&m.at)).max_by_key(|m| m.at.clone());
        Ok(holder.filter(|mount| mount.fs_type == "autofs").map(|_| Self { path, link, _open: open }))
    }
}
