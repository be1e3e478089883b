//! A queue in which groups take turns by cost, and so do the flows within each group (start-time fair queueing, on two levels).

use crate::units::BLOCK;
use std::collections::BTreeMap;

/// A virtual start time, and the number of an item, which breaks ties.
type Rank = (u64, u64);

/// Where an item waits.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    group: u32,
    rank: Rank,
}

/// The virtual time of one level.
struct Clock<Key> {
    /// The time at which the last turn of each key ends.
    ends: BTreeMap<Key, u64>,
    /// The start time of the last turn.
    now: u64,
}

impl<Key: Ord> Clock<Key> {
    fn new() -> Self {
        Self { ends: BTreeMap::new(), now: 0 }
    }

    fn next_start(&self, key: &Key) -> u64 {
        self.now.max(self.ends.get(key).copied().unwrap_or_default())
    }

    /// The clock always advances. A series of new keys would otherwise stay ahead of the waiting ones for ever.
    fn advance(&mut self, start: u64) {
        self.now = start.max(self.now + BLOCK as u64);
    }

    /// Bounds the memory by the number of turns that wait.
    fn prune(&mut self, waiting: usize) {
        if waiting == 0 {
            self.ends.clear();
        } else if self.ends.len() > 2 * waiting {
            self.ends.retain(|_, end| *end > self.now);
        }
    }
}

/// A group with at least one item.
struct Group<Flow> {
    /// The cost of each item.
    waiting: BTreeMap<Rank, u64>,
    clock: Clock<Flow>,
    /// Its key in `FairQueue::turns`.
    turn: Rank,
}

pub struct FairQueue<Flow> {
    groups: BTreeMap<u32, Group<Flow>>,
    /// The next turn of each group.
    turns: BTreeMap<Rank, u32>,
    clock: Clock<u32>,
}

impl<Flow: Ord> Default for FairQueue<Flow> {
    fn default() -> Self {
        Self { groups: BTreeMap::new(), turns: BTreeMap::new(), clock: Clock::new() }
    }
}

impl<Flow: Ord> FairQueue<Flow> {
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Each item needs a number of its own.
    pub fn push(&mut self, number: u64, group: u32, flow: Flow, cost: u64) -> Position {
        self.clock.prune(self.groups.len());
        let members = self.groups.entry(group).or_insert_with(|| {
            let turn = (self.clock.next_start(&group), number);
            self.turns.insert(turn, group);
            Group { waiting: BTreeMap::new(), clock: Clock::new(), turn }
        });

        members.clock.prune(members.waiting.len());
        let start = members.clock.next_start(&flow);
        members.clock.ends.insert(flow, start + cost);
        members.waiting.insert((start, number), cost);
        Position { group, rank: (start, number) }
    }

    /// Returns the number of the next item.
    pub fn pop(&mut self) -> Option<u64> {
        let ((group_start, _), group) = self.turns.pop_first()?;
        let members = self.groups.get_mut(&group).expect("a turn belongs to a group");
        let ((start, number), cost) = members.waiting.pop_first().expect("a group has an item");

        members.clock.advance(start);
        self.clock.advance(group_start);
        self.clock.ends.insert(group, group_start + cost);

        if let Some((&(_, next), _)) = members.waiting.first_key_value() {
            members.turn = (self.clock.next_start(&group), next);
            self.turns.insert(members.turn, group);
        } else {
            self.groups.remove(&group);
        }
        Some(number)
    }

    /// Has no effect if the item has left the queue.
    pub fn remove(&mut self, position: Position) {
        let Some(members) = self.groups.get_mut(&position.group) else { return };
        members.waiting.remove(&position.rank);
        if members.waiting.is_empty() {
            self.turns.remove(&members.turn);
            self.groups.remove(&position.group);
        }
    }
}
