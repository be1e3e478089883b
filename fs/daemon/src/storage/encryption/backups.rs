//! The directory of `--meta-backup-dir`. Its disk can be replaced at any time, and its operator may put other files there.

use super::{Encryption, directory};
use anyhow::bail;
use holdfast_fs_node::Condition;
use holdfast_objstore_base::real::{RealDisk, fscrypt};
use holdfast_objstore_host::layout::{self, Layout};
use std::path::{Path, PathBuf};

/// The warning names at most this many files.
const NAMED_MAX: usize = 3;

impl Encryption {
    /// Encrypts the directory if it is new, and unlocks it otherwise. An error means that this node could not read a backup there.
    pub(super) fn protect_backups(&self, dir: &Path) -> anyhow::Result<()> {
        self.state.lock().backups = Some(dir.into());
        crate::storage::service_record::require_filesystem(dir)?;
        let Err(refusal) = self.protect(dir) else { return Ok(()) };

        let text = format!("{}; or else give --meta-backup-dir an empty directory; no backup is written until then", refusal.reason());
        self.state.lock().encrypted.remove(dir);
        self.set_warning(dir, Some(Condition::DiskKeyAtRisk(text.clone())));
        bail!(text)
    }

    /// Runs before every backup.
    pub(crate) fn check_backups(&self, dir: &Path, layout: &Layout, disk: &RealDisk) -> anyhow::Result<()> {
        let key = || self.state.lock().encrypted.get(dir).cloned();
        let former = key();
        self.protect_backups(dir)?;

        if key().is_some_and(|key| Some(key) != former) {
            self.store_copies(layout, disk);
        }
        Ok(())
    }

    /// The directory of the backups, if the key file encrypted it at the last check.
    pub(crate) fn encrypted_backups(&self) -> Option<PathBuf> {
        let state = self.state.lock();
        state.backups.clone().filter(|dir| state.encrypted.contains_key(dir))
    }

    /// The warning about files that are encrypted along with the backups. One of them may be the only backup of the key.
    pub(super) fn other_files_in_backups(&self) -> Option<Condition> {
        let dir = self.encrypted_backups().filter(|dir| fscrypt::is_encrypted(dir) == Some(true) && !fscrypt::is_locked(dir))?;
        let real = dir.canonicalize().ok()?;
        let top = directory::key_holder(&real);
        let opened = Vec::from_iter(self.state.lock().encrypted.keys().cloned());
        let is_own = |path: &Path| real.starts_with(path) || is_backup(path) || opened.iter().any(|dir| dir.starts_with(path));

        let searched = real.ancestors().take_while(|at| at.starts_with(&top)).filter(|at| !at.join(layout::FILE).exists());
        let entries = searched.filter_map(|at| std::fs::read_dir(at).ok()).flatten().flatten();
        let mut others = Vec::from_iter(entries.map(|entry| entry.path()).filter(|path| !is_own(path)));
        if others.is_empty() {
            return None;
        }

        others.sort();
        let named = Vec::from_iter(others.iter().take(NAMED_MAX).map(|path| path.display().to_string())).join(", ");
        let more = if others.len() > NAMED_MAX { format!(" and {} more", others.len() - NAMED_MAX) } else { String::new() };
        Some(Condition::DiskKeyAtRisk(format!(
            "the disk key encrypts all of {}, so nobody can read {named}{more} without that key; \
             move everything but metadata backups elsewhere, above all a copy of the key",
            top.display()
        )))
    }
}

/// A backup, its cluster file, or one of them while it is written.
fn is_backup(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.rsplit_once(".meta").is_some_and(|(_, rest)| {
        rest.is_empty() || rest.starts_with(".partial-") || rest.strip_prefix('.').is_some_and(|rest| rest.starts_with(layout::FILE))
    })
}
