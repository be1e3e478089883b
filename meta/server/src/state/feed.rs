//! Hands every checkpoint to the running readers of images, so that they need neither an old commit nor the log.

use super::fold::Job;
use super::{Mark, Overlay, Snapshot, State};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// What a queued checkpoint counts beside its rows. It keeps old pages of the file from being reused.
const CHECKPOINT_BYTES: usize = 4096;

pub(crate) struct Checkpoint {
    pub changes: Arc<Overlay>,
    /// All rows, after the changes.
    pub rows: Option<Arc<Snapshot>>,
    pub mark: Mark,
}

/// One of the two ends of a queue of checkpoints.
pub(crate) struct Feed(Arc<Mutex<VecDeque<Checkpoint>>>);

/// The reader has missed a checkpoint, because it was too slow or the state was replaced.
#[derive(Debug)]
pub(crate) struct Overrun;

impl Feed {
    fn is_connected(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Returns false if this end must be dropped. An empty queue takes a checkpoint of any size.
    pub(super) fn push(&self, job: &Job, rows: &Option<Arc<Snapshot>>, bytes_max: usize) -> bool {
        let mut queue = self.0.lock();
        let queued: usize = queue.iter().map(|checkpoint| checkpoint.changes.bytes() + CHECKPOINT_BYTES).sum();
        let fits = self.is_connected() && (queued == 0 || queued + job.overlay.bytes() <= bytes_max);
        if fits {
            queue.push_back(Checkpoint { changes: job.overlay.clone(), rows: rows.clone(), mark: job.mark.clone() });
        }
        fits
    }

    /// The oldest queued checkpoint, unless it is later than command `up_to`.
    pub(crate) fn pop(&self, up_to: u64) -> Result<Option<Checkpoint>, Overrun> {
        let mut queue = self.0.lock();
        if !self.is_connected() {
            return Err(Overrun);
        }
        let is_due = queue.front().is_some_and(|checkpoint| checkpoint.mark.applied <= up_to);
        Ok(if is_due { queue.pop_front() } else { None })
    }
}

impl State {
    /// The durable rows, and every checkpoint that follows them.
    pub(crate) fn subscribe(&self) -> (Checkpoint, Feed) {
        let (mut layers, queue) = (self.layers.write(), Arc::default());
        layers.feeds.push(Feed(Arc::clone(&queue)));
        (Checkpoint { changes: Arc::default(), rows: layers.durable.clone(), mark: layers.durable_mark.clone() }, Feed(queue))
    }

    /// The bytes of received rows that are committed together.
    pub(crate) fn incoming_batch_bytes(&self) -> usize {
        self.config.overlay_bytes
    }
}
