//! The copy of the metadata in an S3 store: its objects, and the restore from them. See docs/dev/formats/backends.md.
//!
//! A root names a chain of images. The first has all rows, and each later one has the rows that changed. No object is ever replaced with
//! other content, and the root with the highest name counts. A late request of a former leader therefore changes nothing.

use super::format::{Head, Reader};
use super::restore::{RestoreError, Restored, Restoring};
use crate::superblock::ClusterId;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta_core::recovered_value;
use holdfast_meta_log::raft;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::Disk;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;
use std::sync::Arc;

const VERSION: u8 = 1;
/// Parts have up to 4 MiB.
pub(crate) const TRANSFERS_MAX: usize = 4;

/// Named objects. The store verifies what it returns, and encrypts them if it encrypts file data.
pub trait RecoveryStore: std::fmt::Debug + Send + Sync + 'static {
    /// The object is durable on return. After an error it may still appear.
    fn put(&self, name: String, bytes: Vec<u8>) -> BoxFuture<'_, Result<(), String>>;
    /// A missing object is an error.
    fn get(&self, name: String) -> BoxFuture<'_, Result<Vec<u8>, String>>;
    fn list(&self) -> BoxFuture<'_, Result<Vec<String>, String>>;
    fn delete(&self, name: String) -> BoxFuture<'_, Result<(), String>>;
    /// The keys that a recovered process needs. Empty unless the store is encrypted.
    fn secrets(&self) -> BoxFuture<'_, Result<Vec<u8>, String>>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ImageId {
    pub incarnation: u32,
    pub applied: u64,
}

impl ImageId {
    fn name(self, suffix: impl std::fmt::Display) -> String {
        format!("{:08x}-{:016x}.{suffix}", self.incarnation, self.applied)
    }

    pub fn root(self) -> String {
        self.name("root")
    }

    pub(crate) fn inline(self) -> String {
        self.name("inline")
    }

    pub(crate) fn part(self, number: u32) -> String {
        self.name(number)
    }

    /// `None` for every name that Holdfast does not write.
    pub(crate) fn of_name(name: &str) -> Option<Self> {
        let (id, suffix) = name.split_once('.')?;
        let (incarnation, applied) = id.split_once('-')?;
        let id = Self { incarnation: u32::from_str_radix(incarnation, 16).ok()?, applied: u64::from_str_radix(applied, 16).ok()? };
        (name == id.root() || name == id.inline() || name == id.part(suffix.parse().ok()?)).then_some(id)
    }

    pub fn roots_among(names: &[String]) -> impl Iterator<Item = Self> {
        names.iter().filter_map(|name| Self::of_name(name).filter(|id| id.root() == *name))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Image {
    pub id: ImageId,
    pub parts: u32,
    pub bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRoot {
    pub cluster: ClusterId,
    /// That of its last image.
    pub id: ImageId,
    pub format_level: u32,
    pub wall_ns: u64,
    /// The hold that keeps its file data.
    pub(crate) hold: u64,
    pub(crate) images: Vec<Image>,
    pub secrets: Vec<u8>,
}

impl RecoveryRoot {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, vec![VERSION]).expect("plain data encodes")
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let root: Self = postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()?;
        (root.images.last()?.id == root.id && root.images.iter().all(|image| image.parts > 0)).then_some(root)
    }

    pub async fn read(store: &dyn RecoveryStore, id: ImageId) -> Result<Self, String> {
        let root = Self::decode(&store.get(id.root()).await?).filter(|root| root.id == id);
        root.ok_or_else(|| format!("{} is damaged, or was written by a newer Holdfast", id.root()))
    }

    /// Whether a restore reads the object `name` of image `id`.
    pub(crate) fn needs(&self, id: ImageId, name: &str) -> bool {
        id == self.id || self.images.binary_search_by_key(&id, |image| image.id).is_ok() && name != id.root() && name != id.inline()
    }

    /// Like [`super::restore`]. The result is the metadata of a single process, whatever log the lost cluster had.
    pub async fn restore(
        &self,
        store: &dyn RecoveryStore,
        disk: Arc<dyn Disk>,
        dir: &Path,
        above: u32,
        clock: Arc<dyn Clock>,
        log: raft::Config,
    ) -> Result<Restored, RestoreError> {
        let tail = raft::sole_member_tail(log.node, self.id.applied, i64::try_from(self.wall_ns).unwrap_or(0));
        let head = Head { cluster: self.cluster, applied: self.id.applied, wall_ns: self.wall_ns, behind: None, tail };
        let mut restoring = Restoring::begin(disk, dir, head, log)?;
        let parts = self.images.iter().flat_map(|image| (0..image.parts).map(|number| image.id.part(number)));
        let mut objects = stream::iter(parts.chain([self.id.inline()])).map(|name| store.get(name)).buffered(TRANSFERS_MAX);
        while let Some(bytes) = objects.try_next().await.map_err(io::Error::other)? {
            let part = Reader::open(&bytes[..])?;
            if part.head().cluster != self.cluster {
                return Err(RestoreError::OtherCluster);
            }
            restoring.load(part, recovered_value, |_| {}).await?;
        }
        restoring.finish(above, clock).await
    }
}

#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn sample() -> Vec<u8> {
    let id = ImageId { incarnation: 1, applied: 9 };
    let images = vec![Image { id, parts: 2, bytes: 5000 }];
    RecoveryRoot { cluster: [7; 16], id, format_level: 5, wall_ns: 3, hold: 1, images, secrets: vec![1, 2] }.encode()
}

#[cfg(feature = "fuzzing")]
pub(super) fn fuzz(bytes: &[u8]) {
    let _ = ImageId::of_name(&String::from_utf8_lossy(bytes));
    if let Some(root) = RecoveryRoot::decode(bytes) {
        assert_eq!(ImageId::of_name(&root.id.root()), Some(root.id));
        assert!(RecoveryRoot::decode(&root.encode()) == Some(root));
    }
}
