//! The incarnation of the metadata: part of every stripe id, raised when a state from before takes the place of a later one.
//!
//! What always holds: stripes named after the raise never have the id of one that the replaced state named.

use crate::sessions::{ids, session};
use crate::state::fail::{Done, broken, invalid, split};
use crate::state::keys;
use crate::state::record::{Counters, encode, load};
use crate::state::tx::Tx;
use crate::{Kv, KvRead, StateError, format_level, read};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::Reply;

/// The incarnation the state is in.
pub fn incarnation(kv: &dyn KvRead) -> Result<u32, StateError> {
    Ok(load::<Counters>(kv, &keys::counters())?.ok_or_else(|| broken("there are no counters"))?.incarnation)
}

/// The counters in a higher incarnation.
fn raised(kv: &dyn KvRead, at_least: u32) -> Result<Counters, StateError> {
    let mut counters = load::<Counters>(kv, &keys::counters())?.ok_or_else(|| broken("there are no counters"))?;
    let next = counters.incarnation.checked_add(1).ok_or_else(|| broken("its incarnations are used up"))?;
    counters.incarnation = next.max(at_least);
    Ok(counters)
}

/// Raises the incarnation: by one, and to `at_least`. Answers the new one. Not a command: only for a state that nobody serves.
pub fn raise_incarnation(kv: &mut dyn Kv, at_least: u32) -> Result<u32, StateError> {
    let mut tx = Tx::new(kv);
    split(raise(&mut tx, at_least))?.map_err(|e| broken(e.to_string()))?;
    tx.commit()?;
    incarnation(kv)
}

/// The same as a command, for a state that goes on with a log which may lack commands.
pub(crate) fn raise(tx: &mut Tx, at_least: u32) -> Done<Reply> {
    let counters = raised(tx, at_least)?;
    tx.put(keys::counters(), encode(&counters));
    if tx.get(&[keys::CLUSTER_MAP])?.is_some() {
        fence_remote_clients(tx)?;
    }
    Ok(Reply::Done)
}

/// Whether the state was recovered and awaits the operator's confirmation. Before it has several voters, only the superblock says so.
pub fn is_unconfirmed(kv: &dyn KvRead) -> Result<bool, StateError> {
    Ok(kv.get(&[keys::UNCONFIRMED])?.is_some())
}

pub(crate) fn set_unconfirmed(tx: &mut Tx, unconfirmed: bool) -> Done<Reply> {
    if format_level(tx)? < FormatLevel::V3 {
        return invalid("unconfirmed metadata is replicated only at format level 3: run holdfast meta confirm");
    }
    match unconfirmed {
        true => tx.put(vec![keys::UNCONFIRMED], bytes::Bytes::new()),
        false => tx.delete(vec![keys::UNCONFIRMED]),
    }
    Ok(Reply::Done)
}

/// Remote clients outlive the lost commands. Their sessions end, and the ids that they may still hold are never assigned again.
fn fence_remote_clients(tx: &mut Tx) -> Done<()> {
    const SKIPPED: u64 = 1 << 24;
    for (id, ..) in read::sessions(tx)?? {
        session::end(tx, id)?;
    }
    let mut counters = ids::counters(tx)?;
    // Two restores of one backup start from the same counters, but get different incarnations.
    let floor = u64::from(counters.incarnation) << 15;
    counters.session = counters.session.saturating_add(SKIPPED).max(floor);
    counters.upload = counters.upload.saturating_add(SKIPPED).max(floor);
    counters.inode_block = counters.inode_block.saturating_add(SKIPPED);
    counters.bucket = counters.bucket.saturating_add(1 << 16);
    // The state takes a new block for its own inodes.
    counters.own_inode = counters.own_inode_end;
    ids::put_counters(tx, &counters);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemKv, initialise};

    #[test]
    fn a_raised_incarnation_is_above_the_one_before_and_what_was_asked() {
        let mut kv = MemKv::default();
        assert!(incarnation(&kv).is_err());
        initialise(&mut kv).expect("a fresh state");
        assert_eq!(raise_incarnation(&mut kv, 0).expect("raises"), 2);
        assert_eq!(raise_incarnation(&mut kv, 100).expect("raises"), 100);
        assert_eq!(raise_incarnation(&mut kv, 7).expect("raises"), 101);
        assert_eq!(incarnation(&kv).expect("reads"), 101);
    }
}
