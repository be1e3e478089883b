//! Slows heavy writers, so that the backlog stays within its time.
//!
//! A writer waits only where it adds to the backlog: at a full stripe, at many scattered pages, and at a close.
//! Streams therefore fill whole stripes, and small writes never wait.

use crate::data::Writer;
use crate::inode::{Inode, State};
use holdfast_objstore_base::backlog::{Admitted, Backlog};
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// How long the backlog may take to drain.
const DRAIN_TIME: Duration = Duration::from_millis(500);
/// Eight large stripes per `DRAIN_TIME`, which is all that a mount has in flight.
const ASSUMED_BYTES_PER_SECOND: u64 = 256 << 20;
/// Medium files share one turn for this much data. A turn for each would leave them a tiny share beside streams.
const TURN_BYTES: u64 = 2 << 20;
/// The close of a file up to this size waits only at twice the bound, which takes a flood of such files.
const LIGHT_BYTES_MAX: u64 = 128 << 10;
/// One file's scattered pages may take this part of the bound.
const SCATTERED_PARTS: u64 = 4;

/// Each mount has its own, because buckets can lie on different devices.
pub(super) struct Pacing {
    /// Stripes in flight, and the data of closed files in the queue.
    pub backlog: Arc<Backlog>,
    /// The total of the medium files that were closed.
    medium_bytes: AtomicU64,
}

impl Default for Pacing {
    fn default() -> Self {
        Self { backlog: Backlog::new(DRAIN_TIME, ASSUMED_BYTES_PER_SECOND), medium_bytes: AtomicU64::new(0) }
    }
}

impl State {
    /// Call it when the queue has no entry for the file any more.
    pub(crate) fn leave_backlog(&mut self) {
        self.data.pages.queued = None;
    }
}

impl Writer {
    /// The bound of the backlog.
    pub(super) fn backlog_bytes_max(&self) -> u64 {
        let time = if self.tables.config.batch_writeback {
            // The upload buffer of an S3 store has the other half.
            DRAIN_TIME / 2
        } else if self.tables.objects.has_hard_disks(Some(self.tables.bucket.id)) {
            // A stripe needs all of its disks, so each must be able to fall behind for some seeks.
            DRAIN_TIME * 3 / 2
        } else {
            DRAIN_TIME
        };
        let stripe_bytes = self.tables.stripe_bytes().map_or(0, u64::from).max(CHUNK_BYTES);
        self.pacing.backlog.window(time).max(self.tables.objects.stripes_in_flight_min() * stripe_bytes)
    }

    /// Waits until `bytes` fit into the backlog. They count there until the result is dropped.
    async fn enter_backlog(&self, bytes: u64) -> Admitted {
        self.enter_backlog_beside(bytes, 0).await
    }

    /// The same, if the backlog may exceed its bound by `spare_bytes`.
    async fn enter_backlog_beside(&self, bytes: u64, spare_bytes: u64) -> Admitted {
        let backlog = &self.pacing.backlog;
        let _turn = backlog.turn.lock().await;
        self.wait_for_backlog(|bound| bound + spare_bytes - bytes.min(bound / 2)).await;
        backlog.admit(bytes)
    }

    /// Closed files count while they wait to fill a stripe, and while that is copied together. Parity on the nodes needs the whole
    /// bound in flight, so it gets space for these two stripes beyond the bound.
    fn gathering_bytes(&self) -> u64 {
        self.tables.objects.stripes_in_flight_min().saturating_sub(2) * self.tables.stripe_bytes().map_or(0, u64::from)
    }

    async fn wait_for_backlog(&self, bytes_max: impl Fn(u64) -> u64) {
        let backlog = &self.pacing.backlog;
        let bytes_max = || bytes_max(self.backlog_bytes_max());
        if backlog.bytes() > bytes_max() {
            self.tables.metrics().vfs_backlog_waits.inc();
            self.tables.current_session().queue.hurry_all();
            backlog.wait(bytes_max).await;
        }
    }

    /// Call it before a buffered write, and keep the result until that has ended. `offset` is `None` for an append.
    pub(super) async fn pace_write(&self, inode: &Arc<Inode>, offset: Option<u64>, len: u64) -> Option<Admitted> {
        let (bytes, stripe_bytes, fills_stripe) = {
            let st = inode.state.lock();
            let pages = &st.data.pages;
            let at = offset.unwrap_or_else(|| st.append_offset());
            (pages.bytes(), CHUNK_BYTES.max(pages.stripe_bytes.into()), pages.would_fill_stripe(at, len))
        };
        if fills_stripe {
            return Some(Box::pin(self.enter_backlog(stripe_bytes)).await);
        }
        if bytes > stripe_bytes + CHUNK_BYTES && bytes > self.backlog_bytes_max() / SCATTERED_PARTS {
            let is_scattered = inode.state.lock().data.pages.is_scattered();
            if is_scattered {
                Box::pin(self.write_scattered(inode, bytes)).await;
            }
        }
        None
    }

    async fn write_scattered(&self, inode: &Arc<Inode>, bytes: u64) {
        let _admitted = self.enter_backlog(bytes).await;
        // Another writer of the file may have come first.
        self.write_back_if(inode, |st| st.data.pages.bytes() >= bytes);
    }

    pub(super) fn write_back_if(&self, inode: &Arc<Inode>, is_due: impl FnOnce(&State) -> bool) {
        let s = self.tables.current_session();
        let mut st = inode.state.lock();
        if s.is_over() || !is_due(&st) {
            return;
        }
        let runs = st.data.pages.take_all();
        let departed = st.depart_runs(inode, runs);
        drop(st);
        self.launch(&s, departed);
    }

    /// Paces a close(2). `queue` gives the file's data its place in the queue.
    pub(crate) async fn pace_close(&self, inode: &Arc<Inode>, queue: impl FnOnce()) {
        let backlog = &self.pacing.backlog;
        let bytes = {
            let st = inode.state.lock();
            if st.is_nameless() || st.is_data_queued() { 0 } else { st.data.pages.data_bytes() }
        };

        // No bound is lower than two chunks.
        if bytes == 0 || backlog.bytes() + bytes <= CHUNK_BYTES {
            return queue();
        }

        if bytes > CHUNK_BYTES {
            let admitted = Box::pin(self.enter_backlog(bytes)).await;
            let is_busy = backlog.bytes() >= self.backlog_bytes_max() / 2;
            queue();
            drop(admitted);
            // Its batch would start the write only later, behind a whole new backlog.
            return self.write_back_if(inode, |_| is_busy);
        }

        // A small file shares a stripe only if one batch has both its creation and its data, so it waits afterwards.
        queue();
        if bytes > LIGHT_BYTES_MAX && self.pacing.medium_bytes.fetch_add(bytes, Relaxed) % TURN_BYTES + bytes >= TURN_BYTES {
            // Their batch needs a flush more than a stream's, so they leave it a part of the time.
            Box::pin(self.enter_backlog_beside(self.backlog_bytes_max() / 8, self.gathering_bytes())).await;
        } else {
            Box::pin(self.wait_for_backlog(|bound| 2 * bound)).await;
        }
    }
}
