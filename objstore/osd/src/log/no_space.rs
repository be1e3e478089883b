//! Writes that fail with ENOSPC although their blocks were reserved, as on ZFS or in a btrfs snapshot.
//!
//! Such a record already has its sequence number, and no later record can be durable without it. The log therefore retries the write
//! until it succeeds. Reads continue meanwhile. Appends wait or fail with `Full`, as `Config::wait_for_space` says.

use super::format::segment::State as HeaderState;
use super::segment::Segment;
use super::state::{Shared, State};
use super::supply::PreparationEnds;
use super::{Config, Log};
use holdfast_objstore_base::disk::{DiskError, Result};
use std::sync::Arc;
use std::time::Duration;

const RETRY_EVERY: Duration = Duration::from_millis(100);

pub(super) fn lacks_space<T>(result: &Result<T>) -> bool {
    result.as_ref().is_err_and(DiskError::is_no_space)
}

/// A write that waits for space.
pub(super) struct Stall(Arc<Shared>);

impl Stall {
    pub fn begin(shared: &Arc<Shared>) -> Self {
        let mut st = shared.state.lock();
        st.stalled += 1;
        let first = st.stalled == 1;
        drop(st);
        if first {
            tracing::warn!(dir = %shared.dir.display(), "the filesystem is full; writes resume when it has free space");
        }
        shared.changed.notify_waiters();
        Self(shared.clone())
    }

    /// Repeats `write` until it has another result than ENOSPC, or the log stops.
    pub async fn retry<T, F: Future<Output = Result<T>>>(&self, write: impl Fn() -> F) -> Result<T> {
        loop {
            if !self.release_space().await {
                tokio::time::sleep(RETRY_EVERY).await;
            }
            let result = write().await;
            if !lacks_space(&result) || self.0.state.lock().failed.is_some() {
                return result;
            }
        }
    }

    async fn release_space(&self) -> bool {
        let Some(_preparing) = PreparationEnds::try_begin(&self.0) else { return false };
        let released = self.0.release_free(0).await;
        self.0.state.lock().supply.starved |= released;
        released
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.0.state.lock().stalled -= 1;
    }
}

impl State {
    pub fn is_out_of_space(&self, config: &Config) -> bool {
        self.stalled > 0 && !config.wait_for_space
    }
}

impl Shared {
    /// After `Full`: pauses and returns true if the log only lacks the segments that it released for a stalled write.
    pub async fn wait_for_released_space(self: &Arc<Self>) -> bool {
        let waits = {
            let st = self.state.lock();
            self.config.wait_for_space && st.supply.starved && !st.released.is_empty()
        };
        if waits {
            Log(self.clone()).look_for_room();
            tokio::time::sleep(RETRY_EVERY).await;
        }
        waits
    }

    /// Writes the next header of a segment. Startup never waits for space.
    pub async fn write_header(self: &Arc<Self>, segment: &Segment, life: u32, state: HeaderState, seq_floor: u64) -> Result<Segment> {
        let write = || segment.enter(life, state, seq_floor);
        let result = write().await;
        if lacks_space(&result) && self.config.wait_for_space && self.is_open() {
            return Stall::begin(self).retry(write).await;
        }
        result
    }
}

impl Log {
    /// Whether every append fails with `Full`, because an earlier one still waits for space.
    pub fn is_out_of_space(&self) -> bool {
        self.0.state.lock().is_out_of_space(&self.0.config)
    }
}
