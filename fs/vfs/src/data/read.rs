//! read: dirty pages over flights over pending extents over the committed map over zeroes.
//!
//! What always holds: a read sees every write that returned before it; the layers are looked at in one critical section; stripes are read without any
//! lock; what the devices no longer hold makes the map be read again, until it leads to the same failure twice.

use crate::data::fragments::{is_fragmented, stripe_ranges, worth_prefetching};
use crate::data::map::chunks_of;
use crate::data::outage::ReadWait;
use crate::data::readahead::{Advice, Fetch};
use crate::data::write::FILE_BYTES_MAX;
use crate::data::{Reader, blocks};
use crate::delegations::acquire::Mode;
use crate::delegations::guesses::Want;
use crate::error;
use crate::handle::Handle;
use crate::inode::{Inode, State};
use crate::types::{Error, ReadArgs, ReadKind, Result};
use bytes::Bytes;
use futures::future::{join, join_all};
use holdfast_meta_client::{MapPart, Use};
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_base::{BoxFuture, exec, failpoint};
use holdfast_objstore_client as objects;
use holdfast_objstore_proto::gather::gather;
use holdfast_objstore_proto::meta::MappedExtent;
use holdfast_objstore_proto::{StripeId, StripeMeta};
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

/// Stripe reads in flight for one request.
const READ_DEPTH: usize = 256;
/// A stream waits for its map, so it reads this much more of it at a time.
const STREAM_MAP_BYTES: u64 = 32 << 20;
/// Read-ahead skips what the kernel has only from this length on. Shorter gaps would cut it into many small fetches.
const SKIPPED_BYTES_MIN: u64 = 256 << 10;

/// Where some bytes of a read come from.
#[derive(Debug, Clone)]
pub(crate) enum Source {
    Memory(Bytes),
    Stripe(Arc<StripeMeta>, Range<u32>),
    Hole(u64),
}

pub(crate) type Sources = SmallVec<Source, 2>;

/// A read's pieces in order, or that part of the map is not known.
pub(crate) enum Layers {
    Ready(Sources),
    MapNeeded,
}

/// Whether a read that failed on `stripe` should reload the map and retry. Compaction may move the data any number of times, but each move
/// leads to a new stripe: only a second failure on the same stripe is final.
fn may_have_moved(failed: &mut Vec<StripeId>, stripe: StripeId) -> bool {
    let first = !failed.contains(&stripe);
    failed.push(stripe);
    first
}

/// Cuts the `bytes` of a stripe, which lie at `offset` in the file, down to the file's `parts`. Each piece has its offset in the file.
fn within_parts(offset: u64, bytes: &Range<u32>, parts: &[Range<u64>]) -> impl Iterator<Item = (u64, Range<u32>)> {
    let (first, end) = (bytes.start, offset + bytes.len() as u64);
    let in_stripe = move |at: u64| first + (at - offset) as u32;
    let pieces = parts.iter().map(move |part| part.start.max(offset)..part.end.min(end)).filter(|piece| !piece.is_empty());
    pieces.map(move |piece| (piece.start, in_stripe(piece.start)..in_stripe(piece.end)))
}

static ZEROES: [u8; 64 << 10] = [0; 64 << 10];

/// `len` zero bytes in shared pieces.
pub(super) fn zeroes(mut len: u64, out: &mut Vec<Bytes>) {
    while len > 0 {
        let n = len.min(ZEROES.len() as u64);
        out.push(Bytes::from_static(&ZEROES[..n as usize]));
        len -= n;
    }
}

/// Finished or dropped, the read is no longer under way.
struct Reading<'a>(&'a Inode);

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.0.state.lock().data.reading -= 1;
        self.0.changed.notify_waiters();
    }
}

impl Reader {
    /// Up to `len` bytes from `offset`, fewer only at the end of the file, in pieces.
    pub async fn read(&self, a: ReadArgs) -> Result<Vec<Bytes>> {
        self.read_for(a, ReadKind::Plain).await
    }

