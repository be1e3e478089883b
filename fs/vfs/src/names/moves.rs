//! Queues renames under the write delegations of their directories.
//!
//! A directory's move is queued only one level up or down. The mount then holds every directory between its old and its new place, so
//! no other mount can close a loop. Other moves of directories are commands, for which the service checks the ancestors.
use crate::error::from_meta;
use crate::inode::{Inode, Scope, State};
use crate::names::Names;
use crate::names::delegated::hurry_if_large;
use crate::names::dircache::Slot;
use crate::tables::session::Session;
use crate::types::Result;
use bytes::Bytes;
use holdfast_meta_client::MetaResult;
use holdfast_meta_client::rules::{self, Renaming};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Change, Kind, RenameMode, Step, TimeNs};
use smallvec::SmallVec;
use std::sync::Arc;

/// A name in a directory.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub dir: &'a Arc<Inode>,
    pub name: &'a Bytes,
}

#[derive(Clone, Copy)]
pub(super) struct Rename<'a> {
    pub from: Place<'a>,
    pub to: Place<'a>,
    pub mode: RenameMode,
    /// The file replaces another one, and its data is not committed. The rename is then queued only behind that data.
    pub follows_data: bool,
}

impl Rename<'_> {
    fn is_across(&self) -> bool {
        self.from.dir.ino != self.to.dir.ino
    }
}

impl State {
    /// The parent of a directory, if its cached listing tells.
    fn parent(&self) -> Option<InodeId> {
        self.namespace.entries.as_ref()?.parent()
    }

    /// Whether a batch can commit all of the file's data, and so far none is lost.
    pub(super) fn may_replace_in_order(&self) -> bool {
        self.writers == 0 && self.is_delegated() && !self.errors.is_unseen() && !self.data.has_dropped_data()
    }
}

/// Applies the rules to drafts. `to` is `None` within one directory.
fn move_entry(from: &mut Attr, to: Option<&mut Attr>, kind: Kind, victim: Option<&mut Attr>, now: TimeNs) -> MetaResult<()> {
    rules::change_entries(from, Some(kind), None, now)?;
    let to = to.unwrap_or(from);
    rules::check_not_removed(to)?;
    let removed = victim.as_ref().map(|victim| victim.kind);
    if let Some(victim) = victim {
        rules::check_removal(victim, kind == Kind::Dir)?;
        rules::drop_link(victim)?;
    }
    rules::change_entries(to, removed, Some(kind), now)
}

impl Names {
    /// False if the rename has to be a command.
    pub(super) async fn queue_rename(&self, s: &Arc<Session>, rename: Rename<'_>) -> Result<bool> {
        let Rename { from, to, mode, .. } = rename;
        if mode == RenameMode::Exchange || !self.may_queue_rename(s) || !self.delegate(s, from.dir).await? {
            return Ok(false);
        }

        let moved = self.find(s, from.dir, from.name).await?.0.ok_or(crate::types::Error::NotFound)?;
        if rename.is_across() && !Box::pin(self.delegate_destination(s, from.dir, to.dir)).await? {
            return Ok(false);
        }
        let changes_parent = rename.is_across() && moved.inode.kind == Kind::Dir;
        if changes_parent {
            Box::pin(self.load_small_directory(s, from.dir)).await?;
        }

        let victim = self.find(s, to.dir, to.name).await?.0;
        if rules::renaming(mode, moved.inode.ino, victim.as_ref().map(|victim| victim.inode.ino)) != Ok(Renaming::Move) {
            return Ok(false);
        }
        if let Some(victim) = &victim
            && !self.delegate_victim(s, victim).await?
        {
            return Ok(false);
        }
        if self.delegate(s, &moved.inode).await != Ok(true) {
            return Ok(false);
        }
        if changes_parent && moved.inode.state.lock().namespace.quota == Scope::Unknown {
            Box::pin(self.learn_scope(s, &moved.inode)).await?;
        }

        let is_queued = self.apply_rename(s, rename, &moved.inode, victim.as_ref().map(|victim| &victim.inode)).unwrap_or(Ok(false))?;
        if is_queued && changes_parent {
            // Its listing includes its parent.
            Box::pin(self.listing_changed(&moved.inode)).await;
        }
        Ok(is_queued)
    }

