//! lookup: one name in a directory.

use crate::delegations::guesses::Want;
use crate::delegations::recent::Granting;
use crate::inode::Inode;
use crate::kernel::refresh::{Outdated, Waiter};
use crate::names::Names;
use crate::names::dircache::Slot;
use crate::tables::session::Session;
use crate::types::{Caller, EntryReply, Error, LookupReply, NodeId, Result};
use bytes::Bytes;
use holdfast_meta_client::limits::NAME_BYTES_MAX as NAME_MAX;
use holdfast_meta_client::{Grant, MetaError, Use};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Kind};
use std::sync::Arc;
use std::time::Duration;

/// An inode that stays in the table while this value lives.
pub(crate) struct Found<'a> {
    names: &'a Names,
    pub inode: Arc<Inode>,
    attr: Attr,
}

impl Found<'_> {
    /// Whether only a refresh may give the kernel this inode's size.
    pub fn has_outdated_size_in_use(&self) -> bool {
        let st = self.inode.state.lock();
        st.opens > 0 && st.kernel.has_outdated_size()
    }

    /// Counts a lookup for the kernel.
    pub fn into_reply(self, entry_valid: Duration) -> EntryReply {
        self.inode.state.lock().add_lookups(1);
        self.names.entry_of(&self.inode, &self.attr, entry_valid)
    }
}

impl Drop for Found<'_> {
    fn drop(&mut self) {
        let forgotten = {
            let mut st = self.inode.state.lock();
            st.remove_lookups(1);
            st.lookups == 0
        };
        if forgotten {
            self.names.commits.reap(&self.inode);
        }
    }
}

impl Names {
    pub async fn lookup(&self, caller: Caller, parent: NodeId, name: Bytes) -> Result<LookupReply> {
        self.tables.metrics().vfs_ops.inc();
        if name.len() > NAME_MAX {
            return Err(Error::NameTooLong);
        }
        let op = self.in_dir(parent)?;
        self.recalls.bound_cache().await;
        let s = self.delegations.session().await?;
        if let Some(moved) = self.kernel.take_found_directory(caller.pid) {
            Box::pin(self.drop_former_name(&s, moved)).await;
        }
        if matches!(&name[..], b"." | b"..") {
            s.settle(&op.dir).await?;
            if name == ".." {
                Box::pin(self.reconnect_snapdir(parent)).await;
            }
            let ino = self.dot(&s, op.dir.ino, &name).await?;
            let found = self.find_by_number(&s, ino).await.map_err(|e| self.delegations.meta_error(&s, e))?;
            return Ok(LookupReply::Found(found.into_reply(Duration::ZERO)));
        }
        if self.tables.leased {
            if self.missed_slot(&op.dir, &name).is_some() {
                Box::pin(self.guess_for_lookup(&s, &op.dir, &name)).await?;
            }
            self.note_entered(&s, &op.dir);
        }
        Ok(match self.find(&s, &op.dir, &name).await? {
            (Some(found), grant) => {
                let inode = found.inode.clone();
                let size = {
                    let mut st = inode.state.lock();
                    self.delegations.note_use(&mut st, Want::Name);
                    st.attr.as_ref().unwrap_or(&found.attr).size
                };
                if found.has_outdated_size_in_use() {
                    Box::pin(self.kernel.refresh(&inode, Outdated::SIZE, Waiter { thread: caller.pid, has_descriptor: false })).await;
                }
                let limit = self.kernel.size_limit(&inode, size, caller.pid, false).await;
                if inode.kind == Kind::Dir {
                    self.kernel.found_directory(caller.pid, &inode, op.dir.ino, &name);
                } else if grant == Grant::Through {
                    op.dir.state.lock().namespace.last_found = Some(Box::new((Bytes::copy_from_slice(&name), inode.ino)));
                }
                let mut entry = found.into_reply(self.kernel.name_valid(&s, &op.dir, &name, grant, caller.pid));
                limit.apply(&mut entry.attr, &mut entry.attr_valid);
                if self.kernel.may_lower_links(&inode, entry.attr.nlink) {
                    // An expiry of the name could overtake this wait.
                    entry.entry_valid = Duration::ZERO;
                    self.kernel.discard_replies(&inode).await;
                }
                LookupReply::Found(entry)
            }
            (None, _) if self.is_snapdir(parent, &name) => match Box::pin(self.enter_snapdir()).await {
                // The first snapshot recalls no name.
                Err(Error::NotFound) => LookupReply::Absent { entry_valid: Duration::ZERO },
                entered => LookupReply::Found(entered?),
            },
            (None, _) if !self.kernel.features().expires_absent_names => LookupReply::Absent { entry_valid: Duration::ZERO },
            (None, grant) => LookupReply::Absent { entry_valid: self.kernel.name_valid(&s, &op.dir, &name, grant, caller.pid) },
        })
    }

