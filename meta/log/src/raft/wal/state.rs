//! The contents of the write-ahead log in memory: the entries, the vote, and the records that are not durable yet.

use super::Done;
use crate::raft::record::{ENTRY_OVERHEAD, Purge, StoredEntry, StoredId, StoredVote, Tail};
use crate::raft::types::{Id, Payload, RaftEntry, Vote};
use crate::raft::window::Window;
use std::collections::VecDeque;

/// Record positions that are remembered once the log no longer reaches back to the pool's snapshot.
const STARTS_MAX: usize = 1 << 17;

#[derive(Default)]
pub struct State {
    pub window: Window,
    pub vote: Option<Vote>,
    pub committed: Option<Id>,
    /// The newest stamp; none goes below it.
    pub now_ns: i64,
    /// Bytes written since the newest checkpoint began.
    pub bytes: u64,
    /// The number of the newest record.
    pub number: u64,
    /// The state needs the bytes of entries from this one on, purged or not.
    pub hold: Option<u64>,
    /// Purged entries from there on, up to the purge point.
    held: VecDeque<RaftEntry>,
    /// Bytes written since this log was opened or made anew, those it was read back from too.
    written: u64,
    /// Where entries lie among them: the highest index of a record, and the bytes before it.
    starts: VecDeque<(u64, u64)>,
    /// Entries from here on were more than the log has room for, and are not kept.
    abandoned: Option<u64>,
    /// While it is read back: entries that were written again, with the bytes of their records; they count once [`record::Renewed`](crate::raft::record::Renewed) follows.
    pub again: Vec<(u64, Vec<StoredEntry>)>,
    /// Who waits for records, from number `first_pending` on.
    pub(super) pending: VecDeque<Done>,
    pub(super) first_pending: u64,
    /// The number and the first entry index of each pending record that has entries.
    pub(super) pending_entries: VecDeque<(u64, u64)>,
}

impl State {
    /// Drops everything up to `upto` but for what is held for its bytes.
    pub fn purge(&mut self, upto: Id) {
        if self.window.next_index() <= upto.index {
            // An installed image has replaced these entries. Holding them would leave a gap before the next ones.
            self.held.clear();
        } else if let Some(hold) = self.hold {
            self.held.extend(self.window.range(hold..=upto.index));
        }
        self.window.purge(upto);
    }

    /// The number of the oldest record that is not durable yet.
    pub fn oldest_pending(&self) -> Option<u64> {
        (!self.pending.is_empty()).then_some(self.first_pending)
    }

    pub(super) fn is_durable(&self, index: u64) -> bool {
        self.pending_entries.iter().all(|(_, first)| *first > index)
    }

    /// Drops all entries in favour of an installed image, and keeps the vote. Returns the record that follows the truncation.
    pub fn skip_to(&mut self, tail: &Tail) -> Purge {
        self.window.truncate(None);
        self.purge(tail.applied.into());
        self.committed = Some(tail.applied.into());
        Purge { upto: tail.applied, vote: self.vote.map(Into::into), committed: Some(tail.applied), now_ns: tail.now_ns }
    }

    /// A record takes so many bytes; `index_max`: the highest entry in it.
    pub fn wrote(&mut self, index_max: u64, bytes: u64) {
        if index_max > self.starts.back().map_or(0, |s| s.0) {
            self.starts.push_back((index_max, self.written));
        }
        self.written += bytes;
    }

    /// Bytes written since an entry, its own record among them.
    pub(super) fn bytes_since(&self, index: u64) -> u64 {
        let at = self.starts.partition_point(|(i, _)| *i < index);
        self.starts.get(at).map_or(0, |(_, before)| self.written - before)
    }

    /// What is to be held for those two, where entries from `keep` on may take `bytes_max`.
    pub(super) fn held_for(&mut self, hold: Option<u64>, keep: Option<u64>, bytes_max: u64) -> Option<u64> {
        let Some(from) = keep else {
            self.starts.clear();
            return hold;
        };
        while self.starts.front().is_some_and(|s| s.0 < from) {
            self.starts.pop_front();
        }
        if self.abandoned != Some(from) && self.bytes_since(from) > bytes_max {
            tracing::warn!(from, bytes_max, "the metadata log has no space to keep all entries since the last snapshot");
            self.abandoned = Some(from);
        }
        if self.abandoned == Some(from) && self.starts.len() > STARTS_MAX {
            // A follower makes no snapshots, so `from` never advances there.
            self.starts.drain(1..STARTS_MAX / 2);
        }
        if self.abandoned == Some(from) { hold } else { Some(hold.map_or(from, |h| h.min(from))) }
    }

    /// Forgets where entries lie and what was written before: they are written again.
    pub fn moved(&mut self) {
        self.starts.clear();
        self.bytes = 0;
    }

    /// About what the entries that are needed take on a device.
    pub fn needed_bytes(&self) -> u64 {
        let bytes = |e: &RaftEntry| if let Payload::Normal(c) = &e.payload { c.bytes.len() as u64 } else { 0 };
        let entries = self.held.iter().chain(self.window.iter());
        entries.map(|e| bytes(e) + ENTRY_OVERHEAD as u64).sum()
    }

    /// Index of the oldest entry from which on all are here.
    pub(super) fn first(&self) -> u64 {
        self.held.front().map_or_else(|| self.window.first_index(), |e| e.log_id.index)
    }

    /// Takes back purged entries for a state that ends before the purge point: one that was rebuilt from a snapshot. Whether they are all here,
    /// and follow what the state has.
    pub fn rewind(&mut self, applied: Option<Id>) -> bool {
        let Some(purged) = self.window.purged().filter(|p| applied < Some(*p)) else { return false };
        let from = applied.map_or(0, |a| a.index + 1);
        let other = |e: &RaftEntry| applied.is_some_and(|a| e.log_id.index == a.index && e.log_id != a);
        let Some(at) = self.held.iter().position(|e| e.log_id.index == from) else { return false };
        let follows = self.held.iter().skip(at).zip(from..).all(|(e, index)| e.log_id.index == index);
        if !follows || self.held.back().map(|e| e.log_id) != Some(purged) || self.held.iter().any(other) {
            return false;
        }
        let back = self.held.split_off(at);
        self.window.take_back(applied, back.into_iter());
        self.committed = self.committed.max(Some(purged));
        true
    }

    pub(super) fn set_hold(&mut self, from: Option<u64>) {
        self.hold = from;
        let freed = self.held.iter().take_while(|e| from.is_none_or(|from| e.log_id.index < from)).count();
        self.held.drain(..freed);
    }

    /// Purged entries whose bytes the state still needs; they end at the purge point.
    pub fn held(&self) -> impl Iterator<Item = &RaftEntry> {
        self.held.iter()
    }

    /// Begins the log anew right behind what a state holds; answers the record that says so, which goes behind one that voids all entries.
    pub fn begin_behind(&mut self, tail: &Tail) -> Purge {
        let StoredId { term, leader, .. } = tail.applied;
        self.window = Window::default();
        self.held.clear();
        let vote = StoredVote { term, node: leader, committed: true };
        self.window.purge(tail.applied.into());
        (self.vote, self.committed) = (Some(vote.into()), Some(tail.applied.into()));
        Purge { upto: tail.applied, vote: Some(vote), committed: Some(tail.applied), now_ns: tail.now_ns }
    }
}
