//! Loads the maps of the files that a walk will read next. `delegations::guesses` chooses the files.

use crate::data::Reader;
use crate::data::extent::ExtentTree;
use crate::delegations::guesses::Want;
use crate::delegations::recent::Granting;
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use crate::types::Result;
use holdfast_meta_client::{PREFETCH_MAX, Prefetched, Use};
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;

/// The readers of these files wait for one request.
struct Coming(Vec<Arc<Inode>>);

impl Drop for Coming {
    fn drop(&mut self) {
        for inode in &self.0 {
            inode.state.lock().session.guessed.is_map_coming = false;
            inode.changed.notify_waiters();
        }
    }
}

impl State {
    fn lacks_first_map(&self) -> bool {
        let has_data = self.attr.as_ref().is_some_and(|attr| attr.kind == Kind::File && attr.size > 0);
        has_data && self.is_clean() && !self.data.map.knows(0..1)
    }
}

impl Reader {
    /// For a read at the start of a file. Returns whether the start of its map has arrived.
    pub(super) async fn load_with_guesses(&self, s: &Session, inode: &Arc<Inode>) -> Result<bool> {
        if !inode.state.lock().lacks_first_map() {
            return Ok(false);
        }
        if inode.state.lock().session.guessed.is_map_coming {
            inode.until(|st| (!st.session.guessed.is_map_coming).then_some(())).await;
        } else {
            let plan = self.delegations.plan_guess(inode, Want::Map);
            let mut coming = Coming(self.delegations.following(inode, plan, |st| self.choose_map(st)));
            if !coming.0.is_empty() {
                coming.0.insert(0, inode.clone());
                inode.state.lock().session.guessed.is_map_coming = true;
                self.load_maps(s, coming).await?;
            }
        }
        Ok(inode.state.lock().data.map.knows(0..1))
    }

    /// Loads the maps of files that a guess has just brought.
    pub(crate) async fn guess_maps(&self, s: &Session, inodes: &[Arc<Inode>]) {
        let chosen = inodes.iter().filter(|inode| self.choose_map(&mut inode.state.lock()));
        let coming = Coming(chosen.take(PREFETCH_MAX).cloned().collect());
        if !coming.0.is_empty() {
            // The program's own request meets an error again.
            let _ = self.load_maps(s, coming).await;
        }
    }

    /// Counts the file's map as a guess that is coming, if it is worth one.
    fn choose_map(&self, st: &mut State) -> bool {
        let is_chosen = st.lease.may_cache() && st.lacks_first_map() && !st.is_unused_guess(Want::Map) && !st.session.guessed.is_map_coming;
        if is_chosen {
            st.session.guessed.is_map_coming = true;
            self.delegations.note_guess(st, Want::Map);
        }
        is_chosen
    }

    async fn load_maps(&self, s: &Session, coming: Coming) -> Result<()> {
        let granting = self.delegations.granting();
        let inos = Vec::from_iter(coming.0.iter().map(|inode| inode.ino));
        let files = s.meta.prefetch(inos, Use::Read).await.map_err(|e| self.delegations.meta_error(s, e))?;
        self.accept_maps(s, &granting, files);
        Ok(())
    }

    /// Keeps each map that still describes its file. `granting` is from before the request.
    pub(crate) fn accept_maps(&self, s: &Session, granting: &Granting<'_>, files: impl IntoIterator<Item = Prefetched>) {
        self.bound_maps();
        for file in files {
            let Some((inode, part)) = self.tables.cached_inode(file.attr.ino).zip(file.map) else { continue };
            let mut st = inode.state.lock();
            let is_unchanged = st.attr.as_ref().is_some_and(|own| own.number == file.attr.number) && !st.data.is_publishing_through();
            if is_unchanged && st.is_fresh(s, granting, file.grant) && st.lacks_first_map() {
                self.keep_map(inode.ino, &mut st, part, &ExtentTree::default());
            }
        }
    }
}
