//! SetObjectHeader: changes one entry of an object's record, such as its tags. The data, the ETag and the times stay.

use super::{check_info, find, info};
use crate::commands::bucket;
use crate::state::fail::Done;
use crate::state::keys;
use crate::state::record::encode;
use crate::state::tx::Tx;
use holdfast_objstore_proto::meta::{MetaError, Name, Reply};
use holdfast_objstore_proto::{BucketId, InodeId};

/// `None` removes the entry. The caller checks the format level.
pub(crate) fn set_header(tx: &mut Tx, bucket: BucketId, key: &Name, name: &str, value: Option<&str>) -> Done<Reply> {
    let bucket = bucket::by_id(tx, bucket)?;
    let found = find(tx, &bucket, key)?.ok_or(MetaError::NotFound)?;
    if found.is_dir && info(tx, found.dentry.ino)?.is_none() {
        return Err(MetaError::NotFound.into());
    }
    set_header_of(tx, found.dentry.ino, name, value)?;
    Ok(Reply::Done)
}

pub(crate) fn set_header_of(tx: &mut Tx, ino: InodeId, name: &str, value: Option<&str>) -> Done<()> {
    let mut record = info(tx, ino)?.unwrap_or_default();
    record.headers.retain(|(stored, _)| stored != name);
    record.headers.extend(value.map(|value| (name.to_string(), value.to_string())));
    check_info(&record)?;
    tx.put(keys::info(ino), encode(&record));
    Ok(())
}
