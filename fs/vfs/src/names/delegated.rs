//! Applies changes locally under write delegations, by the [`rules`] that `meta/core` applies again at the commit.
//!
//! Each `queue_*` function returns false or `None` if it cannot queue the change. The caller then submits a command under [`Changing`].
//! A directory is locked before its children.

use crate::delegations::Delegations;
use crate::delegations::guesses::Want;
use crate::error::from_meta;
use crate::inode::{Inode, Scope, State, without_suid};
use crate::names::Names;
use crate::names::dircache::Slot;
use crate::names::lookup::Found;
use crate::tables::session::Session;
use crate::types::{Error, Result};
use bytes::Bytes;
use holdfast_meta_client::rules::{self, New};
use holdfast_meta_client::{CREATOR_STAMP, Grant, MetaResult, Use};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, AttrChange, Change, InodeFlags, Kind, Step, TimeNs};
use smallvec::SmallVec;
use std::pin::pin;
use std::sync::Arc;

/// Deleting or emptying a file of this size starts a commit, so that its space is freed without delay.
const LARGE_FILE_BYTES: u64 = 4 << 20;

impl State {
    /// Whether the cached attributes are authoritative and no synchronous command can alter them.
    pub(crate) fn is_delegated(&self) -> bool {
        // A write or a chown removes file capabilities, which only the service tracks.
        let plain = self.attr.as_ref().is_some_and(|attr| !attr.flags.intersects(InodeFlags::CAPABILITY));
        plain && self.lease.may_buffer() && self.namespace.changing == 0 && !self.data.is_publishing_through()
    }

    pub(crate) fn may_queue(&self, s: &Session) -> bool {
        !s.is_over() && self.lease.may_queue() && self.is_delegated()
    }

    /// A copy of the attributes with the `ctime` of a change at `now`, if changes may be queued. It is stored once every rule has passed.
    pub(super) fn draft(&self, s: &Session, now: TimeNs) -> Option<Attr> {
        self.attr.as_ref().filter(|_| self.may_queue(s)).map(|attr| Attr { ctime: attr.ctime.max(now), ..attr.clone() })
    }

    /// The draft of a directory that has gained an entry.
    fn draft_with_entry(&self, s: &Session, name: &Bytes, kind: Kind, now: TimeNs) -> Option<Attr> {
        let mut dir = self.draft(s, now).filter(|_| self.slot(name) == Slot::Absent)?;
        rules::check_not_removed(&dir).and_then(|()| rules::change_entries(&mut dir, None, Some(kind), now)).ok()?;
        Some(dir)
    }
}

/// Takes the victim's name out of the directory.
fn remove_entry(dir: &mut Attr, victim: &mut Attr, expects_dir: bool, now: TimeNs) -> MetaResult<()> {
    rules::check_not_removed(dir)?;
    rules::check_removal(victim, expects_dir)?;
    rules::change_entries(dir, Some(victim.kind), None, now)?;
    rules::drop_link(victim)
}

/// Call it when the removal of a name of the file has been queued.
pub(super) fn hurry_if_large(s: &Session, st: &State) {
    if st.data.committed_size().max(st.size()) >= LARGE_FILE_BYTES {
        s.queue.hurry(st.namespace.queued);
    }
}

/// A synchronous command is changing these inodes. Nothing about them is queued or cached meanwhile.
pub(crate) struct Changing<'a> {
    delegations: &'a Delegations,
    inodes: SmallVec<&'a Inode, 2>,
}

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        for inode in &self.inodes {
            let mut st = inode.state.lock();
            st.namespace.changing -= 1;
            st.namespace.changed_at = self.delegations.next_change();
        }
    }
}

