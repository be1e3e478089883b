//! Collects the rows of a backup that grant access or delete data by themselves, so that a restore can list them first.

use crate::state::keys;
use crate::state::record::{BucketRecord, Inode, decode};
use holdfast_objstore_proto::access::{AccessKey, KeyValidity};
use holdfast_objstore_proto::cluster::{ClusterMap, Secrets, TokenId};
use holdfast_objstore_proto::meta::{Name, ObjectInfo, Xattrs};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct Rights {
    pub keys: Vec<AccessKey>,
    /// By the id of the key.
    pub validities: BTreeMap<String, KeyValidity>,
    pub buckets: BTreeMap<BucketId, BucketRights>,
    pub map: Option<ClusterMap>,
    /// The tokens whose secret the backup can verify.
    pub tokens: BTreeSet<TokenId>,
    roots: BTreeMap<InodeId, BucketId>,
    /// Objects with an ACL whose bucket is not known yet, in order.
    shared: Vec<InodeId>,
}

#[derive(Debug, Default)]
pub struct BucketRights {
    pub name: Name,
    /// The attributes of the root directory, which hold the S3 settings.
    pub attributes: Xattrs,
    pub has_lifecycle_rules: bool,
    /// Objects and versions whose ACL admits others.
    pub shared_objects: u64,
}

fn inode_of(id: &[u8]) -> Option<InodeId> {
    Some(InodeId(u64::from_be_bytes(id.try_into().ok()?)))
}

fn bucket_of(id: &[u8]) -> Option<BucketId> {
    Some(BucketId(u32::from_be_bytes(id.try_into().ok()?)))
}

impl Rights {
    /// Takes the rows in key order. `is_shared` tells whether an object's ACL admits others.
    pub fn visit(&mut self, row: &[u8], value: &[u8], is_shared: impl Fn(&ObjectInfo) -> bool) {
        self.keys.extend(crate::access_key_in_row(row, value));
        self.collect(row, value, is_shared);
    }

    fn collect(&mut self, row: &[u8], value: &[u8], is_shared: impl Fn(&ObjectInfo) -> bool) -> Option<()> {
        let (family, id) = row.split_first()?;
        match *family {
            keys::BUCKET => {
                let (id, record) = (bucket_of(id)?, decode::<BucketRecord>(value).ok()?);
                self.roots.insert(record.root, id);
                self.buckets.insert(id, BucketRights { name: record.name, ..BucketRights::default() });
            }
            keys::INFO if is_shared(&decode(value).ok()?) => self.shared.push(inode_of(id)?),
            keys::XATTRS => self.buckets.get_mut(self.roots.get(&inode_of(id)?)?)?.attributes = decode(value).ok()?,
            keys::LIFECYCLE => self.buckets.get_mut(&bucket_of(id)?)?.has_lifecycle_rules = true,
            keys::KEY_VALIDITY => {
                self.validities.insert(String::from_utf8_lossy(id).into_owned(), decode(value).ok()?);
            }
            keys::CLUSTER_MAP => self.map = decode(value).ok(),
            keys::CLUSTER_SECRETS => self.tokens = decode::<Secrets>(value).ok()?.token_hashes.into_keys().collect(),
            _ => {}
        }
        Some(())
    }

    /// Whether the rows must pass through [`Rights::count_shared`] too. An inode's row comes before the row with its ACL.
    pub fn needs_second_pass(&self) -> bool {
        !self.shared.is_empty()
    }

    pub fn count_shared(&mut self, row: &[u8], value: &[u8]) {
        if let Some(ino) = row.strip_prefix(&[keys::INODE]).and_then(inode_of)
            && self.shared.binary_search(&ino).is_ok()
            && let Some(bucket) = decode::<Inode>(value).ok().and_then(|inode| self.buckets.get_mut(&inode.bucket))
        {
            bucket.shared_objects += 1;
        }
    }
}
