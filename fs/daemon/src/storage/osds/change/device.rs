//! Replacing and adding OSDs on block devices.
//!
//! What always holds: a device is looked at as at a first start, and formatted only when whoever asked has said yes; the cluster file names
//! the new volume before it is made. What it leaves out: making an OSD anew on a device that serves: name another device for that.

use super::answers;
use crate::storage::osds::OsdManager;
use anyhow::{Context, ensure};
use holdfast_fs_node::osds::steps::{self, Target};
use holdfast_objstore_base::real::device::{facts, is_block_device};
use holdfast_objstore_base::real::probe::{Contents, contents};
use holdfast_objstore_host::devices;
use holdfast_objstore_host::layout::OsdPlace;
use holdfast_objstore_proto::OsdId;
use std::path::{Path, PathBuf};

impl OsdManager {
    pub(super) async fn replace_device(&self, id: OsdId, device: Option<PathBuf>, format: bool) -> anyhow::Result<String> {
        let (set, state) = (&self.osds, self.osds.known(id)?);
        let place = set.layout().place(id).with_context(|| format!("{id} is not in the cluster file"))?.clone();
        ensure!(
            device.is_some() || state.failure().is_some() && is_block_device(&state.path),
            "pass the device to replace {id} with; nothing was changed"
        );
        let path = device.unwrap_or_else(|| state.path.clone());
        let in_place = path == state.path;
        ensure!(
            !in_place || state.failure().is_some(),
            "{} serves as {id}: pass another device to replace it with; nothing was changed",
            path.display()
        );
        set.refuse_late(&path)?;
        if in_place {
            set.disk.detach_device(&path);
        }
        let checked = self.check_device(&path, format).await;
        if in_place && checked.is_err() {
            set.disk.attach_lost(&path);
        }
        checked?;
        if state.failure().is_none() {
            let (at, has) = (path.clone(), state.space().live);
            let room = answers::in_time(&path, move || facts(&at)).await??.bytes;
            ensure!(
                room > has + has / super::ROOM_MORE_PARTS,
                "{} has {} MiB, and {id} holds {} MiB; nothing was changed",
                path.display(),
                room >> 20,
                has >> 20
            );
        }
        let may_hold = state.failure().is_none() || still_there(&place, &state.path).await;
        let drained = super::drained(&state);
        steps::replace(self, &state, may_hold, in_place, on(place, &path)?).await?;
        Ok(format!(
            "{id} is new on {} and is being rebuilt from the other OSDs: holdfast status shows the progress{drained}",
            path.display()
        ))
    }

    pub(super) async fn add_device(&self, path: PathBuf, format: bool) -> anyhow::Result<String> {
        self.osds.layout().check_growth()?;
        self.check_device(&path, format).await?;
        let id = self.authority.new_osd_id().await?;
        steps::create(self, on(OsdPlace { id: id.0, ..OsdPlace::default() }, &path)?).await?;
        Ok(format!("{id} is in service on {}", path.display()))
    }

    /// Refuses a device that must not be formatted, or that nobody said yes to. Not on the data thread: devices may be slow.
    async fn check_device(&self, path: &Path, format: bool) -> anyhow::Result<()> {
        let (disk, device, ours) = (self.osds.disk.clone(), path.to_path_buf(), Some(self.osds.layout().cluster));
        answers::in_time(path, move || devices::refuse_used(&disk, &device, ours)).await??;
        self.osds.encryption.check_new_device(path)?;
        ensure!(format, "{} would be formatted: pass --format-devices; nothing was changed", path.display());
        Ok(())
    }

    /// Makes the volume that a place names, if it lies on a device.
    pub(super) async fn format_device(&self, place: &OsdPlace, path: &Path) -> anyhow::Result<()> {
        let Some(id) = place.device.as_deref().and_then(|d| u128::from_str_radix(d, 16).ok()) else { return Ok(()) };
        let (disk, path) = (self.osds.disk.clone(), path.to_path_buf());
        tokio::task::spawn_blocking(move || disk.format_device(&path, id)).await.context("formatting was interrupted")??;
        Ok(())
    }
}

/// Whether the volume of a place may still be on the device at `path`. One that cannot be read may have it.
async fn still_there(place: &OsdPlace, path: &Path) -> bool {
    let (id, device) = (place.device.clone(), path.to_path_buf());
    let look = tokio::task::spawn_blocking(move || match contents(&device) {
        Ok(Contents::Volume(found)) => id == Some(format!("{found:032x}")),
        Ok(_) => false,
        Err(_) => is_block_device(&device),
    });
    !matches!(tokio::time::timeout(super::STOPPING, look).await, Ok(Ok(false)))
}

/// The place on another device, with a volume of its own.
fn on(place: OsdPlace, path: &Path) -> anyhow::Result<Target> {
    let name = path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))?.to_string();
    Ok(Target { place: OsdPlace { path: name, device: Some(devices::new_id()), ..place }, home: None, path: path.into() })
}