    /// Like `read`, for any request of the kernel.
    pub async fn read_for(&self, a: ReadArgs, kind: ReadKind) -> Result<Vec<Bytes>> {
        let fills_cache = kind == ReadKind::Fill;
        self.tables.metrics().vfs_ops.inc();
        super::note_awaited_transfer(a.len as usize);
        // SQLite reads its mapped index before it asks for a lock. A failed fault would kill the program, which an error does not.
        let faulting = if fills_cache { self.delegations.detached_handle(a.handle).filter(|handle| !handle.is_paged()) } else { None };
        let handle = faulting.map_or_else(|| self.tables.handle(a.handle), Ok)?;
        let fills_shared_cache = fills_cache && self.tables.is_shared();
        if !handle.readable() {
            return Err(Error::BadHandle);
        }
        let inode = &handle.inode;
        let range = a.offset..a.offset.saturating_add(a.len as u64);
        if fills_cache && inode.state.lock().kernel.has_filled(&range) {
            handle.readahead.lock().note_refill();
        }
        let _fill = fills_cache.then(|| inode.begin_fill(range.clone(), fills_shared_cache));
        inode.until(|st| st.session.admits_readers().then(|| st.kernel.admit_fill(&range))).await;
        let bypasses_pages = kind == ReadKind::Plain && !handle.is_paged() && handle.flags & libc::O_DIRECT == 0;
        // On a remote mount, a read after a write makes the kernel drop all pages of the file.
        let loses_pages = fills_cache && self.tables.config.cache_rw && self.tables.leased && handle.is_paged() && handle.writable();
        let keeps_blocks = (bypasses_pages || loses_pages) && u64::from(a.len) <= blocks::READ_BYTES_MAX;
        let mut is_size_checked = false;
        loop {
            // A page that a writable mapping may dirty is read only under a grant that foreign readers recall.
            let using = {
                let st = inode.state.lock();
                if st.writers > 0 && !st.lease.is_held() { Use::Write } else { Use::Read }
            };
            let mode = if fills_shared_cache && handle.writable() {
                Box::pin(self.delegations.hold_for_page(inode, true)).await?
            } else {
                match self.delegations.hold_any(inode, using).await? {
                    // S3 readers contend for the files of a bucket's only mount too.
                    Mode::Through(_) if fills_shared_cache || fills_cache && using == Use::Write => {
                        Box::pin(self.delegations.hold_for_page(inode, false)).await?
                    }
                    mode => mode,
                }
            };
            self.tables.note_read(&handle, mode.committed());
            let data = match mode {
                Mode::Held if fills_shared_cache && !is_size_checked && range.end > inode.state.lock().size() => {
                    self.kernel.refresh_before_short_read(inode).await;
                    is_size_checked = true;
                    continue;
                }
                Mode::Through(_) => {
                    let _uncache = fills_cache.then(|| self.kernel.uncache_after(inode, range.clone()));
                    self.read_through(&handle, range.clone(), kind).await?
                }
                Mode::Held => match self.read_held(&handle, range.clone(), kind, keeps_blocks).await? {
                    Some(data) => data,
                    None => continue,
                },
            };
            inode.check_readable(a.handle).await?;
            // An eviction during the read may have taken the lock that protected these bytes.
            if !(fills_cache && handle.is_detached() && !handle.is_paged()) {
                handle.check_lock()?;
            }
            let bytes: u64 = data.iter().map(|d| d.len() as u64).sum();
            if fills_cache && bytes < u64::from(a.len) {
                self.kernel.note_short_fill(inode, range.end);
            }
            self.tables.count_read(&handle, bytes);
            if keeps_blocks {
                self.blocks.note_read(bytes);
            }
            return Ok(data);
        }
    }

    /// Empties the cache of small reads, which the mounts of a process share, and drops the inline bytes of this mount's maps.
    pub fn drop_blocks(&self) {
        self.blocks.clear();
        self.shrink_inline(0);
    }

    fn advise(&self, handle: &Handle, range: &Range<u64>, kind: ReadKind) -> (Advice, Fetch) {
        let page_bytes = self.kernel.features().page_bytes;
        handle.readahead.lock().plan(
            range,
            kind,
            page_bytes,
            self.tables.config.readahead_bytes_max,
            &*self.tables.objects,
            self.tables.bucket.id,
        )
    }

