//! The snapshots and backup holds that keep lost stripes. The cluster reports lost data until they are gone.

use super::{Lost, LostRanges, Unreadable, each, ino};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{BucketRecord, Dentry, Inode, StripeRecord, decode, load};
use crate::storage::hold;
use crate::tracking::snapshot::view::View;
use crate::tracking::snapshot::{Snapshot, saved};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Kind, Name};
use holdfast_objstore_proto::{InodeId, StripeId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Lists each damaged old version of a file under the newest snapshot that has it. Older snapshots can share that version.
pub(super) fn snapshots(kv: &dyn KvRead, lost: &Lost) -> Result<Vec<Unreadable>, StateError> {
    let mut damaged = BTreeMap::<(u64, InodeId), u64>::new();
    each_saved(kv, keys::CHUNK, |key, number, value| {
        let bytes: u64 = saved::pieces(key, value)?.iter().map(|p| lost.bytes(p.stripe, p.at, p.len)).sum();
        if bytes > 0 {
            *damaged.entry((number, ino(key))).or_default() += bytes;
        }
        Ok(())
    })?;
    if damaged.is_empty() {
        return Ok(Vec::new());
    }

    let names = Names::collect(kv, &damaged.keys().map(|(_, file)| *file).collect())?;
    let (mut listed, mut found) = (Vec::new(), Vec::new());
    each(kv, keys::SNAPSHOT, |_, snapshot: Snapshot| listed.push(snapshot))?;

    for snapshot in listed {
        let Some(bucket) = load::<BucketRecord>(kv, &keys::bucket(snapshot.bucket))? else { continue };
        let (view, top) = (View::of(kv, &snapshot), [&b".snapshots/"[..], &snapshot.name[..]].concat());
        for (&(_, file), &bytes) in damaged.range((snapshot.number, InodeId(0))..=(snapshot.number, InodeId(u64::MAX))) {
            let size = load::<Inode>(&view, &keys::inode(file))?.map_or(bytes, |inode| inode.size);
            let mut paths: Vec<_> = names.paths(&view, bucket.root, file)?.iter().map(|path| [&top, &b"/"[..], path].concat()).collect();
            // Only an older snapshot has a name for it. This one still keeps the lost stripe.
            paths.extend(paths.is_empty().then(|| top.clone()));
            found.extend(paths.into_iter().map(|path| Unreadable { bucket: bucket.name.clone(), path, bytes, size, upload: false }));
        }
    }
    Ok(found)
}

/// Calls `see` with the original key, the snapshot and the value of each saved row of a family.
fn each_saved(kv: &dyn KvRead, family: u8, mut see: impl FnMut(&[u8], u64, &[u8]) -> Result<(), StateError>) -> Result<(), StateError> {
    let mut outcome = Ok(());
    kv.scan(&[keys::SAVED, family], &[keys::SAVED, family + 1], &mut |key, value| {
        outcome = if value.is_empty() { Ok(()) } else { saved::original(key).and_then(|(key, number)| see(&key, number, value)) };
        if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    outcome
}

/// For all directories and some files: the key of every entry that names them now or in any snapshot.
struct Names(BTreeMap<InodeId, BTreeSet<Vec<u8>>>);

impl Names {
    fn collect(kv: &dyn KvRead, files: &BTreeSet<InodeId>) -> Result<Names, StateError> {
        let mut names = BTreeMap::<_, BTreeSet<_>>::new();
        let mut add = |key: &[u8], entry: Dentry| {
            if entry.kind == Kind::Dir || files.contains(&entry.ino) {
                names.entry(entry.ino).or_default().insert(key.to_vec());
            }
        };
        each(kv, keys::DENTRY, &mut add)?;
        each_saved(kv, keys::DENTRY, |key, _, value| decode(value).map(|entry| add(key, entry)))?;
        Ok(Names(names))
    }

    /// The keys of the entries that name `target` in a snapshot.
    fn entries(&self, view: &View, target: InodeId) -> Result<Vec<&[u8]>, StateError> {
        let mut found = Vec::new();
        for key in self.0.get(&target).into_iter().flatten() {
            let is_in_view = load::<Inode>(view, &keys::inode(ino(key)))?.is_some();
            if is_in_view && load::<Dentry>(view, key)?.is_some_and(|entry| entry.ino == target) {
                found.push(&key[..]);
            }
        }
        Ok(found)
    }

    fn paths(&self, view: &View, root: InodeId, file: InodeId) -> Result<Vec<Vec<u8>>, StateError> {
        let mut paths = Vec::new();
        for entry in self.entries(view, file)? {
            let (mut parts, mut dir) = (vec![keys::dentry_name(entry)], ino(entry));
            // The bound ends a cycle in damaged metadata.
            while dir != root
                && parts.len() <= self.0.len()
                && let Some(above) = self.entries(view, dir)?.pop()
            {
                parts.push(keys::dentry_name(above));
                dir = ino(above);
            }
            parts.reverse();
            paths.extend((dir == root).then(|| parts.concat()));
        }
        Ok(paths)
    }
}

/// A hold belongs to no bucket. It is listed by its id, under a name that no bucket can have.
pub(super) fn holds(kv: &dyn KvRead, lost: LostRanges) -> Result<Vec<Unreadable>, StateError> {
    let mut found = Vec::new();
    for hold in hold::holds(kv)?.into_iter().filter(|hold| !hold.is_released) {
        let (prefix, mut bytes) = (keys::key(keys::KEPT, &[&hold.id.to_be_bytes()]), 0);
        for (key, _) in rows(kv, &prefix, &keys::end_of(&prefix), usize::MAX)? {
            if let Some(id) = key.last_chunk().map(|id| StripeId::from_bytes(*id)) {
                let ranges = load::<StripeRecord>(kv, &keys::stripe(id))?.map(|record| lost(&record.meta));
                bytes += ranges.iter().flatten().map(|range| range.len() as u64).sum::<u64>();
            }
        }
        if bytes > 0 {
            let (bucket, path) = (Name::from_static(b"(backup holds)"), hold.id.to_string().into_bytes());
            found.push(Unreadable { bucket, path, bytes, size: hold.bytes, upload: false });
        }
    }
    Ok(found)
}
