//! Walks that bring the versions and events below one path up to date with the tree.
//!
//! A walk belongs to a path, not to a directory. A second rename queues walks of its own, and the older ones then find nothing.

use super::{PathChange, Watched, What, report};
use crate::commands::object;
use crate::state::fail::Done;
use crate::state::feature::{Feature, Features};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{Dentry, decode, encode, load};
use crate::state::tx::{Ctx, Tx};
use crate::tracking::callers::acting_for;
use crate::tracking::events::{is_recording, record_left_with_directory};
use crate::tracking::versions::Leaving;
use crate::tracking::versions::tree::{self, Removal, records};
use crate::{KvRead, StateError, format_level, read};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::caller::Caller;
use holdfast_objstore_proto::meta::{HISTORY_ITEMS_MAX, Kind, Name, Reply, TimeNs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A path that a directory has had, and when it left.
pub(crate) type Former = (Name, TimeNs);
/// A directory that is renamed faster than it is walked gets records at this many of its oldest paths.
pub(super) const RECORDED_FORMERS_MAX: usize = 4;
/// Listeners get removals for this many different paths. Each rename copies the list, and each removal of an unvisited file reports all.
const REPORTED_FORMERS_MAX: usize = 256;
/// The same bound for long paths.
const REPORTED_FORMERS_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// A directory has left the path. Its files' keys get delete markers.
    Departure,
    /// A directory has come to the path. Its files get versions and events, and its other entries get records at their former paths.
    Arrival { from: Vec<Former> },
    /// Versioning has begun. Existing files become null versions.
    Adoption,
    /// A replica has been promoted. The files that its source had not recorded yet get versions.
    Promotion,
    /// From format level 7 on, it replaces the departure of a renamed directory.
    Leave(Leaving),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Walk {
    bucket: BucketId,
    /// Empty, or it ends with a slash.
    prefix: Name,
    purpose: Purpose,
    queued: TimeNs,
    /// The next key.
    from: Name,
    /// Who has moved the directory, from format level 10 on. Without one, the record ends before this field.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "holdfast_objstore_proto::caller::if_present")]
    caller: Option<Caller>,
}

fn key(bucket: BucketId, purpose: &Purpose, prefix: &[u8]) -> Vec<u8> {
    let kind = match purpose {
        Purpose::Departure | Purpose::Leave(_) => 0,
        Purpose::Arrival { .. } => 1,
        Purpose::Adoption => 2,
        Purpose::Promotion => 3,
    };
    keys::tree_walk(bucket, kind, prefix)
}

/// An empty `path` is the root. An unfinished walk of the same path and kind starts again.
pub(crate) fn queue(tx: &mut Tx, ctx: Ctx, bucket: BucketId, path: &[u8], purpose: Purpose) {
    let prefix: Name = if path.is_empty() { Name::new() } else { [path, b"/"].concat().into() };
    let from = [&prefix[..], b"\0"].concat().into();
    let caller = tx.request.caller.clone();
    tx.put(key(bucket, &purpose, &prefix), encode(&Walk { bucket, prefix, purpose, queued: ctx.leader_now, from, caller }));
    tx.effects.has_tree_work = true;
}

pub(crate) fn is_adopting(kv: &dyn KvRead, bucket: BucketId) -> Result<bool, StateError> {
    Ok(kv.get(&key(bucket, &Purpose::Adoption, b""))?.is_some())
}

fn first_from(kv: &dyn KvRead, from: &[u8]) -> Result<Option<(Vec<u8>, Name)>, StateError> {
    Ok(rows(kv, from.max(&[keys::TREE_WALK]), &[keys::TREE_WALK + 1], 1)?.pop())
}

/// The row key of the walk after `previous`, or else of the first. Taking turns keeps a long walk from delaying the others.
pub fn next_walk(kv: &dyn KvRead, previous: &[u8]) -> Result<Option<Name>, StateError> {
    let next = match first_from(kv, &[previous, b"\0"].concat())? {
        None => first_from(kv, &[])?,
        next => next,
    };
    Ok(next.map(|(key, _)| key.into()))
}

/// The row key of a rename's walk that was queued by `time`, and that may still change the history above, at or below `path`.
pub fn pending_move(kv: &dyn KvRead, bucket: BucketId, path: &[u8], time: TimeNs) -> Result<Option<Name>, StateError> {
    let below = if path.is_empty() { Vec::new() } else { [path, b"/"].concat() };
    let overlaps = |prefix: &[u8]| prefix.starts_with(&below) || below.starts_with(prefix);
    for (row, value) in rows(kv, &key(bucket, &Purpose::Departure, b""), &key(bucket, &Purpose::Adoption, b""), HISTORY_ITEMS_MAX)? {
        let walk: Walk = decode(&value)?;
        if walk.queued <= time && (overlaps(&walk.prefix) || walk.formers_of(&walk.prefix).iter().any(|(former, _)| overlaps(former))) {
            return Ok(Some(row.into()));
        }
    }
    Ok(None)
}

/// When each of up to `max` walks was queued.
pub(super) fn queued_times(kv: &dyn KvRead, max: usize) -> Result<Vec<TimeNs>, StateError> {
    rows(kv, &[keys::TREE_WALK], &[keys::TREE_WALK + 1], max)?.iter().map(|(_, value)| Ok(decode::<Walk>(value)?.queued)).collect()
}

pub(super) fn step(tx: &mut Tx, ctx: Ctx, from: &[u8]) -> Done<Reply> {
    let mut left = HISTORY_ITEMS_MAX;
    while left > 0
        && let Some((row, value)) = first_from(tx, from)?
    {
        let mut walk: Walk = decode(&value)?;
        let cost = walk.cost_per_entry();
        let max = left.div_ceil(cost);
        let watched = Watched::of(tx, walk.bucket)?;
        let caller = walk.caller.clone();
        let visited = acting_for(tx, caller, |tx| match watched {
            Some(watched) if matches!(walk.purpose, Purpose::Departure | Purpose::Leave(_)) => walk.visit_keys(tx, ctx, &watched, max),
            Some(watched) => walk.visit_entries(tx, ctx, &watched, max),
            None => Ok(0),
        })?;
        if visited < max {
            tx.delete(row);
        } else {
            tx.put(row, encode(&walk));
        }
        left = left.saturating_sub(visited.max(1) * cost);
    }
    Ok(Reply::Done)
}

/// The former paths of an entry that is no file, at which a walk has still to record it.
pub(super) fn formers(kv: &dyn KvRead, bucket: BucketId, path: &[u8]) -> Result<Vec<Former>, StateError> {
    let mut found = Vec::new();
    for end in (0..path.len()).filter(|end| path[*end] == b'/') {
        let walk = load::<Walk>(kv, &key(bucket, &Purpose::Arrival { from: Vec::new() }, &path[..=end]))?;
        found.extend(walk.iter().flat_map(|walk| walk.formers_of(path)));
    }
    found.sort_by_key(|(_, left)| *left);
    Ok(found)
}

/// Who has last moved a directory above `path` to its place, if the walk of that move is still queued.
pub(crate) fn mover_to(kv: &dyn KvRead, bucket: BucketId, path: &[u8]) -> Result<Option<Caller>, StateError> {
    latest_caller(kv, bucket, path, &Purpose::Arrival { from: Vec::new() })
}

/// The same for a directory that has left.
pub(crate) fn mover_from(kv: &dyn KvRead, bucket: BucketId, path: &[u8]) -> Result<Option<Caller>, StateError> {
    latest_caller(kv, bucket, path, &Purpose::Departure)
}

fn latest_caller(kv: &dyn KvRead, bucket: BucketId, path: &[u8], purpose: &Purpose) -> Result<Option<Caller>, StateError> {
    let mut walks = Vec::new();
    for end in (0..path.len()).filter(|end| path[*end] == b'/') {
        walks.extend(load::<Walk>(kv, &key(bucket, purpose, &path[..=end]))?);
    }
    Ok(walks.into_iter().max_by_key(|walk| walk.queued).and_then(|walk| walk.caller))
}

/// The former paths that a new walk keeps, oldest first.
fn bounded(kv: &dyn KvRead, bucket: BucketId, mut formers: Vec<Former>) -> Result<Vec<Former>, StateError> {
    formers.sort_by_key(|(_, left)| *left);
    let later = formers.split_off(formers.len().min(RECORDED_FORMERS_MAX));
    if later.is_empty() || !format_level(kv)?.has(Feature::EventDetails) || !is_recording(kv, bucket)? {
        return Ok(formers);
    }
    let mut known = BTreeSet::from_iter(formers.iter().map(|(path, _)| path.clone()));
    let mut bytes = 0;
    for (path, left) in later {
        if known.len() < REPORTED_FORMERS_MAX && bytes < REPORTED_FORMERS_BYTES_MAX && known.insert(path.clone()) {
            bytes += path.len();
            formers.push((path, left));
        }
    }
    Ok(formers)
}

/// An entry leaves its path. The walks that have not reached it will not find it, so its former paths are reported now.
pub(super) fn report_unvisited(tx: &mut Tx, ctx: Ctx, watched: &Watched, path: &[u8], entry: Dentry) -> Done<()> {
    let own_key = if entry.kind == Kind::Dir { [path, b"/"].concat() } else { path.to_vec() };
    for end in (0..path.len()).filter(|end| path[*end] == b'/') {
        let walk = load::<Walk>(tx, &key(watched.id, &Purpose::Arrival { from: Vec::new() }, &path[..=end]))?;
        if let Some(walk) = walk.filter(|walk| walk.from[..] <= own_key[..]) {
            acting_for(tx, walk.caller.clone(), |tx| walk.report_formers(tx, ctx, watched, path, entry))?;
        }
    }
    Ok(())
}

/// The walks that a directory needs after its move to `to`. They take over the former paths of the walks that it has escaped.
pub(super) fn arrivals(
    kv: &dyn KvRead,
    ctx: Ctx,
    watched: &Watched,
    from: Option<&Name>,
    to: &Name,
) -> Result<Vec<(Name, Purpose)>, StateError> {
    let (mut own, mut walks) = (Vec::new(), Vec::new());
    let keeps_formers = watched.has_versions || format_level(kv)?.has(Feature::EventDetails);

    if let Some(from) = from.filter(|_| keeps_formers) {
        own = formers(kv, watched.id, from)?;
        let below = key(watched.id, &Purpose::Arrival { from: Vec::new() }, &[from, &b"/"[..]].concat());
        for (_, value) in rows(kv, &below, &keys::end_of(&below), HISTORY_ITEMS_MAX)? {
            let Walk { prefix, purpose, .. } = decode(&value)?;
            match (prefix.get(from.len()..prefix.len().saturating_sub(1)).unwrap_or_default(), purpose) {
                ([], Purpose::Arrival { from }) => own.extend(from),
                (rest, purpose) => walks.push(([to, rest].concat().into(), purpose)),
            }
        }
        own.push((from.clone(), ctx.leader_now));
        own = bounded(kv, watched.id, own)?;
    }

    walks.push((to.clone(), Purpose::Arrival { from: own }));
    Ok(walks)
}

impl Walk {
    /// Each former path adds an event, so a step visits fewer entries if there are many.
    fn cost_per_entry(&self) -> usize {
        match &self.purpose {
            Purpose::Arrival { from } => from.len().div_ceil(RECORDED_FORMERS_MAX).max(1),
            _ => 1,
        }
    }

    fn formers_of(&self, path: &[u8]) -> Vec<Former> {
        let (Purpose::Arrival { from }, Some(rest)) = (&self.purpose, path.strip_prefix(&self.prefix[..])) else { return Vec::new() };
        from.iter().map(|(from, left)| ([from, &b"/"[..], rest].concat().into(), *left)).collect()
    }

    fn report_formers(&self, tx: &mut Tx, ctx: Ctx, watched: &Watched, path: &[u8], entry: Dentry) -> Done<()> {
        self.formers_of(path).into_iter().try_for_each(|(former, _)| record_left_with_directory(tx, ctx, watched, former, entry))
    }

    fn visit_keys(&mut self, tx: &mut Tx, ctx: Ctx, watched: &Watched, max: usize) -> Done<usize> {
        let end = keys::end_of(&keys::version_head(self.bucket, &self.prefix));
        let page = rows(tx, &keys::version_head(self.bucket, &self.from), &end, max)?;
        let cause = if let Purpose::Leave(cause) = self.purpose { cause } else { Leaving::Deleted };
        for (row, _) in &page {
            let key = keys::version_head_name(row);
            if object::find(tx, &watched.record, &key)?.is_none() {
                tree::mark_removed(tx, ctx, watched, &key, Removal::dated(self.queued, cause))?;
            }
            self.from = [&key[..], b"\0"].concat().into();
        }
        Ok(page.len())
    }

    fn visit_entries(&mut self, tx: &mut Tx, ctx: Ctx, watched: &Watched, max: usize) -> Done<usize> {
        let page = read::entries_from(tx, watched.record.root, &self.prefix, &self.from, max)?;
        for (key, entry) in &page {
            self.from = [&key[..], b"\0"].concat().into();
            let path = Name::copy_from_slice(key.strip_suffix(b"/").unwrap_or(key));

            if path.len() > crate::files::paths::PATH_BYTES_MAX {
                // The walk does not enter such a directory.
                if entry.kind == Kind::Dir {
                    self.from = keys::end_of(key).into();
                }
                continue;
            }

            self.report_formers(tx, ctx, watched, &path, *entry)?;
            let mut version = None;
            if entry.kind == Kind::File {
                if super::row(tx, entry.ino)?.is_some() {
                    continue;
                }
                version = tree::keep_found(tx, ctx, watched, &path, entry.ino, self.queued)?;
            }

            let Purpose::Arrival { .. } = self.purpose else { continue };
            if entry.kind != Kind::File && watched.has_versions {
                for (former, left) in self.formers_of(&path).into_iter().take(RECORDED_FORMERS_MAX) {
                    records::keep(tx, ctx, watched, &former, entry.ino, false, Removal::dated(left, tree::moved(&former, &path)))?;
                }
            }
            report(tx, ctx, self.bucket, &PathChange { path: &path, ino: entry.ino, kind: entry.kind, what: What::Created, version })?;
        }
        Ok(page.len())
    }
}