    /// The parts of `ahead` that the kernel will still ask for, in order.
    fn unread_parts(&self, handle: &Handle, ahead: &Range<u64>, kind: ReadKind) -> Vec<Range<u64>> {
        let skips_filled = kind == ReadKind::Fill && handle.readahead.lock().may_skip_filled();
        if skips_filled { handle.inode.state.lock().kernel.unfilled(ahead, SKIPPED_BYTES_MIN) } else { vec![ahead.clone()] }
    }

    /// `sources` cover `range`. The stream fetches only the `parts` of it.
    fn feed_stream(&self, handle: &Handle, range: Range<u64>, sources: Sources, parts: &[Range<u64>]) {
        let (mut stored, mut offset) = (Vec::new(), range.start);
        if is_fragmented(&sources) {
            handle.readahead.lock().note_fragments();
            self.prefetch_sources(sources.clone());
        } else {
            for source in &sources {
                offset += match source {
                    Source::Memory(data) => data.len() as u64,
                    Source::Hole(len) => *len,
                    Source::Stripe(stripe, bytes) => {
                        stored.extend(within_parts(offset, bytes, parts).map(|(offset, bytes)| (offset, stripe, bytes)));
                        bytes.len() as u64
                    }
                };
            }
        }
        if let Some(stream) = &mut handle.readahead.lock().stream {
            self.tables.metrics().vfs_prefetched.inc_by(self.origin().sync_scope(|| stream.fetch(range, stored)));
        }
    }

    /// `None`: the grant went away, begin again.
    async fn read_held(&self, handle: &Handle, range: Range<u64>, kind: ReadKind, keeps_blocks: bool) -> Result<Option<Vec<Bytes>>> {
        let inode = &handle.inode;
        let (_reading, size) = {
            let mut st = inode.state.lock();
            if !st.lease.is_held() {
                return Ok(None);
            }
            st.kept_meanwhile(&range);
            self.watch_moves(inode, &mut st);
            if range.start == 0 {
                self.delegations.note_use(&mut st, Want::Map);
            }
            if keeps_blocks
                && let Layers::Ready(sources) = st.layers(range.clone())
                && let Some(data) = self.blocks.get(&sources)
            {
                self.tables.metrics().vfs_block_hits.inc();
                return Ok(Some(data));
            }
            st.data.reading += 1;
            (Reading(inode), st.size())
        };
        let (ahead, fetch) = self.advise(handle, &range, kind);
        if range.start == 0 {
            self.read_neighbours_ahead(inode.ino, size);
        }
        let is_first = handle.readahead.lock().is_unread();
        self.note_read_of_file(handle, &range, size);
        if is_first && self.begins_whole_file(&range, size) {
            Box::pin(self.fetch_whole_file(handle, size)).await;
        }
        let wanted = range.start..range.end.max(ahead.prefetch.end);
        if ahead.hit {
            self.tables.metrics().vfs_readahead_hits.inc();
        }
        let mut rest_of_call = None;
        if fetch == Fetch::Stream {
            // This read may lie in the first shard, so it must find that fetch.
            let mapped = ahead.prefetch.start..ahead.prefetch.end.saturating_add(STREAM_MAP_BYTES);
            if let Ok(Some(sources)) = Box::pin(self.layers(inode, &ahead.prefetch, &mapped)).await {
                let parts = self.unread_parts(handle, &ahead.prefetch, kind);
                self.feed_stream(handle, ahead.prefetch, sources, &parts);
            }
        } else if fetch == Fetch::RestOfCall {
            // A network hides its latency when it has all parts at once. A local device would only deliver the first part later.
            match self.tables.leased || self.tables.config.batch_writeback {
                true => Box::pin(self.prefetch(inode, ahead.prefetch)).await,
                false => rest_of_call = Some(range.end..ahead.prefetch.end),
            }
        } else if fetch == Fetch::FaultRun {
            Box::pin(self.prefetch(inode, ahead.prefetch)).await;
        } else if fetch == Fetch::Window
            && let Some(me) = self.me.upgrade()
        {
            let parts = self.unread_parts(handle, &ahead.prefetch, kind);

            // It begins when this read waits for its own bytes.
            let inode = inode.clone();
            exec::spawn_nearby(&self.tables.runtime, async move {
                for part in parts {
                    me.prefetch(&inode, part).await;
                }
            });
        } else if let Fetch::Strides(strides) = fetch
            && let Some(me) = self.me.upgrade()
        {
            let inode = inode.clone();
            exec::spawn_nearby(&self.tables.runtime, async move {
                for range in strides.ranges() {
                    me.prefetch(&inode, range).await;
                }
            });
        }
        let (mut failed, mut wait) = (Vec::new(), ReadWait::default());
        let began_ns = ahead.hit.then(|| self.tables.clock.boot_ns());
        let data = loop {
            let Some(sources) = self.layers(inode, &range, &wanted).await? else { return Ok(None) };
            if ahead.is_sequential && is_fragmented(&sources) {
                handle.readahead.lock().note_fragments();
                self.report_fragments(handle, range.start);
            }
            match self.fetch(sources, keeps_blocks).await {
                Ok(data) => break data,
                // Repair may have moved or rewritten it since the map was read.
                Err(objects::Error::Gone { stripe } | objects::Error::Lost { stripe, .. }) if may_have_moved(&mut failed, stripe) => {
                    failpoint::reached("vfs.read_again");
                    self.tables.metrics().vfs_stale_reads.inc();
                    tracing::debug!(%stripe, "gone or moved: reading the map again");
                    let map = &mut inode.state.lock().data.map;
                    if ahead.hit {
                        // A sequential reader will meet the other stale chunks next.
                        map.forget();
                    } else {
                        map.epoch += 1;
                        chunks_of(&range).for_each(|chunk| map.forget_chunk(chunk));
                    }
                }
                Err(e) if self.may_read_again(&e, &mut wait).await => {}
                Err(e) => return Err(error::from_objects(e)),
            }
        };
        if let Some(began_ns) = began_ns {
            handle.readahead.lock().waited(range.end - range.start, self.tables.clock.boot_ns().saturating_sub(began_ns));
        }
        if let Some(rest) = rest_of_call {
            Box::pin(self.prefetch(inode, rest)).await;
            // The fetches reach the device before the reply's copy occupies this thread.
            tokio::task::yield_now().await;
        }
        Ok(Some(data))
    }

