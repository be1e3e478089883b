//! Three layers seen as one ordered map: the active overlay over the sealed one over the durable rows.
//!
//! What always holds: a key is answered by the topmost layer that knows it. Scans merge lazily: no layer's range is collected; what they found to be
//! nothing but deleted rows they step over the next time.
//! What it leaves out: who may look when (`state`).

use super::directories::Directories;
use super::feed::Feed;
use super::gaps::{self, Gaps};
use super::overlay::{Overlay, Rows};
use super::staging::Staging;
use super::store::{Mark, Snapshot, SnapshotRange, Store};
use super::transfer::Capture;
use bytes::Bytes;
use holdfast_meta_core::read::{self, Gathered, PackBounds, StagedBytes};
use holdfast_meta_core::{Kv, KvRead, StateError, initialise};
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::meta::MetaResult;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use std::iter::Peekable;
use std::ops::ControlFlow;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Layers {
    pub(super) active: Overlay,
    /// Being folded into the durable rows.
    pub(super) sealed: Option<Arc<Overlay>>,
    /// `None`: nothing was ever folded, or the state lives in memory only.
    pub(super) durable: Option<Arc<Snapshot>>,
    pub(super) durable_mark: Mark,
    pub(super) mark: Mark,
    /// Bytes of the stripes that the rows list as staged.
    pub(super) staging: Staging,
    /// Raised by every batch, also one without commands (its tail changes).
    pub(super) generation: u64,
    gaps: Mutex<Gaps>,
    pub(super) directories: Directories,
    /// Deleted rows that scans walked over.
    pub(super) hidden: Counter,
    /// The index of the last installed image.
    pub(super) installed: Option<u64>,
    /// The file still holds that image's inline bytes.
    pub(super) has_installed_inline: bool,
    pub(super) captures: Vec<Capture>,
    /// Running readers of images, which receive each checkpoint.
    pub(super) feeds: Vec<Feed>,
}

/// Deleted rows that follow one another.
struct Hidden<'a> {
    /// Nothing lies between this key and the first of them.
    from: &'a [u8],
    last: &'a [u8],
    rows: u64,
}

impl Layers {
    /// The newest commit of `store`.
    pub(super) fn load(store: &Store) -> Result<Self, StateError> {
        let (mut layers, mut installed) = (Self::default(), None);
        if let Some(mark) = store.mark()? {
            layers.durable_mark = mark.clone();
            (layers.mark, layers.durable, installed) = (mark, store.snapshot()?.map(Arc::new), store.installed()?);
        }
        // Looks at the rows' version; in a fresh state it makes the same rows every time, until a first checkpoint keeps them.
        initialise(&mut layers)?;
        layers.staging = Staging::listed(read::staged(&layers)?.map_err(|e| StateError::new(e.to_string()))?);
        if let Some((index, inline)) = installed {
            (layers.installed, layers.has_installed_inline) = (Some(index), !inline.is_empty());
            layers.staging.installed(index, inline);
        }
        Ok(layers)
    }

    /// Inline bytes of a stripe that is staged.
    pub(crate) fn staged(&self, id: StripeId) -> Option<StagedBytes> {
        match self.staging.get(id) {
            Some(bytes) => Some(StagedBytes::Kept(bytes)),
            None => self.staging.is_lost(id).then_some(StagedBytes::Lost),
        }
    }

    /// The oldest staged stripes of one bucket that can be packed.
    pub(crate) fn gather_staged(&self, bounds: PackBounds) -> Result<MetaResult<Option<Gathered>>, StateError> {
        let Some(oldest) = self.staging.hold() else { return Ok(Ok(None)) };
        read::gather_staged_from(self, bounds, oldest, &|id| self.staging.is_lost(id))
    }

