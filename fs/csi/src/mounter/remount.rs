//! Mounts a volume afresh after it has stopped, and puts the new mount on the pods' directories.
//!
//! A running container keeps the stopped mount, so no program continues over the loss. It gets the new mount when it restarts.

use crate::node::kernel;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::supervision::request_restart;
use holdfast_objstore_base::real::parse_mounts;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// A restart is refused while the cluster is down, and while the process is still starting.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs until it is aborted. `stopped` is only a hint, and the mount's status decides.
pub async fn after_each_stop(volume_id: String, point: PathBuf, stopped: Arc<Notify>) {
    loop {
        stopped.notified().await;
        let Ok(Some(dead)) = kernel::holdfast_at(&point) else { continue };
        while let Err(error) = restart_if_stopped(&point).await {
            tracing::warn!("{volume_id}: cannot mount afresh yet: {error:#}");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        match rebind(&point, &dead.device) {
            Ok(()) => tracing::info!("{volume_id}: containers get the new mount when they restart"),
            Err(error) => tracing::error!("{volume_id}: cannot give its pods the new mount; delete them: {error}"),
        }
    }
}

async fn restart_if_stopped(point: &Path) -> anyhow::Result<()> {
    let status = Client::by_mount_socket(point).await?.status().await?;
    if !status["stopped_mounts"][0].is_null() {
        let socket = status["supervisor"]["socket"].as_str().unwrap_or_default().to_string();
        tokio::task::spawn_blocking(move || request_restart(&socket)).await??;
    }
    Ok(())
}

/// Replaces the bind mounts of the filesystem `dead`. Those of a `subPath` belong to kubelet.
fn rebind(point: &Path, dead: &str) -> io::Result<()> {
    let table = String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo")?).into_owned();
    let whole = table.lines().filter(|line| line.split(' ').nth(3) == Some("/")).flat_map(parse_mounts);
    for target in whole.filter(|mount| mount.device == dead).map(|mount| mount.at) {
        let is_read_only = kernel::is_read_only(&target)?;
        // The pod may have ended meanwhile.
        if !kernel::is_bound(point, &target)? && kernel::holdfast_at(&target)?.is_some_and(|mount| mount.device == dead) {
            kernel::bind(point, &target, is_read_only)?;
        }
    }
    Ok(())
}
