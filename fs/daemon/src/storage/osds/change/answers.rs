//! Whether the device answers that an OSD is to be made on: one that hangs would take the change with it, half done.

use anyhow::{Context, bail};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::silent::{PATIENCE, try_write};
use std::path::Path;

/// Refuses a folder, there or not, on a device that does not make a write durable in time.
pub async fn refuse_hung(dir: &Path) -> anyhow::Result<()> {
    let folder = dir.to_path_buf();
    in_time(dir, move || try_write(&folder)).await?.with_context(|| format!("{} cannot be written to; nothing was changed", dir.display()))
}

/// Whether the device that an OSD lies on answers in time, be it with an error.
pub async fn answers(disk: &RealDisk, path: &Path) -> bool {
    let (disk, there) = (disk.clone(), path.to_path_buf());
    let look = move || match disk.is_device(&there) {
        true => disk.mend_device(&there).is_ok(),
        false => try_write(&there).is_ok(),
    };
    in_time(path, look).await.is_ok()
}

/// Runs a look at the device of `path`, which may block. What hangs goes on by itself.
pub async fn in_time<T: Send + 'static>(path: &Path, look: impl FnOnce() -> T + Send + 'static) -> anyhow::Result<T> {
    match tokio::time::timeout(PATIENCE, tokio::task::spawn_blocking(look)).await {
        Ok(found) => found.with_context(|| format!("the check of {} was interrupted", path.display())),
        Err(_) => bail!("the device of {} has not answered for {} s; nothing was changed", path.display(), PATIENCE.as_secs()),
    }
}
