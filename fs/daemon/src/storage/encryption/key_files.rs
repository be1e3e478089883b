//! `--disk-key-file` and `--disk-old-key-file`. A missing key is never generated.

use super::wrapped::WrappedKey;
use crate::settings::DiskKeyOptions;
use crate::storage::store::{read_key, read_key_quietly};
use holdfast_objstore_base::real::fscrypt::KEY_BYTES;
use holdfast_objstore_external::WrappingKey;
use nix::unistd::geteuid;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub enum KeyFiles {
    None,
    /// A supervised successor could not read the key, for this reason.
    Gone(String),
    Present(Keys),
}

pub struct Keys {
    pub current: WrappingKey,
    pub old: Option<WrappingKey>,
    /// Of the current key, with links resolved.
    pub path: PathBuf,
    pub device: Option<u64>,
}

impl KeyFiles {
    /// A successor does without unreadable files, because its predecessor has unlocked the directories.
    pub fn read(options: &DiskKeyOptions, is_successor: bool) -> anyhow::Result<KeyFiles> {
        let Some(path) = &options.key_file else { return Ok(KeyFiles::None) };
        let current = match read_key(path) {
            Err(why) if is_successor => return Ok(KeyFiles::Gone(format!("{why:#}"))),
            read => read?,
        };
        let old = match options.old_key_file.as_deref().map(read_key).transpose() {
            Err(_) if is_successor => None,
            read => read?,
        };
        let device = path.metadata().ok().map(|file| file.dev());
        Ok(KeyFiles::Present(Keys { current, old, path: path.canonicalize().unwrap_or_else(|_| path.clone()), device }))
    }
}

impl Keys {
    pub fn open(&self, wrapped: &WrappedKey) -> Option<[u8; KEY_BYTES]> {
        wrapped.open(&self.current).or_else(|| wrapped.open(self.old.as_ref()?))
    }

    /// The same key under the current key file, if the old one has wrapped it.
    pub fn rewrapped(&self, wrapped: &WrappedKey) -> WrappedKey {
        match self.open(wrapped) {
            Some(key) if wrapped.open(&self.current).is_none() => WrappedKey::new(&self.current, &key, wrapped.id),
            _ => wrapped.clone(),
        }
    }
}

/// A pipe or an inherited descriptor delivers its key only once.
pub fn can_be_read_again(path: &Path) -> bool {
    path.is_file() && !["/dev/stdin", "/dev/fd", "/proc"].iter().any(|descriptors| path.starts_with(descriptors))
}

/// Why the next startup would find `key` in neither file. Blocks.
/// If root has read the key and then become another user, a file that only root can read is no loss.
pub fn loss_of(key: &WrappingKey, path: &Path, old_path: Option<&Path>, was_root: bool) -> Option<String> {
    let sample = WrappedKey::new(key, &[0; KEY_BYTES], Default::default());
    let is_in = |path: &Path| read_key_quietly(path).map(|found| sample.open(&found).is_some());

    match is_in(path) {
        Ok(true) => None,
        Ok(false) if old_path.is_some_and(|old| can_be_read_again(old) && is_in(old).unwrap_or(false)) => None,
        Ok(false) => Some(format!("{} no longer holds the key that this process started with", path.display())),
        Err(why) if was_root && !geteuid().is_root() && is_denied(&why) => None,
        Err(why) => Some(format!("{why:#}")),
    }
}

fn is_denied(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}
