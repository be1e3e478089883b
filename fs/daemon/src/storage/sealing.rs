//! The cluster's sealing keys, and the file in which a single process keeps them.
//!
//! The first access key of a single process creates its key, and a founder takes it into its identity. A rotation retires the current key.
//! Retired keys still open stored values, and they never seal a secret that they have not protected before.

use super::etcd;
use super::files::{self, SEALING};
use anyhow::Context;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::credentials::Credentials;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_rpc::seal::SealingKey;
use holdfast_objstore_s3::RootKey;
use serde::{Deserialize, Serialize};

pub const LOST: &str = "the sealing.key of the existing access keys is missing or damaged; restore it and restart, or delete those keys";

pub const FIRST_GENERATION: u32 = 1;

#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct SealingKeys {
    pub generation: u32,
    pub current: SealingKey,
    /// Oldest first.
    pub retired: Vec<SealingKey>,
    /// The fingerprint of the last root key that was stored beside a retired key, or sealed with one.
    pub exposed_root: Option<String>,
}

/// Keys that were never rotated keep the first form.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    First(SealingKey),
    Rotated { generation: u32, current: SealingKey, retired: Vec<SealingKey>, exposed_root: Option<String> },
}

impl From<Stored> for SealingKeys {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::First(current) => Self { generation: FIRST_GENERATION, current, retired: Vec::new(), exposed_root: None },
            Stored::Rotated { generation, current, retired, exposed_root } => Self { generation, current, retired, exposed_root },
        }
    }
}

impl From<SealingKeys> for Stored {
    fn from(SealingKeys { generation, current, retired, exposed_root }: SealingKeys) -> Self {
        if generation == FIRST_GENERATION { Stored::First(current) } else { Stored::Rotated { generation, current, retired, exposed_root } }
    }
}

impl SealingKeys {
    pub fn generate() -> Self {
        Stored::First(SealingKey::generate()).into()
    }

    pub fn is_rotated(&self) -> bool {
        self.generation > FIRST_GENERATION
    }

    /// Opens a value of the metadata. Credentials that a caller presents must open with `current`, because a retired key can forge them.
    pub fn open_stored(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.current.open(sealed).ok().or_else(|| self.open_with_retired(sealed))
    }

    pub fn needs_retired(&self, sealed: &[u8]) -> bool {
        self.open_with_retired(sealed).is_some()
    }

    fn open_with_retired(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.retired.iter().rev().find_map(|key| key.open(sealed).ok())
    }

    /// The key for sealing a secret again that a retired key has protected. The current key would hide it from the warnings of `status`.
    pub fn for_exposed(&self) -> &SealingKey {
        self.retired.last().unwrap_or(&self.current)
    }

    pub fn for_root(&self, root: &Credentials) -> &SealingKey {
        if self.has_exposed(root) { self.for_exposed() } else { &self.current }
    }

    pub fn has_exposed(&self, root: &Credentials) -> bool {
        self.exposed_root == Some(root_fingerprint(root))
    }

    pub fn mark_exposed(&mut self, root: &Credentials) {
        self.exposed_root = Some(root_fingerprint(root));
    }

    /// Adds the keys of `other` that are missing here, as retired ones.
    pub fn retire(&mut self, other: &SealingKeys) {
        for key in other.retired.iter().chain([&other.current]) {
            if *key != self.current && !self.retired.contains(key) {
                self.retired.push(key.clone());
            }
        }
    }
}

/// Names the keys without revealing them.
impl std::fmt::Display for SealingKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "generation {} (fingerprint {})", self.generation, self.current.fingerprint())
    }
}

fn root_fingerprint(root: &Credentials) -> String {
    let key = RootKey::default();
    key.set(root.access_key.clone(), root.secret_key.clone());
    key.fingerprint()
}

/// The first of the copies with the highest generation. A disk that was absent during a rotation returns with older keys.
pub fn newest<T>(copies: impl IntoIterator<Item = T>, keys: impl Fn(&T) -> &SealingKeys) -> Option<T> {
    copies.into_iter().min_by_key(|copy| std::cmp::Reverse(keys(copy).generation))
}

pub fn load(layout: &Layout, disk: &RealDisk) -> Option<SealingKeys> {
    let own = files::copies::<(u128, SealingKeys)>(layout, disk, SEALING).into_iter().filter(|copy| copy.0 == layout.cluster);
    newest(own.map(|copy| copy.1), |keys| keys)
}

pub fn store(layout: &Layout, disk: &RealDisk, keys: &SealingKeys) -> anyhow::Result<()> {
    files::store(layout, disk, SEALING, &(layout.cluster, keys)).with_context(|| format!("cannot write {SEALING}"))
}

/// The newest keys in the directories and in etcd. Writes nothing. Blocks.
pub(crate) fn find(layout: &Layout, disk: &RealDisk, etcd: Option<&etcd::Plan>) -> anyhow::Result<Option<SealingKeys>> {
    let in_etcd = etcd.map(etcd::Plan::sealing_keys).transpose()?.flatten();
    Ok(newest(load(layout, disk).into_iter().chain(in_etcd), |keys| keys))
}

/// Finds the keys at startup and restores their missing copies. A cluster that can be recovered from etcd gets a key at once.
pub(crate) fn recover(layout: &Layout, disk: &RealDisk, etcd: Option<&etcd::Plan>) -> anyhow::Result<Option<SealingKeys>> {
    let keys = find(layout, disk, etcd)?.or_else(|| etcd.is_some_and(etcd::Plan::stores_secrets).then(SealingKeys::generate));
    if let Some(Err(e)) = keys.as_ref().map(|keys| store(layout, disk, keys)) {
        tracing::warn!("{e:#}");
    }
    Ok(keys)
}
