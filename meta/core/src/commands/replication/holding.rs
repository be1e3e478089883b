//! Names in the working tree of a replica. An inode that loses its last name waits in the round's holding directory.
//!
//! The tree is therefore valid after every record, and renames need no particular order. No change here alters an inode's times.

use super::Stage;
use super::receive::Receiver;
use crate::commands::namespace;
use crate::files::{dir, rules};
use crate::state::fail::{Done, invalid};
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::limits::LINKS_MAX;
use crate::state::record::{Body, CookieRecord, Dentry, Inode, decode};
use crate::state::tx::Tx;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Kind, MetaError, Name};
use holdfast_objstore_proto::replication::{FileId, FileState};

/// Names in one step, as in a bucket job.
const STEP_NAMES: usize = 256;

fn waiting_name(ino: InodeId) -> Name {
    ino.0.to_string().into()
}

fn change_entries(tx: &mut Tx, ino: InodeId, change: impl FnOnce(&mut Tx, &mut Inode) -> Done<()>) -> Done<()> {
    let mut directory = dir::open_to_change(tx, ino)?;
    let (mtime, ctime) = (directory.mtime, directory.ctime);
    change(tx, &mut directory)?;
    dir::put(tx, ino, &Inode { mtime, ctime, ..directory });
    Ok(())
}

fn first_entry(tx: &Tx, dir: InodeId, from: u64) -> Done<Option<(Name, Dentry)>> {
    let Some((key, value)) = rows(tx, &keys::cookie(dir, from), &keys::end_of(&keys::cookies(dir)), 1)?.pop() else { return Ok(None) };
    let CookieRecord { ino, kind, name } = decode(&value)?;
    Ok(Some((name, Dentry { ino, kind, cookie: keys::tail_u64(&key).unwrap_or_default() })))
}

impl Receiver {
    pub fn unlink(&mut self, tx: &mut Tx, dir: FileId, name: &Name) -> Done<()> {
        let dir = self.directory(tx, dir, name)?;
        dir::find(tx, dir, name)?.map_or(Ok(()), |entry| self.detach(tx, dir, name, entry))
    }

    pub fn link(&mut self, tx: &mut Tx, dir: FileId, name: &Name, file: FileId) -> Done<()> {
        let (dir, (ino, mut inode)) = (self.directory(tx, dir, name)?, self.known(tx, file)?);
        if dir::find(tx, dir, name)?.is_some_and(|entry| entry.ino == ino) {
            return Ok(());
        }
        match self.stop_waiting(tx, ino)? {
            true if inode.is_dir() && namespace::is_within(tx, dir, ino)? => return invalid("a directory cannot move into itself"),
            true => {}
            false if inode.is_dir() => return invalid("a directory has only one name"),
            false if inode.nlink >= LINKS_MAX => return Err(MetaError::TooManyLinks.into()),
            false => inode.nlink += 1,
        }
        self.add(tx, dir, name, ino, inode)
    }

    /// The inode exists already if this is a further hard link, or in a resync.
    pub fn create(&mut self, tx: &mut Tx, dir: FileId, name: &Name, state: &FileState) -> Done<()> {
        if let Some((ino, inode)) = self.files.find(tx, state.id)? {
            if inode.kind() == state.kind {
                self.link(tx, dir, name, state.id)?;
                self.files.bind(tx, state.id, ino, self.round.number);
                return self.update(tx, state);
            }
            // A restored source has given the number to another inode.
            if (inode.is_dir() && inode.size > 0) || !self.stop_waiting(tx, ino)? {
                return invalid("an inode cannot change its type");
            }
            self.delete(tx, ino, inode)?;
        }
        let dir = self.directory(tx, dir, name)?;
        let (ino, inode) = self.new_file(tx, state)?;
        self.add(tx, dir, name, ino, inode)
    }

    fn directory(&self, tx: &Tx, id: FileId, name: &Name) -> Done<InodeId> {
        rules::check_name(name)?;
        match self.known(tx, id)? {
            _ if id == FileId::ROOT && *name == self.holding_name() => invalid("the name is reserved"),
            (ino, Inode { body: Body::Dir { flat: false, .. }, .. }) => Ok(ino),
            _ => Err(MetaError::NotDir.into()),
        }
    }

    /// Stores the inode, whose link count includes the new name.
    fn add(&self, tx: &mut Tx, dir: InodeId, name: &Name, ino: InodeId, mut inode: Inode) -> Done<()> {
        if dir::find(tx, dir, name)?.is_some() {
            return Err(MetaError::Exists.into());
        }
        if let Body::Dir { parent, .. } = &mut inode.body {
            *parent = dir;
        }
        dir::put(tx, ino, &inode);
        change_entries(tx, dir, |tx, directory| dir::add(tx, dir, directory, name, ino, inode.kind(), self.ctx.now))
    }

