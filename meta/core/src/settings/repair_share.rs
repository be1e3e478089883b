//! The operator's choice of how much of a saturated device's time repair takes. Without the row, repair uses its default.

use crate::state::fail::{Done, invalid};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::Reply;

/// In percent.
pub fn repair_share(kv: &dyn KvRead) -> Result<Option<u8>, StateError> {
    load(kv, &[keys::REPAIR_SHARE])
}

pub(crate) fn set(tx: &mut Tx, percent: u8) -> Done<Reply> {
    if format_level(tx)? < FormatLevel::V3 {
        return invalid("a repair share needs format level 3: run holdfast admin upgrade");
    }
    if !(1..=100).contains(&percent) {
        return invalid("the repair share is a percentage from 1 to 100");
    }
    tx.put(vec![keys::REPAIR_SHARE], encode(&percent));
    Ok(Reply::Done)
}
