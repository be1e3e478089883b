//! Versions that share an inode, and their move to a copy by reference.
//!
//! ```text
//! VERSION_OF  inode u64 · sequence u64 · key  →  empty, or the mark of `counting`
//! ```
//! The service moves the versions of a large file in steps, before it proposes the write. `apply` does whatever is left, so it never
//! refuses a write that a mount has acknowledged.

use super::{Key, counting};
use crate::KvRead;
use crate::commands::bucket;
use crate::files::{contents, dir, orphan, xattr};
use crate::sessions::ids;
use crate::state::fail::{Done, broken, invalid};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{Inode, Marks};
use crate::state::tx::{Ctx, Tx};
use crate::storage::stripes::{self, Net};
use crate::tracking::snapshot::restore::{Source, create, maps};
use crate::tracking::versions::History;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{HISTORY_ITEMS_MAX, Name, ProjectId, Reply, Selection, Separation};

/// In place of the next chunk: the map is complete, and versions are left to move.
const MAP_COPIED: u32 = u32::MAX;

pub(crate) fn version_row(ino: InodeId, key: &[u8], sequence: u64) -> Vec<u8> {
    keys::version_of(ino, sequence, key)
}

pub(super) fn version_rows(kv: &dyn KvRead, ino: InodeId, max: usize) -> Done<Vec<(Vec<u8>, Name)>> {
    let prefix = keys::key(keys::VERSION_OF, &[&ino.0.to_be_bytes()]);
    Ok(rows(kv, &prefix, &keys::end_of(&prefix), max)?)
}

/// The keys and sequence numbers of up to `max` versions that refer to the inode, oldest first.
pub(crate) fn versions_of(kv: &dyn KvRead, ino: InodeId, max: usize) -> Done<Vec<(Name, u64)>> {
    let mut found = Vec::new();
    for (row, _) in version_rows(kv, ino, max)? {
        let (sequence, key) = row[1 + size_of::<u64>()..].split_first_chunk().ok_or_else(|| broken("the row of a version is cut short"))?;
        found.push((Name::copy_from_slice(key), u64::from_be_bytes(*sequence)));
    }
    Ok(found)
}

pub(crate) fn attach(tx: &mut Tx, ino: InodeId, key: &[u8], sequence: u64) -> Done<()> {
    let mut inode = dir::inode(tx, ino)?;
    // A replica can receive a version again that it has counted while it was the source.
    if inode.marks.has_versions {
        counting::uncount(tx, inode.bucket, ino, key, sequence)?;
    }
    tx.put(version_row(ino, key, sequence), Name::new());
    if !inode.marks.has_versions {
        inode.marks.has_versions = true;
        if inode.nlink == 0 {
            inode.project = ProjectId::NONE;
            tx.delete(keys::orphan(ino));
        }
        dir::put(tx, ino, &inode);
    }
    Ok(())
}

/// Returns whether the version was counted apart from the inode.
pub(crate) fn detach(tx: &mut Tx, ino: InodeId, key: &[u8], sequence: u64) -> Done<bool> {
    let mut inode = dir::inode(tx, ino)?;
    let was_counted = counting::uncount(tx, inode.bucket, ino, key, sequence)?;
    tx.delete(version_row(ino, key, sequence));
    if versions_of(tx, ino, 1)?.is_empty() {
        inode.marks.has_versions = false;
        inode.marks.is_released = crate::tracking::quota::deletions::are_released(tx)?;
        dir::put(tx, ino, &inode);
        if inode.nlink == 0 {
            orphan::add_inode(tx, ino);
            tx.effects.has_tree_work = true;
        }
    } else if !was_counted {
        counting::exempt_one(tx, ino, &inode)?;
    }
    Ok(was_counted)
}

