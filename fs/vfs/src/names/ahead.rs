//! Lists the directories that a walk will enter next, in the background and roughly depth first.
//!
//! The task has one request at a time. It leaves out directories with queued changes, and the leader leaves out those with
//! another writer or a share. Listing ahead therefore makes nobody commit.

use crate::delegations::recent::Granting;
use crate::inode::{Inode, State};
use crate::names::Names;
use crate::names::dircache::FIRST_COOKIE;
use crate::names::guesses::Habits;
use crate::tables::session::Session;
use holdfast_meta_client::{DirPage, DirQuery, Guess, PREFETCH_MAX};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Kind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Two requests, so that one can travel while the program uses the other.
const AHEAD_MAX: usize = 2 * PREFETCH_MAX;
/// An inode needs about 2 KiB, so the entries ahead take at most a sixteenth of the cache.
const CACHE_BYTES_PER_ENTRY: usize = 32 << 10;
/// A larger directory is worth a request of its own.
pub(super) const ENTRIES_MAX: usize = PREFETCH_MAX / 2;
/// What a directory is assumed to cost while the mount lacks its attributes.
const UNKNOWN_ENTRIES: usize = 16;
/// A request ends after this many directories that have subdirectories, because the walk enters those before any further sibling.
const BRANCHES_MAX: usize = 4;

#[derive(Default)]
pub(super) struct ListingAhead {
    is_running: AtomicBool,
    /// The directories of the unanswered request.
    coming: Told<Vec<InodeId>>,
}

/// Ends the task's turn, also if it is cancelled.
struct Running(Arc<Names>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.ahead.coming.tell(Vec::clear);
        self.0.ahead.is_running.store(false, Ordering::SeqCst);
    }
}

/// A subdirectory that may be listed ahead.
pub(super) struct Candidate {
    pub entries: usize,
    pub has_subdirectories: bool,
}

impl State {
    /// Whether a program has used the directory's listing.
    pub(super) fn was_entered(&self) -> bool {
        self.was_listed() && self.session.guessed.listed_entries == 0
    }

    pub(super) fn as_candidate(&self) -> Option<Candidate> {
        // An operation in the directory may be listing it already.
        let is_busy = !self.namespace.is_idle() || self.lease.share().is_some() || self.session.is_contended();
        if is_busy || self.was_listed() {
            return None;
        }

        let entries = self.attr.as_ref().map_or(UNKNOWN_ENTRIES, |attr| attr.size as usize + 1);
        let has_subdirectories = self.attr.as_ref().is_some_and(|attr| attr.nlink > 2);
        (entries <= ENTRIES_MAX).then_some(Candidate { entries, has_subdirectories })
    }
}

impl Names {
    /// Waits for the request that has `dir`, if there is one.
    pub(super) async fn await_guessed_listing(&self, dir: &Inode) {
        if self.ahead.is_running.load(Ordering::SeqCst) {
            self.ahead.coming.until(|coming| (!coming.contains(&dir.ino)).then_some(())).await;
        }
    }

    /// Call it when a program lists `dir` or looks a name up in it.
    pub(super) fn note_entered(&self, s: &Arc<Session>, dir: &Inode) {
        let (entries, has_subdirectories) = {
            let mut st = dir.state.lock();
            let entries = std::mem::take(&mut st.session.guessed.listed_entries);
            if entries == 0 {
                return;
            }
            (entries, st.listed().is_some_and(|listed| listed.next_subdirectory().is_some()))
        };
        self.tables.metrics().vfs_guesses_used.inc();

        let habits = self.habits();
        {
            let mut walk = self.delegations.walk_on();
            walk.entered_listed(entries.into());
            if has_subdirectories {
                walk.push_parent(dir.ino);
            }
        }
        self.list_ahead(s, habits);
    }

    /// Call it when a program has waited for a page of `dir`.
    pub(super) fn note_missed_page(&self, s: &Arc<Session>, query: DirQuery, page: &DirPage) {
        if !self.tables.leased {
            return;
        }

        let habits = self.habits();
        {
            let mut walk = self.delegations.walk_on();
            if query.after == FIRST_COOKIE && query.with_children {
                walk.entered_unlisted(page.parent, page.entries.len() + 1);
            }
            if page.entries.iter().any(|entry| entry.kind == Kind::Dir) {
                walk.push_parent(query.dir);
            }
        }
        self.list_ahead(s, habits);
    }

    pub(super) fn entries_ahead_max(&self) -> usize {
        AHEAD_MAX.min(self.tables.cache_bytes_max() / CACHE_BYTES_PER_ENTRY)
    }