    async fn delegate_destination(&self, s: &Arc<Session>, from: &Inode, to: &Inode) -> Result<bool> {
        if !self.delegate(s, to).await? {
            return Ok(false);
        }
        self.load_small_directory(s, to).await?;
        for dir in [from, to] {
            if dir.state.lock().namespace.quota == Scope::Unknown {
                self.learn_scope(s, dir).await?;
            }
        }
        Ok(true)
    }

    /// `None` if something has changed since the inodes were prepared.
    fn apply_rename(&self, s: &Arc<Session>, rename: Rename<'_>, moved: &Arc<Inode>, victim: Option<&Arc<Inode>>) -> Option<Result<bool>> {
        let Rename { from, to, follows_data, .. } = rename;
        let now = self.tables.now();
        let mut source = from.dir.state.lock();
        // Another rename can lock the same two directories, or with hard links the same two files, in the opposite order.
        let mut destination = if rename.is_across() { Some(to.dir.state.try_lock()?) } else { None };
        let mut st = if rename.is_across() { moved.state.try_lock()? } else { moved.state.lock() };
        let mut replaced = match victim {
            Some(victim) => Some(victim.state.try_lock()?),
            None => None,
        };

        let target = destination.as_deref().unwrap_or(&source);
        let expected = victim.map_or(Slot::Absent, |victim| Slot::Present(victim.ino));
        // The command refuses a move across the border of a quota.
        let has_one_scope =
            !rename.is_across() || target.namespace.quota == source.namespace.quota && target.namespace.quota != Scope::Unknown;
        let is_as_found = source.slot(from.name) == Slot::Present(moved.ino) && target.slot(to.name) == expected;
        let changes_parent = rename.is_across() && moved.kind == Kind::Dir;
        let is_one_level = source.parent() == Some(to.dir.ino) || target.parent() == Some(from.dir.ino);
        // `quota list` shows the committed path of a directory that has a quota of its own.
        let may_change_parent = is_one_level && st.namespace.quota == source.namespace.quota;
        if !is_as_found || !has_one_scope || changes_parent && !may_change_parent || follows_data && !st.may_replace_in_order() {
            return None;
        }
        let mut source_attr = source.draft(s, now)?;
        let mut destination_attr = match &destination {
            Some(destination) => Some(destination.draft(s, now)?),
            None => None,
        };
        let mut replaced_attr = match &replaced {
            Some(replaced) => Some(replaced.draft(s, now)?),
            None => None,
        };
        let attr = st.draft(s, now)?;
        if let Err(error) = move_entry(&mut source_attr, destination_attr.as_mut(), moved.kind, replaced_attr.as_mut(), now) {
            return Some(Err(from_meta(error)));
        }

        source.attr = Some(source_attr);
        st.attr = Some(attr);
        if moved.kind == Kind::Dir {
            st.kernel.place_at(to.dir.ino, to.name);
        }
        if changes_parent && let Some(cache) = &mut st.namespace.entries {
            cache.set_parent(to.dir.ino);
        }

        let (old, new) = (Bytes::copy_from_slice(from.name), Bytes::copy_from_slice(to.name));
        if destination.is_none() && victim.is_none() {
            self.entries_of(&mut source).rename(&old, &new, moved);
        } else {
            self.entries_of(&mut source).remove(&old);
            self.entries_of(destination.as_deref_mut().unwrap_or(&mut source)).put(&new, moved);
        }
        let change = if follows_data || rename.is_across() {
            Change::Move { from_dir: from.dir.ino, from: old, to_dir: to.dir.ino, to: new, replacement: follows_data.then_some(moved.ino) }
        } else {
            Change::Rename { dir: from.dir.ino, from: old, to: new }
        };
        let mut locked: SmallVec<(&Arc<Inode>, &mut State), 4> = SmallVec::from([(from.dir, &mut *source), (moved, &mut *st)]);
        if let Some(destination) = &mut destination {
            destination.attr = destination_attr;
            locked.push((to.dir, &mut **destination));
        }
        if let Some((victim, replaced)) = victim.zip(replaced.as_mut()) {
            replaced.note_removed_link(victim.kind, to.dir.ino, to.name, replaced_attr.as_ref().map_or(0, |attr| attr.nlink));
            replaced.attr = replaced_attr;
            locked.push((victim, &mut **replaced));
        }
        self.commits.enqueue(s, Some(Step { at: now, change }), &mut locked);
        drop(locked);
        if let Some(replaced) = &replaced {
            hurry_if_large(s, replaced);
        }
        Some(Ok(true))
    }
}