    /// Looks through the layers, reading the map of `wanted` (at least `range`) where it is not known. `None`: the grant went away.
    pub(super) async fn layers(&self, inode: &Arc<Inode>, range: &Range<u64>, wanted: &Range<u64>) -> Result<Option<Sources>> {
        loop {
            let missing = {
                let st = inode.state.lock();
                if !st.lease.is_held() {
                    return Ok(None);
                }
                match st.layers(range.clone()) {
                    Layers::Ready(sources) => return Ok(Some(sources)),
                    Layers::MapNeeded => wanted.start..wanted.end.min(st.size()),
                }
            };
            self.load_map(inode, missing).await?;
        }
    }

    /// Reads the pieces, several stripes at once.
    async fn fetch(&self, sources: Sources, keeps_blocks: bool) -> std::result::Result<Vec<Bytes>, objects::Error> {
        if let [Source::Stripe(stripe, range)] = &sources[..] {
            return self.read_stripe(stripe, range.clone(), keeps_blocks).await;
        }
        // `gather` reads across gaps, which exact read-ahead has left out.
        let (mut exact, mut others, mut is_exact) = (Vec::new(), Vec::new(), Vec::new());
        for (stripe, range) in stripe_ranges(&sources) {
            let is_prefetched = self.tables.objects.is_prefetched_exactly(stripe, range.start);
            is_exact.push(is_prefetched);
            if is_prefetched { exact.push(self.read_stripe(stripe, range, keeps_blocks)) } else { others.push((stripe, range)) }
        }

        let gathered = gather(&others, READ_DEPTH, |stripe, range| self.read_stripe(stripe, range, keeps_blocks));
        // Otherwise each read of a lone request would poll for its own completion before the next one starts.
        let (gathered, exact) = Box::pin(exec::side_by_side(join(gathered, join_all(exact)))).await;
        let (mut gathered, mut exact) = (gathered.into_iter(), exact.into_iter());
        let mut read = is_exact.into_iter().filter_map(|is_exact| if is_exact { exact.next() } else { gathered.next() });
        let mut out = Vec::new();
        for source in &sources {
            match source {
                Source::Memory(data) => out.push(data.clone()),
                Source::Hole(len) => zeroes(*len, &mut out),
                Source::Stripe(..) => out.extend(read.next().expect("one answer per stripe")?),
            }
        }
        Ok(out)
    }

