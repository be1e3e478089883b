//! Finds the block device of a missing OSD after the startup. It may come under any name, even the former one of another missing OSD.

use super::answers;
use crate::storage::osds::{OsdManager, OsdState};
use anyhow::{Context, Result, ensure};
use holdfast_fs_node::osds::steps;
use holdfast_objstore_base::real::device::all_devices;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// It changes when a device appears, gets its size, or gets its permissions from udev. Reading it wakes no drive.
#[derive(Default, PartialEq)]
pub(super) struct DeviceTable(Vec<(PathBuf, u32, u32, [Vec<u8>; 2])>);

impl DeviceTable {
    pub fn read() -> DeviceTable {
        let row = |device: PathBuf| {
            let node = device.metadata().ok()?;
            let attributes = Path::new("/sys/class/block").join(device.file_name()?);
            Some((
                device,
                node.mode(),
                node.gid(),
                ["size", "diskseq"].map(|name| std::fs::read(attributes.join(name)).unwrap_or_default()),
            ))
        };
        DeviceTable(all_devices().into_iter().filter_map(row).collect())
    }
}

impl OsdManager {
    /// Opens the volume of a missing OSD on `device`, and returns the OSD under that name. The caller holds the lock for changes.
    pub(super) async fn attach_connected(&self, missing: &OsdState, device: &Path) -> Result<Arc<OsdState>> {
        let name = device.to_str().with_context(|| format!("{} is not UTF-8", device.display()))?;
        if let Some(other) = self.osds.list().iter().find(|other| other.id != missing.id && other.path == device) {
            ensure!(!other.was_open() && !other.is_offline() && !other.is_late(), "{name} is still the name of {}", other.id);
            // As a startup names it.
            self.rename_missing(other, &format!("{name}.{}", other.id))?;
        }
        if missing.path != device {
            self.rename_missing(missing, name)?;
        }

        let (disk, path) = (self.osds.disk.clone(), device.to_path_buf());
        answers::in_time(device, move || disk.attach_device(&path)).await??;
        self.osds.known(missing.id)
    }

    fn rename_missing(&self, former: &OsdState, name: &str) -> Result<()> {
        self.osds.disk.attach_lost(name.as_ref());
        self.osds.write(|places| places.iter_mut().filter(|place| place.id == former.id.0).for_each(|place| place.path = name.into()))?;
        self.osds.disk.detach_device(&former.path);

        self.osds.put(former.missing_at(name.into()));
        steps::share(self);
        Ok(())
    }
}