    pub(super) fn may_list_ahead(&self, s: &Session) -> bool {
        !s.is_over() && !self.tables.is_stopping() && !s.meta.delegations().crowded
    }

    fn listing_allowance(&self, s: &Session) -> usize {
        let allowance = self.delegations.walk().listing_allowance(self.entries_ahead_max());
        if allowance > 0 && self.may_list_ahead(s) { allowance } else { 0 }
    }

    /// Keeps a listing that no program has asked for yet. Returns its children.
    pub(super) fn accept_listing(&self, s: &Session, granting: &Granting<'_>, attr: &Attr, page: &mut DirPage) -> Vec<Arc<Inode>> {
        failpoint::reached("vfs.listed_ahead");
        self.tables.metrics().vfs_guesses.inc();
        let dir = self.delegations.accept_entry(s, granting, attr, page.grant);
        let query = DirQuery { dir: dir.ino, after: FIRST_COOKIE, entries_max: PREFETCH_MAX, with_children: true };
        let children = self.accept_page(s, granting, &dir, query, page);

        let entries = PREFETCH_MAX.min(page.entries.len() + 1);
        self.delegations.walk().listed_ahead(entries);
        dir.state.lock().session.guessed.listed_entries = entries as u16;
        children
    }

    /// `habits` are from before the program entered its directory, whose files it has not used yet.
    fn list_ahead(&self, s: &Arc<Session>, habits: Habits) {
        if self.listing_allowance(s) == 0 {
            return;
        }
        let Some(me) = self.me.upgrade() else { return };
        let was_running = self.ahead.is_running.swap(true, Ordering::SeqCst);
        if was_running {
            return;
        }

        let running = Running(me);
        let s = s.clone();
        self.tables.runtime.spawn(async move { while running.0.list_next_directories(&s, habits).await {} });
    }

    /// Returns whether any listing has arrived.
    async fn list_next_directories(&self, s: &Session, habits: Habits) -> bool {
        let granting = self.delegations.granting();
        let entries_max = self.listing_allowance(s);
        let dirs = self.next_directories(entries_max);
        if dirs.is_empty() {
            return false;
        }

        self.ahead.coming.tell(|coming| coming.clone_from(&dirs));
        let listings = self.delegations.ask_guess(s, Guess::Listings { dirs, entries_max }).await.listings;
        let has_listings = !listings.is_empty();

        let mut children = Vec::new();
        let mut parents = Vec::new();
        for (attr, mut page) in listings {
            children.extend(self.accept_listing(s, &granting, &attr, &mut page));
            parents.extend(page.entries.iter().any(|entry| entry.kind == Kind::Dir).then_some(attr.ino));
        }
        drop(granting);
        parents.into_iter().rev().for_each(|dir| self.delegations.walk().push_parent(dir));

        if habits.writes {
            // One later guess can then collect all that the hints have freed.
            let files = Vec::from_iter(children.iter().filter(|child| child.kind != Kind::Dir));
            files.windows(2).for_each(|pair| pair[0].state.lock().session.guessed.next = Some(pair[1].ino));
        }
        self.follow_habits(s, habits, &children).await;
        self.ahead.coming.tell(Vec::clear);
        has_listings
    }

    /// Takes the next subdirectories, as far as their entries fit into `room`.
    fn next_directories(&self, mut room: usize) -> Vec<InodeId> {
        let mut dirs = Vec::new();
        let mut branches = 0;
        for _ in 0..PREFETCH_MAX {
            let Some(parent_ino) = self.delegations.walk().next_parent().filter(|_| room > 0 && branches < BRANCHES_MAX) else { break };
            let parent = self.tables.cached_inode(parent_ino);
            let next = parent.as_ref().and_then(|parent| {
                let mut st = parent.state.lock();
                let listed = st.listed()?;
                listed.next_subdirectory().map(|ino| (ino, listed.contains(ino)))
            });
            let Some((parent, (ino, is_present))) = parent.zip(next) else {
                self.delegations.walk().drop_parent(parent_ino);
                continue;
            };

            let candidate = match self.tables.cached_inode(ino) {
                _ if !is_present => None,
                Some(dir) => dir.state.lock().as_candidate(),
                None => Some(Candidate { entries: UNKNOWN_ENTRIES, has_subdirectories: false }),
            };
            if let Some(candidate) = candidate {
                let Some(rest) = room.checked_sub(candidate.entries) else { break };
                room = rest;
                branches += usize::from(candidate.has_subdirectories);
                dirs.push(ino);
            }
            if let Some(listed) = parent.state.lock().listed() {
                listed.pass_subdirectory();
            }
        }
        dirs
    }
}
