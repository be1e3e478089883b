//! The names and the listing of a directory, cached under its delegation.
//!
//! Every name with a queued change is in the cache, so the metadata service can answer for all others.
//! Only the service assigns cookies. A change therefore drops the listing, and the next readdir first commits the queue.

use crate::inode::{Inode, State};
use crate::names::Names;
use crate::tables::resident::Charge;
use crate::tables::session::Session;
use crate::types::Result;
use bytes::Bytes;
use holdfast_meta_client::{DirPage, DirQuery, Grant, Use};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::DirEntry;
use std::collections::HashMap;

/// The cookie of `..`. Entries follow it.
pub(crate) const FIRST_COOKIE: u64 = 2;
/// Entries per request for a page that is cached, and for one that is not. The kernel takes about 128 at a time.
const CACHED_PAGE: usize = 512;
const PAGE: usize = 128;
/// A directory of up to this size is read whole before its first queued create. New names then need no lookup.
const PRELOAD_MAX: u64 = 2048;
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
    charge: Charge,
}

/// The first entries of the directory, without gaps.
struct Listing {
    parent: InodeId,
    entries: Vec<DirEntry>,
    is_whole: bool,
}

impl DirCache {
    pub fn start_empty(&mut self, parent: InodeId) {
        (self.others, self.listing) = (Slot::Absent, Some(Listing { parent, entries: Vec::new(), is_whole: true }));
    }

    pub fn learn(&mut self, name: &[u8], slot: Slot) {
        let bytes = NAME_BYTES + 2 * name.len();
        if slot == self.others {
            self.charge.shrink(self.names.remove(name).map_or(0, |_| bytes));
        } else if self.names.insert(Bytes::copy_from_slice(name), slot).is_none() {
            self.charge.grow(bytes);
        }
    }

    pub fn change(&mut self, name: &[u8], slot: Slot) {
        self.drop_listing();
        self.learn(name, slot);
    }

    pub fn drop_listing(&mut self) {
        self.listing = None;
    }

    fn listed_to(&self) -> u64 {
        self.listing.as_ref().and_then(|listing| listing.entries.last()).map_or(FIRST_COOKIE, |entry| entry.cookie)
    }

    fn extend(&mut self, page: &DirPage) {
        page.entries.iter().for_each(|entry| self.learn(&entry.name, Slot::Present(entry.ino)));
        let listing = self.listing.get_or_insert(Listing { parent: page.parent, entries: Vec::new(), is_whole: false });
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
        })
    }

    /// Whether a page after this cookie would continue the cached listing.
    fn continues_listing(&self, after: u64, bytes_max: usize) -> bool {
        let (listed_to, bytes) =
            self.namespace.entries.as_ref().map_or((FIRST_COOKIE, 0), |cache| (cache.listed_to(), cache.charge.bytes()));
        after == listed_to && bytes.max(self.size() as usize * NAME_BYTES) < bytes_max
    }
}

impl Inode {
    /// A synchronous command is about to change `name`.
    pub(crate) fn forget_name(&self, name: &[u8]) {
        if let Some(cache) = &mut self.state.lock().namespace.entries {
            cache.change(name, Slot::Unknown);
        }
    }
}

impl Names {
    /// Only while the directory is held.
    pub(super) fn entries_of<'a>(&self, st: &'a mut State) -> &'a mut DirCache {
        st.namespace.entries.get_or_insert_with(|| {
            Box::new(DirCache { names: HashMap::new(), others: Slot::Unknown, listing: None, charge: self.tables.resident.charge(0) })
        })
    }

    fn directory_bytes_max(&self) -> usize {
        self.tables.cache_bytes_max() / 4
    }

    /// Empties the cache of a directory that has outgrown its share of memory.
    pub(super) async fn bound_entries(&self, s: &Session, dir: &Inode) -> Result<()> {
        if dir.state.lock().namespace.entries.as_ref().is_some_and(|cache| cache.charge.bytes() > self.directory_bytes_max()) {
            s.queue.drain().await?;
            let mut st = dir.state.lock();
            if st.namespace.queued == 0 {
                st.namespace.entries = None;
            }
        }
        Ok(())
    }

    pub(super) async fn load_small_directory(&self, s: &Session, dir: &Inode) -> Result<()> {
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

    /// The entries above a cookie. The page's grant says whether the kernel may cache them.
    pub(super) async fn page(&self, s: &Session, dir: &Inode, after: u64, with_children: bool) -> Result<DirPage> {
        let granting = self.delegations.granting();
        let (queued, entries_max) = {
            let st = dir.state.lock();
            if let Some(page) = st.cached_page(after) {
                return Ok(page);
            }
            (st.namespace.queued, if st.continues_listing(after, self.directory_bytes_max()) { CACHED_PAGE } else { PAGE })
        };
        s.queue.commit_through(queued).await?;
        let mut page = s
            .meta
            .dir_page(DirQuery { dir: dir.ino, after, entries_max, with_children })
            .await
            .map_err(|e| self.delegations.meta_error(s, e))?;
        for (attr, grant) in std::mem::take(&mut page.children) {
            let child = self.tables.looked_up(attr.ino, attr.kind);
            self.delegations.granted(s, &granting, &child, &attr, grant, Use::Read);
            // It stays cached for the lookup that usually follows.
            child.state.lock().remove_lookups(1);
        }
        let mut st = dir.state.lock();
        self.delegations.accept_grant(s, dir, &mut st, page.grant, Use::Read);
        if !st.is_fresh(s, &granting, page.grant) {
            page.grant = Grant::Through;
        } else if st.continues_listing(after, self.directory_bytes_max()) {
            self.entries_of(&mut st).extend(&page);
        }
        Ok(page)
    }
}
