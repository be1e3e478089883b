//! SetObjectHeader: changes one entry of an object's record, such as its tags. The data, the ETag and the times stay.

use super::{check_info, find, info};
use crate::fail::Done;
use crate::record::encode;
use crate::tx::Tx;
use crate::{bucket, keys};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{MetaError, Name, Reply};

/// `None` removes the entry. The caller checks the format level.
pub(crate) fn set_header(tx: &mut Tx, bucket: BucketId, key: &Name, name: &str, value: Option<&str>) -> Done<Reply> {
    let bucket = bucket::by_id(tx, bucket)?;
    let found = find(tx, &bucket, key)?.ok_or(MetaError::NotFound)?;
    let mut record = match info(tx, found.dentry.ino)? {
        None if found.is_dir => return Err(MetaError::NotFound.into()),
        record => record.unwrap_or_default(),
    };
    record.headers.retain(|(stored, _)| stored != name);
    record.headers.extend(value.map(|value| (name.to_string(), value.to_string())));
    check_info(&record)?;
    tx.put(keys::info(found.dentry.ino), encode(&record));
    Ok(Reply::Done)
}
