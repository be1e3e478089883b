//! Finds a path for each of a few inodes, for an operator.
//!
//! It follows the rows of names. An inode without one, as in a flat bucket or below format level 6, needs a scan of entries.
//! The scan runs in short steps, each of which may see a later
//! state. A file that is renamed meanwhile may be missed.

use crate::state::keys;
use crate::state::record::{Dentry, decode};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

pub struct PathSearch {
    /// The files whose names are not known yet.
    files: BTreeSet<InodeId>,
    /// Where the scan of all entries continues.
    files_cursor: Vec<u8>,
    /// Directories whose names are not known yet, with the key at which the scan of their parent continues.
    dirs: BTreeMap<InodeId, Option<Vec<u8>>>,
    /// The parent and the name of each inode. A directory's name ends with a slash.
    names: BTreeMap<InodeId, (InodeId, Vec<u8>)>,
    roots: BTreeSet<InodeId>,
}

/// The directory and the name in a key.
fn entry_of(key: &[u8]) -> (InodeId, Vec<u8>) {
    let dir = key.get(1..9).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes);
    (InodeId(dir), keys::dentry_name(key).to_vec())
}

/// Visits entries until `is_done`, or for `rows` rows. Returns the key at which to continue if the rows ran out.
fn scan(
    kv: &dyn KvRead,
    (from, to): (&[u8], &[u8]),
    mut rows: usize,
    mut is_done: impl FnMut(&[u8], InodeId) -> bool,
) -> Result<Option<Vec<u8>>, StateError> {
    let mut outcome = Ok(None);
    kv.scan(from, to, &mut |key, value| {
        if rows == 0 {
            outcome = Ok(Some(key.to_vec()));
            return ControlFlow::Break(());
        }
        rows -= 1;
        match decode::<Dentry>(value) {
            Ok(entry) if !is_done(key, entry.ino) => return ControlFlow::Continue(()),
            Ok(_) => {}
            Err(error) => outcome = Err(error),
        }
        ControlFlow::Break(())
    })?;
    outcome
}

impl PathSearch {
    pub fn new(kv: &dyn KvRead, inodes: impl IntoIterator<Item = InodeId>) -> Result<Self, StateError> {
        let (files, dirs, names, roots) = Default::default();
        let mut search = Self { files, files_cursor: keys::family(keys::DENTRY), dirs, names, roots };
        for ino in inodes {
            if super::parent(kv, ino)?.is_ok() {
                search.dirs.insert(ino, None);
            } else if super::getattr(kv, ino)?.is_ok_and(|attr| attr.nlink > 0) {
                match crate::files::paths::links(kv, ino, &[], 1)?.pop() {
                    Some(link) => search.note(ino, link.dir, link.name.into()),
                    None => _ = search.files.insert(ino),
                }
            }
        }
        Ok(search)
    }

    pub fn is_done(&self) -> bool {
        self.files.is_empty() && self.dirs.is_empty()
    }

    /// Reads at most `rows` directory entries.
    pub fn step(&mut self, kv: &dyn KvRead, rows: usize) -> Result<(), StateError> {
        let mut found = Vec::new();
        if let Some((dir, cursor)) = self.dirs.pop_first() {
            if let Some(link) = crate::files::paths::links(kv, dir, &[], 1)?.pop() {
                self.note(dir, link.dir, [&link.name[..], b"/"].concat());
                return Ok(());
            }
            let Ok(parent) = super::parent(kv, dir)? else { return Ok(()) };

            if parent == dir {
                self.roots.insert(dir);
                return Ok(());
            }

            let start = keys::dentry(parent, b"").to_vec();
            let from = cursor.filter(|cursor| cursor.starts_with(&start)).unwrap_or_else(|| start.clone());
            let next = scan(kv, (&from, &keys::end_of(&start)), rows, |key, ino| {
                found.extend((ino == dir).then(|| (ino, entry_of(key))));
                ino == dir
            })?;
            self.dirs.extend(next.map(|next| (dir, Some(next))));
        } else {
            let (files, end) = (&mut self.files, keys::end_of(&keys::family(keys::DENTRY)));
            let next = scan(kv, (&self.files_cursor, &end), rows, |key, ino| {
                found.extend(files.remove(&ino).then(|| (ino, entry_of(key))));
                files.is_empty()
            })?;
            match next {
                Some(next) => self.files_cursor = next,
                None => self.files.clear(),
            }
        }

        for (ino, (parent, name)) in found {
            self.note(ino, parent, name);
        }
        Ok(())
    }

    fn note(&mut self, ino: InodeId, parent: InodeId, name: Vec<u8>) {
        self.names.insert(ino, (parent, name));
        if !self.names.contains_key(&parent) && !self.roots.contains(&parent) {
            self.dirs.entry(parent).or_default();
        }
    }

    /// The path from the root of the bucket, if the search has found it.
    pub fn path(&self, mut ino: InodeId) -> Option<Vec<u8>> {
        let mut parts = Vec::new();
        while !self.roots.contains(&ino) {
            // Renames between two steps can make the names form a cycle.
            let (parent, name) = self.names.get(&ino).filter(|_| parts.len() <= self.names.len())?;
            parts.push(&name[..]);
            ino = *parent;
        }
        parts.push(b"/");
        parts.reverse();
        Some(parts.concat())
    }
}
