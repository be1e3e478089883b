//! The row with the leader's [`OutagePolicy`].

use crate::state::fail::{Done, invalid};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::record::{encode, load};
use crate::state::tx::Tx;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::meta::Reply;
use holdfast_objstore_proto::outage::OutagePolicy;

pub fn outage_policy(kv: &dyn KvRead) -> Result<OutagePolicy, StateError> {
    Ok(load(kv, &[keys::OUTAGE_POLICY])?.unwrap_or_default())
}

pub(crate) fn set(tx: &mut Tx, policy: &OutagePolicy) -> Done<Reply> {
    if !format_level(tx)?.has(Feature::OutagePolicy) {
        return invalid("this needs format level 5: run holdfast admin upgrade");
    }
    tx.put(vec![keys::OUTAGE_POLICY], encode(policy));
    Ok(Reply::Done)
}
