//! Reads the rows of a large command on other threads before it is applied.
//!
//! Commands are applied on the serving thread, which would otherwise wait for one uncached page after the other. The rows are kept beside
//! the snapshot of the database that they came from, because their pages may exceed the cache. A snapshot never changes, so they stay true.

use super::recent::KeptRows;
use super::{Snapshot, State, Unlocked};
use bytes::Bytes;
use holdfast_meta_core::{KvRead, StateError};
use holdfast_meta_log::Blocking;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use tokio::runtime::Handle;

/// The rows stay in memory until this is dropped.
pub(crate) struct Preloaded {
    _rows: Arc<KeptRows>,
}

struct Recorder<'a> {
    state: &'a Unlocked,
    snapshot: Weak<Snapshot>,
    rows: Arc<KeptRows>,
}

impl KvRead for Recorder<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.state.get_with(key, |snapshot| {
            let value = snapshot.get(key)?;
            if Arc::as_ptr(snapshot) == self.snapshot.as_ptr() {
                self.rows.lock().insert(key.into(), value.clone());
            }
            Ok(value)
        })
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        self.state.scan(from, to, visit)
    }
}

impl State {
    /// Runs the `reads` at the same time. `None` where no read can block.
    pub(crate) async fn preload<R>(self: &Arc<Self>, runtime: &Handle, reads: Vec<R>) -> Option<Preloaded>
    where
        R: FnOnce(&dyn KvRead) + Send + 'static,
    {
        let (snapshot, rows) = {
            let layers = self.layers.read();
            let snapshot = layers.durable.as_ref().filter(|_| self.blocking() == Blocking::Pool)?;
            (Arc::downgrade(snapshot), snapshot.recent.keep())
        };
        let mut loads = Vec::new();
        for read in reads {
            let (snapshot, rows) = (snapshot.clone(), rows.clone());
            loads.push(self.load(runtime, true, move |state| read(&Recorder { state, snapshot, rows })));
        }
        futures::future::join_all(loads).await;
        Some(Preloaded { _rows: rows })
    }
}
