//! The one change of names that may pass the queue: an unlink during a [stall](crate::tables::stall).
//!
//! The queue waits for space, and this unlink may be what frees it. The file's names must be committed. Only its data and attributes may be queued.
//! An unlink that has returned before the stall is in the queue already, and keeps its place.

use crate::inode::Inode;
use crate::names::Names;
use crate::tables::session::{Session, unexpected};
use crate::types::{Error, Result};
use bytes::Bytes;
use holdfast_meta_client::rules;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::meta::{Command, Kind, Reply};
use std::sync::Arc;

impl Names {
    /// Returns false, and changes nothing, if the unlink must follow the queue.
    pub(super) async fn unlink_ahead_of_queue(&self, s: &Arc<Session>, dir: &Inode, name: &Bytes) -> Result<bool> {
        let victim = self.find(s, dir, name).await?.0.ok_or(Error::NotFound)?;
        let _changing = self.mark_changing(&[dir, &victim.inode]);
        if !self.may_overtake(s, dir, name, &victim.inode) {
            return Ok(false);
        }

        failpoint::reached("vfs.unlink_overtook");
        let _removing = self.delegations.begin_removal_ahead_of_queue(s).await;
        let _unlinking = self.kernel.begin_removal();
        dir.forget_name(name);
        let (ino, nlink) = match self.delegations.submit(s, Command::Unlink { dir: dir.ino, name: name.clone() }).await? {
            Reply::Unlinked { ino, nlink } => (ino, nlink),
            other => return Err(unexpected(other)),
        };

        self.count_removed_entry(dir);
        self.link_removed(ino, dir, name, nlink);
        Ok(true)
    }

    fn may_overtake(&self, s: &Session, dir: &Inode, name: &Bytes, victim: &Inode) -> bool {
        // The leader would first recall a share of this mount, and that recall waits for the queue.
        let has_busy_share = {
            let st = victim.state.lock();
            st.lease.share().is_some() && !st.is_clean()
        };
        let is_touched = {
            let st = victim.state.lock();
            !s.queue.is_committed(st.namespace.last_essential_step()) || self.tables.keeps_versions() && !st.is_clean()
        };

        victim.kind != Kind::Dir && !is_touched && !s.queue.changes(dir.ino, Some(name)) && !has_busy_share
    }

    /// The leader's attributes lack the queued changes, so a directory that has some keeps its own.
    fn count_removed_entry(&self, dir: &Inode) {
        let now = self.tables.now();
        let mut st = dir.state.lock();
        let has_queued_changes = st.namespace.queued > 0;

        st.attr = st.attr.take().filter(|_| has_queued_changes).and_then(|mut attr| {
            rules::change_entries(&mut attr, Some(Kind::File), None, now).ok()?;
            attr.ctime = attr.ctime.max(now);
            Some(attr)
        });
    }
}
