//! `--disk-key-file` and `--disk-old-key-file`. A missing key is never generated.

use super::wrapped::WrappedKey;
use crate::settings::DiskKeyOptions;
use crate::storage::store::read_key;
use holdfast_objstore_base::real::fscrypt::KEY_BYTES;
use holdfast_objstore_external::WrappingKey;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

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
