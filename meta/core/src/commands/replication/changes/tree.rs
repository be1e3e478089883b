//! The names that differ in a tree. Snapshots save no entries of a directory that only one side has, so those are listed.

use super::{Lister, Phase, inode_in, successor};
use crate::files::dir;
use crate::state::fail::Done;
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{CookieRecord, Dentry, Inode, decode, load};
use crate::tracking::snapshot::saved;
use crate::tracking::snapshot::view::View;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Kind, Name};
use holdfast_objstore_proto::replication::Record;
use std::collections::VecDeque;

/// A subdirectory discards the entries that were read ahead, so more would be read many times over.
const READ_AHEAD: usize = 16;

/// An entry that was saved. It has neither inode unless it differs in a directory that both sides have.
struct Changed {
    dir: InodeId,
    name: Name,
    /// Where the search continues in the directory.
    next: Name,
    old: Option<InodeId>,
    new: Option<InodeId>,
}

pub(super) fn entries(view: &View, ino: InodeId, inode: &Inode, from: u64, max: usize) -> Done<VecDeque<(u64, CookieRecord)>> {
    let found = rows(view, &keys::cookie(ino, from), &keys::end_of(&keys::cookies(ino)), if inode.is_dir() { max } else { 0 })?;
    found.iter().map(|(key, value)| Ok((keys::tail_u64(key).unwrap_or_default(), decode(value)?))).collect()
}

impl Lister<'_> {
    fn next_changed(&mut self, dir: InodeId, from: &[u8]) -> Done<Option<Changed>> {
        let Some(key) = self.index.first(&[keys::DENTRY], &keys::dentry(dir, from))? else { return Ok(None) };
        let (dir, stored) = (saved::owner(&key).unwrap_or_default(), keys::dentry_name(&key));
        let name = Name::copy_from_slice(stored.strip_suffix(b"/").unwrap_or(stored));
        let mut changed = Changed { dir, name, next: successor(stored), old: None, new: None };
        if let Some(base) = &self.old
            && inode_in(Some(base), dir)?.is_some()
            && inode_in(Some(&self.new), dir)?.is_some()
        {
            let [old, new] = [load::<Dentry>(base, &key)?, load(&self.new, &key)?].map(|entry| entry.map(|entry| entry.ino));
            if old != new {
                (changed.old, changed.new) = (old, new);
            }
        }
        Ok(Some(changed))
    }

    pub fn next_departure(&mut self, dir: InodeId, from: &[u8]) -> Done<Phase> {
        let Some(changed) = self.next_changed(dir, from)? else { return Ok(Phase::Arrivals(InodeId(0), Name::new())) };
        if changed.old.is_some() {
            self.push(Record::Unlink { dir: self.files.id(&self.new, changed.dir)?, name: changed.name });
        }
        Ok(Phase::Departures(changed.dir, changed.next))
    }

    pub fn next_arrival(&mut self, dir: InodeId, from: &[u8]) -> Done<Phase> {
        let Some(changed) = self.next_changed(dir, from)? else { return Ok(Phase::Done) };
        if let Some(ino) = changed.new {
            self.arrive(changed.dir, changed.name, ino)?;
        }
        Ok(Phase::Arrivals(changed.dir, changed.next))
    }

    /// The caller has taken the directory off the cursor.
    pub fn next_new_entry(&mut self, dir: InodeId, from: u64) -> Done<()> {
        if self.entries.is_empty() {
            self.entries = entries(&self.new, dir, &dir::open(&self.new, dir)?, from, READ_AHEAD)?;
        }
        let Some((cookie, entry)) = self.entries.pop_front() else { return Ok(()) };
        self.cursor.directories.push((dir, cookie + 1));
        self.arrive(dir, entry.name, entry.ino)
    }

    fn arrive(&mut self, dir: InodeId, name: Name, ino: InodeId) -> Done<()> {
        let dir = self.files.id(&self.new, dir)?;
        if inode_in(self.old.as_ref(), ino)?.is_some() {
            self.push(Record::Link { dir, name, file: self.files.id(&self.new, ino)? });
            return Ok(());
        }
        let inode = dir::inode(&self.new, ino)?;
        self.push(Record::Create { dir, name, state: Box::new(self.files.state(&self.new, ino, &inode)?) });
        match inode.kind() {
            Kind::File if inode.size > 0 => self.cursor.file = Some((ino, 0)),
            Kind::Dir if inode.size > 0 => {
                self.cursor.directories.push((ino, 0));
                self.entries.clear();
            }
            _ => {}
        }
        Ok(())
    }
}
