//! The rows with the [`DiskRecord`] of each OSD.

use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::record::{decode, encode};
use crate::state::tx::Tx;
use crate::state::{keys, kv};
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::disks::DiskRecord;
use holdfast_objstore_proto::meta::Reply;
use std::collections::BTreeMap;

pub fn records(state: &dyn KvRead) -> Result<BTreeMap<OsdId, DiskRecord>, StateError> {
    let mut records = BTreeMap::new();
    for (key, value) in kv::rows(state, &[keys::DISK], &[keys::DISK + 1], usize::MAX)? {
        if let [_, high, low] = key[..] {
            records.insert(OsdId(u16::from_be_bytes([high, low])), decode(&value)?);
        }
    }
    Ok(records)
}

pub(crate) fn set(tx: &mut Tx, changes: &[(OsdId, Option<DiskRecord>)]) -> Done<Reply> {
    if !format_level(tx)?.has(Feature::DiskRecords) {
        return invalid("this needs format level 6: run holdfast admin upgrade");
    }
    for (osd, record) in changes {
        let key = keys::disk(*osd);
        match record {
            Some(record) => tx.put(key, encode(record)),
            None => tx.delete(key),
        }
    }
    Ok(Reply::Done)
}
