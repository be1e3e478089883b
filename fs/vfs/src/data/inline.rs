//! Small writes that travel in their Publish, and their bytes kept with the map while no OSD has them.
//!
//! What always holds: bytes kept for reading are counted, over all inodes, until the last place that shows them is gone; what waits for its
//! Publish is bounded for each inode.
//! What it leaves out: when a write goes this way for good (the metadata service packs it).

use crate::data::Writer;
use crate::data::writeback::Storage;
use crate::inode::State;
use crate::tables::session::Session;
use crate::types::Result;
use bytes::{Bytes, BytesMut};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::stripe::{INLINE_BYTES_MAX, SYNCED_INLINE_BYTES_MAX};
use holdfast_objstore_proto::{InodeId, StripeMeta};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::OwnedSemaphorePermit;

/// All bytes of a stripe that no OSD has.
#[derive(Debug, Clone)]
pub struct Inlined {
    pub data: Bytes,
    /// `None` while they wait for their Publish.
    _kept: Option<Arc<Kept>>,
    _turn: Option<LongTurn>,
}

/// The right to send one long inline write. A mount has only one, so many writers on it cannot fill the leader's link.
pub(crate) type LongTurn = Arc<OwnedSemaphorePermit>;

impl Inlined {
    /// To be published.
    pub fn sent(data: Bytes) -> Self {
        Self { data, _kept: None, _turn: None }
    }

    pub fn slice(&self, range: Range<u32>) -> Bytes {
        self.data.slice(range.start as usize..range.end as usize)
    }
}

/// Counts bytes kept with maps.
#[derive(Debug, Clone, Default)]
pub struct Keeper(Arc<AtomicUsize>);

#[derive(Debug)]
struct Kept {
    bytes: usize,
    keeper: Keeper,
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.keeper.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Keeper {
    pub fn keep(&self, data: Bytes) -> Inlined {
        self.0.fetch_add(data.len(), Ordering::Relaxed);
        let kept = Kept { bytes: data.len(), keeper: self.clone() };
        Inlined { data, _kept: Some(Arc::new(kept)), _turn: None }
    }

    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// The files whose maps may have inline bytes, in the order in which they got the first.
#[derive(Default)]
pub(super) struct Files {
    order: VecDeque<InodeId>,
    listed: BTreeSet<InodeId>,
}

impl Files {
    pub fn insert(&mut self, ino: InodeId) {
        if self.listed.insert(ino) {
            self.order.push_back(ino);
        }
    }

    /// The oldest file, if there are more than `count`.
    pub fn pop_beyond(&mut self, count: usize) -> Option<InodeId> {
        let oldest = self.order.pop_front_if(|_| self.listed.len() > count)?;
        self.listed.take(&oldest)
    }
}

impl Writer {
    /// Whether `bytes` more of an inode may travel in its next Publish, so that this costs no flush but the log's: nothing else of it waits,
    /// and the service has room.
    pub(crate) fn may_inline(&self, s: &Session, st: &State, bytes: usize) -> bool {
        st.data.unpublished.inline_bytes_with(bytes).is_some_and(|all| all <= INLINE_BYTES_MAX) && s.meta.inline_room(bytes)
    }

    /// How to store `bytes` more of an inode for a sync that a program waits for.
    pub(super) fn storage_for_sync(&self, s: &Session, st: &State, bytes: usize) -> Storage {
        let Some(all) = st.data.unpublished.inline_bytes_with(bytes) else { return Storage::Stripe };
        if self.may_inline(s, st, bytes) {
            return Storage::Inline(None);
        }

        // A write that finds the turn taken still counts as demand. Otherwise the leader would take a busy mount for a modest one.
        let is_allowed = (INLINE_BYTES_MAX + 1..=SYNCED_INLINE_BYTES_MAX).contains(&all) && s.meta.take_inline_allowance(bytes);
        match is_allowed.then(|| self.long_inline_turn.clone().try_acquire_owned().ok()).flatten() {
            Some(turn) => {
                failpoint::reached("vfs.long_inline");
                Storage::Inline(Some(Arc::new(turn)))
            }
            None => Storage::FlushedStripe,
        }
    }

    /// A stripe of `data` that is to travel in a Publish. It keeps `turn` until that has ended.
    pub(super) async fn inline_stripe(&self, s: &Session, data: &[Bytes], turn: Option<LongTurn>) -> Result<(Arc<StripeMeta>, Inlined)> {
        let id = s.ids.stripe().await.map_err(|e| self.delegations.meta_error(s, e))?;
        let data = match data {
            [one] => one.clone(),
            many => {
                let mut all = BytesMut::with_capacity(many.iter().map(Bytes::len).sum());
                many.iter().for_each(|d| all.extend_from_slice(d));
                self.tables.metrics().vfs_copied.inc_by(all.len() as u64);
                all.freeze()
            }
        };
        self.tables.metrics().vfs_inline.inc_by(data.len() as u64);
        Ok((Arc::new(StripeMeta::bare(id, data.len() as u32)), Inlined { _turn: turn, ..Inlined::sent(data) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_bytes_are_counted_until_the_last_clone_is_gone() {
        let keeper = Keeper::default();
        let a = keeper.keep(Bytes::from_static(b"twelve bytes"));
        let b = a.clone();
        assert_eq!(keeper.bytes(), 12);
        drop(a);
        assert_eq!((keeper.bytes(), &b.slice(7..12)[..]), (12, &b"bytes"[..]));
        drop(b);
        assert_eq!(keeper.bytes(), 0);
    }
}
