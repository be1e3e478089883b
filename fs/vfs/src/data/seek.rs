//! lseek with SEEK_DATA and SEEK_HOLE, from the layers a read looks through.
//!
//! Extents have any byte offset, but only whole blocks are reported as holes. GNU tar copies the reported ranges into its sparse map,
//! and other readers extract the wrong bytes if a range is not a multiple of 512 bytes.
//!
//! A mapping stores to the kernel's pages without a request. While the file is open for writing, each such page counts as data.

use crate::data::Reader;
use crate::data::map::chunk_range;
use crate::data::read::Source;
use crate::delegations::acquire::Mode;
use crate::inode::{Inode, State};
use crate::types::{BLKSIZE, Error, HandleId, Result, Seek};
use holdfast_meta_client::Use;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use std::sync::Arc;

const BLOCK_BYTES: u64 = BLKSIZE as u64;

impl Reader {
    /// The first offset at or after `offset` that is data, or a hole (the end of the file is one). `NoSuchOffset` past the end.
    pub async fn lseek(&self, id: HandleId, offset: u64, seek: Seek) -> Result<u64> {
        self.tables.metrics().vfs_ops.inc();
        let inode = self.tables.handle(id)?.inode.clone();
        inode.check_readable(id).await?;
        // A page leaves these ranges only after its bytes have arrived, so they are read first.
        let stores = inode.state.lock().possible_stores(offset);

        if seek == Seek::Data {
            let stored = match self.seek_in_layers(&inode, offset, seek).await {
                Err(Error::NoSuchOffset) if !stores.is_empty() => None,
                found => Some(found?),
            };
            let Some(first) = stores.first().map(|range| range.start) else { return stored.ok_or(Error::NoSuchOffset) };
            let size = self.delegations.current_attr(&inode).await?.size;
            let mapped = (first < size).then(|| offset.max(first - first % BLOCK_BYTES));
            return stored.into_iter().chain(mapped).min().ok_or(Error::NoSuchOffset);
        }

        let mut hole = self.seek_in_layers(&inode, offset, seek).await?;
        for range in stores {
            if range.start < hole.saturating_add(BLOCK_BYTES) && hole < range.end {
                let after = range.end.checked_next_multiple_of(BLOCK_BYTES).unwrap_or(u64::MAX);
                hole = match self.seek_in_layers(&inode, after, seek).await {
                    Err(Error::NoSuchOffset) => return Ok(self.delegations.current_attr(&inode).await?.size.max(hole)),
                    found => found?,
                };
            }
        }
        Ok(hole)
    }

    async fn seek_in_layers(&self, inode: &Arc<Inode>, offset: u64, seek: Seek) -> Result<u64> {
        let mut at = offset - offset % BLOCK_BYTES;
        // The first block boundary after the data seen so far.
        let mut hole_start = at;
        loop {
            let size = match self.delegations.hold(inode, Use::Read).await? {
                // Shared: all of it counts as data, which is always allowed.
                Mode::Through(_) => {
                    let size = self.delegations.current_attr(inode).await?.size;
                    return (offset < size).then_some(if seek == Seek::Data { offset } else { size }).ok_or(Error::NoSuchOffset);
                }
                Mode::Held => inode.state.lock().size(),
            };
            if offset >= size || (at >= size && seek == Seek::Data) {
                return Err(Error::NoSuchOffset);
            }
            if at >= size {
                return Ok(hole_start.clamp(offset, size));
            }
            let range = at..chunk_range((at / CHUNK_BYTES) as u32).end.min(size);
            // The maps of the next chunks will be wanted too.
            let wanted = at..(range.end + 64 * CHUNK_BYTES).min(size);
            let Some(sources) = self.layers(inode, &range, &wanted).await? else { continue };
            for source in sources {
                let (hole, len) = match source {
                    Source::Hole(n) => (true, n),
                    Source::Memory(d) => (false, d.len() as u64),
                    Source::Stripe(_, r) => (false, (r.end - r.start) as u64),
                };
                match (seek, hole) {
                    (Seek::Data, false) => return Ok(offset.max(at - at % BLOCK_BYTES)),
                    (Seek::Hole, true) if at + len >= hole_start + BLOCK_BYTES => return Ok(offset.max(hole_start)),
                    (Seek::Hole, false) => hole_start = (at + len).next_multiple_of(BLOCK_BYTES),
                    (_, true) => {}
                }
                at += len;
            }
            if seek == Seek::Data {
                at = self.next_data(inode, at).await?.unwrap_or(size).max(at);
            }
            // Where metadata is at hand nothing above waits, and the thread serves others too.
            tokio::task::yield_now().await;
        }
    }

    /// Where data may begin from `at`, a chunk's border, on: a sparse file may have more chunks than there is time to look at.
    async fn next_data(&self, inode: &Inode, at: u64) -> Result<Option<u64>> {
        // First, since what is published meanwhile is found in the map.
        let unpublished = inode.state.lock().first_unpublished(at);
        if inode.state.lock().namespace.origin() > 0 {
            return Ok(unpublished);
        }
        let s = self.delegations.session().await?;
        let mapped = s.meta.next_chunk(inode.ino, (at / CHUNK_BYTES) as u32).await.map_err(|e| self.delegations.meta_error(&s, e))?;
        Ok(mapped.map(|c| chunk_range(c).start).into_iter().chain(unpublished).min())
    }
}

impl State {
    pub(crate) fn has_unpublished(&self, bytes: &std::ops::Range<u64>) -> bool {
        !bytes.is_empty() && self.first_unpublished(bytes.start).is_some_and(|first| first < bytes.end)
    }

    /// Where the first bytes from `at` on begin that metadata does not know of.
    fn first_unpublished(&self, at: u64) -> Option<u64> {
        let all = at..u64::MAX;
        let pages = self.data.pages.overlaps(all.clone()).map(|(o, _)| o).next();
        let pending = self.data.unpublished.pending.overlaps(all.clone()).map(|(o, _)| o).next();
        let flights = self.data.unpublished.flights_down();
        let flights = flights.filter_map(|seq| self.data.unpublished.flight_overlaps(seq, all.clone()).first().map(|(o, _)| *o));
        flights.chain(pages).chain(pending).min()
    }
}