impl Names {
    pub(super) fn mark_changing<'a>(&'a self, inodes: &[&'a Inode]) -> Changing<'a> {
        inodes.iter().for_each(|inode| inode.state.lock().namespace.changing += 1);
        Changing { delegations: &self.delegations, inodes: inodes.into() }
    }

    /// Orders a synchronous command after all queued changes. Call it before taking [`Inode::order`], which the queue needs.
    pub(crate) async fn begin_change<'a>(&'a self, s: &Arc<Session>, inodes: &[&'a Inode]) -> Result<Changing<'a>> {
        let changing = self.mark_changing(inodes);
        s.drain_unless_stalled().await?;
        for file in inodes.iter().filter(|inode| inode.kind == Kind::File) {
            let share = {
                let mut st = file.state.lock();
                st.data.will_change(0..u64::MAX);
                st.lease.share()
            };
            // The command would wait for the share's recall, and that for the inode's order.
            if let Some(stamp) = share
                && let Some(file) = self.tables.cached_inode(file.ino)
            {
                Box::pin(self.recalls.return_share(s, &file, stamp)).await;
            }
        }
        // A file's attributes are updated from the reply. The others are fetched again.
        inodes.iter().filter(|inode| inode.kind != Kind::File).for_each(|inode| inode.state.lock().attr = None);
        Ok(changing)
    }

    /// Tries once to get the write delegation. It never waits for a recall, which may need the directory lock that the caller holds.
    pub(super) async fn delegate(&self, s: &Session, inode: &Inode) -> Result<bool> {
        if !self.commits.is_queueing(s) {
            return Ok(false);
        }
        match s.stall.cancels(pin!(s.queue.wait_for_room())).await {
            Err(_) if s.queue.has_room_in_stall() => {}
            waited => waited??,
        }
        let must_ask = |st: &mut State| {
            self.delegations.note_use(st, Want::Write);
            !st.may_queue(s) && !st.lease.is_recalled() && st.lease.share().is_none()
        };
        // A glimpse waits for the queue.
        if s.stall.cancels(pin!(inode.until(|st| (!st.lease.is_glimpsed()).then(|| must_ask(st))))).await? {
            self.delegations.request_write(s, inode).await?;
        }
        if inode.kind == Kind::Dir {
            self.delegations.await_contact().await?;
        }
        self.delegations.await_lease().await?;
        // The waits above can outlast the leader's term.
        Ok(self.commits.is_queueing(s) && inode.state.lock().may_queue(s))
    }

    /// Prepares an inode for the loss of a name. If it is open, the commit pins it.
    pub(super) async fn delegate_victim(&self, s: &Arc<Session>, victim: &Found<'_>) -> Result<bool> {
        match self.delegate(s, &victim.inode).await {
            Err(Error::Stale) => Ok(false),
            other => other,
        }
    }

    /// Prepares a directory for a new name.
    async fn delegate_vacancy(&self, s: &Arc<Session>, dir: &Inode, name: &Bytes) -> Result<bool> {
        if !self.delegate(s, dir).await? {
            return Ok(false);
        }
        self.load_small_directory(s, dir).await?;
        if self.find(s, dir, name).await?.0.is_some() { Err(Error::Exists) } else { Ok(true) }
    }

    /// `create` is a [`Change::Create`]. The new inode counts as looked up.
    pub(super) async fn queue_create(&self, s: &Arc<Session>, dir: &Arc<Inode>, create: &Change) -> Result<Option<(Arc<Inode>, Attr)>> {
        let &Change::Create { ref name, ino, kind, mode, owner, rdev, ref target, .. } = create else { return Ok(None) };
        if !self.delegate_vacancy(s, dir, name).await? {
            return Box::pin(self.queue_claimed_create(s, dir, create)).await;
        }
        self.load_default_acl(dir, None, kind).await?;
        let Some(_reserved) = self.reserve_entry(dir, owner).await? else { return Ok(None) };
        let (inode, now) = (self.tables.looked_up(ino, kind), self.tables.now());
        let (mut parent, mut st) = (dir.state.lock(), inode.state.lock());
        let new = New { ino, kind, mode, owner, rdev, target };
        let drafts = parent.draft_with_entry(s, name, kind, now).and_then(|dir| Some((parent.draft_child(&dir, &new, now)?, dir)));
        let Some(((attr, xattrs), dir_attr)) = drafts.filter(|_| parent.namespace.quota != Scope::Unknown) else {
            drop((parent, st));
            self.commits.forget(&[(self.tables.node_of(ino), 1)]);
            return Ok(None);
        };
        self.hold_created(&mut st, &attr, target, (dir.ino, parent.namespace.quota));
        parent.attr = Some(dir_attr);
        self.entries_of(&mut parent).put(name, &inode);
        self.commits.enqueue(s, Some(Step { at: now, change: create.clone() }), &mut [(dir, &mut parent), (&inode, &mut st)]);
        st.namespace.creation = st.namespace.queued;
        self.hold_xattrs(&mut st, xattrs);
        Ok(Some((inode.clone(), attr)))
    }

    pub(super) fn hold_created(&self, st: &mut State, attr: &Attr, target: &Bytes, (parent, quota): (InodeId, Scope)) {
        st.lease.grant(Grant::Excl { stamp: CREATOR_STAMP }, Use::Write);
        (st.attr, st.namespace.private) = (Some(attr.clone()), true);
        st.kernel.created(attr.size);
        st.namespace.quota = quota;
        match attr.kind {
            Kind::Dir => self.entries_of(st).start_empty(parent),
            Kind::Symlink => st.namespace.target = Some((target.clone(), self.tables.resident.charge(target.len()))),
            _ => {}
        }
    }

    pub(super) async fn queue_link(&self, s: &Arc<Session>, dir: &Arc<Inode>, name: &Bytes, inode: &Arc<Inode>) -> Result<Option<Attr>> {
        if !self.delegate_vacancy(s, dir, name).await? || !self.delegate(s, inode).await? {
            return Ok(None);
        }

        let (mut parent, mut st, now) = (dir.state.lock(), inode.state.lock(), self.tables.now());
        // The reaper may have freed an unnamed file that is not open.
        let is_first_name = st.is_nameless();
        let is_kept = !is_first_name || st.is_kept_open();
        let drafts = parent.draft_with_entry(s, name, inode.kind, now).zip(st.draft(s, now).filter(|_| is_kept));
        // Only the service can tell whether any other link crosses the border of a directory quota.
        let has_one_scope = parent.namespace.quota == st.namespace.quota && st.namespace.quota != Scope::Unknown;
        let Some((dir_attr, mut attr)) = drafts.filter(|_| has_one_scope) else { return Ok(None) };
        if rules::add_link(&dir_attr, &mut attr).is_err() {
            return Ok(None);
        }

        (parent.attr, st.attr) = (Some(dir_attr), Some(attr));
        if is_first_name {
            st.namespace.is_being_linked = true;
            // Programs use O_TMPFILE so that the file is complete when it appears.
            self.commits.queue_data(s, inode, &mut st);
        }

        let name = Bytes::copy_from_slice(name);
        self.entries_of(&mut parent).put(&name, inode);
        let change = Change::Link { dir: dir.ino, name, ino: inode.ino };
        self.commits.enqueue(s, Some(Step { at: now, change }), &mut [(dir, &mut parent), (inode, &mut st)]);
        Ok(st.attr.clone())
    }

    /// `change` is the Unlink or Rmdir of `name`.
    pub(super) async fn queue_removal(&self, s: &Arc<Session>, dir: &Arc<Inode>, name: &Bytes, change: &Change) -> Result<bool> {
        if !self.delegate(s, dir).await? {
            return Ok(matches!(change, Change::Unlink { .. }) && Box::pin(self.queue_claimed_removal(s, dir, name, None)).await?);
        }
        let victim = self.find(s, dir, name).await?.0.ok_or(Error::NotFound)?;
        if !self.delegate_victim(s, &victim).await? {
            return Ok(false);
        }
        let (inode, mut parent, now) = (&victim.inode, dir.state.lock(), self.tables.now());
        let Some(mut dir_attr) = parent.draft(s, now).filter(|_| parent.slot(name) == Slot::Present(inode.ino)) else { return Ok(false) };
        let mut st = inode.state.lock();
        let Some(mut attr) = st.draft(s, now) else { return Ok(false) };
        remove_entry(&mut dir_attr, &mut attr, matches!(change, Change::Rmdir { .. }), now).map_err(from_meta)?;
        st.note_removed_link(inode.kind, dir.ino, name, attr.nlink);
        (parent.attr, st.attr) = (Some(dir_attr), Some(attr));
        self.entries_of(&mut parent).remove(name);
        self.commits.enqueue(s, Some(Step { at: now, change: change.clone() }), &mut [(dir, &mut parent), (inode, &mut st)]);
        hurry_if_large(s, &st);
        Ok(true)
    }

    pub(super) async fn queue_attr_change(&self, s: &Arc<Session>, inode: &Arc<Inode>, mut change: AttrChange) -> Result<Option<Attr>> {
        if !self.delegate(s, inode).await? {
            return Ok(None);
        }
        let (mut st, now) = (inode.state.lock(), self.tables.now());
        let Some(mut attr) = st.draft(s, now).filter(|_| !self.may_move_usage(&st, &change)) else { return Ok(None) };
        if change.uid.or(change.gid).is_some() && inode.kind != Kind::Dir {
            change.mode = change.mode.or(Some(without_suid(attr.mode)));
        }
        if change.mode.is_some() {
            st.data.mode_was_set();
        }
        change.ctime.get_or_insert(now);
        rules::set_attr(&mut attr, &change);
        st.attr = Some(attr);
        self.commits.enqueue(s, Some(Step { at: now, change: Change::SetAttr { ino: inode.ino, change } }), &mut [(inode, &mut st)]);
        Ok(st.attr.clone())
    }

    /// Sets a size that cuts no committed data, so that a Publish can carry it, or empties a small file. Returns the file's mode.
    pub(crate) async fn queue_resize(&self, s: &Arc<Session>, inode: &Arc<Inode>, size: u64) -> Result<Option<u32>> {
        s.admit_rewrite(inode).await?;
        if !self.delegate(s, inode).await? {
            return Ok(None);
        }

        // Emptying a file ends these, which only a committed change may do.
        let has_loss = size == 0 && (self.losses.has_foreign_loss(inode) || self.losses.is_incomplete(inode));
        let (_order, mut st) = (inode.order.lock().await, inode.state.lock());
        if !st.may_queue(s) || st.data.has_dropped_data() {
            return Ok(None);
        }
        let is_small = st.data.committed_size() < LARGE_FILE_BYTES;
        let is_at_rest = st.is_clean() && !st.is_nameless() && !has_loss && !st.errors.is_pending();

        if size >= st.data.committed_size() {
            self.resize(s, inode, &mut st, size);
        } else if size == 0 && is_small && is_at_rest {
            let now = self.tables.now();
            let Some(number) = st.empty(now) else { return Ok(None) };
            self.commits.enqueue(
                s,
                Some(Step { at: now, change: Change::Empty { ino: inode.ino, number, mtime: now } }),
                &mut [(inode, &mut st)],
            );
            st.namespace.emptying = st.namespace.queued;
        } else {
            return Ok(None);
        }

        Ok(st.attr.as_ref().map(|attr| attr.mode))
    }

    /// Makes the file at least `size` bytes long.
    pub(crate) async fn queue_growth(&self, s: &Arc<Session>, inode: &Arc<Inode>, size: u64) -> Result<bool> {
        s.admit_rewrite(inode).await?;
        if !self.delegate(s, inode).await? {
            return Ok(false);
        }
        let (_order, mut st) = (inode.order.lock().await, inode.state.lock());
        let is_possible = st.may_queue(s) && !st.data.has_dropped_data() && size >= st.append_offset().max(st.data.committed_size());
        if is_possible {
            self.resize(s, inode, &mut st, size);
        }
        Ok(is_possible)
    }

    fn resize(&self, s: &Arc<Session>, inode: &Arc<Inode>, st: &mut State, size: u64) {
        st.resize(size, self.tables.now());
        self.writer.touch(inode, st);
        self.commits.queue_data(s, inode, st);
    }
}
