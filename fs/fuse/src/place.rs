//! Finds a mount after a directory above it was renamed.
//!
//! The device number alone is not enough. Bind mounts share it, and the next mount of the machine reuses it after an unmount.
//! A mount point cannot be renamed itself, so its name and the identity of its parent directory stay the same.

use crate::mountpoint::{is_holdfast, mounted_at};
use holdfast_objstore_base::real::mounts;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Where a mount was made. Supervisors keep it as JSON, so a new field needs a default.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct Place {
    /// Canonical.
    pub path: PathBuf,
    /// The number in the mount table.
    pub device: Option<String>,
    /// The device and the inode of the parent directory.
    #[serde(default)]
    parent: Option<(u64, u64)>,
}

impl Place {
    /// `path` must have just been mounted.
    pub(crate) fn of(path: &Path) -> Self {
        let device = mounted_at(path).ok().flatten().map(|mount| mount.device);
        Self { path: path.into(), device, parent: parent_of(path) }
    }

    /// The present mount point. `None` after an unmount, also a lazy one, and while another mount covers it. It sends no request to the mount.
    pub fn find(&self) -> Option<PathBuf> {
        let table = mounts().unwrap_or_default();
        let device_at = |path: &Path| table.iter().rfind(|mount| mount.at == path).map(|mount| &mount.device);
        if device_at(&self.path) == self.device.as_ref() {
            return Some(self.path.clone());
        }
        let parent = self.parent?;
        let same_device = table.iter().filter(|mount| Some(&mount.device) == self.device.as_ref() && is_holdfast(mount));
        let mut same_name = same_device.map(|mount| &mount.at).filter(|at| at.file_name() == self.path.file_name());
        same_name.find(|at| device_at(at) == self.device.as_ref() && parent_of(at) == Some(parent)).cloned()
    }

    /// The same place, with its present path if it is still mounted.
    pub(crate) fn updated(self) -> Self {
        match self.find() {
            Some(path) => Self { parent: self.parent.or_else(|| parent_of(&path)), path, ..self },
            None => self,
        }
    }
}

fn parent_of(point: &Path) -> Option<(u64, u64)> {
    let parent = point.parent()?.metadata().ok()?;
    Some((parent.dev(), parent.ino()))
}
