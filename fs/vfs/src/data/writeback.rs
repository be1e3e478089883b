//! From dirty runs and direct payloads to stripes on devices.
//!
//! What always holds: bytes on their way stay readable until they have landed or failed; a flight ends exactly once, also when its future is dropped;
//! nothing here charges the budget.
//! What it leaves out: making stripes stable and reachable (publish).

use crate::budget::DirtyCharge;
use crate::data::inline::LongTurn;
use crate::data::outage::RETRY;
use crate::data::pages::Frozen;
use crate::data::pending::Piece;
use crate::data::refused::Refused;
use crate::data::{Writer, gather};
use crate::error;
use crate::garbage::{Attempt, Unnamed};
use crate::inode::{Inode, State};
use crate::losses::LossCounter;
use crate::tables::session::Session;
use crate::types::{Error, Result};
use bytes::Bytes;
use futures::future::Either;
use futures::stream::{self, StreamExt};
use holdfast_meta_client::MetaError;
use holdfast_objstore_base::backlog::InFlight;
use holdfast_objstore_base::budget::Charge;
use holdfast_objstore_base::{exec, failpoint, request};
use holdfast_objstore_client as objects;
use holdfast_objstore_client::StripeWrite;
use holdfast_objstore_client::space::{Claim, Reservation};
use holdfast_objstore_proto::gather::slice;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use holdfast_objstore_proto::shard::Hint;
use holdfast_objstore_proto::stripe::{STRIPE_BYTES_MAX, shard_bytes};
use holdfast_objstore_proto::{InodeId, StripeMeta};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Coding this much takes several times as long as waking another thread.
const SPREAD_BYTES_MIN: usize = 256 << 10;

/// Runs of at least this are stripes of their own, handed on without a copy; smaller ones share a stripe.
const OWN_STRIPE_BYTES: usize = 1 << 20;
/// Runs in one stripe: bounds the extents one landing brings.
const PACK_RUNS_MAX: usize = 1024;

/// How the bytes of a flight are stored.
#[derive(Clone)]
pub(crate) enum Storage {
    Stripe,
    /// The only stripe that the coming flush names. Its puts carry that flush.
    FlushedStripe,
    /// They travel in the Publish, so there is nothing to write.
    Inline(Option<LongTurn>),
}

impl Storage {
    pub fn is_inline(&self) -> bool {
        matches!(self, Storage::Inline(_))
    }

    /// Several stripes share one flush after their puts.
    pub(super) fn assign(self, flights: &mut [Departed]) {
        if self.is_inline() || flights.len() == 1 {
            flights.iter_mut().for_each(|flight| flight.storage = self.clone());
        }
    }
}

/// What a put needs to know besides its data.
#[derive(Clone, Copy)]
pub(super) struct Put {
    pub chunk: u32,
    pub claim: Claim,
    /// See [`Storage::FlushedStripe`].
    pub carries_flush: bool,
}

/// A stripe that has departed and is to be written. Dropped before it landed, wherever that is, its flight ends as failed: nobody waits for it for
/// ever, and lost data that a write has acknowledged is an error of the handles. Not to be dropped under the inode's lock.
pub(crate) struct Departed {
    pub(super) inode: Arc<Inode>,
    pub(super) seq: u64,
    landed: bool,
    /// The loss is to be recorded.
    buffered: bool,
    /// Data of the stripe, in order.
    pub(super) data: SmallVec<Bytes, 1>,
    chunk: u32,
    pub storage: Storage,
    /// Counts the loss, once the flight has started.
    losses: Option<LossCounter>,
    _departing: Option<InFlight>,
    /// Empty if the writer waits for the flight, and keeps the reservation itself.
    pub(super) space: Reservation,
}

