//! Copy on write: saves the rows that a transaction is about to change.
//!
//! Chunk rows are saved before the stripes are settled, so that no stripe of a snapshot ever reaches zero references.
//! Without snapshots in the cluster, the cost is one point read per transaction.

use super::saved;
use crate::state::keys;
use crate::state::record::{Inode, decode};
use crate::state::tx::Tx;
use crate::storage::stripes::Net;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The snapshots under which the rows of one inode are saved.
#[derive(Clone, Copy, Default)]
struct Targets {
    inode: Option<u64>,
    other_rows: Option<u64>,
}

#[derive(Default)]
struct Owners(BTreeMap<InodeId, Targets>);

impl Owners {
    fn target(&mut self, tx: &Tx, key: &[u8]) -> Result<Option<u64>, StateError> {
        if let Some(bucket) = saved::versions_bucket(key) {
            return crate::commands::replication::Site::of(tx.before(), bucket)?.map_or(Ok(None), |_| super::newest(tx.before(), bucket));
        }
        let Some(ino) = saved::owner(key) else { return Ok(None) };
        let targets = match self.0.entry(ino) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => *new.insert(targets(tx, ino)?),
        };
        Ok(if key[0] == keys::INODE { targets.inode } else { targets.other_rows })
    }
}

fn targets(tx: &Tx, ino: InodeId) -> Result<Targets, StateError> {
    let key = keys::inode(ino);
    let Some(value) = tx.get(&key)?.map_or_else(|| tx.before().get(&key), |value| Ok(Some(value)))? else { return Ok(Targets::default()) };
    let Some(newest) = super::newest(tx.before(), decode::<Inode>(&value)?.bucket)? else { return Ok(Targets::default()) };
    Ok(Targets { inode: Some(newest), other_rows: saved::last_seen(tx.before(), ino, newest)? })
}

/// Saves the changed chunk rows. Returns the stripe references that this adds.
pub(crate) fn preserve_maps(tx: &mut Tx) -> Result<Net, StateError> {
    let (mut held, mut owners) = (Net::default(), Owners::default());
    if tx.totals()?.snapshots == 0 {
        return Ok(held);
    }
    for (key, _) in tx.written(keys::CHUNK..keys::CHUNK + 1) {
        let is_in_place = keys::parse_chunk(&key).is_some_and(|(ino, chunk, _)| tx.in_place.contains(&(ino, chunk)));
        if let Some(snapshot) = owners.target(tx, &key)?
            && !is_in_place
            && !saved::has_version(tx, &key, snapshot..u64::MAX)?
        {
            let old = tx.before().get(&key)?;
            for piece in old.as_ref().map_or(Ok(Vec::new()), |old| saved::pieces(&key, old))? {
                held.add(piece.stripe, piece.len);
            }
            saved::put(tx, &key, snapshot, old);
        }
    }
    Ok(held)
}

/// Saves the other changed rows, and forgets rows that were created and deleted after the newest snapshot.
pub(crate) fn finish(tx: &mut Tx) -> Result<(), StateError> {
    let (families, versions) = (keys::INODE..keys::COOKIE + 1, keys::VERSION_HEAD..keys::VERSION + 1);
    if !(tx.has_written(families.clone()) || tx.has_written(versions.clone())) || tx.totals()?.snapshots == 0 {
        return Ok(());
    }

    let mut owners = Owners::default();
    for (key, exists) in tx.written(families).into_iter().chain(tx.written(versions)) {
        let is_map = key[0] == keys::CHUNK;
        if is_map && exists {
            continue;
        }
        let Some(snapshot) = owners.target(tx, &key)? else { continue };

        match &saved::versions(tx, &key, snapshot..u64::MAX, 2)?[..] {
            [] if !is_map => {
                let old = tx.before().get(&key)?;
                if exists || old.is_some() {
                    saved::put(tx, &key, snapshot, old);
                }
            }
            // A second version belongs to a deleted snapshot, and would show through.
            [only] if !exists && only.value.is_none() => saved::remove(tx, &key, only.snapshot),
            _ => {}
        }
    }
    Ok(())
}

/// Lets a change that keeps the chunk's contents apply to the snapshots too, so that it frees the old stripes.
/// That is possible while no snapshot has its own version of the map.
pub(crate) fn rewrite_in_place(tx: &mut Tx, ino: InodeId, inode: &Inode, chunk: u32) -> Result<(), StateError> {
    let head = keys::chunk(ino, chunk);
    if let Some(newest) = super::newest(tx, inode.bucket)?
        && !saved::has_version(tx, &head, newest..u64::MAX)?
        && !saved::has_old_value(tx, &head)?
    {
        tx.in_place.insert((ino, chunk));
    }
    Ok(())
}
