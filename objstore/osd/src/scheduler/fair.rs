//! A queue in which flows take turns by cost (start-time fair queueing).

use holdfast_objstore_base::units::BLOCK;
use std::collections::{BTreeMap, BTreeSet};

/// An item's virtual start time, and its number.
pub(super) type Position = (u64, u64);

pub(super) struct FairQueue<Flow> {
    waiting: BTreeSet<Position>,
    /// The virtual time at which the last item of each flow ends.
    ends: BTreeMap<Flow, u64>,
    /// The virtual start time of the item that left last.
    now: u64,
}

impl<Flow> Default for FairQueue<Flow> {
    fn default() -> Self {
        Self { waiting: BTreeSet::new(), ends: BTreeMap::new(), now: 0 }
    }
}

impl<Flow: Ord + Copy> FairQueue<Flow> {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn push(&mut self, number: u64, flow: Flow, cost: u64) -> Position {
        if self.waiting.is_empty() {
            self.ends.clear();
        } else if self.ends.len() > 2 * self.waiting.len() {
            self.ends.retain(|_, end| *end > self.now);
        }
        let end = self.ends.entry(flow).or_default();
        let start = self.now.max(*end);
        *end = start + cost;
        self.waiting.insert((start, number));
        (start, number)
    }

    /// Returns the number of the next item.
    pub fn pop(&mut self) -> Option<u64> {
        let (start, number) = self.waiting.pop_first()?;
        // The clock always advances. A series of new flows would otherwise stay ahead of the waiting ones for ever.
        self.now = start.max(self.now + BLOCK as u64);
        Some(number)
    }

    pub fn remove(&mut self, position: Position) {
        self.waiting.remove(&position);
    }
}
