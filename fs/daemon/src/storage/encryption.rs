//! Encryption at rest: sets up and unlocks the kernel's fscrypt on the directories of a process.
//!
//! Each directory has a random key. The key file wraps it, and an attribute of the directory holds the result. Every data directory also
//! has a copy of all the node's wrapped keys. Only the policy proves encryption, because `cp -a` copies the attribute to a plain directory.
//! A directory that cannot be unlocked is never taken for an empty one. Every method blocks.

mod backups;
mod copies;
mod directory;
mod key_files;
mod mechanism;
mod startup;
mod warnings;
mod watch;
pub mod wrapped;

pub(crate) use mechanism::{is_buffered, mechanism};

use crate::settings::DiskKeyOptions;
use anyhow::{Context, bail, ensure};
use holdfast_fs_node::Condition;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::real::fscrypt::{self, DirectoryKeys, Policy};
use holdfast_objstore_host::layout;
use key_files::{KeyFiles, Keys};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use watch::Watch;
use wrapped::{Unusable, WrappedKey};

const CONVERT: &str = "add an encrypted disk, then drain and remove this one";
// A copy with attributes can destroy the only wrapped key. The directory then works until its filesystem is unmounted.
const OVERWRITTEN: &str = "has the attribute user.holdfast.key of another directory, so no key file opens it after a reboot; \
    copy its files into a new directory from `holdfast disk encrypt`, with `cp -a --no-preserve=xattr`";
const KEYLESS: &str = "is encrypted without a usable attribute user.holdfast.key, so no key file opens it after a reboot; \
    unless another tool unlocks it, copy its files into a new directory from `holdfast disk encrypt`";

pub struct Encryption {
    keys: KeyFiles,
    state: Mutex<State>,
    /// Backups and disk changes both write the copies.
    storing_copies: Mutex<()>,
    watch: Watch,
}

#[derive(Default)]
struct State {
    /// The directories that this process has opened.
    encrypted: BTreeMap<PathBuf, WrappedKey>,
    /// From the files `disk.keys`.
    copies: BTreeSet<(PathBuf, WrappedKey)>,
    /// From the cluster files beside those.
    data_dirs: BTreeSet<PathBuf>,
    /// The directories of the cache and of the backups.
    auxiliary: BTreeSet<PathBuf>,
    backups: Option<PathBuf>,
    /// Locked directories that the node does without. Reads there report EIO.
    failed: BTreeSet<PathBuf>,
    /// At most one for each directory or device.
    warnings: BTreeMap<PathBuf, Condition>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// It is missing or unreadable, which the examination of the layout handles.
    Nothing,
    Plain,
    /// The operator has encrypted and unlocked it.
    Foreign,
    Unlocked,
}

#[derive(Debug)]
pub enum Refusal {
    /// No key file can open the directory.
    Damaged(PathBuf),
    Key(String),
}

impl Refusal {
    /// For a caller that adds its own remedy.
    pub(crate) fn reason(&self) -> String {
        match self {
            Refusal::Key(why) => why.clone(),
            Refusal::Damaged(dir) => format!("{} has a damaged attribute user.holdfast.key; restore the attribute", dir.display()),
        }
    }
}

impl std::error::Error for Refusal {}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Refusal::Key(why) => write!(f, "{why}; nothing was changed"),
            Refusal::Damaged(dir) => write!(
                f,
                "{} is encrypted, its attribute user.holdfast.key is damaged, and no other directory has a copy; restore the attribute, \
                 or delete the directory and replace its disk",
                dir.display()
            ),
        }
    }
}

impl Encryption {
    pub fn new(options: &DiskKeyOptions, is_successor: bool) -> anyhow::Result<Arc<Encryption>> {
        let keys = KeyFiles::read(options, is_successor)?;
        let encryption = Arc::new(Encryption { keys, state: Mutex::default(), storing_copies: Mutex::default(), watch: Watch::default() });
        if let Some(condition) = encryption.missing_key() {
            tracing::warn!("{condition}");
        }

        encryption.watch_files(options);
        Ok(encryption)
    }

    /// A disk that unlocks directories with these keys, and encrypts new ones.
    pub fn disk(self: &Arc<Self>) -> RealDisk {
        RealDisk::with_keys(self.clone())
    }

    /// Whether the operator has named a key file.
    pub(crate) fn is_wanted(&self) -> bool {
        !matches!(self.keys, KeyFiles::None)
    }

    fn present_keys(&self) -> Option<&Keys> {
        if let KeyFiles::Present(keys) = &self.keys { Some(keys) } else { None }
    }

