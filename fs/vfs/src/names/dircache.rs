//! The names and the listing of a directory, cached under its delegation.
//!
//! Every name with a queued change is in the cache, so the metadata service can answer for all others.
//! A short listing follows queued changes, by the rules of `meta/core`'s `dir`. The cookie of a new name is known only in a directory
//! that this mount has created. Any other change drops the listing, and the next readdir first commits the queue.

use crate::delegations::guesses::Want;
use crate::delegations::recent::Granting;
use crate::inode::{Inode, State};
use crate::names::Names;
use crate::names::listed::Listed;
use crate::tables::resident::Charge;
use crate::tables::session::Session;
use crate::types::{Error, Result};
use bytes::Bytes;
use holdfast_meta_client::{DirPage, DirQuery, Grant, Use};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::DirEntry;
use std::collections::HashMap;
use std::sync::Arc;

/// The cookie of `..`. Entries follow it.
pub(crate) const FIRST_COOKIE: u64 = 2;
/// Entries per request for a page that is cached, and for one that is not. The kernel takes about 128 at a time.
const CACHED_PAGE: usize = 512;
const PAGE: usize = 128;
/// A directory of up to this size is read whole before its first queued create. New names then need no lookup.
const PRELOAD_MAX: u64 = 2048;
/// A guessed page that leaves entries over may lack the wanted name. It is then a further request, so it must not be short.
const GUESSED_PAGE_MIN: u64 = 32;
/// A longer listing is dropped at a change, because each change searches it.
const EDITED_MAX: usize = 1024;
/// An estimate of what a name needs in the map and in the listing, beyond its bytes.
const NAME_BYTES: usize = 192;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slot {
    Present(InodeId),
    Absent,
    Unknown,
}

pub struct DirCache {
    names: HashMap<Bytes, Slot>,
    /// The state of names that are not in the map. It is `Absent` once all entries are known.
    others: Slot,
    listing: Option<Listing>,
    listed: Listed,
    /// The first entries have come with their attributes: so many, up to this cookie.
    described: (u64, u64),
    charge: Charge,
}

/// The first entries of the directory, without gaps.
struct Listing {
    parent: InodeId,
    entries: Vec<DirEntry>,
    is_whole: bool,
    next_cookie: Option<u64>,
}

impl Listing {
    fn position(&self, name: &Bytes) -> Option<usize> {
        self.entries.iter().position(|entry| entry.name == *name)
    }

    /// An entry that replaces another takes its cookie.
    fn put(&mut self, name: &Bytes, inode: &Inode, replaces: bool) -> Option<()> {
        let entry = |cookie| DirEntry { name: name.clone(), cookie, kind: inode.kind, ino: inode.ino };
        if replaces {
            let position = self.position(name)?;
            self.entries[position] = entry(self.entries[position].cookie);
        } else {
            let cookie = self.next_cookie?;
            self.next_cookie = Some(cookie + 1);
            self.entries.push(entry(cookie));
        }
        Some(())
    }
}

impl DirCache {
    pub fn start_empty(&mut self, parent: InodeId) {
        self.others = Slot::Absent;
        self.listing = Some(Listing { parent, entries: Vec::new(), is_whole: true, next_cookie: Some(FIRST_COOKIE + 1) });
    }

    pub fn learn(&mut self, name: &[u8], slot: Slot) {
        self.set(name, slot, || Bytes::copy_from_slice(name));
    }

    fn set(&mut self, name: &[u8], slot: Slot, owned: impl FnOnce() -> Bytes) {
        let bytes = NAME_BYTES + 2 * name.len();
        if slot == self.others {
            self.charge.shrink(self.names.remove(name).map_or(0, |_| bytes));
        } else if self.names.insert(owned(), slot).is_none() {
            self.charge.grow(bytes);
        }
    }

    fn edit_listing(&mut self, edit: impl FnOnce(&mut Listing) -> Option<()>) {
        if self.listing.as_mut().filter(|listing| listing.is_whole && listing.entries.len() < EDITED_MAX).and_then(edit).is_none() {
            self.drop_listing();
        }
    }

