//! Creates in a contended directory. The mount claims the name at the leader, and queues the rest as in its own directory.

use crate::inode::{Inode, Scope};
use crate::names::Names;
use crate::names::lookup::Found;
use crate::tables::session::Session;
use crate::types::Result;
use bytes::Bytes;
use holdfast_meta_client::Claim;
use holdfast_meta_client::rules::{self, New};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Amount, Attr, BATCH_STEPS_MAX, Change, Kind, Step};
use std::sync::Arc;

/// Delays the answers to peeks of the directory while it lives.
struct Creating<'a>(&'a Inode, InodeId);

impl Drop for Creating<'_> {
    fn drop(&mut self) {
        self.0.state.lock().sharing().creating.remove(&self.1);
        self.0.changed.notify_waiters();
    }
}

impl Names {
    /// Like `queue_create`, without the directory's delegation.
    pub(super) async fn queue_claimed_create(
        &self,
        s: &Arc<Session>,
        dir: &Arc<Inode>,
        create: &Change,
    ) -> Result<Option<(Arc<Inode>, Attr)>> {
        let &Change::Create { ref name, ino, kind, .. } = create else { return Ok(None) };
        if !self.tables.is_shared() || !s.meta.has_shares() || !self.commits.is_queueing(s) || dir.state.lock().lease.is_held() {
            return Ok(None);
        }
        dir.state.lock().sharing().creating.insert(ino);
        let creating = Creating(dir, ino);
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
        let Some(_reserved) = self.reserve(dir, Amount::ONE_FILE).await? else { return Ok(None) };
        self.delegations.await_lease().await?;
        let (is_queueing, now) = (self.commits.is_queueing(s), self.tables.now());
        let Ok(mut attr) = rules::new_attr(dir_attr, &New { ino, kind, mode, owner, rdev, target: &target }, now) else { return Ok(None) };
        attr.flags = dir_attr.flags.inherited(kind);
        let inode = self.tables.looked_up(ino, kind);
        let (mut parent, mut st) = (dir.state.lock(), inode.state.lock());
        if !is_queueing || s.is_over() || parent.lease.usable_share() != Some(stamp) || parent.namespace.quota == Scope::Unknown {
            drop((parent, st));
            self.commits.forget(&[(self.tables.node_of(ino), 1)]);
            return Ok(None);
        }
        self.hold_created(&mut st, &attr, &target, (dir.ino, parent.namespace.quota));
        if let Some(share) = parent.share_mut() {
            if share.names.len() >= BATCH_STEPS_MAX {
                share.names.clear();
            }
            share.names.insert(name.clone(), ino);
        }
        let change = Change::CreateClaimed { dir: dir.ino, name, ino, kind, mode, owner, rdev, target, dir_time: dir_attr.mtime };
        self.commits.enqueue(s, Some(Step { at: now, change }), &mut [(dir, &mut parent), (&inode, &mut st)]);
        st.namespace.creation = st.namespace.queued;
        Ok(Some((inode.clone(), attr)))
    }

    /// The inode of a create that is still queued. Asking the leader would commit it.
    pub(super) fn find_claimed(&self, dir: &Inode, name: &Bytes) -> Option<Found<'_>> {
        let ino = *dir.state.lock().share()?.names.get(name)?;
        self.find_cached(ino).filter(|found| found.inode.state.lock().namespace.is_being_created())
    }
}
