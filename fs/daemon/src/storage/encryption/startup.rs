//! The steps on all directories of a node. Every key is checked before any directory changes.

use super::{CONVERT, Encryption, Found, Refusal};
use anyhow::{bail, ensure};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::layout::{self, ClusterFile, Layout};
use holdfast_objstore_host::silent;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

struct Examined {
    outcome: Result<Found, Refusal>,
    file: Option<ClusterFile>,
    holds_key_file: bool,
}

impl Encryption {
    /// Unlocks the named directories, and those that their cluster files name. Returns the ones that have answered. Writes nothing.
    pub fn unlock_all(self: &Arc<Self>, disk: &RealDisk, named: &[PathBuf]) -> anyhow::Result<Vec<(PathBuf, Found)>> {
        self.unlock_with_backups(disk, named, None)
    }

    /// An existing node starts even if the directory of its backups stays locked. `settle` then warns.
    pub(crate) fn unlock_with_backups(
        self: &Arc<Self>,
        disk: &RealDisk,
        named: &[PathBuf],
        backups: Option<&Path>,
    ) -> anyhow::Result<Vec<(PathBuf, Found)>> {
        let mut named: Vec<PathBuf> = named.iter().map(|dir| layout::absolute(dir)).collect::<anyhow::Result<_>>()?;
        let backups = backups.map(layout::absolute).transpose()?.filter(|dir| !named.contains(dir));
        named.extend(backups.clone());

        self.state.lock().failed.clear();
        let examined = self.examine_all(disk, &named);
        let known = newest_file(&named, &examined);
        let placed = BTreeSet::from_iter(named.iter().filter_map(|dir| Some(examined.get(dir)?.file.as_ref()?.index)));
        let mut found = Vec::new();
        for (dir, Examined { outcome, file, holds_key_file }) in examined {
            // The path of a removed or moved disk may lead to another cluster by now.
            let is_needed = named.contains(&dir)
                || known.as_ref().is_some_and(|known| {
                    let mut places = known.dirs.iter().enumerate().filter(|(index, path)| **path == dir && !placed.contains(index));
                    file.is_none_or(|file| file.cluster == known.cluster) && places.any(|(index, _)| is_in_service(known, index))
                });
            ensure!(
                !is_needed || !holds_key_file,
                "the key file is inside {}; move it to another disk; nothing was changed",
                dir.display()
            );
            match outcome {
                Ok(state) => found.push((dir, state)),
                Err(_) if backups.as_ref() == Some(&dir) && known.as_ref().is_some_and(|known| !known.dirs.contains(&dir)) => {}
                Err(refusal) if is_needed && (known.is_none() || matches!(refusal, Refusal::Key(_))) => bail!(refusal),
                Err(refusal) => {
                    if is_needed {
                        tracing::error!("{refusal}");
                    }
                    self.state.lock().failed.insert(dir);
                }
            }
        }
        Ok(found)
    }

    /// An unlocked directory names others, and may have the copy that opens one. So this repeats until a round opens nothing new.
    fn examine_all(self: &Arc<Self>, disk: &RealDisk, named: &[PathBuf]) -> BTreeMap<PathBuf, Examined> {
        let mut examined: BTreeMap<PathBuf, Examined> = BTreeMap::new();
        let mut asked: BTreeSet<PathBuf> = BTreeSet::new();
        loop {
            let listed = examined.values().filter_map(|found| found.file.as_ref()).flat_map(|file| &file.dirs);
            let is_open = |dir: &&PathBuf| !asked.contains(*dir) || examined.get(*dir).is_some_and(|found| found.outcome.is_err());
            let round = Vec::from_iter(named.iter().chain(listed).filter(is_open).filter(|dir| disk.silent(dir).is_none()).cloned());
            let encryption = self.clone();
            let answers = silent::ask(disk, &round, silent::PATIENCE, move |disk, dir| encryption.examine(disk, dir));
            let has_progress = answers.iter().any(|(dir, found)| found.outcome.is_ok() || !asked.contains(dir));
            asked.extend(round);
            examined.extend(answers);
            if !has_progress {
                return examined;
            }
        }
    }

    fn examine(&self, disk: &RealDisk, dir: &Path) -> Examined {
        let outcome = self.open(dir);
        let holds_key_file = self.present_keys().is_some_and(|keys| dir.canonicalize().is_ok_and(|dir| keys.path.starts_with(dir)));
        Examined { outcome, file: layout::read(disk, dir).ok().flatten(), holds_key_file }
    }

