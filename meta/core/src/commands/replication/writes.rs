//! Tells whether a bucket has taken writes since a point. Settings, compaction and the reaper do not count.

use super::Point;
use crate::state::keys;
use crate::state::record::{Inode, load};
use crate::tracking::snapshot::view::View;
use crate::tracking::snapshot::{self, saved};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;

/// With more saved inodes, the bucket counts as changed.
const COMPARED_MAX: usize = 4096;

/// Whether an inode or a version may differ between a point and a later one, or else the working tree.
pub fn files_changed(kv: &dyn KvRead, since: &Point, until: Option<&Point>) -> Result<bool, StateError> {
    let end = until.map_or(u64::MAX, |point| point.snapshot.number);
    let old = View::of(kv, &since.snapshot);
    let view = until.map(|point| View::of(kv, &point.snapshot));
    let new = view.as_ref().map_or(kv, |view| view as &dyn KvRead);
    let mut left = COMPARED_MAX;
    for number in snapshot::numbers_since(kv, since.snapshot.bucket, since.snapshot.number)?.into_iter().filter(|number| *number < end) {
        let version = saved::keys_under(kv, number, &[keys::VERSION_HEAD], 1)?.pop();
        if version.is_some_and(|key| matches!(key.first(), Some(&(keys::VERSION_HEAD | keys::VERSION)))) {
            return Ok(true);
        }
        let rows = saved::keys_under(kv, number, &[keys::INODE], left + 1)?;
        for ino in rows.iter().take_while(|key| key.first() <= Some(&keys::INFO)).filter_map(|key| saved::owner(key)) {
            if left == 0 || differs(&old, new, ino)? {
                return Ok(true);
            }
            left -= 1;
        }
    }
    Ok(false)
}

fn differs(old: &dyn KvRead, new: &dyn KvRead, ino: InodeId) -> Result<bool, StateError> {
    let state = |kv: &dyn KvRead| -> Result<_, StateError> {
        let Some(inode) = load::<Inode>(kv, &keys::inode(ino))?.filter(|inode| inode.is_linked()) else { return Ok(None) };
        // Tags change without the inode's own row.
        Ok(Some((inode.change, inode.number, inode.ctime, kv.get(&keys::info(ino))?)))
    };
    Ok(state(old)? != state(new)?)
}
