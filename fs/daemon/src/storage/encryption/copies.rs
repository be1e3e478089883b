//! The file `disk.keys` in every data directory, with a copy of each wrapped key of the node.
//!
//! A copy replaces a lost attribute. It also takes a backup disk through a key change that happens while the disk is away.

use super::wrapped::WrappedKey;
use super::{Encryption, State};
use crate::storage::files;
use holdfast_objstore_base::dump::{hex, unhex};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::real::fscrypt::Policy;
use holdfast_objstore_host::layout::{self, Layout};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Pairs of a directory and its attribute in hex.
const COPIES: &str = "disk.keys";
/// Enough for a backup disk per week of a year. A directory without a copy needs the old key after a change that it has missed.
const ABSENT_AUXILIARY_MAX: usize = 64;

impl State {
    fn is_data(&self, path: &Path) -> bool {
        self.data_dirs.iter().any(|dir| dir.starts_with(path) || path.starts_with(dir))
    }
}

impl Encryption {
    /// Stands in for a missing or damaged attribute.
    pub(super) fn find_copy(&self, path: &Path, policy: Policy) -> Option<WrappedKey> {
        self.load_copies(path);
        let state = self.state.lock();
        let matching = state.copies.iter().map(|(_, copy)| copy).filter(|copy| policy == Policy::V2(copy.id));
        matching.max_by_key(|copy| self.can_open(copy)).cloned()
    }

    /// Stands in for the attribute of a backup or cache directory that has missed a key change.
    pub(super) fn find_renewed_copy(&self, stale: &WrappedKey) -> Option<WrappedKey> {
        let state = self.state.lock();
        let renewed = state.copies.iter().find(|(path, copy)| copy.id == stale.id && !state.is_data(path) && self.can_open(copy));
        renewed.map(|(_, copy)| copy.clone())
    }

    pub(super) fn load_copies(&self, dir: &Path) {
        let disk = RealDisk::new();
        let Ok(stored) = files::read::<Vec<(PathBuf, String)>>(&disk, &dir.join(COPIES)) else { return };
        let intact = stored.into_iter().filter_map(|(path, text)| Some((path, WrappedKey::decode(&unhex(&text)?).ok()?)));
        let cluster_file = layout::read(&disk, dir).ok().flatten();

        let mut state = self.state.lock();
        state.copies.extend(intact);
        state.data_dirs.extend(cluster_file.into_iter().flat_map(|file| file.dirs));
    }

    /// Writes the wrapped keys to every data directory. Those of absent directories are kept.
    pub(crate) fn store_copies(&self, layout: &Layout, disk: &RealDisk) {
        let Some(keys) = self.present_keys() else { return };
        let _turn = self.storing_copies.lock();
        let mut state = self.state.lock();
        state.data_dirs.extend(layout.dirs.iter().cloned());

        let is_open = |copy: &WrappedKey| state.encrypted.values().any(|key| key.id == copy.id);
        let mut absent = Vec::from_iter(state.copies.iter().filter(|(_, copy)| !is_open(copy)));
        // Of two copies of one key, the later one is kept.
        absent.sort_by_key(|(_, copy)| self.can_open(copy));
        let absent = BTreeMap::from_iter(absent.into_iter().map(|(path, copy)| (copy.id, (path, copy))));
        let data = absent.values().filter(|(path, _)| layout.dirs.contains(path) && !state.encrypted.contains_key(*path));
        let mut auxiliary = Vec::from_iter(absent.values().filter(|(path, copy)| !state.is_data(path) && self.can_open(copy)));
        auxiliary.sort_by_key(|(path, _)| state.backups.as_ref() != Some(*path));
        auxiliary.truncate(ABSENT_AUXILIARY_MAX);

        let all = data.chain(auxiliary).copied().chain(&state.encrypted);
        let by_id = BTreeMap::from_iter(all.map(|(path, key)| (key.id, (path.clone(), keys.rewrapped(key)))));
        let stored = Vec::from_iter(by_id.values().map(|(path, key)| (path.clone(), hex(&key.encode()))));
        state.copies = by_id.into_values().collect();
        drop(state);

        if !stored.is_empty()
            && let Err(why) = files::store(layout, disk, COPIES, &stored)
        {
            tracing::warn!("cannot write {COPIES}, which has the copies of the directories' keys: {why:#}");
        }
    }
}
