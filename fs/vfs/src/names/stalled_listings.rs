//! Lists a directory whose queued changes wait, in this mount or in another, so that a user can find something to delete.
//!
//! A queued name has no cookie yet. The reader therefore gets a copy of the whole listing, with cookies that refer to this copy.
//! Like any open directory, the copy need not show later changes.

use crate::inode::Inode;
use crate::names::Names;
use crate::names::dircache::FIRST_COOKIE;
use crate::tables::session::Session;
use crate::types::{Error, Result};
use holdfast_meta_client::{DirPage, DirQuery, Grant, NameChanges};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::DirEntry;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The cookies of copies lie above this. A directory counts its own cookies from 3, one for each name that it ever had.
const COOKIE_BASE: u64 = 1 << 62;
/// The entries of all copies, which take about 8 MiB. The listing of a larger directory waits for the queue.
const ENTRIES_MAX: u64 = 1 << 16;
const PAGE_ENTRIES: usize = 512;
/// How often such a listing asks whether another mount's names still wait.
const POLL: Duration = Duration::from_secs(1);

/// The most recent copies, oldest first. Each has the next range of cookies.
#[derive(Default)]
pub(super) struct Copies {
    listings: VecDeque<Listing>,
    cookies_used: u64,
}

struct Listing {
    dir: InodeId,
    parent: InodeId,
    /// The cookie before the first entry.
    start: u64,
    entries: Vec<DirEntry>,
}

impl Copies {
    /// Returns the cookie before the first entry.
    fn add(&mut self, dir: InodeId, parent: InodeId, mut entries: Vec<DirEntry>) -> u64 {
        let start = COOKIE_BASE + self.cookies_used;
        entries.iter_mut().zip(start + 1..).for_each(|(entry, cookie)| entry.cookie = cookie);
        self.cookies_used += entries.len() as u64 + 1;

        let end = COOKIE_BASE + self.cookies_used;
        while self.listings.pop_front_if(|oldest| end - oldest.start > ENTRIES_MAX).is_some() {}
        self.listings.push_back(Listing { dir, parent, start, entries });
        start
    }

    /// `Io` if the copy is gone. An empty page would hide the remaining names.
    fn page(&self, dir: InodeId, after: u64) -> Result<DirPage> {
        let listing = self.listings.iter().rfind(|listing| listing.start <= after).filter(|listing| listing.dir == dir).ok_or(Error::Io)?;
        let rest = listing.entries.get((after - listing.start) as usize..).ok_or(Error::Io)?;

        Ok(DirPage {
            entries: rest[..rest.len().min(PAGE_ENTRIES)].to_vec(),
            is_last: rest.len() <= PAGE_ENTRIES,
            parent: listing.parent,
            grant: Grant::Through,
            children: Vec::new(),
            waiting: NameChanges::new(),
        })
    }
}

/// Whether the cookie refers to a copy. Programs seek to the largest offset to reach the end of a directory.
pub(super) fn is_of_copy(cookie: u64) -> bool {
    (COOKIE_BASE..COOKIE_BASE + COOKIE_BASE / 2).contains(&cookie)
}

impl Names {
    /// [`Self::page`] for readdir.
    pub(super) async fn page_or_copy(&self, s: &Arc<Session>, dir: &Inode, after: u64, with_children: bool) -> Result<DirPage> {
        if is_of_copy(after) {
            return self.stalled_listings.lock().page(dir.ino, after);
        }

        let awaited = {
            let st = dir.state.lock();
            if after == FIRST_COOKIE && !st.has_whole_listing() { st.namespace.queued } else { 0 }
        };
        let is_blocked = s.stall.cancels(pin!(s.queue.commit_through(awaited))).await.is_err();
        if is_blocked
            && let Some(queued) = queued_names(s, dir)
            && let Some(page) = Box::pin(self.copy_listing(s, dir, queued)).await?
        {
            return Ok(page);
        }

        let mut page = self.page(s, dir, after, with_children).await?;
        if !page.waiting.is_empty()
            && let Some(page) = Box::pin(self.copy_listing(s, dir, NameChanges::new())).await?
        {
            return Ok(page);
        }

        while !page.waiting.is_empty() {
            tokio::time::sleep(POLL).await;
            page = Box::pin(self.page(s, dir, after, with_children)).await?;
        }
        Ok(page)
    }

    /// Merges the committed names with `queued`, and with those that the leader knows to wait.
    /// Returns the first page, or `None` if the directory is too large.
    async fn copy_listing(&self, s: &Session, dir: &Inode, mut queued: NameChanges) -> Result<Option<DirPage>> {
        let mut entries = Vec::new();
        let mut after = FIRST_COOKIE;
        let parent = loop {
            let query = DirQuery { dir: dir.ino, after, entries_max: PAGE_ENTRIES, with_children: false };
            let page = s.meta.dir_page(query).await.map_err(|e| self.delegations.meta_error(s, e))?;
            for (name, entry) in page.waiting {
                queued.entry(name).or_insert(entry);
            }

            after = page.entries.last().map_or(after, |last| last.cookie);
            entries.extend(page.entries.into_iter().filter(|entry| !queued.contains_key(&entry.name)));
            if entries.len() as u64 > ENTRIES_MAX {
                return Ok(None);
            }
            if page.is_last {
                break page.parent;
            }
        };
        entries.extend(queued.into_iter().filter_map(|(name, entry)| entry.map(|(ino, kind)| DirEntry { name, cookie: 0, kind, ino })));

        let mut copies = self.stalled_listings.lock();
        let start = copies.add(dir.ino, parent, entries);
        copies.page(dir.ino, start).map(Some)
    }
}

/// The queue's changes of the directory, unless the leader will send them. `None` if the mount cannot make a copy.
fn queued_names(s: &Session, dir: &Inode) -> Option<NameChanges> {
    let st = dir.state.lock();
    if st.namespace.is_being_created() || st.size() > ENTRIES_MAX {
        return None;
    }

    Some(if st.lease.is_held() { s.queue.changed_names(dir.ino) } else { NameChanges::new() })
}
