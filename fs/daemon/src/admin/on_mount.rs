//! Tells whether a path lies on a Holdfast mount, and what that mount shows.

use super::client::Client;
pub use crate::frontends::mount::MountView;
use anyhow::{Context, ensure};
use holdfast_objstore_base::real::{MountLine, RealDisk, mount_over, mounts};
use holdfast_objstore_host::{layout, silent};
use serde_json::Value;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// A lookup on a mount that takes longer is probably waiting for the cluster.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The mount point of the Holdfast mount that `path` lies on. It also answers while that mount's cluster is down.
/// `None` for a missing path, and for another cluster's data directory that is stored on the mount.
pub fn point_of(path: &Path) -> Option<PathBuf> {
    let table = mounts().ok()?;
    let covering = |path: &Path| {
        let deepest = table.iter().filter(|mount| path.starts_with(&mount.at)).max_by_key(|mount| mount.at.components().count());
        deepest.filter(|mount| holdfast_fs_fuse::is_holdfast(mount)).map(|mount| mount.at.clone())
    };
    let typed: PathBuf = std::path::absolute(path).ok()?.components().collect();
    let by_name = covering(&typed);
    if by_name.as_ref() == Some(&typed) {
        return by_name;
    }
    // Links and `..` can lead onto a mount or off it.
    let resolve = |_: &RealDisk, path: &Path| path.canonicalize();
    let within_timeout = |path: &Path| silent::ask(&RealDisk::new(), &[path.into()], LOOKUP_TIMEOUT, resolve).pop().map(|(_, real)| real);
    let real = match within_timeout(&typed) {
        Some(Ok(real)) => real,
        Some(Err(error)) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return None,
        _ => return by_name.filter(|_| typed.components().all(|name| name != Component::ParentDir)),
    };
    let is_data_directory = || matches!(within_timeout(&real.join(layout::FILE)), Some(Ok(_)));
    covering(&real).filter(|point| *point == real || !is_data_directory())
}

/// A Holdfast mount in the kernel's mount table.
pub struct MountEntry(MountLine);

impl MountEntry {
    /// `None` unless `path` exists and lies on a Holdfast mount.
    pub fn over(path: &Path) -> Option<Self> {
        mount_over(path).ok().filter(holdfast_fs_fuse::is_holdfast).map(Self)
    }

    pub fn point(&self) -> &Path {
        &self.0.at
    }

    /// The status of the process that serves the mount. A bind mount leads there through the mount that it was made of.
    pub async fn status(&self) -> anyhow::Result<Value> {
        Client::by_mount(&self.0.at).await?.0.status().await
    }

    /// What this mount shows, by the views in `status`. A bind mount may show any directory of its original.
    pub fn view(&self, status: &Value) -> anyhow::Result<MountView> {
        let point = self.0.at.display();
        let views: Vec<MountView> =
            serde_json::from_value(status["mount_views"].clone()).with_context(|| format!("the status of {point} is malformed"))?;
        let is_same =
            |view: &MountView| view.device.as_ref().map_or(Path::new(&view.point) == self.0.at, |device| *device == self.0.device);
        let mut view =
            views.into_iter().find(is_same).with_context(|| format!("{point} is a bind mount that its process does not know"))?;
        let root = self.0.root.to_str().filter(|root| !root.ends_with("//deleted") && !root.contains(char::REPLACEMENT_CHARACTER));
        let root = root.with_context(|| format!("{point} shows a directory that was deleted, or whose name is not UTF-8"))?;
        let mut names = root.split('/').filter(|name| !name.is_empty()).map(String::from).peekable();
        if names.peek().is_some() && view.snapdir.take().as_ref() == names.peek() {
            view.snapshot = Some(names.nth(1).with_context(|| format!("{point} shows the directory of snapshots"))?);
        }
        view.subdir.extend(names);
        Ok(MountView { point: point.to_string(), ..view })
    }
}

/// Refuses a directory for backups that lies in the cluster with this id.
pub async fn refuse_backup_into(dir: &Path, cluster: &str) -> anyhow::Result<()> {
    let Some(mount) = MountEntry::over(dir) else { return Ok(()) };
    let point = mount.point().display();
    match mount.status().await {
        Ok(status) => ensure!(
            status["cluster"] != cluster,
            "{point} is a mount of this cluster, where a backup would be lost together with the metadata; choose another filesystem"
        ),
        Err(error) => tracing::warn!("the backup is useless if {point} is a mount of this cluster, which could not be checked: {error:#}"),
    }
    Ok(())
}