    /// A queued change gives `name` to `inode`. The name is kept, so it must not be part of a request's buffer.
    pub fn put(&mut self, name: &Bytes, inode: &Inode) {
        let replaces = matches!(self.names.get(name), Some(Slot::Present(_)));
        self.edit_listing(|listing| listing.put(name, inode, replaces));
        self.set(name, Slot::Present(inode.ino), || name.clone());
    }

    pub fn remove(&mut self, name: &Bytes) {
        if let Some(Slot::Present(ino)) = self.names.get(name) {
            self.listed.remove(*ino);
        }
        self.edit_listing(|listing| listing.position(name).map(|position| _ = listing.entries.remove(position)));
        self.learn(name, Slot::Absent);
    }

    /// A rename to an unused name of the same directory keeps the entry's cookie.
    pub fn rename(&mut self, from: &Bytes, to: &Bytes, inode: &Inode) {
        self.edit_listing(|listing| listing.position(from).map(|position| listing.entries[position].name = to.clone()));
        self.learn(from, Slot::Absent);
        self.set(to, Slot::Present(inode.ino), || to.clone());
    }

    /// The names that are known to exist, in no order.
    pub fn present(&self) -> impl Iterator<Item = (&Bytes, InodeId)> {
        self.names.iter().filter_map(|(name, slot)| if let Slot::Present(ino) = slot { Some((name, *ino)) } else { None })
    }

    pub fn parent(&self) -> Option<InodeId> {
        self.listing.as_ref().map(|listing| listing.parent)
    }

    pub fn set_parent(&mut self, parent: InodeId) {
        if let Some(listing) = &mut self.listing {
            listing.parent = parent;
        }
    }

    pub fn drop_listing(&mut self) {
        self.listing = None;
    }

    fn listed_to(&self) -> u64 {
        self.listing.as_ref().and_then(|listing| listing.entries.last()).map_or(FIRST_COOKIE, |entry| entry.cookie)
    }

    fn extend(&mut self, page: &DirPage) {
        page.entries.iter().for_each(|entry| self.learn(&entry.name, Slot::Present(entry.ino)));

        self.charge.shrink(self.listed.bytes());
        if self.listing.is_none() {
            self.listed = Listed::default();
        }
        self.listed.extend(&page.entries);
        self.charge.grow(self.listed.bytes());

        let listing = self.listing.get_or_insert(Listing { parent: page.parent, entries: Vec::new(), is_whole: false, next_cookie: None });
        listing.entries.extend_from_slice(&page.entries);
        if page.is_last {
            (listing.is_whole, self.others) = (true, Slot::Absent);
        }
    }
}

impl State {
    pub(crate) fn slot(&self, name: &[u8]) -> Slot {
        self.namespace.entries.as_ref().map_or(Slot::Unknown, |cache| cache.names.get(name).copied().unwrap_or(cache.others))
    }

    pub(super) fn listed(&mut self) -> Option<&mut Listed> {
        self.namespace.entries.as_mut().map(|cache| &mut cache.listed)
    }

    pub(crate) fn has_listed(&self, ino: InodeId) -> bool {
        self.namespace.entries.as_ref().is_some_and(|cache| cache.listed.contains(ino))
    }

    /// Whether a listing was cached under this delegation, even if a change has dropped it.
    pub(super) fn was_listed(&self) -> bool {
        self.namespace.entries.as_ref().is_some_and(|cache| cache.listing.is_some() || cache.listed.bytes() > 0)
    }

    /// Like [`Self::slot`], also in a directory that is no longer cached because its names wait.
    pub(super) fn slot_with_queue(&self, s: &Session, dir: InodeId, name: &Bytes) -> Slot {
        let is_uncached = self.lease.may_buffer() && self.lease.is_recalled() || self.session.has_reported_names();
        match is_uncached.then(|| s.queue.changed_entry(dir, name)).flatten() {
            Some(entry) => entry.map_or(Slot::Absent, |(ino, _)| Slot::Present(ino)),
            None => self.slot(name),
        }
    }

    pub(super) fn has_whole_listing(&self) -> bool {
        self.namespace.entries.as_ref().and_then(|cache| cache.listing.as_ref()).is_some_and(|listing| listing.is_whole)
    }

