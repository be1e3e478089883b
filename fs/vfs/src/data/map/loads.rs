//! The map requests of one file that are in flight.
//!
//! A reply may lack the extents that the mount published meanwhile, so they are laid over it. If the reader asked again instead, a writer
//! that syncs in a loop would starve it.

use crate::data::extent::{ExtentTree, Place};
use crate::data::map::{chunk_range, chunks_of};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::{Arc, Weak};
use tokio::sync::watch;

pub(super) struct Load {
    /// The whole chunks of the request, because a reply can cover more than was asked for.
    range: Range<u64>,
    published: Mutex<ExtentTree>,
    /// `None` for a request that no read may wait for.
    asked: Option<Range<u64>>,
    /// Its receivers wake when the request ends.
    ended: watch::Sender<()>,
}

/// The entry of a cancelled request stays until another request begins or ends.
#[derive(Default)]
pub(in crate::data) struct Loads(Vec<Weak<Load>>);

impl Loads {
    pub fn begin(&mut self, range: &Range<u64>) -> Arc<Load> {
        self.register(range, Some(range.clone()))
    }

    pub fn begin_in_background(&mut self, range: &Range<u64>) -> Arc<Load> {
        self.register(range, None)
    }

    fn register(&mut self, range: &Range<u64>, asked: Option<Range<u64>>) -> Arc<Load> {
        let chunks = chunks_of(range);
        let load = Arc::new(Load {
            range: chunk_range(chunks.start).start..chunk_range(chunks.end).start,
            published: Mutex::default(),
            asked,
            ended: watch::Sender::new(()),
        });
        self.prune();
        self.0.push(Arc::downgrade(&load));
        load
    }

    /// A request in flight that includes `range`.
    pub fn covering(&self, range: &Range<u64>) -> Option<watch::Receiver<()>> {
        let covers = |load: &Arc<Load>| load.asked.as_ref().is_some_and(|asked| asked.start <= range.start && range.end <= asked.end);
        self.0.iter().filter_map(Weak::upgrade).find(covers).map(|load| load.ended.subscribe())
    }

    pub fn note_published(&self, offset: u64, place: &Place) {
        for load in self.0.iter().filter_map(Weak::upgrade) {
            if offset < load.range.end && load.range.start < offset + u64::from(place.len) {
                load.published.lock().insert(offset, place.clone(), drop);
            }
        }
    }

    /// Returns the extents that were published since the request began. They are current only within its chunks.
    pub fn end(&mut self, load: Arc<Load>) -> ExtentTree {
        let published = std::mem::take(&mut *load.published.lock());
        drop(load);
        self.prune();
        published
    }

    fn prune(&mut self) {
        self.0.retain(|load| load.strong_count() > 0);
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
    }
}
