//! Loads extent maps, and bounds the memory that the mounts of a process spend on them.
//!
//! Chunks leave in the order in which they came, but one that had more hits than misses since its last turn gets another round.
//! Random reads of a map that exceeds the cache thus keep its complete chunks, which need the least memory for each hit.

use crate::data::Reader;
use crate::data::extent::ExtentTree;
use crate::data::map::{MapCache, chunks_of};
use crate::inode::{Inode, State};
use crate::tables::Tables;
use crate::types::Result;
use holdfast_meta_client::MapPart;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use holdfast_objstore_proto::stripe::INLINE_BYTES_MAX;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};

/// While the cache has room, a miss loads this much of the map around it. In a full cache, that would only evict as much.
const WARMING_BYTES: u64 = 256 << 10;
/// The limit on inline bytes also limits their files, each of which needs a map.
const INLINE_BYTES_PER_FILE: usize = 1024;
/// Bounds the time that one call spends on chunks that stay.
const SPARED_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct CachedMaps {
    /// It may be locked under an inode's lock. It also has entries of chunks that were forgotten since.
    order: Mutex<VecDeque<Queued>>,
    tickets: AtomicU64,
    totals: Arc<Totals>,
}

struct Queued {
    mount: Weak<Tables>,
    ino: InodeId,
    chunk: u32,
    ticket: u64,
}

#[derive(Default)]
struct Totals {
    chunks: AtomicUsize,
    bytes: AtomicUsize,
}

/// One file's part of the totals.
pub(in crate::data) struct Usage {
    totals: Arc<Totals>,
    chunks: usize,
    bytes: usize,
}

impl Usage {
    pub fn set(&mut self, chunks: usize, bytes: usize) {
        let bytes = bytes + 2 * chunks * size_of::<Queued>();
        self.totals.chunks.fetch_add(chunks.wrapping_sub(self.chunks), Relaxed);
        self.totals.bytes.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
        (self.chunks, self.bytes) = (chunks, bytes);
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        self.set(0, 0);
    }
}

impl CachedMaps {
    pub(super) fn usage(&self) -> Usage {
        Usage { totals: self.totals.clone(), chunks: 0, bytes: 0 }
    }

    pub fn bytes(&self) -> usize {
        self.totals.bytes.load(Relaxed)
    }

    fn evict_to(&self, bytes_max: usize) {
        let mut spared = 0;
        loop {
            let (is_full, mut order) = (self.bytes() > bytes_max, self.order.lock());
            let is_mostly_stale = order.len() > 2 * self.totals.chunks.load(Relaxed) && spared < SPARED_MAX;
            let Some(oldest) = order.pop_front_if(|_| is_full || is_mostly_stale) else { return };
            drop(order);
            let Some(inode) = oldest.mount.upgrade().and_then(|mount| mount.cached_inode(oldest.ino)) else { continue };
            let map = &mut inode.state.lock().data.map;
            let Some(chunk) = map.chunk(oldest.chunk).filter(|chunk| chunk.ticket == oldest.ticket) else { continue };
            if !is_full || spared < SPARED_MAX && chunk.net_hits.take() > 0 {
                spared += 1;
                self.order.lock().push_back(oldest);
            } else {
                map.forget_chunk(oldest.chunk);
            }
        }
    }
}