    fn cached_page(&self, after: u64) -> Option<DirPage> {
        let listing = self.namespace.entries.as_ref()?.listing.as_ref()?;
        let rest = &listing.entries[listing.entries.partition_point(|entry| entry.cookie <= after)..];
        let (entries, is_last) = (rest[..rest.len().min(PAGE)].to_vec(), listing.is_whole && rest.len() <= PAGE);
        (is_last || !rest.is_empty()).then(|| DirPage {
            entries,
            is_last,
            parent: listing.parent,
            grant: self.lease.current(),
            children: Vec::new(),
            waiting: Default::default(),
        })
    }

    /// Whether a page after this cookie would continue the cached listing.
    fn continues_listing(&self, after: u64, bytes_max: usize) -> bool {
        after == self.namespace.entries.as_ref().map_or(FIRST_COOKIE, |cache| cache.listed_to()) && self.fits_in(bytes_max)
    }

    /// Whether all names of the directory may be cached.
    fn fits_in(&self, bytes_max: usize) -> bool {
        self.namespace.entries.as_ref().map_or(0, |cache| cache.charge.bytes()).max(self.size() as usize * NAME_BYTES) < bytes_max
    }
}

impl Inode {
    /// A synchronous command is about to change `name`.
    pub(crate) fn forget_name(&self, name: &[u8]) {
        if let Some(cache) = &mut self.state.lock().namespace.entries {
            cache.drop_listing();
            cache.learn(name, Slot::Unknown);
        }
    }
}

