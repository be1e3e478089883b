//! The messages between members. See docs/dev/formats/raft.md.
//!
//! openraft panics on entries that contradict each other, so every request is validated before it gets there.

use crate::raft::COMMAND_BYTES_MAX;
use crate::raft::record::{self, StoredEntry, StoredId, StoredKind};
use crate::raft::types::{Id, leader_id};
use holdfast_objstore_proto::cluster::Term;
use serde::{Deserialize, Serialize};

pub const ADDRESS_BYTES_MAX: usize = 512;
/// Terms and indexes stay below this, so arithmetic on them cannot overflow.
pub const NUMBER_MAX: u64 = u64::MAX - (1 << 40);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The term that the sender leads or campaigns for. In a pre-vote, the greatest term that it knows.
    /// In a request for a barrier, the term that the receiver leads.
    pub term: Term,
    /// The sender's current address.
    pub address: String,
    pub request: Request,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Heartbeat,
    Release { successor: Option<u64> },
    PreVote { last: Option<StoredId> },
    Vote { last: Option<StoredId> },
    Append { previous: Option<StoredId>, committed: Option<StoredId>, entries: Vec<StoredEntry> },
    Image { transfer: u64, step: Step },
    Barrier,
}

/// A step of an image transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Asks whether the receiver needs an image to reach `index`.
    Offer {
        index: u64,
    },
    /// The chunk is the message body. Numbers start at 0.
    Chunk {
        number: u64,
    },
    Install,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Yes,
    No,
    /// The receiver knows this later term.
    Higher(Term),
    Promised(Condition),
    /// The barrier that was asked for.
    Committed(StoredId),
}

/// The state of a member's storage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    pub tight: bool,
    pub stalled: bool,
}

impl Condition {
    pub fn is_healthy(self) -> bool {
        !self.tight && !self.stalled
    }
}

impl Envelope {
    /// Decodes and validates a request from the authenticated member `sender`.
    pub fn decode(bytes: &[u8], sender: u64) -> Result<Self, String> {
        let this: Self = record::decode(bytes, "Raft request")?;
        if this.address.len() > ADDRESS_BYTES_MAX || this.term.number > NUMBER_MAX {
            return Err("the address or the term is out of range".into());
        }
        if this.term.leader != sender && !matches!(this.request, Request::PreVote { .. } | Request::Barrier) {
            return Err(format!("node {sender} sent a request in the name of node {}", this.term.leader));
        }
        if let Request::Append { previous, committed, entries } = &this.request {
            check_entries(this.term, *previous, entries)?;
            committed.map_or(Ok(()), |id| check_id(this.term, id))?;
        }
        Ok(this)
    }
}

/// Checks that the leader of `term` can hold the entry `id`.
pub fn check_id(term: Term, id: StoredId) -> Result<(), String> {
    if id.index > NUMBER_MAX || Id::from(id).leader_id > leader_id(term) {
        return Err(format!("entry {} of term {} is out of range", id.index, id.term));
    }
    Ok(())
}

fn check_entries(term: Term, mut previous: Option<StoredId>, entries: &[StoredEntry]) -> Result<(), String> {
    previous.map_or(Ok(()), |id| check_id(term, id))?;
    for entry in entries {
        let id = StoredId { term: entry.term, leader: entry.leader, index: entry.index };
        check_id(term, id)?;
        if id.index != previous.map_or(0, |p| p.index + 1) || Some(Id::from(id)) < previous.map(Id::from) {
            return Err(format!("entry {} is out of order", id.index));
        }
        let valid = match &entry.kind {
            StoredKind::Blank => true,
            StoredKind::Command(bytes) => entry.now_ns > 0 && bytes.len() <= COMMAND_BYTES_MAX,
            StoredKind::Members(members) => !members.configs.is_empty() && members.to_membership().is_ok(),
        };
        if !valid {
            return Err(format!("entry {} is invalid", id.index));
        }
        previous = Some(id);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_that_contradict_themselves_are_refused() {
        let accepted = |sender, ids: &[(u64, u64)]| {
            let entries = ids.iter().map(|&(term, index)| StoredEntry { index, term, leader: 1, now_ns: 1, kind: StoredKind::Blank });
            let previous = Some(StoredId { term: 2, leader: 1, index: 7 });
            let request = Request::Append { previous, committed: None, entries: entries.collect() };
            let envelope = Envelope { term: Term { number: 3, leader: 1 }, address: "a:1".into(), request };
            Envelope::decode(&record::encode(&envelope), sender).is_ok()
        };
        assert!(accepted(1, &[(2, 8), (3, 9)]));
        assert!(!accepted(2, &[]));
        for ids in [&[(2, 9)][..], &[(1, 8)], &[(4, 8)], &[(3, 8), (2, 9)], &[(2, 8), (2, 8)]] {
            assert!(!accepted(1, ids), "{ids:?}");
        }
    }
}