    fn can_open(&self, wrapped: &WrappedKey) -> bool {
        self.present_keys().is_some_and(|keys| keys.open(wrapped).is_some())
    }

    /// Unlocks a directory, given as an absolute path. It checks the key file even if the directory is unlocked already. Writes nothing.
    pub fn open(&self, path: &Path) -> Result<Found, Refusal> {
        match fscrypt::is_encrypted(path) {
            Some(true) => self.open_encrypted(path),
            Some(false) => {
                self.note_plain(path);
                Ok(Found::Plain)
            }
            None if fscrypt::is_locked(path) => {
                let Some(parent) = path.ancestors().skip(1).find(|at| at.is_dir()) else { return Ok(Found::Nothing) };
                self.open_encrypted(parent)?;
                if path.is_dir() { self.open_encrypted(path) } else { Ok(Found::Nothing) }
            }
            None => Ok(Found::Nothing),
        }
    }

    /// Opens a directory that has answered after the startup. A wrong key causes a warning, even if the directory is still unlocked.
    pub(crate) fn stays_locked(&self, path: &Path) -> bool {
        let Err(Refusal::Key(why)) = self.open(path) else { return false };
        self.set_warning(path, Some(Condition::DiskKeyAtRisk(why)));
        fscrypt::is_locked(path)
    }

    fn open_encrypted(&self, path: &Path) -> Result<Found, Refusal> {
        let Ok(dir) = fscrypt::open_directory(&directory::key_holder(path)) else { return Ok(Found::Nothing) };
        let Ok(policy) = fscrypt::policy(&dir) else { return Err(Refusal::Damaged(path.into())) };

        let refusal = |why: &str| Refusal::Key(format!("{} {why}", path.display()));
        let is_locked = fscrypt::is_locked(path);

        let wrapped = match directory::attribute(&dir) {
            Ok(wrapped) if policy == Policy::V2(wrapped.id) && self.can_open(&wrapped) => wrapped,
            Ok(wrapped) if policy == Policy::V2(wrapped.id) => self.find_renewed_copy(&wrapped).unwrap_or(wrapped),
            Err(Unusable::Newer) => return Err(refusal("was encrypted by a newer Holdfast; upgrade")),
            attribute => match self.find_copy(path, policy) {
                Some(copy) => copy,
                None if !is_locked && attribute.is_ok() => return Err(refusal(OVERWRITTEN)),
                None if !is_locked => {
                    self.set_warning(path, self.is_wanted().then(|| Condition::DiskKeyAtRisk(format!("{} {KEYLESS}", path.display()))));
                    return Ok(Found::Foreign);
                }
                None if attribute == Err(Unusable::Missing) => {
                    return Err(refusal(
                        "is encrypted and locked, and has no attribute user.holdfast.key; unlock it with the tool that encrypted it",
                    ));
                }
                None => return Err(Refusal::Damaged(path.into())),
            },
        };

        match &self.keys {
            KeyFiles::None => return Err(refusal("is encrypted; pass its key with --disk-key-file")),
            KeyFiles::Gone(why) if is_locked => return Err(refusal(&format!("is encrypted and locked: {why}"))),
            KeyFiles::Gone(_) => {}
            KeyFiles::Present(keys) => {
                let file = keys.path.display();
                let wrong =
                    || refusal(&format!("was encrypted with another key than {file}; after a key change, pass --disk-old-key-file"));
                let key = keys.open(&wrapped).ok_or_else(wrong)?;
                let id = directory::add_key(&dir, &key).map_err(|why| refusal(&format!("cannot be unlocked: {why:#}")))?;
                if id != wrapped.id {
                    return Err(Refusal::Damaged(path.into()));
                }
            }
        }
        self.load_copies(path);

        let beside_key = self.present_keys().filter(|keys| keys.device == dir.metadata().ok().map(|found| found.dev()));
        let warning = beside_key.map(|keys| {
            format!("{} is on the same filesystem as {}, so a thief would get both; move the key", keys.path.display(), path.display())
        });
        self.set_warning(path, warning.map(Condition::DiskKeyAtRisk));

        self.state.lock().encrypted.insert(path.into(), wrapped);
        Ok(Found::Unlocked)
    }

    fn note_plain(&self, path: &Path) {
        // An empty directory in the place of an encrypted one stays exposed until it is prepared.
        if self.is_wanted() && path.join(layout::FILE).exists() {
            self.accept_plain(path, CONVERT);
        }
    }

    fn accept_plain(&self, path: &Path, remedy: &str) {
        self.state.lock().encrypted.remove(path);
        let is_unprotected = mechanism(path).is_none();
        self.set_warning(path, is_unprotected.then(|| Condition::NotEncrypted(path.display().to_string(), remedy.into())));
    }

