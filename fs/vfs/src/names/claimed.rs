//! Creates, removals and renames in a contended directory. The mount claims the names at the leader, and queues the rest as in its own directory.

use crate::inode::{Inode, Scope, State};
use crate::names::Names;
use crate::names::delegated::hurry_if_large;
use crate::names::lookup::Found;
use crate::tables::session::Session;
use crate::types::{Error, Result};
use bytes::Bytes;
use holdfast_meta_client::Claim;
use holdfast_meta_client::rules::{self, New};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Amount, Attr, BATCH_STEPS_MAX, Change, Kind, Step};
use std::sync::Arc;

/// Delays the answers to peeks of the directory while it lives.
struct Creating<'a>(&'a Inode, InodeId);

impl<'a> Creating<'a> {
    fn begin(dir: &'a Inode, ino: InodeId) -> Self {
        dir.state.lock().sharing().creating.insert(ino);
        Self(dir, ino)
    }
}

impl Drop for Creating<'_> {
    fn drop(&mut self) {
        self.0.state.lock().sharing().creating.remove(&self.1);
        self.0.changed.notify_waiters();
    }
}

impl State {
    fn note_claimed(&mut self, name: &Bytes, ino: Option<InodeId>) {
        let Some(share) = self.share_mut() else { return };
        if share.names.len() >= BATCH_STEPS_MAX {
            share.names.clear();
        }
        match ino {
            Some(ino) => share.names.insert(name.clone(), ino),
            None => share.names.remove(name),
        };
    }
}

impl Names {
    fn may_claim(&self, s: &Session, dir: &Inode) -> bool {
        self.tables.is_shared() && self.commits.is_queueing(s) && !dir.state.lock().lease.is_held()
    }

    /// Like `queue_create`, without the directory's delegation.
    pub(super) async fn queue_claimed_create(
        &self,
        s: &Arc<Session>,
        dir: &Arc<Inode>,
        create: &Change,
    ) -> Result<Option<(Arc<Inode>, Attr)>> {
        let &Change::Create { ref name, ino, kind, .. } = create else { return Ok(None) };
        if !self.may_claim(s, dir) {
            return Ok(None);
        }
        let creating = Creating::begin(dir, ino);
        let Some((stamp, dir_attr)) =
            self.recalls.claim(s, dir, Claim::Name { name: name.clone(), ino, is_dir: kind == Kind::Dir, next: None }).await?
        else {
            return Ok(None);
        };
        let queued = self.queue_under_claim(s, dir, (stamp, &dir_attr), create.clone()).await;
        drop(creating);
        if !matches!(queued, Ok(Some(_))) {
            // Only a commit or the end of the share frees the name.
            self.recalls.return_share(s, dir, stamp).await;
        }
        queued
    }

    async fn queue_under_claim(
        &self,
        s: &Arc<Session>,
        dir: &Arc<Inode>,
        (stamp, dir_attr): (u64, &Attr),
        create: Change,
    ) -> Result<Option<(Arc<Inode>, Attr)>> {
        let Change::Create { name, ino, kind, mode, owner, rdev, target, .. } = create else { return Ok(None) };
        self.load_default_acl(dir, Some(dir_attr), kind).await?;
        let Some(_reserved) = self.reserve(dir, rules::new_owner(dir_attr, owner), Amount::ONE_FILE).await? else { return Ok(None) };
        self.delegations.await_contact().await?;
        let (is_queueing, now) = (self.commits.is_queueing(s), self.tables.now());
        let drafts = dir.state.lock().draft_child(dir_attr, &New { ino, kind, mode, owner, rdev, target: &target }, now);
        let Some((attr, xattrs)) = drafts else { return Ok(None) };

        let inode = self.tables.looked_up(ino, kind);
        let (mut parent, mut st) = (dir.state.lock(), inode.state.lock());
        if !is_queueing || s.is_over() || parent.lease.usable_share() != Some(stamp) || parent.namespace.quota == Scope::Unknown {
            drop((parent, st));
            self.commits.forget(&[(self.tables.node_of(ino), 1)]);
            return Ok(None);
        }

        self.hold_created(&mut st, &attr, &target, (dir.ino, parent.namespace.quota));
        parent.note_claimed(&name, Some(ino));
        let change = Change::CreateClaimed { dir: dir.ino, name, ino, kind, mode, owner, rdev, target, dir_time: dir_attr.mtime };
        self.commits.enqueue(s, Some(Step { at: now, change }), &mut [(dir, &mut parent), (&inode, &mut st)]);
        st.namespace.creation = st.namespace.queued;
        self.hold_xattrs(&mut st, xattrs);

        Ok(Some((inode.clone(), attr)))
    }

