//! Removes old versions on request. The plan and the commit use the same test, so a stale plan removes nothing else.

use super::tree::{Key, records};
use super::{History, Version, lock};
use crate::KvRead;
use crate::commands::{bucket, replication};
use crate::state::fail::{Done, split};
use crate::state::level;
use crate::state::record::BucketRecord;
use crate::state::tx::{Ctx, Tx};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Governance, Name, Reply, Shape, TimeNs};

/// Below format level 7, the newest recorded version stays even below an unfinished file.
pub(crate) fn is_removable(
    kv: &dyn KvRead,
    id: BucketId,
    record: &BucketRecord,
    history: &History,
    version: &Version,
    now: TimeNs,
) -> Done<bool> {
    if record.shape == Shape::Tree && records::is_needed(kv, id, history.key())? {
        return Ok(false);
    }
    if version.superseded.is_none() {
        if version.ino.is_none() {
            return Ok(history.below(kv, version.sequence, 1)?.is_empty());
        }
        if record.shape == Shape::Flat || !level::has_undelete(kv)? || Key::load(kv, id, record, history.key())?.pending.is_none() {
            return Ok(false);
        }
    }
    Ok(split(lock::check_removal(kv, &version.lock, Governance::Respect, now))?.is_ok())
}

pub(crate) fn remove_lone_marker(tx: &mut Tx, history: &mut History, now: TimeNs) -> Done<()> {
    match history.below(tx, u64::MAX, 2)?[..] {
        [marker @ Version { ino: None, .. }] => history.remove(tx, &marker, Governance::Respect, now),
        _ => Ok(()),
    }
}

pub(crate) fn apply(tx: &mut Tx, ctx: Ctx, id: BucketId, versions: &[(Name, u64)]) -> Done<Reply> {
    let record = bucket::by_id(tx, id)?;
    replication::check_writable(tx, id)?;
    let mut count = 0;
    for (key, sequence) in versions {
        let mut history = History::of(tx, id, record.flat_root(), key)?;
        if let Some(version) = history.at(tx, *sequence)?
            && is_removable(tx, id, &record, &history, &version, ctx.now)?
        {
            history.remove(tx, &version, Governance::Respect, ctx.now)?;
            remove_lone_marker(tx, &mut history, ctx.now)?;
            count += 1;
        }
    }
    Ok(Reply::Expired { count })
}
