//! Follows the files that have names on both sides of a quota's border, so that a quota stops counting a file with its last name there.
//!
//! Such a file has one row per quota, with the number of its names in that tree. A file without a row for its own quota has all of its
//! names in the tree. A name counts once the walk of a new quota has passed it. The rows need format level 4.

use super::{enclosing, project_of, walk};
use crate::files::dir;
use crate::state::fail::{Done, broken};
use crate::state::kv::rows;
use crate::state::record::{Dentry, Inode, decode, encode, load};
use crate::state::tx::Tx;
use crate::state::{keys, level};
use crate::tracking::usage::account;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Kind, ProjectId};
use holdfast_objstore_proto::{BucketId, InodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Links {
    bucket: BucketId,
    names: u32,
}

/// After a quota was removed, its files pass to the other quotas in which they have a name. This is the next inode to look at.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sweep(InodeId);

/// What a transaction has done to names in limited trees.
#[derive(Default)]
pub(crate) struct Changes {
    /// The directory, its project, the entry, and 1 or -1.
    names: Vec<(InodeId, ProjectId, Dentry, i32)>,
    /// The files whose rows have changed.
    files: BTreeSet<InodeId>,
}

fn prefix(ino: InodeId) -> Vec<u8> {
    keys::key(keys::QUOTA_LINKS, &[&ino.0.to_be_bytes()])
}

/// A directory gains (1) or loses (-1) an entry, or the walk passes one (1).
pub(crate) fn note(tx: &mut Tx, ino: InodeId, directory: &Inode, entry: Dentry, change: i32) {
    if !directory.project.is_none() && entry.kind != Kind::Dir {
        tx.ledger.links.names.push((ino, directory.project, entry, change));
    }
}

/// Starts to count a file's names in a tree at `names`, unless they are counted already.
pub(super) fn follow(tx: &mut Tx, ino: InodeId, inode: &Inode, project: ProjectId, names: u32) -> Result<(), StateError> {
    if level::has_level_4(tx)? && tx.get(&keys::quota_links(ino, project))?.is_none() {
        tx.put(keys::quota_links(ino, project), encode(&Links { bucket: inode.bucket, names }));
        tx.ledger.links.files.insert(ino);
    }
    Ok(())
}

/// A file gets a name that may lie outside of its quota's tree. `inode` includes the new link.
pub(crate) fn linked_unchecked(tx: &mut Tx, ino: InodeId, inode: &Inode, (parent, directory): (InodeId, &Inode)) -> Done<()> {
    let own = project_of(tx, inode)?;
    if !own.is_none() && enclosing(tx, parent, directory)? != own {
        follow(tx, ino, inode, own, inode.nlink.saturating_sub(1))?;
    }
    Ok(())
}

/// The number of the file's names in each limited tree for which it has a row.
pub(super) fn names(tx: &Tx, ino: InodeId, inode: &Inode) -> Result<BTreeMap<ProjectId, u32>, StateError> {
    let mut names = BTreeMap::new();
    for (key, value) in rows(tx, &prefix(ino), &keys::end_of(&prefix(ino)), usize::MAX)? {
        let project = ProjectId(keys::tail_u64(&key).unwrap_or_default());
        if account(tx, inode.bucket, project)?.is_some() {
            names.insert(project, decode::<Links>(&value)?.names);
        }
    }
    Ok(names)
}

/// Applies the changes of a transaction, before its usage is settled.
pub(crate) fn settle(tx: &mut Tx) -> Result<(), StateError> {
    let Changes { names, mut files } = std::mem::take(&mut tx.ledger.links);
    for (parent, project, entry, change) in names {
        if let Some(links) = load::<Links>(tx, &keys::quota_links(entry.ino, project))?
            && !walk::will_visit(tx, links.bucket, project, parent, entry.cookie)?
        {
            tx.put(keys::quota_links(entry.ino, project), encode(&Links { names: links.names.saturating_add_signed(change), ..links }));
            files.insert(entry.ino);
        }
    }
    files.into_iter().try_for_each(|ino| reassign(tx, ino))
}

/// Drops the rows of trees that the file has left, and charges it to a quota in which it still has a name.
fn reassign(tx: &mut Tx, ino: InodeId) -> Result<(), StateError> {
    let (mut kept, mut left) = (Vec::new(), Vec::new());
    for (key, value) in rows(tx, &prefix(ino), &keys::end_of(&prefix(ino)), usize::MAX)? {
        let (project, links) = (ProjectId(keys::tail_u64(&key).unwrap_or_default()), decode::<Links>(&value)?);
        if links.names > 0 && account(tx, links.bucket, project)?.is_some() {
            kept.push(project);
        } else {
            left.push(project);
            tx.delete(key);
        }
    }
    // A file without names stays charged until it is freed.
    if let Some(mut inode) = load::<Inode>(tx, &keys::inode(ino))?.filter(|inode| inode.nlink > 0)
        && (left.contains(&inode.project) || project_of(tx, &inode)?.is_none())
    {
        inode.project = kept.first().copied().unwrap_or_default();
        dir::put(tx, ino, &inode);
    }
    Ok(())
}

pub(super) fn begin_sweep(tx: &mut Tx) -> Result<(), StateError> {
    if walk::has_rows(tx, &[keys::QUOTA_LINKS])? {
        tx.put(vec![keys::QUOTA_SWEEP], encode(&Sweep(InodeId(0))));
    }
    Ok(())
}

pub(crate) fn is_sweeping(kv: &(impl KvRead + ?Sized)) -> Result<bool, StateError> {
    Ok(kv.get(&[keys::QUOTA_SWEEP])?.is_some())
}

pub(super) fn sweep(tx: &mut Tx) -> Result<(), StateError> {
    let Some(Sweep(from)) = load(tx, &[keys::QUOTA_SWEEP])? else { return Ok(()) };
    let (page, mut next) = (rows(tx, &prefix(from), &[keys::QUOTA_LINKS + 1], walk::STEP_ROWS)?, from);
    for (key, _) in &page {
        let ino = key[1..].first_chunk().ok_or_else(|| broken("the key of a quota's links is cut short"))?;
        next = InodeId(u64::from_be_bytes(*ino));
        tx.ledger.links.files.insert(next);
    }
    match page.len() {
        walk::STEP_ROWS => tx.put(vec![keys::QUOTA_SWEEP], encode(&Sweep(InodeId(next.0.saturating_add(1))))),
        _ => tx.delete(vec![keys::QUOTA_SWEEP]),
    }
    Ok(())
}