    fn read_stripe<'a>(
        &'a self,
        stripe: &'a Arc<StripeMeta>,
        range: Range<u32>,
        keeps_blocks: bool,
    ) -> BoxFuture<'a, objects::Result<Vec<Bytes>>> {
        let (objects, origin) = (&*self.tables.objects, self.origin());
        if keeps_blocks {
            Box::pin(origin.scope(self.blocks.read(objects, stripe, range)))
        } else {
            Box::pin(origin.scope(objects.read(stripe, range)))
        }
    }

    /// Reads wait in the turn of the mount's bucket.
    pub(super) fn origin(&self) -> Origin {
        Origin::in_bucket(self.tables.bucket.id.0)
    }

    /// Asks for the stripes of `range`.
    pub(super) async fn prefetch(&self, inode: &Arc<Inode>, range: Range<u64>) {
        // A read of the map that fails, or a grant that goes, only costs the read-ahead.
        let Ok(Some(sources)) = self.layers(inode, &range, &range).await else { return };
        self.prefetch_sources(sources);
    }

    pub(super) fn prefetch_sources(&self, sources: Sources) {
        let objects = &self.tables.objects;
        if is_fragmented(&sources) && !objects.has_hard_disks(Some(self.tables.bucket.id)) {
            let slices = Vec::from_iter(stripe_ranges(&sources));
            if self.origin().sync_scope(|| objects.prefetch_exactly(&slices)) {
                self.tables.metrics().vfs_prefetched.inc_by(slices.iter().map(|(_, range)| range.len() as u64).sum());
                return;
            }
        }

        let [runs, fragments] = worth_prefetching(&sources);
        for (stripe, range) in runs {
            self.tables.metrics().vfs_prefetched.inc_by(range.len() as u64);
            self.origin().sync_scope(|| objects.prefetch(stripe, range));
        }
        // On hard disks, a window of fragments is seconds of seeks that other clients would wait behind.
        if !fragments.is_empty() && !objects.has_hard_disks(Some(self.tables.bucket.id)) {
            self.origin().sync_scope(|| objects.prefetch_fragments(&fragments));
        }
    }

    /// Without a grant: from committed state, nothing kept.
    async fn read_through(&self, handle: &Handle, range: Range<u64>, kind: ReadKind) -> Result<Vec<Bytes>> {
        let s = self.delegations.session().await?;
        let range = range.start.min(FILE_BYTES_MAX)..range.end.min(FILE_BYTES_MAX);
        // Stripes are immutable, so reading them ahead needs no grant.
        let (Advice { prefetch: ahead, .. }, fetch) = self.advise(handle, &range, kind);
        let wanted = range.start..ahead.end.clamp(range.end, FILE_BYTES_MAX);
        let (mut failed, mut wait) = (Vec::new(), ReadWait::default());
        loop {
            let MapPart { file_size: size, extents, .. } =
                s.meta.read_map(handle.inode.ino, range.clone(), wanted.end).await.map_err(|e| self.delegations.meta_error(&s, e))?;
            let range = range.start..range.end.min(size);
            if range.is_empty() {
                return Ok(Vec::new());
            }
            if fetch == Fetch::Stream {
                self.feed_stream(handle, ahead.clone(), committed(&extents, ahead.clone()), std::slice::from_ref(&ahead));
            } else {
                self.prefetch_sources(committed(&extents, ahead.clone()));
            }
            match self.fetch(committed(&extents, range), false).await {
                Ok(data) => return Ok(data),
                Err(objects::Error::Gone { stripe } | objects::Error::Lost { stripe, .. }) if may_have_moved(&mut failed, stripe) => {}
                Err(e) if self.may_read_again(&e, &mut wait).await => {}
                Err(e) => return Err(error::from_objects(e)),
            }
        }
    }
}

/// Pieces in order over a range, filled from the top layer down.
struct Cover {
    found: SmallVec<(u64, Source), 2>,
    left: SmallVec<Range<u64>, 2>,
}

