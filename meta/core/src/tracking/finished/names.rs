//! Collects a command's changes of names in a watched tree, and turns them into versions and events at its end.

use super::walk::{self, Purpose};
use super::{PathChange, QUIET_NS, Unfinished, Watched, What, report};
use crate::StateError;
use crate::files::{dir, paths};
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::record::{Dentry, Inode, encode};
use crate::state::tx::{Ctx, Tx};
use crate::state::{keys, level};
use crate::tracking::callers::acting_for;
use crate::tracking::versions::Leaving;
use crate::tracking::versions::tree::{self, Recording, Removal, openings, records};
use holdfast_objstore_proto::meta::{Kind, Name};
use holdfast_objstore_proto::{BucketId, InodeId};

#[derive(Default)]
pub(crate) struct Changes {
    /// The bucket that was looked up last. A command changes the names of one bucket.
    bucket: Option<(BucketId, Option<Watched>)>,
    names: Vec<NameChange>,
    pub recording: Recording,
}

struct NameChange {
    /// `None` if it is too long.
    path: Option<Name>,
    old: Option<Dentry>,
    new: Option<Dentry>,
}

pub(super) fn watched(tx: &mut Tx, bucket: BucketId) -> Result<Option<Watched>, StateError> {
    if let Some((known, watched)) = &tx.tree.bucket
        && *known == bucket
    {
        return Ok(watched.clone());
    }
    debug_assert!(tx.tree.names.is_empty(), "a command has changed names in two buckets");
    let watched = Watched::of(tx, bucket)?;
    tx.tree.bucket = Some((bucket, watched.clone()));
    Ok(watched)
}

/// The path is looked up at once, because the same command may remove the directory.
pub(crate) fn note_name(tx: &mut Tx, ino: InodeId, dir: &Inode, name: &[u8], old: Option<Dentry>, new: Option<Dentry>) -> Done<()> {
    let Some(watched) = watched(tx, dir.bucket)? else { return Ok(()) };
    if watched.has_versions && new.is_none() && ino != watched.record.root {
        records::note_removal(tx, ino, dir)?;
    }
    let path = paths::path(tx, watched.record.root, ino, name)?;
    tx.tree.names.push(NameChange { path, old, new });
    Ok(())
}

pub(crate) fn settle(tx: &mut Tx, ctx: Ctx) -> Done<()> {
    let changes = std::mem::take(&mut tx.tree.names);
    let Some((_, Some(watched))) = tx.tree.bucket.take() else { return Ok(()) };

    if watched.has_versions && changes.iter().any(|change| change.old.is_some()) {
        openings::begin(tx, ctx, &watched)?;
    }
    for change in &changes {
        if let (Some(path), Some(old)) = (&change.path, change.old) {
            let arrival = changes.iter().find(|other| other.new.is_some_and(|new| new.ino == old.ino));
            walk::report_unvisited(tx, ctx, &watched, path, old)?;
            depart(tx, ctx, &watched, path, old, change.new, arrival.and_then(|other| other.path.as_ref()))?;
        }
    }

    let mut walks = Vec::new();
    for change in &changes {
        if let (Some(path), Some(new)) = (&change.path, change.new) {
            let departure = changes.iter().find(|other| other.old.is_some_and(|old| old.ino == new.ino));
            arrive(tx, ctx, &watched, path, new, change.old.is_some(), departure)?;
            if let Some(departure) = departure
                && new.kind == Kind::Dir
                && dir::open(tx, new.ino)?.size > 0
            {
                walks.extend(walk::arrivals(tx, ctx, &watched, departure.path.as_ref(), path)?);
            }
        }
    }

    // Only now, because in an exchange each directory needs the other's earlier walks.
    walks.into_iter().for_each(|(path, purpose)| walk::queue(tx, ctx, watched.id, &path, purpose));
    Ok(())
}