impl State {
    /// Puts dirty runs in the air, packed into stripes.
    pub(crate) fn depart_runs(&mut self, inode: &Arc<Inode>, runs: Vec<Frozen>) -> Vec<Departed> {
        let mut out = Vec::new();
        let (mut small, mut small_bytes) = (Vec::new(), 0);
        for adjacent in gather::join(runs, self.data.pages.stripe_bytes) {
            let len: usize = adjacent.iter().map(|run| run.data.len()).sum();
            if len >= OWN_STRIPE_BYTES {
                out.push(self.depart_together(inode, adjacent));
                continue;
            }
            if small_bytes + len > STRIPE_BYTES_MAX as usize || small.len() + adjacent.len() > PACK_RUNS_MAX {
                out.push(self.depart_together(inode, std::mem::take(&mut small)));
                small_bytes = 0;
            }
            small.extend(adjacent);
            small_bytes += len;
        }
        if !small.is_empty() {
            out.push(self.depart_together(inode, small));
        }
        out
    }

    pub(super) fn depart_together(&mut self, inode: &Arc<Inode>, runs: Vec<Frozen>) -> Departed {
        let (mut pieces, mut charges, mut stripe_offset) = (SmallVec::new(), Vec::new(), 0);
        let mut reserved = Reservation::default();
        for Frozen { offset, data, charge, space } in runs {
            reserved.merge(space);
            let len = data.len() as u32;
            pieces.push(Piece { offset, data, stripe_offset });
            charges.extend(charge);
            stripe_offset += len;
        }
        let mut departed = self.depart(inode, pieces, charges, true);
        departed.space = reserved;
        departed
    }

    pub(crate) fn depart(&mut self, inode: &Arc<Inode>, pieces: SmallVec<Piece, 1>, charges: Vec<DirtyCharge>, buffered: bool) -> Departed {
        let data = pieces.iter().map(|p| p.data.clone()).collect();
        let chunk = (pieces[0].offset / CHUNK_BYTES) as u32;
        let seq = self.data.unpublished.depart(pieces, charges, buffered);
        Departed {
            inode: inode.clone(),
            seq,
            landed: false,
            buffered,
            data,
            chunk,
            storage: Storage::Stripe,
            losses: None,
            _departing: None,
            space: Reservation::default(),
        }
    }
}

impl Departed {
    /// From now on its bytes count as departing, and its loss is recorded.
    pub(super) fn start(&mut self, writer: &Writer) {
        self.losses = Some(writer.losses.loss_counter.clone());
        if self._departing.is_none() && !self.storage.is_inline() {
            self._departing = Some(writer.pacing.backlog.depart(self.bytes() as u64));
        }
    }

    pub(super) fn leave_backlog(&mut self) {
        self._departing = None;
    }

    /// Ends a flight whose bytes are committed. The caller updates the cached map.
    pub(super) fn end_as_committed(&mut self, st: &mut State) {
        self.landed = true;
        st.data.unpublished.fail(self.seq);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.data.iter().map(Bytes::len).sum()
    }
}

impl Drop for Departed {
    fn drop(&mut self) {
        if self.landed {
            return;
        }
        // Another thread may be about to rescue these bytes.
        self.losses.iter().for_each(|losses| drop(losses.evicting.lock()));

        let mut st = self.inode.state.lock();
        let lost = st.data.unpublished.live_ranges(self.seq);
        // What an eviction took has been recorded with it.
        if st.data.unpublished.fail(self.seq) && self.buffered {
            failpoint::reached("vfs.writeback_dropped");
            tracing::warn!(inode = %self.inode.ino, "written data is lost with the operation that wrote it back");
            st.shorten(lost);
            self.losses.iter().for_each(|losses| st.errors.keep_in(&losses.ledger, self.inode.ino));
            st.record_loss(Error::Io);
            st.data.dropped_data = true;
            self.losses.iter().for_each(LossCounter::count);
        }
        drop(st);
        self.inode.changed.notify_waiters();
    }
}