/// A copy of an inode's attributes, without a map and without a name. The caller stores it.
pub(super) fn blank_copy(tx: &mut Tx, ctx: Ctx, ino: InodeId, parent: InodeId) -> Done<(InodeId, Inode)> {
    let source = Source { ino, inode: dir::inode(tx, ino)?, info: tx.get(&keys::info(ino))?, xattrs: xattr::stored(tx, ino)? };
    let copy = ids::own_inode(tx)?;
    let marks = Marks { has_versions: false, ..source.inode.marks };
    let inode = create(tx, Ctx { now: ctx.leader_now, ..ctx }, copy, parent, &source)?;
    Ok((copy, Inode { project: ProjectId::NONE, marks, ..inode }))
}

/// Whether the inode is a copy that has never had a name, so that no mount knows it.
pub(crate) fn is_unseen(inode: &Inode) -> bool {
    inode.nlink == 0 && inode.change == 1
}

pub(super) fn selected(kv: &dyn KvRead, ino: InodeId, inode: &Inode, selection: &Selection, max: usize) -> Done<Vec<(Name, u64)>> {
    match selection {
        Selection::All => versions_of(kv, ino, max),
        Selection::One { key, sequence } => {
            Ok(Vec::from_iter(kv.get(&version_row(ino, key, *sequence))?.map(|_| (key.clone(), *sequence))))
        }
        Selection::Noncurrent => {
            let record = bucket::by_id(kv, inode.bucket)?;
            let mut found = Vec::new();
            for (key, sequence) in versions_of(kv, ino, max + inode.nlink as usize)? {
                if Key::load(kv, inode.bucket, &record, &key)?.current().is_none_or(|(_, current)| current.sequence != sequence) {
                    found.push((key, sequence));
                }
            }
            Ok(found)
        }
    }
}

/// Moves the versions in one transaction, however large the file is.
pub(crate) fn separate(tx: &mut Tx, ctx: Ctx, ino: InodeId, versions: &Selection) -> Done<()> {
    let mut separation = Separation { ino, number: dir::inode(tx, ino)?.number, versions: versions.clone(), progress: None };
    while let Reply::RangeChanged { attr, len } = separate_some(tx, ctx, &separation)? {
        separation.progress = Some((attr.ino, len as u32));
    }
    Ok(())
}

/// An incomplete copy is an orphan. The service keeps it open, so the reaper frees it only if the separation is given up.
pub(crate) fn separate_some(tx: &mut Tx, ctx: Ctx, separation: &Separation) -> Done<Reply> {
    let ino = separation.ino;
    let source = contents::file(tx, ino)?;
    let versions = selected(tx, ino, &source, &separation.versions, HISTORY_ITEMS_MAX)?;
    if source.number != separation.number || versions.is_empty() {
        return Ok(Reply::Done);
    }

    let (copy, mut inode) = match separation.progress {
        Some((copy, _)) => (copy, contents::file(tx, copy)?),
        None => blank_copy(tx, ctx, ino, ino)?,
    };
    if !is_unseen(&inode) || (inode.bucket, inode.size, inode.number) != (source.bucket, source.size, 0) {
        return invalid("a separation can only continue its own copy");
    }

    let from = separation.progress.map_or(0, |(_, from)| from);
    if from != MAP_COPIED {
        let (maps, next) = maps(tx, ino, &source, from)?;
        let mut net = Net::default();
        for (index, pieces) in &maps {
            contents::fill(tx, copy, &inode, *index, pieces, &mut net)?;
        }
        inode.mapped = orphan::mapped_after(&inode, &net)?;
        dir::put(tx, copy, &inode);
        stripes::settle(tx, ctx, &net, Default::default())?;
        if let Some(next) = next {
            orphan::add_inode(tx, copy);
            return Ok(Reply::RangeChanged { attr: inode.attr(copy), len: next.into() });
        }
    }

    for (key, sequence) in &versions {
        let mut history = History::in_tree(tx, source.bucket, key)?;
        let version = history.at(tx, *sequence)?.ok_or_else(|| broken(format!("{ino} refers to a version that does not exist")))?;
        history.move_to(tx, version, copy, ctx.leader_now)?;
    }

    Ok(if versions.len() < HISTORY_ITEMS_MAX {
        Reply::Done
    } else {
        Reply::RangeChanged { attr: inode.attr(copy), len: MAP_COPIED.into() }
    })
}