    /// Refuses new directories and devices that cannot be encrypted. Writes nothing.
    pub(crate) fn check_layout(&self, layout: &Layout) -> anyhow::Result<()> {
        let mut new = layout.dirs.iter().enumerate().filter(|(index, _)| layout.fresh || layout.new_metas.contains(index));
        new.try_for_each(|(_, dir)| self.check_new(dir))?;
        if layout.fresh && layout.is_on_devices() {
            layout.osds.iter().try_for_each(|(_, device)| self.check_new_device(device))?;
        }
        Ok(())
    }

    /// Repairs attributes, completes a key change and encrypts the directory of the backups. Returns the lines for the operator.
    pub(crate) fn settle(self: &Arc<Self>, layout: &Layout, disk: &RealDisk, backups: Option<PathBuf>, is_first: bool) -> Vec<String> {
        let Some(keys) = self.present_keys() else { return Vec::new() };
        let had_encrypted = layout.dirs.iter().any(|dir| self.state.lock().encrypted.contains_key(dir));
        let answering = Vec::from_iter(layout.dirs.iter().filter(|dir| disk.silent(dir).is_none()).cloned());
        let encryption = self.clone();
        let node = layout.clone();
        let renew = move |disk: &RealDisk, dir: &Path| !node.is_foreign(disk, dir) && encryption.renew(dir);
        let renewed = silent::ask(disk, &answering, silent::PATIENCE, renew);
        let encryption = self.clone();
        let protect = move |_: &RealDisk, dir: &Path| encryption.protect_backups(dir).map(|()| encryption.other_files_in_backups());
        let protected = silent::ask(disk, backups.as_slice(), silent::PATIENCE, protect);
        if layout.is_on_devices() {
            layout.osds.iter().filter(|(_, device)| device.exists()).for_each(|(_, device)| self.accept_plain(device, CONVERT));
        }
        self.store_copies(layout, disk);
        self.log_plain_disks(layout);

        let file = keys.path.display();
        let mut lines = Vec::new();
        if is_first || !had_encrypted {
            lines.push(format!("disk key: {file}; back it up, because losing it loses every disk that it opens"));
        }
        if let Some(dir) = self.encrypted_backups() {
            lines.push(format!("disk key: it encrypts {}, so keep the key's backup and all other files elsewhere", dir.display()));
        }
        if let [(_, Ok(Some(other_files)))] = &protected[..] {
            lines.push(format!("warning: {other_files}"));
        }
        if keys.old.is_some() {
            let state = self.state.lock();
            let is_used = |index: usize| !layout.is_idle(index) || layout.places.iter().any(|place| place.dir == index);
            let was_encrypted = |dir: &PathBuf| state.encrypted.contains_key(dir) || state.copies.iter().any(|(path, _)| path == dir);
            let dirs = layout.dirs.iter().enumerate().filter(|(index, dir)| is_used(*index) && was_encrypted(dir)).map(|(_, dir)| dir);
            let left = dirs.filter(|dir| !renewed.iter().any(|(path, is_renewed)| path == *dir && *is_renewed));
            let has_new_key = |dir: &PathBuf| state.encrypted.get(dir).is_none_or(|key| key.open(&keys.current).is_some());
            let backups = backups.iter().filter(|dir| !matches!(protected[..], [(_, Ok(_))]) || !has_new_key(dir));
            let left = Vec::from_iter(left.chain(backups).map(|dir| dir.display().to_string()));
            lines.push(if left.is_empty() {
                format!("disk key: {file} opens every directory; back it up, and remove --disk-old-key-file")
            } else {
                format!("disk key: keep --disk-old-key-file, because these directories may still need it: {}", left.join(", "))
            });
            lines.push("disk key: save the attribute user.holdfast.key again, because a saved one needs the old key".into());
        }
        if layout.backends.etcd.is_some() {
            lines.push("disk key: it does not cover etcd, which has names and secrets too; encrypt its disks separately".into());
        }
        lines
    }
}

/// The named directories may have been away while disks were added, so the node's other directories count too.
fn newest_file(named: &[PathBuf], examined: &BTreeMap<PathBuf, Examined>) -> Option<ClusterFile> {
    let first = layout::newest(&Vec::from_iter(named.iter().map(|dir| examined.get(dir)?.file.clone())))?;
    let is_newer = |file: &&ClusterFile| file.cluster == first.cluster && file.node() == first.node() && file.epoch > first.epoch;
    let newer = examined.values().filter_map(|found| found.file.as_ref()).filter(is_newer).max_by_key(|file| file.epoch).cloned();
    newer.or(Some(first))
}

fn is_in_service(file: &ClusterFile, index: usize) -> bool {
    index == file.home || file.osds.iter().any(|osd| osd.device.is_some() || osd.dir == index && !osd.life.is_offline())
}
