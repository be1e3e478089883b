//! The warnings of `status` about plain directories and endangered keys.

use super::key_files::{self, KeyFiles};
use super::{CONVERT, Encryption};
use crate::settings::{DiskKeyOptions, StoreOptions};
use crate::storage::store::read_key_quietly;
use holdfast_fs_node::Condition;
use holdfast_objstore_host::layout::Layout;
use std::path::Path;
use std::sync::Arc;

const RECOVER_DISK_KEY: &str = "no encrypted directory opens after a reboot; put the key back from its backup; without a backup, \
    do not reboot or unmount: stop Holdfast, and copy each directory into a new one from `holdfast disk encrypt`, \
    with `cp -a --no-preserve=xattr`";
const RECOVER_STORE_KEY: &str = "unless the store's key was changed to this one, the next startup cannot read the store; \
    put the key back from its backup; without a backup, keep this process running, and copy all data out";
const COPY_METADATA: &str = "it holds the metadata; stop the node, and copy it into a new directory from `holdfast disk encrypt`";
const LEAVE_METADATA: &str = "it has no OSD any more, but still holds the metadata; if that does not move, restart without this disk";

impl Encryption {
    pub(super) fn watch_files(self: &Arc<Self>, options: &DiskKeyOptions) {
        let Some((keys, path)) = self.present_keys().zip(options.key_file.clone()) else { return };
        let this = Arc::downgrade(self);
        self.watch.add(move || this.upgrade()?.other_files_in_backups());

        if key_files::can_be_read_again(&path) {
            let (key, old_path) = (keys.current.clone(), options.old_key_file.clone());
            let was_root = nix::unistd::geteuid().is_root();
            self.watch.add(move || {
                let why = key_files::loss_of(&key, &path, old_path.as_deref(), was_root)?;
                Some(Condition::DiskKeyAtRisk(format!("{why}; {RECOVER_DISK_KEY}")))
            });
        }
    }

    /// An overwritten `--store-key-file` loses as much as an overwritten disk key.
    pub(crate) fn watch_store_key(&self, options: &StoreOptions) {
        let Some(path) = options.key_file.as_ref().and_then(|path| std::path::absolute(path).ok()) else { return };
        if key_files::can_be_read_again(&path)
            && let Ok(key) = read_key_quietly(&path)
        {
            let old_path = options.old_key_file.as_ref().and_then(|path| std::path::absolute(path).ok());
            let was_root = nix::unistd::geteuid().is_root();
            self.watch.add(move || {
                let why = key_files::loss_of(&key, &path, old_path.as_deref(), was_root)?;
                Some(Condition::StoreKeyAtRisk(format!("{why}; {RECOVER_STORE_KEY}")))
            });
        }
    }

    /// For `status`. A remote mount has no layout. It does not block.
    pub(crate) async fn conditions(&self, layout: Option<&Layout>) -> Vec<Condition> {
        let mut conditions = self.watch.conditions().await;
        conditions.extend(self.directory_warnings(layout));
        conditions.extend(self.missing_key());
        conditions
    }

    /// Leaves out the disks that the node has left.
    pub(super) fn directory_warnings(&self, layout: Option<&Layout>) -> Vec<Condition> {
        let state = self.state.lock();
        let current = state.warnings.iter().filter_map(|(path, warning)| match layout {
            Some(layout) if !state.auxiliary.contains(path) => in_layout(layout, path, warning),
            _ => Some(warning.clone()),
        });
        current.collect()
    }

    pub(super) fn missing_key(&self) -> Option<Condition> {
        let KeyFiles::Gone(why) = &self.keys else { return None };
        Some(Condition::DiskKeyAtRisk(format!("{why}; new disks are refused, and the next startup needs the key")))
    }

    pub(super) fn set_warning(&self, path: &Path, warning: Option<Condition>) {
        let mut state = self.state.lock();
        let former = state.warnings.remove(path);
        let Some(warning) = warning else { return };
        state.warnings.insert(path.into(), warning.clone());
        drop(state);

        // The startup logs the plain disks once it knows which of them are in use.
        if former.as_ref() != Some(&warning) && !is_plain_disk(&warning) {
            tracing::warn!("{warning}");
        }
    }

    pub(super) fn log_plain_disks(&self, layout: &Layout) {
        let disks = Vec::from_iter(self.state.lock().warnings.clone().into_iter().filter(|(_, warning)| is_plain_disk(warning)));
        disks.iter().filter_map(|(path, warning)| in_layout(layout, path, warning)).for_each(|warning| tracing::warn!("{warning}"));
    }
}

fn is_plain_disk(warning: &Condition) -> bool {
    matches!(warning, Condition::NotEncrypted(_, remedy) if remedy == CONVERT)
}

/// The warning about a directory or device as it applies now. A directory without an OSD cannot be drained.
fn in_layout(layout: &Layout, path: &Path, warning: &Condition) -> Option<Condition> {
    if layout.osds.iter().any(|(_, device)| device == path) {
        return Some(warning.clone());
    }
    let (index, _) = layout.dirs.iter().enumerate().find(|(index, dir)| *dir == path && !layout.is_idle(*index))?;

    let has_osd = !layout.is_on_devices() && layout.places.iter().any(|place| place.dir == index);
    if has_osd || !is_plain_disk(warning) {
        return Some(warning.clone());
    }
    let stays = layout.is_on_devices() || layout.is_home_dedicated() || layout.places.is_empty();
    Some(Condition::NotEncrypted(path.display().to_string(), if stays { COPY_METADATA } else { LEAVE_METADATA }.into()))
}
