//! The names and values of the keys.
//!
//! ```text
//! value = "HFE" · version u8 (1) · postcard(content) · CRC-32C of everything before, little-endian
//! ```

use crate::client::{Error, Result};
use bytes::Bytes;
use holdfast_meta_log::raft::COMMAND_BYTES_MAX;
use holdfast_meta_log::{Entry, SnapshotStripe};
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_proto::cluster::Term;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub const CLUSTER: &str = "cluster";
pub const SECRETS: &str = "secrets/";
/// The common prefix of the next four keys.
pub const STATE: &str = "state/";
pub const LEADER: &str = "state/leader";
pub const TERM: &str = "state/term";
pub const HEAD: &str = "state/head";
pub const SNAPSHOT: &str = "state/snapshot";

const MAGIC: &[u8] = b"HFE";
const VERSION: u8 = 1;
const BATCH_BYTES_MAX: usize = 2 * COMMAND_BYTES_MAX;

pub fn record_name(number: u64) -> String {
    format!("log/{number:020}")
}

pub fn encode(content: &impl Serialize) -> Vec<u8> {
    let mut bytes = postcard::serialize_with_flavor(content, [MAGIC, &[VERSION]].concat()).expect("plain data encodes");
    bytes.extend(crc32c(&bytes).to_le_bytes());
    bytes
}

/// `what` names the value in errors.
pub fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T> {
    let invalid = || Error::Fatal(format!("{what} is damaged or was not written by Holdfast"));
    let (body, _) = bytes.split_last_chunk().filter(|(body, sum)| crc32c(body) == u32::from_le_bytes(**sum)).ok_or_else(invalid)?;
    match body.strip_prefix(MAGIC).and_then(<[u8]>::split_first).ok_or_else(invalid)? {
        (&VERSION, content) => postcard::from_bytes(content).map_err(|_| invalid()),
        (version, _) => Err(Error::Fatal(format!("{what} was written by a newer Holdfast (version {version}); upgrade"))),
    }
}

/// The winner of an election.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub term: Term,
    pub address: String,
}

/// The end of a record. The local database stores the position that it has applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub record: u64,
    /// The index and the timestamp of the last complete command.
    pub index: u64,
    pub now_ns: i64,
    /// The total size and the chained hash of all payloads so far.
    pub bytes: u64,
    pub hash: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    pub number: u64,
    pub end: Position,
    /// Records up to here may be gone.
    pub trimmed: Position,
    /// Empty before the first snapshot.
    pub stripes: Vec<SnapshotStripe>,
}

impl Image {
    pub fn bytes(&self) -> u64 {
        self.stripes.iter().map(|stripe| u64::from(stripe.len)).sum()
    }
}

/// Commands that commit together.
#[derive(Serialize, Deserialize)]
pub struct Batch {
    pub now_ns: i64,
    pub commands: Vec<Bytes>,
}

/// A fragment of an encoded batch. Most batches have one.
#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    pub previous_hash: u64,
    pub first: bool,
    pub last: bool,
    pub payload: Bytes,
}

/// Turns consecutive records into commands. The leader and the followers both use it.
#[derive(Clone, Default)]
pub struct Cursor {
    pub position: Position,
    fragments: Vec<Bytes>,
}

impl Cursor {
    pub fn at(position: Position) -> Cursor {
        Cursor { position, fragments: Vec::new() }
    }

    /// Returns the commands that `record` completes. A new batch discards the fragments that a former leader left.
    pub fn advance(&mut self, record: &Record) -> Result<Vec<Entry>> {
        let position = &mut self.position;
        if record.previous_hash != position.hash {
            return Err(diverged());
        }
        position.record += 1;
        position.bytes += record.payload.len() as u64;
        position.hash = xxh3_64_with_seed(&record.payload, position.hash);
        if record.first {
            self.fragments.clear();
        }
        self.fragments.push(record.payload.clone());
        if self.fragments.iter().map(Bytes::len).sum::<usize>() > BATCH_BYTES_MAX {
            return Err(Error::Fatal("a batch in etcd is too large".into()));
        }
        if !record.last {
            return Ok(Vec::new());
        }
        let Batch { now_ns, commands } = decode("a batch in etcd", &std::mem::take(&mut self.fragments).concat())?;
        let entries: Vec<Entry> = (position.index + 1..).zip(commands).map(|(index, command)| Entry { index, now_ns, command }).collect();
        position.index += entries.len() as u64;
        position.now_ns = now_ns;
        Ok(entries)
    }
}

pub fn diverged() -> Error {
    let way = "to continue from the local metadata, delete the prefix in etcd and start with --accept-stale";
    Error::Fatal(format!("etcd lacks commits that this node has applied, as after a restore of etcd; {way}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(command: &'static str) -> Vec<u8> {
        encode(&Batch { now_ns: 5, commands: vec![command.into()] })
    }

    #[test]
    fn an_unfinished_batch_is_skipped_and_a_fragmented_one_is_joined() {
        let (mut cursor, lost, kept, mut entries) = (Cursor::default(), batch("lost"), batch("kept"), Vec::new());
        for (first, last, payload) in [(true, false, &lost[..7]), (true, false, &kept[..7]), (false, true, &kept[7..])] {
            let record = Record { previous_hash: cursor.position.hash, first, last, payload: payload.to_vec().into() };
            entries.extend(cursor.advance(&record).unwrap().into_iter().map(|entry| (entry.index, entry.now_ns, entry.command)));
        }
        assert_eq!((entries, cursor.position.record), (vec![(1, 5, Bytes::from("kept"))], 3));
    }

    #[test]
    fn a_record_of_another_history_is_refused() {
        assert!(Cursor::default().advance(&Record { previous_hash: 1, first: true, last: true, payload: batch("a").into() }).is_err());
    }

    #[test]
    fn every_flip_and_truncation_is_detected() {
        let whole = batch("command");
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            assert!(decode::<Batch>("it", &flipped).is_err() && decode::<Batch>("it", &whole[..at]).is_err(), "byte {at}");
        }
    }
}
