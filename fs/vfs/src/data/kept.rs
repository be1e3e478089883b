//! On a remote mount, a new or emptied file keeps its bytes until they are committed.
//!
//! The OSDs can lose a stripe before its flush, and a program such as `mv` deletes its source after the close. The mount then sends the
//! stripe again. A file that cannot keep its bytes is committed at its writer's close instead.

use crate::budget::DirtyCharge;
use crate::data::publish::Snapshot;
use crate::data::writeback::{Departed, Put};
use crate::data::{FileData, Writer};
use crate::inode::{Inode, State};
use crate::returning::{Contents, KeptFile};
use crate::tables::session::Session;
use bytes::Bytes;
use holdfast_objstore_client::space::Claim;
use holdfast_objstore_proto::gather::slice;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Extent};
use holdfast_objstore_proto::{StripeId, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An open file keeps one part in so many of the dirty budget. Committing a longer stream in such steps would add a flush for each.
const OPEN_FILE_PARTS: u64 = 4;
/// OSDs that lose a stripe this often will not keep it.
const RESENDS_MAX: usize = 8;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The file had contents when its writer opened it.
    #[default]
    Older,
    /// Every byte is committed or in memory.
    Kept,
    /// Some may be only on the OSDs.
    Unkept,
}

/// A file is new from its creation or emptying until it is closed and committed.
#[derive(Default)]
pub(super) struct Keeping {
    pub mode: Mode,
    /// Committed contents were emptied for it.
    pub has_replaced: bool,
    /// The file's count of changes at the latest close.
    pub closed_at: Option<u64>,
    pub has_failed_close: bool,
    /// A program has synced it, so it may be a log on which other files depend.
    pub was_synced: bool,
    /// A later writer has opened it before it was committed.
    pub was_reopened: bool,
}

#[derive(Clone)]
pub(super) struct KeptStripe {
    pub data: Vec<Bytes>,
    len: u32,
    /// The parts of one landing share them.
    charges: Arc<Vec<DirtyCharge>>,
}

/// The bytes of a file's pending stripes.
#[derive(Default)]
pub(super) struct KeptStripes {
    stripes: BTreeMap<StripeId, KeptStripe>,
    bytes: u64,
}

impl KeptStripes {
    pub fn is_empty(&self) -> bool {
        self.stripes.is_empty()
    }

    pub fn get(&self, stripe: StripeId) -> Option<&KeptStripe> {
        self.stripes.get(&stripe)
    }

    /// `stripes` hold `data` one after the other.
    fn insert(&mut self, stripes: &[Arc<StripeMeta>], data: &[Bytes], charges: Arc<Vec<DirtyCharge>>) {
        let mut start = 0;
        for stripe in stripes {
            let data = slice(data, start, stripe.len as usize);
            self.stripes.insert(stripe.id, KeptStripe { data, len: stripe.len, charges: charges.clone() });
            self.bytes += u64::from(stripe.len);
            start += stripe.len as usize;
        }
    }

    pub fn remove(&mut self, stripe: StripeId) {
        self.bytes -= self.stripes.remove(&stripe).map_or(0, |kept| kept.len.into());
    }

    pub fn retain(&mut self, is_needed: impl Fn(&StripeId) -> bool) {
        self.bytes -= self.stripes.extract_if(.., |id, _| !is_needed(id)).map(|(_, kept)| u64::from(kept.len)).sum::<u64>();
    }
}

/// Where the bytes of `extent` lie in the stripes that replace its own. All of those but the last have the same length.
pub(super) fn relocated(extent: Extent, stripes: &[Arc<StripeMeta>]) -> impl Iterator<Item = (Extent, &Arc<StripeMeta>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        (done < extent.len).then(|| {
            let within = extent.stripe_offset + done;
            let (stripe, stripe_offset) = (&stripes[(within / stripes[0].len) as usize], within % stripes[0].len);
            let len = (extent.len - done).min(stripe.len - stripe_offset);
            let offset = extent.offset + u64::from(done);

            done += len;
            (Extent { offset, len, stripe: stripe.id, stripe_offset }, stripe)
        })
    })
}

/// Lays `bytes` over the disjoint `pieces`.
fn lay(pieces: &mut BTreeMap<u64, Bytes>, offset: u64, bytes: Bytes) {
    let end = offset + bytes.len() as u64;
    for cut in [offset, end] {
        if let Some((&start, piece)) = pieces.range_mut(..cut).next_back()
            && start + piece.len() as u64 > cut
        {
            let tail = piece.split_off((cut - start) as usize);
            pieces.insert(cut, tail);
        }
    }

    pieces.extract_if(offset..end, |_, _| true).for_each(drop);
    pieces.extend((offset < end).then_some((offset, bytes)));
}