    /// Refuses a directory that is about to be formatted, if it cannot be encrypted. A plain one that is in use passes. Writes nothing.
    pub fn check_new(&self, path: &Path) -> anyhow::Result<()> {
        self.key_for_new(path).map(drop)
    }

    /// `None` if the directory needs no policy.
    fn key_for_new(&self, path: &Path) -> anyhow::Result<Option<&Keys>> {
        let found = self.open(path)?;
        if !self.is_wanted() || matches!(found, Found::Unlocked | Found::Foreign) || layout::is_in_use(&RealDisk::new(), path) {
            return Ok(None);
        }
        let refusal = |why: String| anyhow::anyhow!("cannot encrypt {}: {why}; nothing was changed", path.display());
        match (directory::needs_policy(path).map_err(|why| refusal(format!("{why:#}")))?, &self.keys) {
            (true, KeyFiles::Gone(why)) => Err(refusal(format!("{why}; bring the key back, and restart"))),
            (true, _) => Ok(self.present_keys()),
            (false, _) => Ok(None),
        }
    }

    pub(crate) fn check_new_device(&self, device: &Path) -> anyhow::Result<()> {
        ensure!(
            !self.is_wanted() || mechanism(device).is_some(),
            "cannot encrypt the block device {}; put it on LUKS, and pass its name in /dev/mapper; nothing was changed",
            device.display()
        );
        Ok(())
    }

    fn encrypt_new(&self, path: &Path) -> anyhow::Result<()> {
        if let Some(keys) = self.key_for_new(path)? {
            directory::encrypt(path, &keys.current).with_context(|| format!("cannot encrypt {}", path.display()))?;
        }
        if self.open(path)? == Found::Plain && self.is_wanted() {
            self.accept_plain(path, CONVERT);
        }
        Ok(())
    }

    /// For the directory of the cache or of the backups. If it cannot be encrypted, it is used with a warning.
    pub(crate) fn protect(&self, path: &Path) -> Result<(), Refusal> {
        self.state.lock().auxiliary.insert(path.into());
        let found = self.open(path)?;
        if found != Found::Unlocked {
            self.state.lock().encrypted.remove(path);
        }
        if found == Found::Nothing || found == Found::Plain && !self.is_wanted() {
            self.set_warning(path, None);
        }

        if found == Found::Plain && self.is_wanted() {
            let encrypted = directory::needs_policy(path).and_then(|is_needed| match self.present_keys() {
                _ if !is_needed => Ok(()),
                Some(keys) => directory::encrypt(path, &keys.current),
                None => bail!("the key file is missing"),
            });
            if self.open(path)? == Found::Plain {
                self.accept_plain(path, &encrypted.err().map(|why| format!("{why:#}")).unwrap_or_default());
            }
        }
        self.renew(path);
        Ok(())
    }

    /// Gives an opened directory an intact attribute under the current key file. Returns whether it has one.
    pub(crate) fn renew(&self, path: &Path) -> bool {
        let wrapped = self.state.lock().encrypted.get(path).cloned();
        let Some((keys, wrapped)) = self.present_keys().zip(wrapped) else { return false };
        let wrapped = keys.rewrapped(&wrapped);
        if let Err(why) = directory::store_key(path, &wrapped) {
            let text = format!("cannot update the key of {}, so keep its former key file: {why:#}", path.display());
            self.set_warning(path, Some(Condition::DiskKeyAtRisk(text)));
            return false;
        }
        self.state.lock().encrypted.insert(path.into(), wrapped);
        true
    }
}

impl DirectoryKeys for Encryption {
    fn unlock(&self, path: &Path) -> Result<(), i32> {
        let path = std::path::absolute(path).map_err(|_| libc::ENOKEY)?;
        match self.open(&path) {
            Ok(_) if !fscrypt::is_locked(&path) => Ok(()),
            _ if self.state.lock().failed.iter().any(|dir| path.starts_with(dir)) => Err(libc::EIO),
            _ => Err(libc::ENOKEY),
        }
    }

    fn prepare(&self, dir: &Path) -> Result<(), String> {
        layout::absolute(dir).and_then(|dir| self.encrypt_new(&dir)).map_err(|why| format!("{why:#}"))
    }

    fn is_exposed(&self, dir: &Path) -> bool {
        let was_encrypted = self.state.lock().encrypted.contains_key(dir);
        was_encrypted && fscrypt::is_encrypted(dir) == Some(false)
    }
}
