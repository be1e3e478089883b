//! rename, with NOREPLACE, EXCHANGE and WHITEOUT; every other flag is refused.
//!
//! What always holds: what takes the place of a file is there before its name is: a crash leaves the old bytes or the new, although nobody synced.

use crate::inode::Inode;
use crate::names::lookup::Found;
use crate::names::moves::{Place, Rename};
use crate::names::{Names, check_name};
use crate::tables::session::{Session, unexpected};
use crate::types::{Caller, Error, RenameArgs, Result};
use holdfast_objstore_proto::meta::{Command, Kind, Owner, RenameMode, Reply};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Names {
    pub async fn rename(&self, a: RenameArgs) -> Result<()> {
        self.rename_leaving(None, 0, a).await
    }

    /// `rename` for a request of the kernel, whose caller may be exempt from another mount's loss.
    pub async fn rename_for(&self, caller: Caller, a: RenameArgs) -> Result<()> {
        self.rename_leaving(None, caller.pid, a).await
    }

    /// RENAME_WHITEOUT, which `a.flags` leaves out.
    pub async fn rename_with_whiteout(&self, caller: Caller, a: RenameArgs) -> Result<()> {
        self.rename_leaving(Some(Owner { uid: caller.uid, gid: caller.gid }), caller.pid, a).await
    }

    /// `whiteout` is the owner of the whiteout to leave, if any. `thread` is 0 if the caller is unknown.
    async fn rename_leaving(&self, whiteout: Option<Owner>, thread: u32, a: RenameArgs) -> Result<()> {
        self.tables.metrics().vfs_ops.inc();
        check_name(&a.name)?;
        check_name(&a.new_name)?;
        let mode = match a.flags {
            0 => RenameMode::Replace,
            libc::RENAME_NOREPLACE => RenameMode::NoReplace,
            libc::RENAME_EXCHANGE => RenameMode::Exchange,
            _ => return Err(Error::Invalid),
        };
        let (from, to) = (self.in_dir(a.parent)?, self.in_dir(a.new_parent)?);
        let s = self.delegations.session().await?;
        if mode == RenameMode::Replace {
            self.keep_contents(&s, &to.dir, &a.new_name).await?;
        }
        let is_plain = whiteout.is_none() && mode != RenameMode::Exchange && self.may_queue_rename(&s);
        let is_shared_dir = a.parent == a.new_parent && from.dir.state.lock().lease.usable_share().is_some();
        if !(is_plain && is_shared_dir && Box::pin(self.queue_claimed_removal(&s, &from.dir, &a.name, Some(&a.new_name))).await?) {
            let (source, target) = (Place { dir: &from.dir, name: &a.name }, Place { dir: &to.dir, name: &a.new_name });
            self.queue_or_commit_rename(&s, Rename { from: source, to: target, mode, follows_data: false }, whiteout, thread).await?;
        }
        if self.tables.misses_syncs.load(Ordering::Relaxed) {
            // If a stall begins now, the rename stays queued. A wait would lock the directories against the deletions that end it.
            s.stall.cancels(pin!(s.queue.drain())).await.unwrap_or(Ok(()))?;
        }
        self.listing_changed(&from.dir).await;
        self.listing_changed(&to.dir).await;
        match mode {
            RenameMode::Exchange => self.kernel.name_moved_in((&to.dir, &a.new_name), &from.dir, from.grant, &a.name),
            _ => from.dir.name_removed(&a.name),
        }
        self.kernel.name_moved_in((&from.dir, &a.name), &to.dir, to.grant, &a.new_name);
        Ok(())
    }

    /// Where no sync arrives, a program relies on the commit of its rename. In a stall, the rename is therefore committed or refused.
    pub(super) fn may_queue_rename(&self, s: &Session) -> bool {
        !(self.tables.misses_syncs.load(Ordering::Relaxed) && s.stall.is_active())
    }

    async fn queue_or_commit_rename(&self, s: &Arc<Session>, rename: Rename<'_>, whiteout: Option<Owner>, thread: u32) -> Result<()> {
        let Rename { from, to, mode, .. } = rename;
        if mode != RenameMode::NoReplace {
            self.check_complete(s, from, to).await?;
        }
        if mode == RenameMode::Replace
            && let Some(moved) = self.unsettled_replacement(s, from, to).await?
        {
            let may_follow =
                whiteout.is_none() && !self.losses.has_foreign_loss(&moved.inode) && moved.inode.state.lock().may_replace_in_order();
            if may_follow && self.queue_rename(s, Rename { follows_data: true, ..rename }).await? {
                return Ok(());
            }
            self.settle_replacement(&moved.inode, thread).await?;
        }
        if whiteout.is_none() && self.queue_rename(s, rename).await? {
            return Ok(());
        }
        self.commit_rename(s, rename, whiteout).await
    }

    async fn commit_rename(&self, s: &Arc<Session>, rename: Rename<'_>, whiteout: Option<Owner>) -> Result<()> {
        let Rename { from: Place { dir: from, name }, to: Place { dir: to, name: new_name }, mode, .. } = rename;
        let (from_dir, to_dir) = (from.ino, to.ino);
        let command = match whiteout {
            None => Command::Rename { from_dir, from: name.clone(), to_dir, to: new_name.clone(), mode },
            Some(owner) => {
                let ino = s.ids.inode().await.map_err(|e| self.delegations.meta_error(s, e))?;
                Command::RenameWithWhiteout { from_dir, from: name.clone(), to_dir, to: new_name.clone(), mode, ino, owner }
            }
        };
        let (_changing, _removing) = (self.begin_change(s, &[&**from, &**to]).await?, self.delegations.begin_removal(s).await);
        let _unlinking = self.kernel.begin_removal();
        from.forget_name(name);
        to.forget_name(new_name);
        let (moved, replaced) = match self.delegations.submit(s, command).await? {
            Reply::Renamed { moved, replaced } => (moved, replaced),
            other => return Err(unexpected(other)),
        };
        if let Some((ino, nlink)) = replaced {
            self.link_removed(ino, to, new_name, nlink);
            self.fetch_ctime(s, ino).await;
        }
        let mut moved = Vec::from_iter(self.tables.cached_inode(moved).map(|inode| (inode, rename.to)));
        if mode == RenameMode::Exchange
            && let Ok((Some(other), _)) = self.find(s, from, name).await
        {
            moved.push((other.inode.clone(), rename.from));
        }
        for (inode, place) in moved {
            if inode.kind == Kind::Dir {
                inode.state.lock().kernel.place_at(place.dir.ino, place.name);
            }
            self.links_changed(inode.ino, None);
            // A directory's listing includes its parent.
            inode.state.lock().namespace.entries.iter_mut().for_each(|cache| cache.drop_listing());
            self.listing_changed(&inode).await;
            self.fetch_ctime(s, inode.ino).await;
        }
        Ok(())
    }

    /// The moved file, if it replaces another one and may have data that is uncommitted or lost.
    async fn unsettled_replacement(&self, s: &Session, from: Place<'_>, to: Place<'_>) -> Result<Option<Found<'_>>> {
        if !self.tables.is_shared() && !self.writer.has_active_inodes() && self.losses.dropped_writes() == 0 {
            return Ok(None);
        }
        let unpublished = |found: &Found<'_>| {
            let may_have_other_writers = self.tables.is_shared() && found.inode.kind == Kind::File;
            let has_loss = self.losses.has_foreign_loss(&found.inode);
            let st = found.inode.state.lock();
            has_loss || st.has_dirty_data() || st.errors.is_unseen() || may_have_other_writers && !st.lease.is_held()
        };
        let Some(moved) = self.find(s, from.dir, from.name).await?.0.filter(unpublished) else { return Ok(None) };
        let replaces = self.find(s, to.dir, to.name).await?.0.is_some_and(|replaced| replaced.inode.ino != moved.inode.ino);
        Ok(replaces.then_some(moved))
    }

    async fn settle_replacement(&self, moved: &Arc<Inode>, thread: u32) -> Result<()> {
        self.commits.sync_unless_space_is_awaited(moved).await??;
        self.delegations.flush_other_writers(moved).await?;
        if self.losses.has_foreign_loss(moved) {
            if !Box::pin(self.losses.is_later_nfs_server(thread, moved)).await {
                tracing::warn!(inode = %moved.ino, "a file that may have lost writes replaces no other until it is synced");
                return Err(Error::Io);
            }
            if moved.state.lock().errors.is_foreign() {
                return Ok(());
            }
        }
        // An eviction may have dropped the data after the file was closed. The old file must then stay.
        let errors = &mut moved.state.lock().errors;
        let mut seen = errors.at_open();
        errors.check(&mut seen)
    }

    /// Refuses to put an incomplete file in the place of another one.
    async fn check_complete(&self, s: &Session, from: Place<'_>, to: Place<'_>) -> Result<()> {
        if !self.losses.has_incomplete_files() {
            return Ok(());
        }
        let Some(moved) = self.find(s, from.dir, from.name).await?.0 else { return Ok(()) };
        if !self.losses.is_incomplete(&moved.inode)
            || self.find(s, to.dir, to.name).await?.0.is_none_or(|old| old.inode.ino == moved.inode.ino)
        {
            return Ok(());
        }
        tracing::warn!(inode = %moved.inode.ino, "a file that lost writes with the previous mount cannot replace another; write it again");
        Err(Error::Io)
    }
}
