//! The rows that lead from an inode to its names in a tree.
//!
//! ```text
//! NAME_OF  inode u64 · directory varint · cookie varint  →  empty
//! ```
//! The cookie's row has the name. Snapshots do not save these rows. Names from before format level 6 get theirs in one pass.

use crate::files::dir;
use crate::sessions::ids;
use crate::state::fail::{Done, broken};
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{Body, CookieRecord, decode, encode, load};
use crate::state::tx::Tx;
use crate::tracking::snapshot::saved;
use crate::{KvRead, StateError, format_level};
use holdfast_objstore_proto::meta::{MetaError, Name, Reply};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// Linux's `PATH_MAX`. It bounds the work of one command. A longer path has no versions and no events.
pub(crate) const PATH_BYTES_MAX: usize = 4096;
const STEP_ROWS: usize = 2048;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pass {
    /// The key of the next cookie.
    from: Name,
    /// Buckets from this one on have had their rows from the start.
    first_new_bucket: u32,
}

/// One name of an inode.
pub(crate) struct Link {
    pub row: Vec<u8>,
    pub dir: InodeId,
    pub name: Name,
}

fn prefix(ino: InodeId) -> Vec<u8> {
    keys::name_of(ino, b"")
}

pub(crate) fn key(ino: InodeId, dir: InodeId, cookie: u64) -> Vec<u8> {
    // Each varint has at most ten bytes.
    let mut buffer = [0; 20];
    let place = postcard::to_slice(&(dir.0, cookie), &mut buffer).expect("the buffer holds two numbers");
    keys::name_of(ino, place)
}

/// The directory and the cookie in what follows the inode in a key.
pub(crate) fn place_in(rest: &[u8]) -> Result<(InodeId, u64), StateError> {
    let (dir, cookie) = postcard::from_bytes(rest).map_err(|_| broken("the row of a name has a malformed key"))?;
    Ok((InodeId(dir), cookie))
}

/// Up to `max` names from the row `from` on. In a snapshot's view, it finds those of the present names that the snapshot has too.
pub(crate) fn links(kv: &dyn KvRead, ino: InodeId, from: &[u8], max: usize) -> Result<Vec<Link>, StateError> {
    let prefix = prefix(ino);
    let mut links = Vec::new();
    for (row, _) in rows(kv, from.max(&prefix), &keys::end_of(&prefix), max)? {
        let (dir, cookie) = place_in(&row[prefix.len()..])?;
        if let Some(entry) = load::<CookieRecord>(kv, &keys::cookie(dir, cookie))?.filter(|entry| entry.ino == ino) {
            links.push(Link { row, dir, name: entry.name });
        }
    }
    Ok(links)
}

/// The path of `name` in `dir`, without a slash at either end. `None` if it is too long.
pub(crate) fn path(kv: &dyn KvRead, root: InodeId, mut dir: InodeId, name: &[u8]) -> Result<Option<Name>, StateError> {
    let mut names = vec![Name::copy_from_slice(name)];
    let mut bytes = name.len();
    while dir != root {
        let link = links(kv, dir, &[], 1)?.pop().ok_or_else(|| broken(format!("no row leads from {dir} to its name")))?;
        bytes += link.name.len() + 1;
        if bytes > PATH_BYTES_MAX {
            return Ok(None);
        }
        names.push(link.name);
        dir = link.dir;
    }
    names.reverse();
    Ok(Some(names.join(&b'/').into()))
}

/// Refuses a tree in which a name may lack its row.
pub(crate) fn require_rows(kv: &dyn KvRead, bucket: BucketId) -> Done<()> {
    format_level(kv)?.require(Feature::TreeHistory)?;
    if load::<Pass>(kv, &[keys::NAME_PASS])?.is_some_and(|pass| bucket.0 < pass.first_new_bucket) {
        return Err(MetaError::Retry("the upgrade is still indexing the bucket's names; try again later".into()).into());
    }
    Ok(())
}

pub fn is_indexing(kv: &dyn KvRead) -> Result<bool, StateError> {
    Ok(kv.get(&[keys::NAME_PASS])?.is_some())
}

pub(crate) fn begin_pass(tx: &mut Tx) -> Done<()> {
    if let Some((from, _)) = rows(tx, &[keys::COOKIE], &[keys::COOKIE + 1], 1)?.pop() {
        tx.put(vec![keys::NAME_PASS], encode(&Pass { from: from.into(), first_new_bucket: ids::counters(tx)?.bucket }));
        tx.effects.has_tree_work = true;
    }
    Ok(())
}

pub(crate) fn continue_pass(tx: &mut Tx) -> Done<Reply> {
    let Some(mut pass) = load::<Pass>(tx, &[keys::NAME_PASS])? else { return Ok(Reply::Reaped { done: true }) };
    let page = rows(tx, &pass.from, &[keys::COOKIE + 1], STEP_ROWS)?;
    for entries in page.chunk_by(|a, b| saved::owner(&a.0) == saved::owner(&b.0)) {
        let dir = saved::owner(&entries[0].0).ok_or_else(|| broken("a cookie has a malformed key"))?;
        if matches!(dir::open(tx, dir)?.body, Body::Dir { flat: true, .. }) {
            pass.from = keys::end_of(&keys::cookies(dir)).into();
            continue;
        }
        for (row, value) in entries {
            let cookie = keys::tail_u64(row).unwrap_or_default();
            tx.put(key(decode::<CookieRecord>(value)?.ino, dir, cookie), Name::new());
            pass.from = keys::cookie(dir, cookie + 1).to_vec().into();
        }
    }
    let done = page.len() < STEP_ROWS;
    if done {
        tx.delete(vec![keys::NAME_PASS]);
    } else {
        tx.put(vec![keys::NAME_PASS], encode(&pass));
    }
    Ok(Reply::Reaped { done })
}