    fn remove(&self, tx: &mut Tx, dir: InodeId, name: &Name, entry: Dentry) -> Done<()> {
        change_entries(tx, dir, |tx, directory| dir::remove(tx, dir, directory, name, entry, self.ctx.now))
    }

    fn detach(&mut self, tx: &mut Tx, dir: InodeId, name: &Name, entry: Dentry) -> Done<()> {
        self.remove(tx, dir, name, entry)?;
        let inode = dir::inode(tx, entry.ino)?;
        if !inode.is_dir() && inode.nlink > 1 {
            dir::put(tx, entry.ino, &Inode { nlink: inode.nlink - 1, ..inode });
            return Ok(());
        }
        let holding = self.holding(tx)?;
        self.add(tx, holding, &waiting_name(entry.ino), entry.ino, inode)
    }

    /// A file that has lost its last version waits too, because a later record may refer to it.
    pub fn keep_for_round(&mut self, tx: &mut Tx, ino: InodeId) -> Done<()> {
        let inode = dir::inode(tx, ino)?;
        if inode.is_linked() || inode.kind() != Kind::File {
            return Ok(());
        }
        tx.delete(keys::orphan(ino));
        let holding = self.holding(tx)?;
        self.add(tx, holding, &waiting_name(ino), ino, Inode { nlink: 1, ..inode })
    }

    /// Returns whether the inode was in the holding directory. It keeps that link, for the caller to use.
    fn stop_waiting(&self, tx: &mut Tx, ino: InodeId) -> Done<bool> {
        let (Some(holding), name) = (self.round.holding, waiting_name(ino)) else { return Ok(false) };
        let Some(entry) = dir::find(tx, holding, &name)? else { return Ok(false) };
        self.remove(tx, holding, &name, entry).map(|()| true)
    }

    fn delete(&mut self, tx: &mut Tx, ino: InodeId, inode: Inode) -> Done<()> {
        if !inode.marks.has_versions {
            self.count_loss(1, inode.mapped);
        }
        // A version outlives its name, with the ctime that the source has sent.
        let time = if inode.marks.has_versions { inode.ctime } else { self.ctx.now };
        dir::drop_link(tx, ino, inode, time).map(drop)
    }

    /// A user of the source cannot take the name in advance, because it contains this copy's id and the time of its point.
    fn holding_name(&self) -> Name {
        format!(".holding-{:x}-{:x}-{}", self.files.site, self.shown.snapshot.created, self.round.number).into()
    }

    fn holding(&mut self, tx: &mut Tx) -> Done<InodeId> {
        if let Some(holding) = self.round.holding {
            return Ok(holding);
        }
        let (ino, inode) = self.blank_inode(tx, Kind::Dir)?;
        self.add(tx, self.files.root, &self.holding_name(), ino, inode)?;
        Ok(*self.round.holding.insert(ino))
    }

    /// Empties the root while `outer` is 0, and then each directory that waits.
    pub fn detach_some(&mut self, tx: &mut Tx, mut outer: u64, mut inner: u64) -> Done<Stage> {
        let holding = self.holding(tx)?;
        for _ in 0..STEP_NAMES {
            let dir = match first_entry(tx, holding, outer)? {
                _ if outer == 0 => self.files.root,
                None => return Ok(Stage::Records(Default::default())),
                Some((_, waiting)) => {
                    outer = waiting.cookie;
                    waiting.ino
                }
            };
            let Some((name, entry)) = first_entry(tx, dir, inner)? else {
                (outer, inner) = (outer + 1, 0);
                continue;
            };
            inner = entry.cookie + 1;
            if entry.ino != holding {
                self.detach(tx, dir, &name, entry)?;
            }
        }
        Ok(Stage::Detach(outer, inner))
    }

    /// Deletes what waits, and at last the holding directory.
    pub fn sweep_some(&mut self, tx: &mut Tx, mut outer: u64, mut inner: u64) -> Done<Stage> {
        let holding = self.holding(tx)?;
        for _ in 0..STEP_NAMES {
            let Some((name, waiting)) = first_entry(tx, holding, outer)? else {
                let (root, name, inode) = (self.files.root, self.holding_name(), dir::open(tx, holding)?);
                let entry = dir::find(tx, root, &name)?.ok_or(MetaError::NotFound)?;
                self.remove(tx, root, &name, entry)?;
                dir::drop_link(tx, holding, inode, self.ctx.now)?;
                self.round.holding = None;
                break;
            };
            if let Some((name, entry)) = first_entry(tx, waiting.ino, inner)? {
                self.detach(tx, waiting.ino, &name, entry)?;
                inner = entry.cookie + 1;
                continue;
            }
            self.remove(tx, holding, &name, waiting)?;
            let inode = dir::inode(tx, waiting.ino)?;
            self.delete(tx, waiting.ino, inode)?;
            (outer, inner) = (waiting.cookie + 1, 0);
        }
        Ok(Stage::Sweep(outer, inner))
    }
}