impl Names {
    /// Only while the directory is held.
    pub(super) fn entries_of<'a>(&self, st: &'a mut State) -> &'a mut DirCache {
        st.namespace.entries.get_or_insert_with(|| {
            Box::new(DirCache {
                names: HashMap::new(),
                others: Slot::Unknown,
                listing: None,
                listed: Listed::default(),
                described: (0, FIRST_COOKIE),
                charge: self.tables.resident.charge(0),
            })
        })
    }

    fn directory_bytes_max(&self) -> usize {
        self.tables.cache_bytes_max() / 4
    }

    /// Empties the cache of a directory that has outgrown its share of memory.
    pub(super) async fn bound_entries(&self, s: &Session, dir: &Inode) -> Result<()> {
        if dir.state.lock().namespace.entries.as_ref().is_some_and(|cache| cache.charge.bytes() > self.directory_bytes_max()) {
            match s.drain_unless_stalled().await {
                // Lookups must go on, or nothing could be deleted.
                Err(Error::NoSpace) => {}
                drained => drained?,
            }
            let mut st = dir.state.lock();
            if st.namespace.queued == 0 {
                st.namespace.entries = None;
            }
        }
        Ok(())
    }

    pub(super) async fn load_small_directory(&self, s: &Arc<Session>, dir: &Inode) -> Result<()> {
        let wanted = |st: &State| {
            st.namespace.queued == 0
                && st.size() <= PRELOAD_MAX
                && st.namespace.entries.as_ref().is_none_or(|cache| cache.others == Slot::Unknown)
        };
        let mut after = FIRST_COOKIE;
        while wanted(&dir.state.lock()) {
            let page = self.page(s, dir, after, false).await?;
            let Some(last) = page.entries.last().filter(|_| page.grant != Grant::Through) else { break };
            after = last.cookie;
        }
        Ok(())
    }

    /// After a few misses, loads the next entries with their attributes, as far as the credit goes.
    pub(super) async fn guess_entries(&self, s: &Arc<Session>, dir: &Inode) -> Result<()> {
        let credit = self.delegations.walk_on().miss(Want::Name);
        let (after, rest) = {
            let st = dir.state.lock();
            let (count, after) = st.namespace.entries.as_ref().map_or((0, FIRST_COOKIE), |cache| cache.described);
            let rest = st.size().saturating_sub(count);
            if st.namespace.queued > 0 || rest < 2 || rest.min(GUESSED_PAGE_MIN) > credit as u64 || !st.fits_in(self.directory_bytes_max())
            {
                return Ok(());
            }
            (after, rest as usize)
        };

        let query = DirQuery { dir: dir.ino, after, entries_max: CACHED_PAGE.min(credit + 1), with_children: true };
        let is_whole = after == FIRST_COOKIE && rest <= query.entries_max;
        if is_whole && let Some(page) = Box::pin(self.list_with_siblings(s, dir, rest)).await {
            self.note_missed_page(s, query, &page);
            for inode in page.entries.iter().filter_map(|entry| self.tables.cached_inode(entry.ino)) {
                self.delegations.note_guess(&mut inode.state.lock(), Want::Name);
            }
            return Ok(());
        }

        let granting = self.delegations.granting();
        let mut page = self.request_page(s, dir, query).await?;

        // Files that the mount holds already cost no credit. It could otherwise not page past its own files in a shared directory.
        let is_new = |ino: &InodeId| self.tables.cached_inode(*ino).is_none_or(|inode| inode.state.lock().attr.is_none());
        let guessed = Vec::from_iter(page.entries.iter().map(|entry| entry.ino).filter(is_new));

        self.accept_page(s, &granting, dir, query, &mut page);
        self.note_missed_page(s, query, &page);
        for inode in guessed.into_iter().filter_map(|ino| self.tables.cached_inode(ino)) {
            self.delegations.note_guess(&mut inode.state.lock(), Want::Name);
        }
        Ok(())
    }

    /// The entries above a cookie. The page's grant says whether the kernel may cache them.
    pub(super) async fn page(&self, s: &Arc<Session>, dir: &Inode, after: u64, with_children: bool) -> Result<DirPage> {
        if !dir.state.lock().was_listed() {
            self.await_guessed_listing(dir).await;
        }
        self.note_entered(s, dir);

        let entries_max = {
            let st = dir.state.lock();
            if let Some(page) = st.cached_page(after) {
                return Ok(page);
            }
            if st.continues_listing(after, self.directory_bytes_max()) { CACHED_PAGE } else { PAGE }
        };

        if with_children {
            self.delegations.walk().note_read_directory();
        }

        let query = DirQuery { dir: dir.ino, after, entries_max, with_children };
        let granting = self.delegations.granting();
        let mut page = self.request_page(s, dir, query).await?;
        self.accept_page(s, &granting, dir, query, &mut page);
        self.note_missed_page(s, query, &page);
        Ok(page)
    }

    async fn request_page(&self, s: &Session, dir: &Inode, query: DirQuery) -> Result<DirPage> {
        let queued = dir.state.lock().namespace.queued;
        s.queue.commit_through(queued).await?;

        s.meta.dir_page(query).await.map_err(|e| self.delegations.meta_error(s, e))
    }

    /// Caches a page, or else removes its grant. Returns its children. `granting` is from before the request.
    pub(super) fn accept_page(
        &self,
        s: &Session,
        granting: &Granting<'_>,
        dir: &Inode,
        query: DirQuery,
        page: &mut DirPage,
    ) -> Vec<Arc<Inode>> {
        let children = std::mem::take(&mut page.children);
        let children = Vec::from_iter(children.iter().map(|(attr, grant)| self.delegations.accept_entry(s, granting, attr, *grant)));
        for (child, next) in children.iter().zip(children.iter().cycle().skip(1)) {
            child.state.lock().session.guessed.next = Some(next.ino);
        }

        let mut st = dir.state.lock();
        self.delegations.accept_grant(s, dir, &mut st, page.grant, Use::Read);
        if !st.is_fresh(s, granting, page.grant) {
            page.grant = Grant::Through;
            return children;
        }

        let continues_listing = st.continues_listing(query.after, self.directory_bytes_max());
        let is_described = query.with_children && st.fits_in(self.directory_bytes_max());
        if continues_listing {
            self.entries_of(&mut st).extend(page);
        } else if is_described {
            page.entries.iter().for_each(|entry| self.entries_of(&mut st).learn(&entry.name, Slot::Present(entry.ino)));
        }

        if let Some(cache) = st.namespace.entries.as_mut().filter(|cache| is_described && cache.described.1 == query.after) {
            let count = if page.is_last { u64::MAX } else { cache.described.0.saturating_add(page.entries.len() as u64) };
            cache.described = (count, page.entries.last().map_or(query.after, |last| last.cookie));
        }
        children
    }
}
