//! The first state, and the check that a state is one this code can read.

use crate::sessions::session::{SERVICE_EPOCH, SERVICE_SESSION};
use crate::state::fail::broken;
use crate::state::keys;
use crate::state::level::{format_level, header};
use crate::state::limits::BLOCK_IDS;
use crate::state::record::{Counters, Session, encode};
use crate::{Kv, StateError};
use holdfast_objstore_base::level::FormatLevel;
use std::ops::ControlFlow;

/// Creates the empty state (format level 1, incarnation 1, service session) if the kv is empty; checks the level otherwise.
/// Idempotent. An error names a newer format, or says that the state is not one of ours.
///
/// A lost database can be rebuilt by replaying the whole log over this state, so these rows must never change.
pub fn initialise(kv: &mut dyn Kv) -> Result<(), StateError> {
    initialise_at(kv, FormatLevel::V1)
}

/// Like [`initialise`], but an empty state starts at `level`. Only for states without a durable log.
pub fn initialise_at(kv: &mut dyn Kv, level: FormatLevel) -> Result<(), StateError> {
    if kv.get(&keys::header())?.is_some() {
        return format_level(kv).map(drop);
    }
    let mut empty = true;
    kv.scan(&[], &[0xff], &mut |_, _| {
        empty = false;
        ControlFlow::Break(())
    })?;
    if !empty {
        return Err(broken("it holds records but no header"));
    }
    kv.put(&keys::header(), header(level));
    // Block 0 of inodes is the state's own (0 is no inode's id); block 0 of stripes is never granted, so that no id is all zeroes.
    let counters = Counters {
        incarnation: 1,
        stripe_block: 1,
        inode_block: 1,
        own_inode: 1,
        own_inode_end: BLOCK_IDS,
        session: SERVICE_SESSION.0 + 1,
        bucket: 1,
        upload: 1,
        completed: 0,
        sessions: 0,
        buckets: 0,
    };
    kv.put(&keys::counters(), encode(&counters));
    let service = Session { epoch: SERVICE_EPOCH, client: "service".into(), opened: 0, trimmed: 0, stripe_blocks: 0, inode_blocks: 0 };
    kv.put(&keys::session(SERVICE_SESSION), encode(&service));
    Ok(())
}