impl Reader {
    /// Reads `range` of the map, or at least its start, into the cache, unless the map is invalidated meanwhile.
    /// The caller must look again.
    pub(in crate::data) async fn load_map(&self, inode: &Arc<Inode>, range: Range<u64>) -> Result<()> {
        let s = self.delegations.session().await?;
        if self.tables.leased && range.start == 0 && Box::pin(self.load_with_guesses(&s, inode)).await? {
            return Ok(());
        }

        let has_room = self.has_map_room();
        // On hard disks, each stripe record of a fragmented chunk can cost a seek.
        let may_load_more = self.has_room_for_pages() && !self.tables.objects.has_hard_disks(None);
        let is_short = MapPart::within_chunk(&range).is_some();

        let is_large;
        let begun = {
            let mut st = inode.state.lock();
            if !st.lease.is_held() {
                return Ok(());
            }
            let map = &mut st.data.map;
            is_large = may_load_more && map.cached_chunks() >= self.tables.config.large_map_chunks;
            let unit = match is_large {
                _ if !has_room => 1,
                true if is_short => 1,
                true => CHUNK_BYTES,
                false => WARMING_BYTES,
            };
            let mut range = range.start / unit * unit..range.end.next_multiple_of(unit);
            // A window of read-ahead begins within the previous one's last chunk.
            while range.start + CHUNK_BYTES < range.end && map.knows(range.start..range.start + CHUNK_BYTES) {
                range.start += CHUNK_BYTES;
            }
            map.loads.covering(&range).map_or_else(|| Ok((map.epoch, map.loads.begin(&range), range)), Err)
        };

        let (epoch, load, range) = match begun {
            Ok(begun) => begun,
            Err(mut other) => {
                let _ = other.changed().await;
                return Ok(());
            }
        };

        self.tables.metrics().vfs_map_reads.inc();
        let part = s.meta.map_part(inode.ino, range).await.map_err(|e| self.delegations.meta_error(&s, e))?;
        // Before the part is added, so that it cannot be evicted before its reader has seen it.
        self.bound_maps();

        let mut st = inode.state.lock();
        let published = st.data.map.loads.end(load);
        if st.data.map.epoch == epoch && st.lease.is_held() && !s.is_over() {
            let chunks = chunks_of(&part.range);
            if is_short {
                st.data.map.count_miss(chunks.start);
            }
            self.keep_map(inode.ino, &mut st, part, &published);
            if chunks.len() > 1 {
                chunks.for_each(|index| _ = st.data.map.set_reported(index, true));
            } else if is_large && is_short {
                self.load_rest_in_background(inode, &mut st, chunks.start);
            }
        }
        Ok(())
    }

    /// Whether the cache may take more than reads ask for.
    fn has_map_room(&self) -> bool {
        self.maps.bytes() < self.tables.config.map_cache_bytes / 4 * 3
    }

    /// A page is sized for the free memory, so pages can fill more of the cache than a read's request.
    pub(super) fn has_room_for_pages(&self) -> bool {
        self.maps.bytes() < self.tables.config.map_cache_bytes / 16 * 15
    }

    pub(super) fn keep_map(&self, ino: InodeId, st: &mut State, part: MapPart, published: &ExtentTree) {
        st.data.map.load(part, published, &self.maps, &self.inlined, |chunk| {
            let ticket = self.maps.tickets.fetch_add(1, Relaxed);
            self.maps.order.lock().push_back(Queued { mount: Arc::downgrade(&self.tables), ino, chunk, ticket });
            ticket
        });
        self.note_inline(ino, &st.data.map);
    }

    /// For a file without committed extents. One request brings much of a longer file's map, so the first chunk is enough.
    pub(in crate::data) fn keep_empty_map(&self, ino: InodeId, st: &mut State) {
        self.keep_map(ino, st, MapPart { file_size: 0, range: 0..CHUNK_BYTES, extents: Vec::new() }, &ExtentTree::default());
    }

    /// Call it when extents were added to a map.
    pub(in crate::data) fn note_inline(&self, ino: InodeId, map: &MapCache) {
        if map.has_inline() {
            self.files_with_inline.lock().insert(ino);
        }
    }

    /// Call it without an inode's lock.
    pub(in crate::data) fn bound_maps(&self) {
        self.shrink_inline(self.tables.config.inline_cache_bytes_max);
        self.maps.evict_to(self.tables.config.map_cache_bytes);
    }

    /// Call it without an inode's lock.
    pub(in crate::data) fn shrink_inline(&self, bytes_max: usize) {
        loop {
            let files_max = if self.inlined.bytes() > bytes_max { 0 } else { bytes_max / INLINE_BYTES_PER_FILE };
            let Some(oldest) = self.files_with_inline.lock().pop_beyond(files_max) else { return };
            let Some(inode) = self.tables.cached_inode(oldest) else { continue };
            let mut st = inode.state.lock();
            if st.size() <= INLINE_BYTES_MAX as u64 {
                // The rest of this map would save no request.
                st.data.map.forget_chunk(0);
            }
            st.data.map.forget_inline();
        }
    }

    /// The memory of the cached extent maps of all mounts of the process.
    pub fn map_cache_bytes(&self) -> usize {
        self.maps.bytes()
    }
}
