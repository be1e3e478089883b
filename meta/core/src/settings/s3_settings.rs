//! The S3 settings of the whole cluster. Without their row, the defaults apply.

use crate::files::xattr;
use crate::settings::access_keys;
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError, format_level};
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::access::{S3Change, S3Settings};
use holdfast_objstore_proto::meta::{MetaResult, Reply, XATTR_ENCRYPTED, Xattrs};

pub fn s3_settings(kv: &dyn KvRead) -> Result<S3Settings, StateError> {
    Ok(load(kv, &[keys::S3_SETTINGS])?.unwrap_or_default())
}

/// The attributes of a bucket's root with [`XATTR_ENCRYPTED`]. Every S3 request reads them, so that setting needs no call and no cache.
pub fn gateway_xattrs(kv: &dyn KvRead, root: InodeId) -> Result<MetaResult<Xattrs>, StateError> {
    let mut found = xattr::xattrs(kv, root)?;
    if let Ok(attributes) = &mut found
        && s3_settings(kv)?.disks_encrypted
    {
        attributes.0.insert(Bytes::from_static(XATTR_ENCRYPTED), Bytes::new());
    }
    Ok(found)
}

pub(crate) fn change(tx: &mut Tx, change: &S3Change) -> Done<Reply> {
    format_level(tx)?.require(Feature::S3Identities)?;
    let mut settings = s3_settings(tx)?;
    match change {
        S3Change::CreateKey(stored, policy) => return access_keys::create(tx, stored, Some(policy)),
        S3Change::ReplaceKey { old, new } => return access_keys::replace(tx, old.as_deref(), new),
        S3Change::ReplaceWholeKey { old, new } => return access_keys::replace_whole(tx, old.as_deref(), new),
        S3Change::NoteKeyUses(uses) => return access_keys::note_uses(tx, uses),
        S3Change::CopyKeys(bucket, copy) => return crate::commands::replication::store_copied_keys(tx, *bucket, copy.as_ref()),
        S3Change::NewBuckets(shape) => settings.new_buckets = *shape,
        S3Change::DisksEncrypted(declared) => settings.disks_encrypted = *declared,
    }
    tx.put(vec![keys::S3_SETTINGS], encode(&settings));
    Ok(Reply::Done)
}
