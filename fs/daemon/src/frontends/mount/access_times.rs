//! Follows the remounts that turn access times on or off. The kernel does not tell a FUSE mount of them.

use holdfast_fs_vfs::Vfs;
use holdfast_objstore_base::real::mount_options;
use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A host of containers has a long mount table, which changes all the time.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs until dropped.
pub(super) async fn follow_remounts(vfs: Arc<Vfs>, device: Option<String>) -> Infallible {
    if let Some(device) = device
        && let Err(error) = follow(&vfs, device).await
    {
        tracing::debug!(%error, "cannot watch the mount table");
    }
    std::future::pending().await
}

async fn follow(vfs: &Vfs, device: String) -> io::Result<()> {
    let table = File::open("/proc/self/mountinfo")?;
    // SAFETY: a `File` stays open and names one descriptor for its whole life.
    let table = unsafe { AsyncFd::register_with_interest(table, Interest::PRIORITY) }.map_err(|e| io::Error::other(e.to_string()))?;

    loop {
        let device = device.clone();
        let mounts = tokio::task::spawn_blocking(move || mount_options(&device)).await??;

        // A request does not say through which bind mount it came. A detached mount keeps its setting.
        if !mounts.is_empty() {
            vfs.set_notes_reads(mounts.iter().any(|options| !options.split(',').any(|option| matches!(option, "ro" | "noatime"))));
        }

        table.ready(Interest::PRIORITY).await?.clear_ready();
        tokio::time::sleep(PAUSE).await;
    }
}