impl FileData {
    pub(super) fn keeps_bytes(&self) -> bool {
        self.keeping.mode == Mode::Kept
    }

    /// Frees the kept bytes. The close then commits a new file.
    pub(super) fn stop_keeping(&mut self) {
        if self.keeps_bytes() {
            self.keeping.mode = Mode::Unkept;
            self.unpublished.kept = KeptStripes::default();
        }
    }

    /// An empty file is opened for writing.
    pub fn begin_keeping(&mut self) {
        if self.keeping.mode == Mode::Older {
            self.keeping.mode = Mode::Kept;
        }
    }

    /// Its contents are committed or lost, so whatever is written next is an update.
    pub fn end_keeping(&mut self) {
        self.keeping = Keeping::default();
    }

    /// All uncommitted bytes by their offset. `None` if some are only on the OSDs.
    fn take_pieces(&mut self) -> Option<BTreeMap<u64, Bytes>> {
        let (unpublished, mut pieces) = (&self.unpublished, BTreeMap::new());
        for (mut offset, place) in unpublished.pending.iter() {
            let stripe = match &place.inline {
                Some(inline) => std::slice::from_ref(&inline.data),
                None => &unpublished.kept.get(place.stripe.id)?.data,
            };
            for part in slice(stripe, place.stripe_offset as usize, place.len as usize) {
                offset += part.len() as u64;
                lay(&mut pieces, offset - part.len() as u64, part);
            }
        }

        for seq in Vec::from_iter(unpublished.flights_down()).into_iter().rev() {
            unpublished.flight_overlaps(seq, 0..u64::MAX).into_iter().for_each(|(offset, bytes)| lay(&mut pieces, offset, bytes));
        }
        self.pages.take_all().into_iter().for_each(|run| lay(&mut pieces, run.offset, run.data));
        Some(pieces)
    }

    pub fn note_program_sync(&mut self) {
        self.keeping.was_synced = true;
    }

    pub fn note_close_result(&mut self, has_failed: bool) {
        self.keeping.has_failed_close = has_failed;
    }
}

impl State {
    /// Call it before a file without writers is opened for writing.
    pub(crate) fn note_first_writer(&mut self) {
        if self.is_clean() {
            self.data.end_keeping();
        } else {
            self.data.keeping.was_reopened = self.data.keeping.mode != Mode::Older;
        }
    }

    /// Call it before the file is emptied.
    pub(crate) fn keep_after_emptying(&mut self) {
        self.data.keeping.has_replaced |= self.attr.is_none() || self.data.committed_size > 0;
        self.data.keeping.mode = Mode::Kept;
    }

    /// Notes a close, after which the kept bytes stay until the next change. Returns whether the close must commit the file.
    pub(crate) fn begin_close(&mut self) -> bool {
        self.data.keeping.closed_at = Some(self.data.attr_changes);

        let is_at_risk = self.data.keeping.mode == Mode::Unkept || self.data.keeps_bytes() && self.data.dropped_data;
        is_at_risk && self.has_dirty_data() && !self.is_nameless()
    }

    /// Whether no close has relied on the kept bytes.
    fn may_stop_keeping(&self) -> bool {
        self.is_nameless() || self.writers > 0 && self.data.keeping.closed_at != Some(self.data.attr_changes)
    }

    /// Takes the uncommitted bytes for a rescue. The session has ended.
    pub(crate) fn take_contents(&mut self) -> Contents {
        let Keeping { mode, has_replaced, closed_at, has_failed_close, was_synced, was_reopened } = self.data.keeping;
        let is_unchanged = closed_at == Some(self.data.attr_changes);
        if !self.has_dirty_data() && (mode == Mode::Older || self.data.committed_size > 0) {
            return Contents::Clean;
        }

        // The release follows the close by a moment. A shell also closes a copy of the descriptor before the first write.
        let was_closed = self.writers == 0 || was_reopened || is_unchanged && self.size() > 0;
        let is_update = mode == Mode::Older || has_replaced || was_synced && self.writers > 0;
        let is_whole = mode == Mode::Kept && was_closed && !self.data.dropped_data && self.attr.is_some();
        let Some(pieces) = is_whole.then(|| self.data.take_pieces()).flatten() else {
            return if is_update { Contents::Update } else { Contents::Unfinished };
        };

        let is_closed = self.writers == 0 && !has_failed_close;
        Contents::Kept(KeptFile { size: self.size(), committed_size: self.data.committed_size, pieces, is_closed, has_replaced, is_update })
    }

