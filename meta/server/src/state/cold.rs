//! Keeps reads of uncached database pages off the serving thread and out of the state's lock.
//!
//! A request first runs under [`State::if_cached`], which abandons it at the first page that is not cached. [`State::load`] then repeats
//! its reads on another thread, only to fill the cache, and the request runs again. No result of that thread reaches a client.

use super::{Layers, State, mark_plain_thread};
use bytes::Bytes;
use holdfast_meta_core::read::StagedBytes;
use holdfast_meta_core::{KvRead, StateError};
use holdfast_meta_log::Blocking;
use holdfast_objstore_proto::StripeId;
use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Loads that run at the same time.
pub(crate) const LOADS_MAX: usize = 8;
/// Listings among them. The other threads stay free for the few rows of a lookup or an open file.
const LISTINGS_MAX: usize = 6;
/// If no load has read a row for this long, the serving thread reads the device itself. If that hangs, a leader resigns.
const PATIENCE: Duration = Duration::from_secs(10);
/// Rows of the active overlay that a scan copies each time it takes the lock.
const EXCERPT_ROWS: usize = 64;

pub(super) struct Loads {
    threads: Arc<Semaphore>,
    listings: Arc<Semaphore>,
    rows_read: AtomicU64,
}

impl Default for Loads {
    fn default() -> Self {
        Self {
            threads: Arc::new(Semaphore::new(LOADS_MAX)),
            listings: Arc::new(Semaphore::new(LISTINGS_MAX)),
            rows_read: AtomicU64::new(0),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    MayBlock,
    CachedOnly,
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::MayBlock) };
}

/// Restores the thread's mode, also after a panic.
struct Restore(Mode);

impl Drop for Restore {
    fn drop(&mut self) {
        MODE.set(self.0);
    }
}

/// Abandons a read that may only use the cache.
///
/// redb has no such read, and an I/O error would disable the database for good. This therefore unwinds to the `guard` around the call,
/// without the panic hook. A read transaction holds no exclusive lock of redb's while it reads a page.
pub(super) fn before_device_read() {
    if is_cached_only() {
        MODE.set(Mode::Missed);
        std::panic::resume_unwind(Box::new(()));
    }
}

/// Whether the current read may not use the device.
pub(super) fn is_cached_only() -> bool {
    MODE.get() != Mode::MayBlock
}

/// Whether the current read was abandoned. Its error then says nothing about the database.
pub(super) fn missed() -> bool {
    MODE.get() == Mode::Missed
}

impl State {
    /// The result of `read`, or `None` if it failed because a view needed the device. `read` must not change the state.
    pub(crate) fn if_cached<T, E>(&self, read: impl FnOnce() -> Result<T, E>) -> Option<Result<T, E>> {
        if self.blocking() == Blocking::Here {
            return Some(read());
        }
        let _restore = Restore(MODE.replace(Mode::CachedOnly));
        Some(read()).filter(|result| result.is_ok() || !missed())
    }

    /// Runs `read` on a thread that may block, so that its pages are cached afterwards.
    pub(crate) async fn load(self: &Arc<Self>, runtime: &Handle, is_listing: bool, read: impl FnOnce(&Unlocked) + Send + 'static) {
        let mut load = std::pin::pin!(self.load_in_turn(runtime, is_listing, read));
        loop {
            let before = self.loads.rows_read.load(Ordering::Relaxed);
            if tokio::time::timeout(PATIENCE, &mut load).await.is_ok() || self.loads.rows_read.load(Ordering::Relaxed) == before {
                return;
            }
        }
    }

    async fn load_in_turn(self: &Arc<Self>, runtime: &Handle, is_listing: bool, read: impl FnOnce(&Unlocked) + Send + 'static) {
        let listing = if is_listing { self.loads.listings.clone().acquire_owned().await.ok() } else { None };
        let Ok(permit) = self.loads.threads.clone().acquire_owned().await else { return };
        self.metrics.cold_reads.inc();
        // Fields drop in order. `close` waits for the permit, and must then hold the last reference to the file.
        let job = (Unlocked(self.clone()), permit, listing);
        let run = move || {
            let job = job;
            mark_plain_thread();
            read(&job.0);
        };
        // After a panic or a shutdown, the caller reads the pages itself.
        let _ = runtime.spawn_blocking(run).await;
    }

    /// Waits for the running loads, and refuses later ones.
    pub(super) async fn end_loads(&self) {
        let _all = self.loads.threads.acquire_many(LOADS_MAX as u32).await;
        self.loads.threads.close();
    }
}

/// Reads the state without holding its lock during I/O. Successive reads may therefore contradict each other.
pub(crate) struct Unlocked(Arc<State>);

impl Unlocked {
    pub(crate) fn staged(&self, id: StripeId) -> Option<StagedBytes> {
        self.0.layers.read().staged(id)
    }

    /// `read` gets the row from the database if it is not in memory.
    pub(super) fn get_with(
        &self,
        key: &[u8],
        read: impl FnOnce(&Arc<super::Snapshot>) -> Result<Option<Bytes>, StateError>,
    ) -> Result<Option<Bytes>, StateError> {
        self.0.loads.rows_read.fetch_add(1, Ordering::Relaxed);
        let durable = {
            let layers = self.0.layers.read();
            if let Some(value) = layers.in_memory(key) {
                return Ok(value);
            }
            layers.durable.clone()
        };
        durable.as_ref().map_or(Ok(None), read).inspect_err(|e| self.0.fail(e))
    }
}

impl KvRead for Unlocked {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.get_with(key, |rows| rows.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        let (mut from, mut flow) = (from.to_vec(), ControlFlow::Continue(()));
        while flow.is_continue() && from.as_slice() < to {
            let (excerpt, end) = excerpt(&self.0.layers.read(), &from, to);
            let scanned = excerpt.scan(&from, &end, &mut |key, value| {
                self.0.loads.rows_read.fetch_add(1, Ordering::Relaxed);
                flow = visit(key, value);
                flow
            });
            scanned.inspect_err(|e| self.0.fail(e))?;
            from = end;
        }
        Ok(())
    }
}

/// Layers that equal `layers` from `from` up to the returned key.
fn excerpt(layers: &Layers, from: &[u8], to: &[u8]) -> (Layers, Vec<u8>) {
    let mut copy = Layers::default();
    (copy.sealed, copy.durable) = (layers.sealed.clone(), layers.durable.clone());
    let mut rows = layers.active.range(from, to);
    for (key, value) in rows.by_ref().take(EXCERPT_ROWS) {
        copy.active.set(key.as_slice(), value.clone());
    }
    (copy, rows.next().map_or(to, |(key, _)| key.as_slice()).to_vec())
}