fn depart(tx: &mut Tx, ctx: Ctx, watched: &Watched, path: &Name, old: Dentry, new: Option<Dentry>, to: Option<&Name>) -> Done<()> {
    let inode = dir::inode(tx, old.ino)?;
    let has_new_file = new.is_some_and(|new| new.kind == Kind::File);

    // Both times are usually from one mount's clock. If they are not, the entry is kept.
    let is_young = (0..QUIET_NS).contains(&ctx.now.saturating_sub(inode.btime)) && tx.tree.recording != Recording::Restore;
    let cause = match to {
        Some(to) => tree::moved(path, to),
        None if tx.tree.recording == Recording::Ordinary => Leaving::Removed,
        None => Leaving::Deleted,
    };
    let removal = Removal { since: ctx.leader_now, at: ctx.now, cause };
    let mut version = None;

    if old.kind == Kind::File {
        let row = super::row(tx, old.ino)?;
        let is_transient = |row: &Unfinished| is_young && row.is_new && (0..QUIET_NS).contains(&ctx.leader_now.saturating_sub(row.since));
        // Unfinished contents that have another name finish there.
        if row.as_ref().is_none_or(|row| inode.nlink == 0 && !is_transient(row)) {
            tree::keep_found(tx, ctx, watched, path, old.ino, ctx.leader_now)?;
        }
        if row.is_some() && inode.nlink == 0 {
            tx.delete(keys::unfinished(old.ino));
        }

        if !has_new_file {
            version = tree::mark_removed(tx, ctx, watched, path, removal)?;
        }
        if has_new_file {
            return Ok(());
        }
        if row.is_some_and(|row| row.is_unreported) {
            return report(tx, ctx, watched.id, &PathChange { path, ino: old.ino, kind: old.kind, what: What::Discarded, version });
        }
    } else if watched.has_versions {
        for (former, left) in walk::formers(tx, watched.id, path)?.into_iter().take(walk::RECORDED_FORMERS_MAX) {
            let mover = walk::mover_to(tx, watched.id, path)?;
            let moved = Removal::dated(left, tree::moved(&former, path));
            acting_for(tx, mover, |tx| records::keep(tx, ctx, watched, &former, old.ino, is_young, moved))?;
        }
        records::keep(tx, ctx, watched, path, old.ino, is_young, removal)?;
        if inode.is_dir() {
            tree::mark_removed(tx, ctx, watched, &[path, &b"/"[..]].concat().into(), removal)?;
        }
        if inode.is_dir() && inode.size > 0 {
            let purpose = if level::has_undelete(tx)? { Purpose::Leave(cause) } else { Purpose::Departure };
            walk::queue(tx, ctx, watched.id, path, purpose);
        }
    }

    let what = if to.is_some() { What::MovedAway } else { What::Removed };
    report(tx, ctx, watched.id, &PathChange { path, ino: old.ino, kind: old.kind, what, version })
}

fn arrive(tx: &mut Tx, ctx: Ctx, watched: &Watched, path: &Name, new: Dentry, replaces: bool, departure: Option<&NameChange>) -> Done<()> {
    let from = departure.and_then(|departure| departure.path.as_ref());
    let mut version = None;
    if new.kind == Kind::File {
        if let Some(row) = super::row(tx, new.ino)? {
            let changed = Unfinished { is_unreported: row.is_unreported && !replaces, progress: None, ..row.clone() };
            if changed != row {
                tx.put(keys::unfinished(new.ino), encode(&changed));
            }
            return Ok(());
        }
        version = tree::keep_arrived(tx, ctx, watched, path, new.ino)?;
    } else if watched.has_versions && (departure.is_some() || is_older_than_name(tx, ctx, new)?) {
        records::note_naming(tx, ctx, new.ino)?;
    }
    let what = from.map_or(What::Created, |from| What::MovedHere { from });
    report(tx, ctx, watched.id, &PathChange { path, ino: new.ino, kind: new.kind, what, version })
}

/// Whether an entry that is no file is a further link, or a copy that has its birth time from a snapshot.
fn is_older_than_name(tx: &Tx, ctx: Ctx, entry: Dentry) -> Done<bool> {
    if tx.tree.recording == Recording::Restore
        && level::format_level(tx)?.has(Feature::TeamRestores)
        && dir::inode(tx, entry.ino)?.btime != ctx.now
    {
        return Ok(true);
    }
    Ok(entry.kind != Kind::Dir && dir::inode(tx, entry.ino)?.nlink > 1)
}
