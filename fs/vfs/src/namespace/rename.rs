//! rename, with NOREPLACE, EXCHANGE and WHITEOUT; every other flag is refused.
//!
//! What always holds: what takes the place of a file is there before its name is: a crash leaves the old bytes or the new, although nobody synced.

use super::{Found, check_name};
use crate::inode::Inode;
use crate::session::Session;
use crate::session::unexpected;
use crate::types::{Caller, Error, RenameArgs, Result};
use crate::vfs::Vfs;
use holdfast_objstore_proto::meta::{Command, Kind, Owner, RenameMode, Reply};
use std::sync::Arc;

impl Vfs {
    pub async fn rename(&self, a: RenameArgs) -> Result<()> {
        self.rename_leaving(None, a).await
    }

    /// RENAME_WHITEOUT, which `a.flags` leaves out. Below format level 3 it is `Invalid`, as on a filesystem without whiteouts.
    pub async fn rename_with_whiteout(&self, caller: Caller, a: RenameArgs) -> Result<()> {
        match self.rename_leaving(Some(Owner { uid: caller.uid, gid: caller.gid }), a).await {
            Err(Error::NotSupported) => {
                tracing::warn!(
                    "RENAME_WHITEOUT, which an overlayfs upper layer needs, requires format level 3: run `holdfast admin upgrade`"
                );
                Err(Error::Invalid)
            }
            result => result,
        }
    }

    /// `whiteout` is the owner of the whiteout to leave, if any.
    async fn rename_leaving(&self, whiteout: Option<Owner>, a: RenameArgs) -> Result<()> {
        self.metrics().vfs_ops.inc();
        check_name(&a.name)?;
        check_name(&a.new_name)?;
        let mode = match a.flags {
            0 => RenameMode::Replace,
            libc::RENAME_NOREPLACE => RenameMode::NoReplace,
            libc::RENAME_EXCHANGE => RenameMode::Exchange,
            _ => return Err(Error::Invalid),
        };
        let (from, to) = (self.in_dir(a.parent)?, self.in_dir(a.new_parent)?);
        let s = self.session().await?;
        if mode != RenameMode::NoReplace {
            self.check_complete(&s, (&from.dir, &a.name), (&to.dir, &a.new_name)).await?;
        }
        if mode == RenameMode::Replace {
            self.settle_replacement(&s, &from.dir, &to.dir, &a).await?;
        }
        if whiteout.is_some() || a.parent != a.new_parent || !self.queue_rename(&s, &from.dir, &a.name, &a.new_name, mode).await? {
            self.commit_rename(&s, &from.dir, &to.dir, &a, mode, whiteout).await?;
        }
        self.listing_changed(&from.dir).await;
        self.listing_changed(&to.dir).await;
        match mode {
            RenameMode::Exchange => self.name_moved_in((&to.dir, &a.new_name), &from.dir, from.grant, &a.name),
            _ => from.dir.name_removed(&a.name),
        }
        self.name_moved_in((&from.dir, &a.name), &to.dir, to.grant, &a.new_name);
        Ok(())
    }

    async fn commit_rename(
        &self,
        s: &Arc<Session>,
        from: &Inode,
        to: &Inode,
        a: &RenameArgs,
        mode: RenameMode,
        whiteout: Option<Owner>,
    ) -> Result<()> {
        let (from_dir, to_dir) = (from.ino, to.ino);
        let rename = match whiteout {
            None => Command::Rename { from_dir, from: a.name.clone(), to_dir, to: a.new_name.clone(), mode },
            Some(owner) => {
                let ino = s.ids.inode().await.map_err(|e| self.meta_error(s, e))?;
                Command::RenameWithWhiteout { from_dir, from: a.name.clone(), to_dir, to: a.new_name.clone(), mode, ino, owner }
            }
        };
        let (_changing, _removing) = (self.begin_change(s, &[from, to]).await?, self.begin_removal(s).await);
        from.forget_name(&a.name);
        to.forget_name(&a.new_name);
        let (moved, replaced) = match self.submit(s, rename).await? {
            Reply::Renamed { moved, replaced } => (moved, replaced),
            other => return Err(unexpected(other)),
        };
        if let Some((ino, nlink)) = replaced {
            self.links_changed(ino, Some(nlink));
            self.fetch_ctime(s, ino).await;
        }
        let mut moved = Vec::from_iter(self.cached_inode(moved));
        if mode == RenameMode::Exchange
            && let Ok((Some(other), _)) = self.find(s, from, &a.name).await
        {
            moved.push(other.inode.clone());
        }
        for inode in moved {
            self.links_changed(inode.ino, None);
            // A directory's listing includes its parent.
            inode.state.lock().namespace.entries.iter_mut().for_each(|cache| cache.drop_listing());
            self.listing_changed(&inode).await;
            self.fetch_ctime(s, inode.ino).await;
        }
        Ok(())
    }

    async fn settle_replacement(&self, s: &Session, from: &Inode, to: &Inode, a: &RenameArgs) -> Result<()> {
        if !self.is_shared() && !self.data.has_active_inodes() && self.dropped_writes() == 0 {
            return Ok(());
        }
        let unpublished = |found: &Found<'_>| {
            let may_have_other_writers = self.is_shared() && found.inode.kind == Kind::File;
            let has_loss = self.has_foreign_loss(&found.inode);
            let st = found.inode.state.lock();
            has_loss || st.has_dirty_data() || st.errors.is_unseen() || may_have_other_writers && !st.lease.is_held()
        };
        let Some(moved) = self.find(s, from, &a.name).await?.0.filter(unpublished) else { return Ok(()) };
        match self.find(s, to, &a.new_name).await?.0 {
            Some(replaced) if replaced.inode.ino != moved.inode.ino => {
                self.sync_inode(&moved.inode).await?;
                self.flush_other_writers(&moved.inode).await?;
                if self.has_foreign_loss(&moved.inode) {
                    tracing::warn!(inode = %moved.inode.ino, "a file that may have lost writes replaces no other until it is synced");
                    return Err(Error::Io);
                }
                // An eviction may have dropped the data after the file was closed. The old file must then stay.
                let errors = &mut moved.inode.state.lock().errors;
                let mut seen = errors.at_open();
                errors.check(&mut seen)
            }
            _ => Ok(()),
        }
    }
}