/// A flight of an operation that may be dropped half way: it goes on in the background then.
struct Kept {
    writer: Arc<Writer>,
    session: Arc<Session>,
    departed: Option<Departed>,
}

impl Kept {
    async fn fly(mut self) {
        let d = self.departed.as_mut().expect("taken below");
        let permits = if d.bytes() < OWN_STRIPE_BYTES { &self.writer.urgent_flights } else { &self.writer.flights };
        self.writer.fly_buffered(&self.session, d, permits).await;
        self.departed = None;
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.writer.launch(&self.session, self.departed.take().into_iter().collect());
    }
}

impl Writer {
    /// Writes one stripe, or several of equal length if the OSDs in service cannot hold it.
    pub(super) async fn put_stripes(&self, s: &Session, inode: &Inode, data: Vec<Bytes>, put: Put) -> Result<SmallVec<Arc<StripeMeta>, 1>> {
        if let Some(stripe) = self.put_stripe(s, inode, &data, put).await? {
            return Ok([stripe].into());
        }
        let (len, mut written) = (data.iter().map(Bytes::len).sum(), Unnamed { garbage: &self.garbage, stripes: Vec::new() });
        for (chunk, start) in (put.chunk..).zip((0..len).step_by(STRIPE_BYTES_MAX as usize)) {
            let part = slice(&data, start, STRIPE_BYTES_MAX as usize);
            written.stripes.push(self.put_stripe(s, inode, &part, Put { chunk, carries_flush: false, ..put }).await?.ok_or(Error::Io)?);
        }
        Ok(written.named().into())
    }