    /// Queues an unlink, or with `new_name` a rename to an unused name. False if it has to be a command.
    pub(super) async fn queue_claimed_removal(
        &self,
        s: &Arc<Session>,
        dir: &Arc<Inode>,
        name: &Bytes,
        new_name: Option<&Bytes>,
    ) -> Result<bool> {
        if !self.may_claim(s, dir) {
            return Ok(false);
        }

        // The kernel has just looked the name up. The leader refuses the claim if the name has led elsewhere since.
        let last_found = dir.state.lock().namespace.last_found.take().filter(|found| found.0 == *name);
        let expected = last_found.and_then(|found| self.find_cached(found.1));
        if let Some(expected) = &expected
            && self.claim_removal(s, dir, name, new_name, expected).await?
        {
            return Ok(true);
        }

        let found = self.find(s, dir, name).await?.0.ok_or(Error::NotFound)?;
        if expected.is_some_and(|expected| expected.inode.ino == found.inode.ino) {
            return Ok(false);
        }
        self.claim_removal(s, dir, name, new_name, &found).await
    }

    async fn claim_removal(
        &self,
        s: &Arc<Session>,
        dir: &Arc<Inode>,
        name: &Bytes,
        new_name: Option<&Bytes>,
        found: &Found<'_>,
    ) -> Result<bool> {
        if found.inode.kind == Kind::Dir || !self.delegate_victim(s, found).await? {
            return Ok(false);
        }

        let ino = found.inode.ino;
        let name = Bytes::copy_from_slice(name);
        let new_name = new_name.map(|name| Bytes::copy_from_slice(name));
        let claim = match new_name.clone() {
            Some(to) => Claim::Rename { from: name.clone(), to, ino },
            None => Claim::Removal { name: name.clone(), ino },
        };

        let creating = Creating::begin(dir, ino);
        let Some((stamp, dir_attr)) = self.recalls.claim(s, dir, claim).await? else { return Ok(false) };

        let change = match new_name {
            Some(to) => Change::RenameClaimed { dir: dir.ino, from: name, to, dir_time: dir_attr.mtime },
            None => Change::UnlinkClaimed { dir: dir.ino, name, dir_time: dir_attr.mtime },
        };
        let is_queued =
            self.delegations.await_contact().await.is_ok() && self.queue_removal_under_claim(s, (dir, stamp), &found.inode, change);
        drop(creating);
        if !is_queued {
            self.recalls.return_share(s, dir, stamp).await;
        }
        Ok(is_queued)
    }

    fn queue_removal_under_claim(&self, s: &Arc<Session>, (dir, stamp): (&Arc<Inode>, u64), inode: &Arc<Inode>, change: Change) -> bool {
        let is_queueing = self.commits.is_queueing(s);
        let is_unlink = matches!(change, Change::UnlinkClaimed { .. });
        let now = self.tables.now();
        let mut parent = dir.state.lock();
        let mut st = inode.state.lock();
        let Some(mut attr) = st.draft(s, now).filter(|_| is_queueing && parent.lease.usable_share() == Some(stamp)) else { return false };
        if is_unlink && rules::drop_link(&mut attr).is_err() {
            return false;
        }
        st.attr = Some(attr);
        for (name, is_present) in change.claimed_names() {
            parent.note_claimed(name, is_present.then_some(inode.ino));
        }
        self.commits.enqueue(s, Some(Step { at: now, change }), &mut [(dir, &mut parent), (inode, &mut st)]);
        if is_unlink {
            hurry_if_large(s, &st);
        }
        true
    }

    /// The inode of a create that is still queued. Asking the leader would commit it.
    pub(super) fn find_claimed(&self, dir: &Inode, name: &Bytes) -> Option<Found<'_>> {
        let ino = *dir.state.lock().share()?.names.get(name)?;
        self.find_cached(ino).filter(|found| found.inode.state.lock().namespace.is_being_created())
    }
}
