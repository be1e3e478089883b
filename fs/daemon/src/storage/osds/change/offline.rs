//! Releases the directory or the block device of an offline OSD, and opens it again.

use super::back::OPENING_MAX;
use super::{STOPPING, answers};
use crate::storage::files::ADMIN_SOCKET;
use crate::storage::osds::OsdManager;
use anyhow::{Context, Result, ensure};
use holdfast_objstore_host::devices;
use holdfast_objstore_host::layout::{self, Layout, OsdPlace};
use holdfast_objstore_host::mounts::resolved;
use holdfast_objstore_host::osd::Opened;
use holdfast_objstore_proto::OsdId;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl OsdManager {
    pub async fn release_offline(&self, id: OsdId) {
        let layout = self.osds.layout();
        let Some(place) = layout.place(id) else { return };
        if place.device.is_some() {
            return self.osds.disk.attach_lost(place.path.as_ref());
        }

        if !layout.is_idle(place.dir) {
            return;
        }
        self.osds.release_idle();

        // The metadata log can keep a former copy open until its next checkpoint.
        let disk = self.osds.disk.clone();
        let meta = layout.dirs[place.dir].join("meta");
        if let Ok(Ok(Err(e))) = timeout(STOPPING, spawn_blocking(move || disk.close_below(&meta))).await {
            tracing::warn!("the disk of {id} cannot be unmounted yet: {e}");
        }
        // The admin socket follows the metadata within a second. Until then it keeps the filesystem busy, as does a write in flight.
        let all_has_left = async {
            loop {
                let dir = layout.dirs[place.dir].clone();
                if !spawn_blocking(move || dir.join(ADMIN_SOCKET).exists() || has_open_file_in(&dir)).await.unwrap_or(false) {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        // A killed process leaves its socket behind.
        let _ = timeout(STOPPING, all_has_left).await;
    }

    /// Opens an offline OSD. `place` no longer has the mark.
    pub async fn open_offline(&self, place: &mut OsdPlace) -> Result<(PathBuf, Opened)> {
        let mut layout = self.osds.layout();
        self.osds.refuse_late(&layout.dirs[place.dir].join(&place.path))?;
        match place.device {
            Some(_) => self.attach_again(&layout, place).await?,
            None => self.lock_again(&layout, place).await?,
        }
        layout.change(|places| places.iter_mut().filter(|known| known.id == place.id).for_each(|known| *known = place.clone()));
        let path = layout.dirs[place.dir].join(&place.path);
        let opened = timeout(OPENING_MAX, self.open_there(&layout, place, &path)).await.context("its disk does not answer").flatten();
        if opened.is_err() && place.device.is_some() {
            self.osds.disk.detach_device(&path);
        }
        Ok((path, opened?))
    }

    pub(super) async fn lock_again(&self, layout: &Layout, place: &OsdPlace) -> Result<()> {
        let dir = &layout.dirs[place.dir];
        let path = dir.join(&place.path);
        self.unlock_directory(dir).await?;
        let disk = self.osds.disk.clone();
        let at = dir.clone();
        let file = answers::in_time(dir, move || {
            // The startup may have passed the directory by, because it did not answer.
            disk.detach_device(&at);
            disk.give_another_try(&path);
            layout::read(&*disk, &at)
        });
        let file = file.await??.with_context(|| format!("{} is missing or empty; mount its disk there", dir.display()))?;
        ensure!(layout.owns(&file) && file.index == place.dir, "{} holds another disk's data; mount the right one", dir.display());
        answers::refuse_hung(dir).await?;
        let encryption = self.osds.encryption.clone();
        let at = dir.clone();
        answers::in_time(dir, move || encryption.renew(&at)).await?;
        self.osds.locks.take(dir)
    }

    async fn attach_again(&self, layout: &Layout, place: &mut OsdPlace) -> Result<()> {
        let wanted = place.clone();
        let path = spawn_blocking(move || devices::locate(&wanted)).await?.context("no block device holds it; connect its drive")?;
        ensure!(
            layout.osds.iter().all(|(other, known)| other.0 == place.id || *known != path),
            "its drive is now {}, which was the name of another OSD; restart Holdfast, and repeat the command",
            path.display()
        );
        place.path = path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))?.into();
        let disk = self.osds.disk.clone();
        let device = path.clone();
        answers::in_time(&path, move || disk.attach_device(&device)).await??;
        Ok(())
    }
}

/// Whether this process has `dir` or anything below it open. Blocks.
fn has_open_file_in(dir: &Path) -> bool {
    let dir = resolved(dir);
    let descriptors = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    descriptors.filter_map(|entry| std::fs::read_link(entry.path()).ok()).any(|path| path.starts_with(&dir))
}