    /// Visits rows up to `to`, or up to a stretch of deleted rows that is known: answers its end.
    fn scan_to_gap(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<Option<Vec<u8>>, StateError> {
        let mut overlays = [Some(self.active.range(from, to).peekable()), self.sealed.as_ref().map(|s| s.range(from, to).peekable())];
        let mut rows = self.durable.as_ref().map(|d| d.range(from, to)).transpose()?;
        let mut hidden: Option<Hidden<'_>> = None;
        let mut visited = false;
        loop {
            // The smallest key of the three heads, and the topmost layer that has it.
            let mut least: Option<&[u8]> = rows.as_ref().and_then(SnapshotRange::key);
            let mut top = 2;
            for i in [1, 0] {
                let Some(k) = overlays[i].as_mut().and_then(|o| o.peek().map(|(k, _)| k.as_slice())) else { continue };
                if least.is_none_or(|l| k <= l) {
                    (least, top) = (Some(k), i);
                }
            }
            let Some(key) = least else {
                self.walked_over(hidden);
                return Ok(None);
            };
            if let (2, Some(durable)) = (top, &rows) {
                self.walked_over(hidden.take());
                visited = true;
                if visit(key, durable.value()).is_break() {
                    return Ok(None);
                }
            }
            if let (2, Some(durable)) = (top, &mut rows) {
                durable.advance()?;
                continue;
            }
            let (key, value) = overlays[top].as_mut().and_then(Iterator::next).expect("the head was peeked");
            for lower in overlays.iter_mut().skip(top + 1).flatten() {
                skip(lower, key);
            }
            if let Some(rows) = rows.as_mut().filter(|r| r.key() == Some(key)) {
                rows.advance()?;
            }
            match (value, &mut hidden) {
                (Some(v), _) => {
                    self.walked_over(hidden.take());
                    visited = true;
                    if visit(key, v).is_break() {
                        return Ok(None);
                    }
                }
                (None, Some(hidden)) => (hidden.last, hidden.rows) = (key, hidden.rows + 1),
                (None, None) => {
                    if let Some(end) = self.gaps.lock().past(key) {
                        return Ok(Some(end.clone()));
                    }
                    hidden = Some(Hidden { from: if visited { key } else { from }, last: key, rows: 1 });
                }
            }
        }
    }

    /// Remembers deleted rows if they are many.
    fn walked_over(&self, hidden: Option<Hidden<'_>>) {
        let Some(Hidden { from, last, rows }) = hidden else { return };
        self.hidden.inc_by(rows);
        if rows >= gaps::WORTH {
            self.gaps.lock().found(from, last);
        }
    }

    /// `None`: only the durable rows can tell. `Some(None)`: deleted.
    pub(crate) fn in_memory(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let changed = self.active.get(key).or_else(|| self.sealed.as_ref()?.get(key));
        changed.cloned().or_else(|| self.directories.get(key).map(Some))
    }

    pub(super) fn overlay_bytes(&self) -> usize {
        self.active.bytes() + self.sealed.as_ref().map_or(0, |s| s.bytes())
    }
}

impl KvRead for Layers {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if let Some(v) = self.in_memory(key) {
            return Ok(v);
        }
        match &self.durable {
            Some(d) => Ok(d.get(key)?.inspect(|value| self.directories.offer(key, value))),
            None => Ok(None),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        if from >= to {
            return Ok(());
        }
        let mut next = self.scan_to_gap(from, to, visit)?;
        while let Some(from) = next.filter(|from| from.as_slice() < to) {
            next = self.scan_to_gap(&from, to, visit)?;
        }
        Ok(())
    }
}

/// Drops the head of `rows` when it is `key`: a layer above has answered it.
fn skip(rows: &mut Peekable<Rows<'_>>, key: &[u8]) {
    rows.next_if(|(k, _)| k.as_slice() == key);
}

impl Kv for Layers {
    fn put(&mut self, key: &[u8], value: Bytes) {
        self.directories.remove(key);
        self.gaps.get_mut().fill(key);
        self.active.set(key, Some(value));
    }
    fn delete(&mut self, key: &[u8]) {
        self.directories.remove(key);
        if self.sealed.is_none() && self.durable.is_none() {
            // With nothing below there is nothing to hide.
            self.active.forget(key);
        } else {
            self.active.set(key, None);
        }
    }
}