    /// Has the kernel drop the old name of a moved directory, unless it has given that name to another directory since.
    async fn drop_former_name(&self, s: &Session, moved: InodeId) {
        let Some(old) = self.tables.cached_inode(moved).and_then(|dir| dir.state.lock().kernel.take_former_place()) else { return };
        let Ok(parent) = self.in_dir(self.tables.node_of(old.parent)) else { return };
        let successor = self.find(s, &parent.dir, &old.name).await.ok().and_then(|(found, _)| found);
        if !successor.is_some_and(|other| other.inode.state.lock().kernel.is_at(old.parent, &old.name)) {
            self.kernel.drop_place(old).await;
        }
    }

    /// The inode that a name has now, and the grant under which that answer stays true.
    pub(super) async fn find(&self, s: &Session, dir: &Inode, name: &Bytes) -> Result<(Option<Found<'_>>, Grant)> {
        self.bound_entries(s, dir).await?;
        let granting = self.delegations.granting();
        let (slot, grant) = {
            let st = dir.state.lock();
            (st.slot_with_queue(s, dir.ino, name), st.lease.current())
        };
        match slot {
            Slot::Absent => return Ok((None, grant)),
            Slot::Present(ino) => match self.find_by_number(s, ino).await {
                Ok(found) => return Ok((Some(found), if dir.state.lock().is_fresh(s, &granting, grant) { grant } else { Grant::Through })),
                // The name has changed since, and that change is committed.
                Err(MetaError::Stale) => {}
                Err(e) => return Err(self.delegations.meta_error(s, e)),
            },
            Slot::Unknown => {
                if let Some(found) = self.find_claimed(dir, name) {
                    return Ok((Some(found), Grant::Through));
                }
            }
        }
        let looked = if self.delegations.expects_read() {
            s.meta.lookup_with_map(dir.ino, name.clone()).await
        } else {
            s.meta.lookup(dir.ino, name.clone()).await.map(|looked| (looked, None))
        };
        let (looked, file) = looked.map_err(|e| self.delegations.meta_error(s, e))?;
        let found = looked.entry.map(|entry| self.found(s, &granting, entry.attr, looked.grant));
        if let Some((found, file)) = found.as_ref().zip(file) {
            self.delegations.note_guess(&mut found.inode.state.lock(), Want::Map);
            self.reader.accept_maps(s, &granting, [file]);
        }
        let mut st = dir.state.lock();
        self.delegations.accept_grant(s, dir, &mut st, looked.dir_grant, Use::Read);
        if !st.is_fresh(s, &granting, looked.dir_grant) {
            return Ok((found, Grant::Through));
        }
        self.entries_of(&mut st).learn(name, found.as_ref().map_or(Slot::Absent, |found| Slot::Present(found.inode.ino)));
        Ok((found, looked.dir_grant))
    }

    pub(super) fn find_cached(&self, ino: InodeId) -> Option<Found<'_>> {
        let attr = self.tables.cached_inode(ino)?.state.lock().attr.clone()?;
        Some(Found { names: self, inode: self.tables.looked_up(ino, attr.kind), attr })
    }

    async fn find_by_number(&self, s: &Session, ino: InodeId) -> std::result::Result<Found<'_>, MetaError> {
        if let Some(found) = self.find_cached(ino) {
            return Ok(found);
        }
        let granting = self.delegations.granting();
        let (attr, grant) = s.meta.stat(ino).await?;
        Ok(self.found(s, &granting, attr, grant))
    }

    fn found(&self, s: &Session, granting: &Granting<'_>, attr: Attr, grant: Grant) -> Found<'_> {
        let inode = self.tables.looked_up(attr.ino, attr.kind);
        self.delegations.granted(s, granting, &inode, &attr, grant, Use::Read);
        Found { names: self, inode, attr }
    }

    /// The inode of `.` or `..`; a mount ends at its root.
    async fn dot(&self, s: &Session, dir: InodeId, name: &[u8]) -> Result<InodeId> {
        if name == b"." || dir == self.tables.root || dir == self.tables.bucket.root {
            return Ok(dir);
        }
        s.meta.parent(dir).await.map_err(|e| self.delegations.meta_error(s, e))
    }

    /// Counts a lookup and answers as lookup does.
    pub(crate) fn entered(&self, s: &Session, granting: &Granting<'_>, attr: &Attr, grant: Grant, entry_valid: Duration) -> EntryReply {
        self.found(s, granting, attr.clone(), grant).into_reply(entry_valid)
    }

    pub(crate) fn entry_of(&self, inode: &Arc<Inode>, committed: &Attr, entry_valid: Duration) -> EntryReply {
        let (attr, attr_valid) = self.kernel.attr_of(inode, committed);
        EntryReply { attr, attr_valid, entry_valid }
    }
}
