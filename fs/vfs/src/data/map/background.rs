//! Loads the rest of a large map in pages, while each read waits only for its own extent.
//!
//! No read waits for a page. A page fits into the free part of the cache, and requests no compaction.
//! Each miss pays for a few pages, so the work follows the reads and not the size of the file.

use crate::data::Reader;
use crate::data::map::{MapCache, by_chunk, chunk_range, chunks_of};
use crate::inode::{Inode, State};
use holdfast_meta_client::MapPart;
use holdfast_objstore_base::{exec, failpoint};
use holdfast_objstore_proto::meta::{CHUNK_BYTES, MapQuery, PageRecords};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// A step loads one page, or passes as many cached chunks as a page has.
const STEPS_PER_MISS: u32 = 4;
const STEPS_SAVED_MAX: u32 = 64;
/// The most that the cache needs for a new chunk, or for an extent with a stripe of its own.
const ITEM_BYTES: usize = 256;

/// What consecutive pages share.
#[derive(Default)]
pub(super) struct Paging {
    records: PageRecords,
    /// The map's epoch when the records arrived. A read that finds a record out of date raises it.
    epoch: u64,
}

impl MapCache {
    /// The first consecutive chunks within `range` that are not completely known. Without any, an empty range at its end.
    fn first_gap(&self, range: Range<u64>) -> Range<u64> {
        let in_file = |(index, part): (u32, Range<u32>)| {
            let base = chunk_range(index).start;
            base + u64::from(part.start)..base + u64::from(part.end)
        };
        let parts = by_chunk(range.clone()).map(in_file);
        let gap = parts.skip_while(|part| self.knows(part.clone())).take_while(|part| !self.knows(part.clone()));
        gap.reduce(|first, next| first.start..next.end).unwrap_or(range.end..range.end)
    }
}

impl Reader {
    /// Call it after a miss in `chunk` has been served.
    pub(super) fn load_rest_in_background(&self, inode: &Arc<Inode>, st: &mut State, chunk: u32) {
        let Some((known, me)) = st.data.map.known.as_mut().zip(self.me.upgrade()) else { return };
        if let Some(credit) = known.credit.upgrade() {
            credit.store((credit.load(Relaxed) + STEPS_PER_MISS).min(STEPS_SAVED_MAX), Relaxed);
            return;
        }

        let credit = Arc::new(AtomicU32::new(STEPS_PER_MISS));
        known.credit = Arc::downgrade(&credit);
        let (inode, start, end) = (inode.clone(), chunk_range(chunk).start, st.data.committed_size.next_multiple_of(CHUNK_BYTES));
        drop(self.tables.runtime.spawn(exec::background(async move { me.load_rest(&inode, &credit, [start..end, 0..start]).await })));
    }

    async fn load_rest(&self, inode: &Inode, credit: &Arc<AtomicU32>, ranges: [Range<u64>; 2]) -> Option<()> {
        let mut paging = Paging::default();
        for mut rest in ranges {
            while !rest.is_empty() {
                let gap = {
                    // The credit changes only under this lock. A map that was forgotten meanwhile has another one.
                    let st = inode.state.lock();
                    st.data.map.known.as_ref().filter(|known| known.credit.as_ptr() == Arc::as_ptr(credit))?;
                    credit.store(credit.load(Relaxed).checked_sub(1)?, Relaxed);
                    st.data.map.first_gap(rest.start..rest.end.min(rest.start + MapQuery::CHUNKS_MAX * CHUNK_BYTES))
                };
                rest.start = if gap.is_empty() { gap.end } else { self.load_page(inode, gap, &mut paging).await? };

                // In the leader's own process, nothing above waits.
                tokio::task::yield_now().await;
            }
        }
        Some(())
    }

    /// Loads the start of `range` into the cache, and returns where the page ended. `None` if nothing was kept.
    pub(super) async fn load_page(&self, inode: &Inode, range: Range<u64>, paging: &mut Paging) -> Option<u64> {
        // Extents and chunks together take half of the free memory at most.
        let items_max = self.free_map_bytes() / 4 / ITEM_BYTES;
        if items_max == 0 || !self.has_room_for_pages() || self.tables.is_stopping() {
            return None;
        }
        let range = range.start..range.end.min(range.start + MapQuery::CHUNKS_MAX.min(items_max as u64) * CHUNK_BYTES);

        let s = self.tables.current_session();
        let (epoch, load) = {
            let mut st = inode.state.lock();
            if !st.lease.may_cache() || st.namespace.origin() > 0 {
                return None;
            }
            (st.data.map.epoch, st.data.map.loads.begin_in_background(&range))
        };
        if paging.epoch != epoch {
            *paging = Paging { records: PageRecords::default(), epoch };
        }

        let extents_max = items_max.min(MapQuery::EXTENTS_MAX);
        let query = MapQuery { ino: inode.ino, range: range.clone(), extents_max, known: paging.records.ranges() };
        self.tables.metrics().vfs_map_pages.inc();
        let page = s.meta.map_page(query).await.map_err(|e| self.delegations.meta_error(&s, e)).ok()?;
        self.tables.metrics().vfs_map_page_records.inc_by(page.records.len() as u64);
        let (end, extents) = (page.end, page.extents.len());
        let parts = paging.records.resolve(&range, page)?;
        let has_room = (extents + chunks_of(&(range.start..end)).len()) * ITEM_BYTES <= self.free_map_bytes();

        let mut st = inode.state.lock();
        let published = st.data.map.loads.end(load);
        if !has_room || st.data.map.epoch != epoch || !st.lease.is_held() || s.is_over() {
            return None;
        }
        failpoint::reached("vfs.map_page_kept");
        for (range, extents) in parts {
            let part = MapPart { file_size: st.data.committed_size, range, extents };
            self.keep_map(inode.ino, &mut st, part, &published);
        }
        Some(end)
    }

    fn free_map_bytes(&self) -> usize {
        self.tables.config.map_cache_bytes.saturating_sub(self.maps.bytes())
    }
}