    /// Memory is short.
    pub(super) fn release_kept_bytes(&mut self, s: &Session) {
        if self.data.unpublished.kept.is_empty() {
            return;
        }

        if self.may_stop_keeping() { self.data.stop_keeping() } else { s.queue.hurry(self.namespace.queued()) }
    }
}

impl Writer {
    /// Call it in the critical section in which `flights` land as `stripes`, before they do.
    pub(super) fn keep_landing(&self, s: &Session, st: &mut State, flights: &[Departed], stripes: &[Arc<StripeMeta>]) {
        if !st.data.keeps_bytes() {
            return;
        }

        let data = Vec::from_iter(flights.iter().flat_map(|flight| flight.data.iter().cloned()));
        let charges = Vec::from_iter(flights.iter().flat_map(|flight| st.data.unpublished.take_charges(flight.seq)));
        st.data.unpublished.kept.insert(stripes, &data, Arc::new(charges));
        self.pressable(&flights[0].inode, st);

        let budget = &self.tables.budget;
        let is_too_long = st.data.unpublished.kept.bytes > budget.bytes_max() / OPEN_FILE_PARTS;
        let is_filling = budget.bytes_used() > budget.bytes_max() / 2 && !st.may_stop_keeping();
        if is_too_long || is_filling {
            st.release_kept_bytes(s);
        }
    }

    /// Writes and flushes the kept stripes of `snapshot` that are not among the `stable` ones. Their successors take their places.
    /// The caller holds the file's order.
    pub(crate) async fn resend_lost(&self, s: &Session, inode: &Inode, snapshot: &mut Snapshot, stable: &mut Vec<Arc<StripeMeta>>) {
        for _ in 0..RESENDS_MAX {
            if stable.len() == snapshot.stripes.len() || !inode.state.lock().data.keeps_bytes() {
                return;
            }
            self.delegations.confirm_session(s, inode.ino).await;

            let durable = BTreeSet::from_iter(stable.iter().map(|stripe| stripe.id));
            let lost = Vec::from_iter(snapshot.stripes.iter().filter(|stripe| !durable.contains(&stripe.id)).cloned());
            let mut written = Vec::new();
            for stripe in lost {
                let Some(successors) = self.resend(s, inode, snapshot, stripe).await else {
                    return self.delegations.confirm_session(s, inode.ino).await;
                };
                written.extend(successors);
            }

            stable.extend(s.telling(inode.ino, self.stabilise(s, written)).await.0);
        }
    }

    async fn resend(&self, s: &Session, inode: &Inode, snapshot: &mut Snapshot, lost: Arc<StripeMeta>) -> Option<Vec<Arc<StripeMeta>>> {
        let kept = inode.state.lock().data.unpublished.kept.get(lost.id).filter(|_| !s.is_over())?.clone();
        let first = snapshot.extents.iter().find(|extent| extent.stripe == lost.id)?;
        tracing::info!(inode = %inode.ino, stripe = %lost.id, "sending unflushed data again");

        let put = Put { chunk: (first.offset / CHUNK_BYTES) as u32, claim: Claim::Accepted, carries_flush: false };
        let mut successors = self.put_stripes(s, inode, kept.data.clone(), put).await.ok()?.into_vec();

        let mut st = inode.state.lock();
        if s.is_over() {
            self.garbage.bury(successors);
            return None;
        }
        st.data.unpublished.replace_stripe(lost.id, &successors);
        st.data.unpublished.kept.insert(&successors, &kept.data, kept.charges);
        drop(st);

        for extent in std::mem::take(&mut snapshot.extents) {
            match extent.stripe == lost.id {
                true => snapshot.extents.extend(relocated(extent, &successors).map(|(extent, _)| extent)),
                false => snapshot.extents.push(extent),
            }
        }
        let is_unused = |stripe: &mut Arc<StripeMeta>| snapshot.extents.iter().all(|extent| extent.stripe != stripe.id);
        let mut garbage = Vec::from_iter(successors.extract_if(.., is_unused));
        snapshot.stripes.retain(|stripe| stripe.id != lost.id);
        snapshot.stripes.extend(successors.iter().cloned());

        garbage.extend(snapshot.fresh.then_some(lost));
        self.garbage.bury(garbage);
        Some(successors)
    }
}
