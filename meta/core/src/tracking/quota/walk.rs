//! Gives the inodes of an existing tree the project id of its new quota, in bounded steps and while the tree is in use.
//!
//! A directory that gets the id also gets a row with the cookies of the entries that it has at that moment. Later entries inherit the
//! id, or take it when they are renamed or linked there. A file with several names belongs to the first quota that reaches it.

use super::{links, project_of};
use crate::files::dir;
use crate::state::fail::{Done, broken};
use crate::state::record::{Body, CookieRecord, Dentry, Inode, decode, encode, load};
use crate::state::tx::Tx;
use crate::state::{keys, kv};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::ProjectId;
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};

/// Directories and entries that one step visits.
pub(crate) const STEP_ROWS: usize = 512;

/// The cookies of a directory that are left to visit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Walk {
    from: u64,
    to: u64,
}

pub(crate) fn has_rows(kv: &(impl KvRead + ?Sized), prefix: &[u8]) -> Result<bool, StateError> {
    Ok(!kv::rows(kv, prefix, &keys::end_of(prefix), 1)?.is_empty())
}

/// Whether the walk has yet to pass this cookie of a directory that has the project's id.
pub(super) fn will_visit(tx: &Tx, bucket: BucketId, project: ProjectId, dir: InodeId, cookie: u64) -> Result<bool, StateError> {
    Ok(load::<Walk>(tx, &keys::quota_walk(bucket, project, dir))?.is_some_and(|walk| (walk.from..walk.to).contains(&cookie)))
}

pub(super) fn tag(tx: &mut Tx, ino: InodeId, mut inode: Inode, project: ProjectId) {
    inode.project = project;
    if let Body::Dir { next_cookie, .. } = inode.body
        && inode.size > 0
    {
        tx.put(keys::quota_walk(inode.bucket, project, ino), encode(&Walk { from: 0, to: next_cookie }));
    }
    dir::put(tx, ino, &inode);
}

/// An inode has or gets a name in `directory`. It joins the directory's project unless it has one. The caller must read it again.
pub(crate) fn adopt(tx: &mut Tx, ino: InodeId, directory: &Inode) -> Done<()> {
    let project = project_of(tx, directory)?;
    if !project.is_none() {
        let inode = dir::inode(tx, ino)?;
        let own = project_of(tx, &inode)?;
        if own != project && !inode.is_dir() && (inode.nlink > 1 || !own.is_none()) {
            links::follow(tx, ino, &inode, project, 0)?;
        }
        if own.is_none() {
            tag(tx, ino, inode, project);
        }
    }
    Ok(())
}

/// Works on the rows under `prefix`.
pub(super) fn step(tx: &mut Tx, prefix: &[u8]) -> Done<()> {
    let (mut left, end) = (STEP_ROWS, keys::end_of(prefix));
    while left > 0
        && let Some((key, value)) = kv::rows(tx, prefix, &end, 1)?.pop()
    {
        let ino = InodeId(keys::tail_u64(&key).ok_or_else(|| broken("the key of a quota's walk is cut short"))?);
        let walk: Walk = decode(&value)?;

        // The directory or the quota may have been removed, and the directory may belong to a newer quota.
        let directory = match load::<Inode>(tx, &keys::inode(ino))? {
            Some(inode) if keys::quota_walk(inode.bucket, project_of(tx, &inode)?, ino) == key => inode,
            _ => {
                tx.delete(key);
                left -= 1;
                continue;
            }
        };

        let entries = kv::rows(tx, &keys::cookie(ino, walk.from), &keys::cookie(ino, walk.to), left + 1)?;
        for (key, entry) in entries.iter().take(left) {
            let CookieRecord { ino: child, kind, .. } = decode(entry)?;
            adopt(tx, child, &directory)?;
            links::note(tx, ino, &directory, Dentry { ino: child, kind, cookie: keys::tail_u64(key).unwrap_or_default() }, 1);
        }

        match entries.get(left).and_then(|(next, _)| keys::tail_u64(next)) {
            Some(from) => tx.put(key, encode(&Walk { from, ..walk })),
            None => tx.delete(key),
        }
        left = left.saturating_sub(entries.len() + 1);
    }
    Ok(())
}
