//! What openraft asks of a log store, over the write-ahead log and the window in memory.
//!
//! What always holds: entries are readable when `append` returns and reported durable only after their flush; the leader's
//! stamp is set here, where the order of the log is made.

use super::group::peers::Peers;
use super::mirror::fill::batch_bytes;
use super::record::{self, ENTRY_OVERHEAD, Entries, Purge, StoredEntry, Truncate, kind};
use super::types::{Id, Payload, RaftEntry, Types, Vote, command_bytes, term_of};
use super::wal::{About, Done, Wal};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_osd::log::PAYLOAD_BYTES_MAX;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

/// A record carries at most this many bytes of commands, well below what the record log takes.
pub const RECORD_BYTES_MAX: usize = 4 << 20;
const _: () = assert!(RECORD_BYTES_MAX + (64 << 10) <= PAYLOAD_BYTES_MAX);

#[derive(Clone)]
pub struct Store {
    pub wal: Arc<Wal>,
    pub clock: Arc<dyn Clock>,
    pub peers: Option<Arc<Peers>>,
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<RaftEntry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.wal.state.lock().window.range(range))
    }

    /// The entries for one message to a follower: at least one, and otherwise a small part of a segment.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<RaftEntry>, io::Error> {
        let mut entries = self.wal.state.lock().window.range(start..end);
        if entries.first().is_some_and(|first| first.log_id.index != start) {
            // Purged since openraft chose the range.
            return Ok(Vec::new());
        }
        cut_to_one_message(&self.wal, &mut entries);
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.wal.state.lock().vote)
    }
}

impl Store {
    /// Stamps what this member proposed, puts it into the window and cuts it into records.
    fn take(&self, entries: impl IntoIterator<Item = RaftEntry>) -> io::Result<Vec<(Vec<u8>, About)>> {
        let clock = self.clock.wall_ns();
        let mut s = self.wal.state.lock();
        let committed = s.committed.map(Into::into);
        let mut records = Vec::new();
        let mut batch = Entries { committed, entries: Vec::new() };
        let mut bytes = 0;
        for mut entry in entries {
            let mut size = ENTRY_OVERHEAD;
            let now_ns = match &mut entry.payload {
                // Unstamped: it was proposed here. Stamped: another leader did it.
                Payload::Normal(c) if c.now_ns == 0 => {
                    c.now_ns = crate::next_stamp(s.now_ns, clock);
                    size += c.bytes.len();
                    c.now_ns
                }
                Payload::Normal(c) => {
                    size += c.bytes.len();
                    c.now_ns
                }
                Payload::Blank | Payload::Membership(_) => s.now_ns,
            };
            s.now_ns = now_ns;
            if let (Payload::Membership(members), Some(peers)) = (&entry.payload, &self.peers) {
                peers.update(|view, _| view.members_appended(members));
            }
            if bytes + size > RECORD_BYTES_MAX && !batch.entries.is_empty() {
                records.push(seal(&mut batch));
                bytes = 0;
            }
            bytes += size;
            batch.entries.push(StoredEntry::from_raft(&entry, now_ns));
            s.window.push(entry).map_err(io::Error::other)?;
        }
        if !batch.entries.is_empty() {
            records.push(seal(&mut batch));
        }
        Ok(records)
    }
}

pub fn cut_to_one_message(wal: &Wal, entries: &mut Vec<RaftEntry>) {
    let (mut bytes, bytes_max) = (0, batch_bytes(wal.mirrors.log.segment_bytes));
    let fitting = entries.iter().take_while(|entry| {
        bytes += ENTRY_OVERHEAD + command_bytes(entry);
        bytes <= bytes_max
    });
    let count = fitting.count().max(1);
    entries.truncate(count);
}

fn seal(batch: &mut Entries) -> (Vec<u8>, About) {
    let about = About { index_max: batch.entries.last().map_or(0, |e| e.index), entries: batch.entries.len() as u64 };
    let body = record::encode(batch);
    batch.entries.clear();
    (body, about)
}

impl RaftLogStorage<Types> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let s = self.wal.state.lock();
        Ok(LogState { last_purged_log_id: s.window.purged(), last_log_id: s.window.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        if let Some(peers) = &self.peers {
            peers.update(|view, _| view.vote_changed(term_of(vote.leader_id), vote.committed));
        }
        // Set first: a mirror that is filled during the write takes the vote from here.
        self.wal.state.lock().vote = Some(*vote);
        // These calls are boxed. openraft copies the largest of these futures several times for every command.
        Box::pin(self.wal.write(kind::VOTE, record::encode(&record::StoredVote::from(*vote)))).await
    }

    /// Rides on the next record; see docs/dev/formats/state.md for what a start does without it.
    async fn save_committed(&mut self, committed: Option<Id>) -> Result<(), io::Error> {
        let mut s = self.wal.state.lock();
        s.committed = s.committed.max(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<Id>, io::Error> {
        Ok(self.wal.state.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = self.take(entries)?;
        let Some((body, about)) = records.pop() else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        // Without a pause since they are in the window: a copy whose filling began between two of them would get entries twice.
        for (body, about) in records {
            self.wal.begin(kind::ENTRIES, body, about, Done::Nobody)?;
        }
        self.wal.begin(kind::ENTRIES, body, about, Done::Raft(callback))?;
        Box::pin(self.wal.until_placed()).await
    }

    async fn truncate_after(&mut self, after: Option<Id>) -> Result<(), io::Error> {
        self.wal.state.lock().window.truncate(after);
        let body = record::encode(&Truncate { after: after.map(Into::into) });
        Box::pin(self.wal.start(kind::TRUNCATE, body, About::default(), Done::Nobody)).await
    }

    async fn purge(&mut self, upto: Id) -> Result<(), io::Error> {
        let record = {
            let mut s = self.wal.state.lock();
            s.purge(upto);
            Purge { upto: upto.into(), vote: s.vote.map(Into::into), committed: s.committed.map(Into::into), now_ns: s.now_ns }
        };
        let wal = self.wal.clone();
        let below = wal.newest_lives();
        let (tx, rx) = tokio::sync::oneshot::channel();
        Box::pin(wal.start(kind::PURGE, record::encode(&record), About::default(), Done::Wake(tx))).await?;
        tokio::spawn(async move {
            if let Ok(Ok(())) = rx.await {
                wal.purged(upto.index, below);
            }
        });
        Ok(())
    }
}