impl Cover {
    /// Lays what `layer` has of each uncovered piece.
    fn lay<I: Iterator<Item = (u64, u64, Source)>>(&mut self, mut layer: impl FnMut(Range<u64>) -> I) {
        let mut left = SmallVec::new();
        for piece in std::mem::take(&mut self.left) {
            let mut at = piece.start;
            for (offset, len, source) in layer(piece.clone()) {
                if at < offset {
                    left.push(at..offset);
                }
                self.found.push((offset, source));
                at = offset + len;
            }
            if at < piece.end {
                left.push(at..piece.end);
            }
        }
        self.left = left;
    }

    /// In order; neighbours in one stripe become one piece.
    fn finish(mut self) -> Sources {
        self.found.extend(self.left.into_iter().map(|r| (r.start, Source::Hole(r.end - r.start))));
        self.found.sort_by_key(|(offset, _)| *offset);
        let mut out: Sources = SmallVec::with_capacity(self.found.len());
        for (_, source) in self.found {
            match (out.last_mut(), source) {
                (Some(Source::Stripe(a, r)), Source::Stripe(b, q)) if a.id == b.id && r.end == q.start => r.end = q.end,
                (Some(Source::Hole(n)), Source::Hole(m)) => *n += m,
                (_, source) => out.push(source),
            }
        }
        out
    }
}

impl State {
    /// What `range`, cut at the end of the file, consists of.
    pub(crate) fn layers(&self, range: Range<u64>) -> Layers {
        let range = range.start..range.end.min(self.size());
        if range.is_empty() {
            return Layers::Ready(Sources::new());
        }
        let mut cover = Cover { found: SmallVec::new(), left: SmallVec::from([range]) };
        if !self.data.pages.is_empty() {
            cover.lay(|r| self.data.pages.overlaps(r).map(|(o, d)| (o, d.len() as u64, Source::Memory(Bytes::copy_from_slice(d)))));
        }
        for seq in self.data.unpublished.flights_down() {
            cover.lay(|r| self.data.unpublished.flight_overlaps(seq, r).into_iter().map(|(o, d)| (o, d.len() as u64, Source::Memory(d))));
        }
        let placed = |(o, p): (u64, crate::data::extent::Place)| {
            let range = p.stripe_offset..p.stripe_offset + p.len;
            let source = match p.inline {
                Some(data) => Source::Memory(data.slice(range)),
                None => Source::Stripe(p.stripe, range),
            };
            (o, p.len as u64, source)
        };
        if !self.data.unpublished.pending.is_empty() {
            cover.lay(|r| self.data.unpublished.pending.overlaps(r).map(placed));
        }
        // A truncation under way: metadata's map may still have what is beyond it.
        // A file whose creation or emptying is queued has no map.
        let end = if self.namespace.origin() > 0 { 0 } else { self.data.truncating.unwrap_or(u64::MAX) };
        if !cover.left.iter().all(|left| self.data.map.knows(left.start..left.end.min(end))) {
            return Layers::MapNeeded;
        }
        cover.lay(|r| self.data.map.overlaps(r.start..r.end.min(end).max(r.start)).map(placed));
        Layers::Ready(cover.finish())
    }
}

fn committed(extents: &[MappedExtent], range: Range<u64>) -> Sources {
    let mut cover = Cover { found: SmallVec::new(), left: SmallVec::from([range]) };
    cover.lay(|r| {
        extents.iter().filter_map(move |e| {
            let (from, to) = (e.offset.max(r.start), (e.offset + e.len as u64).min(r.end));
            (from < to).then(|| {
                let start = e.stripe_offset + (from - e.offset) as u32;
                let range = start..start + (to - from) as u32;
                let source = match &e.inline {
                    Some(data) => Source::Memory(data.slice(range.start as usize..range.end as usize)),
                    None => Source::Stripe(e.stripe.clone(), range),
                };
                (from, to - from, source)
            })
        })
    });
    cover.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_gets_only_the_wanted_parts_of_a_stripe() {
        let pieces = |parts: &[Range<u64>]| Vec::from_iter(within_parts(1000, &(50..150), parts));
        assert_eq!(pieces(&[0..1010, 1040..1060, 1090..2000]), [(1000, 50..60), (1040, 90..110), (1090, 140..150)]);
        assert_eq!(pieces(&[0..1000, 1100..2000]), []);
    }
}
