//! Finds what differs from the index of saved rows, without a walk of the tree. The cost follows the rows that have changed.
//!
//! It misses the contents of new directories, because a snapshot saves no row of an inode that it does not have.

use super::super::saved;
use super::{Diff, EditSearch, Listed, PAGE, Side, listed};
use crate::files::dir;
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{Dentry, Inode, decode};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;

/// Inode numbers below a file's own in which [`Diff::names_near`] looks for its directory. A session gets 512 numbers or more at a time.
const NEAR_INODES: u64 = 512;
/// The entries that it reads at most.
pub const NEAR_ROWS: usize = 1024;

#[derive(Debug, Clone)]
pub enum Change {
    /// A directory of the source has another inode under a name, or has gained or lost that name.
    Entry { dir: InodeId, old: Option<Listed>, new: Option<Listed> },
    /// Both sides have the inode, with other data or attributes. The entries and times of a directory do not count.
    Inode(InodeId),
}

impl Diff {
    /// Further changes. Some may repeat. The search begins with [`Diff::search_edits`].
    pub fn changes(&self, kv: &dyn KvRead, search: &mut EditSearch) -> Result<Vec<Change>, StateError> {
        let mut changes = Vec::new();
        for key in search.next_keys(kv, &[keys::INODE, keys::INFO, keys::DENTRY])? {
            let Some(ino) = saved::owner(&key) else { continue };
            let Some(old) = self.inode(kv, Side::Source, ino)? else { continue };
            let new = self.inode(kv, Side::Current, ino)?;
            if key[0] == keys::DENTRY {
                let (old, new) =
                    (self.entry(kv, Side::Source, &key)?, if new.is_some() { self.entry(kv, Side::Current, &key)? } else { None });
                if old.as_ref().map(|entry| entry.ino) != new.as_ref().map(|entry| entry.ino) {
                    changes.push(Change::Entry { dir: ino, old, new });
                }
            } else if let Some(new) = new
                && self.is_edited(kv, (ino, &old), (ino, &new))?
            {
                changes.push(Change::Inode(ino));
            }
        }
        Ok(changes)
    }

    fn entry(&self, kv: &dyn KvRead, side: Side, key: &[u8]) -> Result<Option<Listed>, StateError> {
        saved::row_at(kv, key, self.number(side))?.map(|value| listed(key, &value, true)).transpose()
    }

    fn is_edited(&self, kv: &dyn KvRead, source: (InodeId, &Inode), current: (InodeId, &Inode)) -> Result<bool, StateError> {
        let (old, new) = (source.1, current.1);
        let comparable = Inode { mtime: if old.is_dir() { old.mtime } else { new.mtime }, ..new.clone() };
        Ok(old.number != new.number || !self.has_same_attributes(kv, source, (current.0, &comparable))?)
    }

    /// Whether two directories differ in more than their entries and times.
    pub fn directories_differ(&self, kv: &dyn KvRead, source: InodeId, current: InodeId) -> Result<bool, StateError> {
        let both = self.inode(kv, Side::Source, source)?.zip(self.inode(kv, Side::Current, current)?);
        both.map_or(Ok(true), |(old, new)| self.is_edited(kv, (source, &old), (current, &new)))
    }

    /// `None` if that side does not have the directory. A root is its own parent.
    pub fn parent(&self, kv: &dyn KvRead, side: Side, dir: InodeId) -> Result<Option<InodeId>, StateError> {
        self.inode(kv, side, dir)?.map(|inode| dir::parent_of(&inode)).transpose()
    }

    /// Those of the inode's present names that this side has too, with their directories. A search must find any other.
    pub fn known_names(&self, kv: &dyn KvRead, side: Side, ino: InodeId) -> Result<Vec<(InodeId, bytes::Bytes)>, StateError> {
        let mut names = Vec::new();
        for link in crate::files::paths::links(&self.view(kv, side), ino, &[], NEAR_ROWS)? {
            if self.inode(kv, side, link.dir)?.is_some() {
                names.push((link.dir, link.name));
            }
        }
        Ok(names)
    }

    /// Current names of `wanted` inodes, with their directories, among the directories that were created just before `file`.
    ///
    /// This serves files that [`Diff::known_names`] misses. One that was copied or unpacked with its directory is found here.
    pub fn names_near(
        &self,
        kv: &dyn KvRead,
        file: InodeId,
        wanted: impl Fn(InodeId) -> bool,
    ) -> Result<Vec<(InodeId, Listed)>, StateError> {
        let (mut found, mut rows_left, mut end) = (Vec::new(), NEAR_ROWS, file.0);

        // Scans only go forward, so the nearest directories come first in windows that grow backwards.
        let starts = (0..=NEAR_INODES.ilog2()).map(|power| file.0.saturating_sub(1 << power));
        for start in starts {
            let page = rows(kv, &keys::dentry(InodeId(start), b""), &keys::dentry(InodeId(end), b""), rows_left)?;
            (rows_left, end) = (rows_left - page.len(), start);
            for (key, value) in page {
                let ino = decode::<Dentry>(&value)?.ino;
                if let Some(dir) = saved::owner(&key).filter(|_| wanted(ino))
                    && self.inode(kv, Side::Current, dir)?.is_some()
                {
                    found.extend(self.entry(kv, Side::Current, &key)?.filter(|entry| entry.ino == ino).map(|entry| (dir, entry)));
                }
            }
            if found.iter().any(|(_, entry)| entry.ino == file) {
                break;
            }
        }

        Ok(found)
    }
}

impl EditSearch {
    /// The next saved keys of these families, which are in ascending order. The page can be empty before the search is done.
    pub(super) fn next_keys(&mut self, kv: &dyn KvRead, families: &[u8]) -> Result<Vec<Vec<u8>>, StateError> {
        let Some(&number) = self.numbers.last() else { return Ok(Vec::new()) };
        let mut page = saved::keys_under(kv, number, &self.from, PAGE)?;
        let next = match page.get(PAGE - 1) {
            Some(last) if families.contains(&last[0]) => Some([last, &[0][..]].concat()),
            Some(last) => families.iter().find(|family| **family > last[0]).map(|family| vec![*family]),
            None => None,
        };
        if next.is_none() {
            self.numbers.pop();
        }
        self.from = next.unwrap_or_else(|| vec![keys::INODE]);
        page.retain(|key| key.first().is_some_and(|family| families.contains(family)));
        self.rows += page.len() as u64;
        Ok(page)
    }
}