    /// Writes one stripe; waits while too few OSDs are in service. `None`: it is too long for them.
    /// Accepted data also waits for space, until the session ends.
    pub(super) async fn put_stripe(
        &self,
        s: &Session,
        inode: &Inode,
        data: &[Bytes],
        Put { chunk, claim, carries_flush }: Put,
    ) -> Result<Option<Arc<StripeMeta>>> {
        let next_deadline = || self.tables.clock.boot_ns().saturating_add(self.tables.config.unavailable_wait.as_nanos() as u64);
        let mut deadline = next_deadline();
        let hint = Hint { bucket: self.tables.bucket.id.0, inode: inode.ino, chunk };
        let mut full = self.room_wait();
        let mut refused = Refused::default();
        loop {
            if claim == Claim::Accepted && inode.state.lock().data.is_abandoned() {
                return Err(Error::Stale);
            }
            let id = match s.ids.stripe().await {
                Err(MetaError::Retry(_)) if !s.is_over() => {
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                id => id.map_err(|e| self.delegations.meta_error(s, e))?,
            };
            let write = StripeWrite { id, code: self.tables.code(), data: data.to_vec(), session: s.id, epoch: s.epoch, hint, claim };
            let mut attempt = Attempt { garbage: &self.garbage, id: Some(id) };
            let waits = || {
                self.note_wait_for_osds(s);
                true
            };
            let written = if carries_flush { self.tables.objects.write_before_flush(write) } else { self.tables.objects.write(write) };
            match s.telling_while(inode.ino, waits, written).await {
                Ok(meta) => {
                    attempt.id.take();
                    self.tables.metrics().vfs_stripes_written.inc();
                    if self.reader.blocks.wants_written() && inode.keeps_written_stripes() {
                        self.reader.blocks.keep_written(&meta, data);
                    }
                    return Ok(Some(meta));
                }
                Err(objects::Error::TooLong) => return Ok(None),
                Err(objects::Error::Unavailable { .. })
                    if !s.is_over() && (self.write_outlasts_outage() || self.tables.clock.boot_ns() < deadline) =>
                {
                    if self.write_outlasts_outage() {
                        deadline = next_deadline();
                    }
                    failpoint::reached("vfs.write_unavailable");
                    self.note_wait_for_osds(s);
                    s.meta.progress(inode.ino);
                    tokio::time::sleep(RETRY).await
                }
                Err(e) if self.delegations.outlasted_outage(&e).await => {}
                Err(objects::Error::Full) if self.room_may_come(s, inode, claim, &mut full).await => {}
                Err(objects::Error::Full) if claim == Claim::Accepted => {
                    drop(attempt);
                    Box::pin(self.await_space(s, inode, &mut refused)).await;
                    if s.is_over() {
                        return Err(Error::Io);
                    }
                    deadline = next_deadline();
                    full = self.room_wait();
                }
                Err(e) => return Err(error::from_objects(e)),
            }
        }
    }

    /// Writes one or more flights of one inode as one stripe. `landed` runs in the critical section that makes them pending extents, with the end
    /// of their last live byte. The error is the caller's to record.
    pub(super) async fn fly(&self, s: &Session, flights: &mut [Departed], landed: impl FnOnce(&mut State, Option<u64>)) -> Result<()> {
        let (inode, chunk, is_inline) = (flights[0].inode.clone(), flights[0].chunk, flights[0].storage.is_inline());
        let data: Vec<Bytes> = flights.iter().flat_map(|d| d.data.iter().cloned()).collect();
        let claim = if flights[0].buffered { Claim::Accepted } else { Claim::New };
        let (stripes, inline) = match flights[0].storage.clone() {
            Storage::Inline(turn) => {
                self.inline_stripe(s, &data, turn).await.map(|(stripe, data)| (SmallVec::from([stripe]), Some(data)))?
            }
            storage => {
                let put = Put { chunk, claim, carries_flush: matches!(storage, Storage::FlushedStripe) };
                (self.put_stripes(s, &inode, data, put).await?, None)
            }
        };
        let mut st = inode.state.lock();
        if s.is_over() {
            drop(st);
            self.garbage.bury(stripes.into_vec());
            return Err(Error::Io);
        }
        flights.iter_mut().for_each(|d| (d.landed, d.space) = (true, Reservation::default()));
        let len = stripes.iter().map(|stripe| stripe.len).sum();
        if !is_inline {
            self.keep_landing(s, &mut st, flights, &stripes);
        }
        let end = st.data.unpublished.land_all(flights.iter().map(|d| (d.seq, d.bytes() as u32)), &stripes, inline);
        landed(&mut st, end);
        let recalled = !st.lease.may_cache() && st.lease.usable_share().is_none();
        let is_overwrite = end.is_some_and(|end| end <= st.data.committed_size);
        drop(st);
        if !is_inline {
            self.landed(len, is_overwrite);
        }
        if recalled {
            s.meta.progress(inode.ino);
        }
        inode.changed.notify_waiters();
        Ok(())
    }

    /// Flies buffered data: what fails is dropped, and recorded for the handles.
    async fn fly_buffered(&self, s: &Session, d: &mut Departed, permits: &Semaphore) {
        d.start(self);
        let _permit = s.telling(d.inode.ino, permits.acquire()).await;
        let _encoding = self.reserve_encoding(s, d.inode.ino, &d.data).await;
        self.fly_answered(s, d).await;
        d.leave_backlog();
        self.press_for_waiters();
    }

    /// Waits for the memory that a large stripe needs beside its data: its parity, and a copy unless each shard lies within a piece.
    pub(super) async fn reserve_encoding(&self, s: &Session, ino: InodeId, data: &[Bytes]) -> Option<Either<Charge, DirtyCharge>> {
        let (len, code) = (data.iter().map(Bytes::len).sum::<usize>() as u32, self.tables.code());
        if len <= STRIPE_BYTES_MAX {
            return None;
        }
        let shard = shard_bytes(code, len) as usize;
        let shards = if data.iter().all(|piece| piece.len().is_multiple_of(shard)) { code.m.into() } else { code.n() };
        Some(s.telling(ino, self.tables.budget.charge_encoding((shards * shard) as u64)).await)
    }

    /// The same without waiting for a turn.
    async fn fly_answered(&self, s: &Session, d: &mut Departed) {
        if let Err(e) = self.fly(s, std::slice::from_mut(d), |_, _| {}).await {
            if d.inode.state.lock().data.keeps_bytes() {
                Box::pin(self.delegations.confirm_session(s, d.inode.ino)).await;
            }

            // First the error, then the end of the flight: who waits for it looks for errors then.
            if !d.inode.state.lock().data.is_abandoned() {
                self.losses.record_loss(s, &d.inode, e, |st| st.data.unpublished.live_ranges(d.seq).into_vec());
            }
            d.buffered = false;
        }
    }

    /// Flies in the background.
    pub(super) fn launch(&self, s: &Arc<Session>, departed: Vec<Departed>) {
        for mut d in departed {
            let Some(me) = self.me.upgrade() else { return };
            d.start(self);
            let s = s.clone();
            let spawn = if d.bytes() >= SPREAD_BYTES_MIN { exec::spawn_spread } else { exec::spawn_nearby };
            spawn(&self.tables.runtime, request::inherit(exec::background(async move { me.fly_buffered(&s, &mut d, &me.flights).await })));
        }
    }

    /// The same for a direct write. Its writer bounds how many are in flight.
    pub(super) fn launch_unqueued(&self, s: &Arc<Session>, mut departed: Departed) {
        let (Some(me), s) = (self.me.upgrade(), s.clone()) else { return };
        departed.losses = Some(self.losses.loss_counter.clone());
        exec::spawn_nearby(
            &self.tables.runtime,
            request::inherit(exec::background(async move { me.fly_answered(&s, &mut departed).await })),
        );
    }

    /// Flies here and now, several at once.
    pub(crate) async fn fly_all(&self, s: &Arc<Session>, departed: Vec<Departed>) {
        let Some(me) = self.me.upgrade() else { return };
        let keep = |mut d: Departed| {
            d.start(self);
            Kept { writer: me.clone(), session: s.clone(), departed: Some(d) }
        };
        let mut kept: Vec<Kept> = departed.into_iter().map(keep).collect();
        match kept.len() {
            0 => (),
            1 => kept.remove(0).fly().await,
            _ => {
                let flights = kept.into_iter().map(Kept::fly);
                stream::iter(flights).buffer_unordered(self.tables.config.stripes_in_flight_max).collect::<Vec<()>>().await;
            }
        }
    }

    /// Writes the dirty data of all `inodes` before any of it is flushed, so that small files can share an object.
    pub(crate) async fn write_together(&self, inodes: &[Arc<Inode>]) {
        if !self.tables.config.batch_writeback || inodes.len() < 2 {
            return;
        }
        let (s, mut departed) = (self.tables.current_session(), Vec::new());
        for inode in inodes {
            let mut st = inode.state.lock();
            if !s.is_over() {
                let runs = st.data.pages.take_all();
                departed.extend(st.depart_runs(inode, runs));
            }
        }
        self.fly_all(&s, departed).await;
    }

    /// Writes the dirty data of the files of one batch. Small files travel inside the batch.
    pub(crate) async fn write_files(&self, s: &Arc<Session>, files: &BTreeMap<InodeId, Arc<Inode>>) {
        let (mut departed, mut marks) = (Vec::new(), Vec::new());
        let mut inline_bytes: usize = files.values().filter_map(|file| file.state.lock().data.unpublished.inline_bytes()).sum();
        let mut has_earlier_stripes = false;
        for file in files.values() {
            let mut st = file.state.lock();
            if s.is_over() {
                break;
            }
            has_earlier_stripes |= st.data.unpublished.in_flight() > 0 || st.data.unpublished.inline_bytes().is_none();
            if st.seal(s, file.ino).is_some() {
                continue;
            }
            let runs = st.data.pages.take_all();
            let bytes = runs.iter().map(|run| run.data.len()).sum();
            let inline = inline_bytes + bytes <= self.tables.config.batch_inline_bytes_max
                && self.may_inline(s, &st, bytes)
                && s.meta.inline_room(inline_bytes + bytes);
            inline_bytes += if inline { bytes } else { 0 };
            st.data.unpublished_since = None;
            for mut flight in st.depart_runs(file, runs) {
                flight.storage = if inline { Storage::Inline(None) } else { Storage::Stripe };
                departed.push(flight);
            }
            marks.push((file, st.data.unpublished.mark()));
        }

        let mut stripes = departed.iter_mut().filter(|flight| !flight.storage.is_inline());
        if let (Some(only), None, false) = (stripes.next(), stripes.next(), has_earlier_stripes) {
            only.storage = Storage::FlushedStripe;
        }
        self.fly_all(s, departed).await;
        for (file, mark) in marks {
            file.until(|st| st.data.unpublished.landed_before(mark).then_some(())).await;
        }
    }

    /// Remembers that the inode has dirty pages; with its lock held.
    pub(super) fn pressable(&self, inode: &Arc<Inode>, st: &mut State) {
        if !std::mem::replace(&mut st.data.pressable, true) {
            self.pressable.lock().push(inode.clone());
        }
    }

    /// Drops from that list what has been written since.
    pub(crate) fn forget_pressable(&self) {
        let listed = std::mem::take(&mut *self.pressable.lock());
        for inode in listed {
            let mut st = inode.state.lock();
            st.data.pressable = !st.data.pages.is_empty() || !st.data.unpublished.kept.is_empty();
            if st.data.pressable {
                self.pressable.lock().push(inode.clone());
            }
        }
    }

    /// Remembers that the inode has something unpublished; with its lock held.
    pub(crate) fn touch(&self, inode: &Arc<Inode>, st: &mut State) {
        st.data.unpublished_since.get_or_insert_with(|| self.tables.clock.boot_ns());
        st.note_unsynced(&self.tables.config.ledger, inode.ino);
        if !st.data.active {
            st.data.active = true;
            self.active.lock().insert(inode.ino, inode.clone());
        }
    }

    /// The reverse, if no data is left to publish or delete. Returns whether that is so.
    pub(crate) fn deactivate(&self, inode: &Inode, st: &mut State) -> bool {
        st.note_if_synced();
        let is_done = !st.has_dirty_data() && st.data.unpublished.dead_len() == 0;
        if is_done && std::mem::take(&mut st.data.active) {
            st.data.closed_at = None;
            st.data.pages.shrink();
            st.data.unpublished.shrink();
            self.active.lock().remove(&inode.ino);
        }
        is_done
    }

    /// Has superseded stripes deleted.
    pub(crate) fn bury_dead(&self, inode: &Inode) {
        self.garbage.bury(inode.state.lock().data.unpublished.take_dead());
    }

    pub(crate) fn has_active_inodes(&self) -> bool {
        !self.active.lock().is_empty()
    }

    pub(crate) fn active_inodes(&self) -> Vec<Arc<Inode>> {
        self.active.lock().values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::pending::whole;
    use holdfast_objstore_proto::meta::Kind;

    #[test]
    fn a_dropped_write_back_is_an_error_of_the_file() {
        let _reached = failpoint::must_reach(&["vfs.writeback_dropped"]);
        for is_buffered in [false, true] {
            let inode = Arc::new(Inode::new(InodeId(1), Kind::File));
            let departed = inode.state.lock().depart(&inode, whole(0, Bytes::from_static(b"data")), Vec::new(), is_buffered);
            drop(departed);
            let mut st = inode.state.lock();
            // The writer of unbuffered data still waits, and gets the error itself.
            assert_eq!(st.errors.check(&mut 0).is_err(), is_buffered);
            assert!(st.data.unpublished.landed_before(st.data.unpublished.mark()));
        }
    }
}
