//! Purges a deleted snapshot in bounded steps. Each saved row goes to the previous snapshot if that one reads it, and is freed otherwise.

use super::{Snapshot, saved};
use crate::StateError;
use crate::files::chunk::FREED_BYTES;
use crate::state::fail::{Done, broken};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::storage::stripes::{self, Net};
use std::ops::Range;

const ROWS_MAX: usize = 512;

/// Returns whether no deleted snapshot is left.
pub(super) fn step(tx: &mut Tx, ctx: Ctx) -> Done<bool> {
    let Some(deleted) = super::first_deleted(tx)? else { return Ok(true) };
    let previous = super::previous(tx, deleted.bucket, deleted.number)?;
    let (mut held, mut bytes) = (Net::default(), 0);
    let drops_markers = level::has_level_4(tx)?;

    for key in saved::keys_under(tx, deleted.number, &[], ROWS_MAX)? {
        let version = saved::versions(tx, &key, deleted.number..deleted.number + 1, 1)?.pop();
        let value = version.ok_or_else(|| broken("a snapshot lists a row that is not saved"))?.value;
        bytes += value.as_ref().map_or(0, |value| value.len());
        match (heir(tx, &deleted, previous, &key, value.is_some())?, value) {
            (Some(heir), value) => saved::put(tx, &key, heir, value),
            (None, Some(value)) => saved::pieces(&key, &value)?.iter().for_each(|piece| held.sub(piece.stripe, piece.len)),
            (None, None) => {}
        }
        saved::remove(tx, &key, deleted.number);
        if let Some(previous) = previous.filter(|_| drops_markers) {
            drop_marker(tx, &key, previous..deleted.number)?;
        }
        if bytes >= FREED_BYTES {
            break;
        }
    }

    stripes::settle_saved(tx, ctx, &held)?;

    if saved::keys_under(tx, deleted.number, &[], 1)?.is_empty() {
        tx.delete(keys::snapshot_deleted(deleted.number));
        super::add(&mut tx.totals()?.snapshots, -1)?;
    }
    Ok(super::first_deleted(tx)?.is_none())
}

/// Forgets that a row did not exist in an older snapshot, if it does not exist in the following state either. A snapshot that is kept
/// would otherwise collect a marker for every file that came and went.
fn drop_marker(tx: &mut Tx, key: &[u8], older: Range<u64>) -> Result<(), StateError> {
    if let Some(last) = saved::versions(tx, key, older.clone(), usize::MAX)?.pop().filter(|last| last.value.is_none())
        && saved::row_at(tx, key, older.end)?.is_none()
    {
        saved::remove(tx, key, last.snapshot);
    }
    Ok(())
}

/// The snapshot that takes over a saved row.
fn heir(tx: &Tx, deleted: &Snapshot, previous: Option<u64>, key: &[u8], has_value: bool) -> Result<Option<u64>, StateError> {
    if let Some(previous) = previous.filter(|_| saved::versions_bucket(key).is_some()) {
        return Ok((!saved::has_version(tx, key, previous..deleted.number)?).then_some(previous));
    }
    let Some((previous, ino)) = previous.zip(saved::owner(key)) else { return Ok(None) };
    let heir = if key[0] == keys::INODE { Some(previous) } else { saved::last_seen(tx, ino, previous)? };
    let Some(heir) = heir else { return Ok(None) };
    if saved::has_version(tx, key, heir..deleted.number)? {
        return Ok(None);
    }
    // A rewrite in place can have added blocks to a chunk that older snapshots do not have.
    if let Some((_, chunk, Some(_))) = keys::parse_chunk(key).filter(|_| key[0] == keys::CHUNK && has_value)
        && !saved::row_at(tx, &keys::chunk(ino, chunk), heir)?.is_some_and(|head| saved::is_split(&head))
    {
        return Ok(None);
    }
    Ok(Some(heir))
}
