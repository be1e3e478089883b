//! Rebuilding the index at a start.

use super::index::{Entry, Index};
use super::record::{self, KIND_COPY, KIND_DELETE, KIND_DROP, KIND_FENCE, KIND_SHARD, KIND_TERM};
use super::snapshot;
use crate::log::format::Bad;
use crate::log::{Blocking, Loaded, Recovered, SlotReader, Visitor};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::shard::TASK_SESSION;

/// A shorter piece of a checkpoint is decoded in less time than a thread takes to start.
const ELSEWHERE_BYTES_MIN: usize = 64 << 10;

/// Applies what the log holds, in order.
pub(super) struct Replay {
    pub index: Index,
    /// Bytes of the records read, with their headers.
    pub bytes: u64,
    /// Records that are none of an OSD's, though their checksums agree.
    pub unknown: u64,
    pub checkpoint_bytes: u64,
    blocking: Blocking,
    /// A record that is known to have been stable.
    pub stable: u64,
    /// The newest record of a log that ends before it.
    pub stale_at: Option<u64>,
}

impl Replay {
    pub fn new(blocking: Blocking) -> Self {
        Self { index: Index::default(), bytes: 0, unknown: 0, checkpoint_bytes: 0, blocking, stable: 0, stale_at: None }
    }

    fn start_from(&mut self, decoded: Result<Index, Bad>, bytes: usize) -> Result<(), String> {
        self.index = decoded.map_err(|bad| format!("the checkpoint of the index: {bad}"))?;
        self.checkpoint_bytes = bytes as u64;
        Ok(())
    }
}

impl Visitor for Replay {
    fn end(&mut self, seq_next: u64) -> Result<(), String> {
        // The stable record may be the seal that a start writes.
        self.stale_at = (seq_next < self.stable).then(|| seq_next - 1);
        self.stale_at.map_or(Ok(()), |_| Err("it is stale".into()))
    }

    fn checkpoint(&mut self, _from_seq: u64, bytes: Bytes) -> Result<(), String> {
        self.start_from(snapshot::decode(&bytes), bytes.len())
    }

    /// Holds one piece at a time, and decodes it on another thread, so that the OSDs of a host use all cores.
    fn load<'a>(&'a mut self, _from_seq: u64, slot: &'a mut SlotReader) -> BoxFuture<'a, Loaded> {
        Box::pin(async move {
            let (mut reader, mut bytes) = (Ok(snapshot::Reader::default()), 0);
            // After a decoding error, only the checksum at the end tells a torn slot from an unknown format.
            while let Some(piece) = slot.next_piece().await? {
                bytes += piece.len();
                let is_elsewhere = self.blocking == Blocking::Pool && piece.len() >= ELSEWHERE_BYTES_MIN;
                let decode = move || reader.and_then(|reader| reader.read(&piece));
                reader = match is_elsewhere {
                    true => tokio::task::spawn_blocking(decode).await.unwrap_or_else(|e| Err(Bad::Unreadable(e.to_string()))),
                    false => decode(),
                };
            }
            Ok(self.start_from(reader.and_then(snapshot::Reader::finish), bytes))
        })
    }

    fn record(&mut self, r: Recovered<'_>) -> Result<(), String> {
        self.bytes += r.location.stored_bytes();
        let at = r.location.position;
        match r.kind {
            KIND_SHARD | KIND_COPY => match (record::decode_shard(r.meta), Entry::new(&r.location, r.meta)) {
                (Ok(head), Some(entry)) if r.kind == KIND_COPY || head.session == TASK_SESSION || !self.index.fenced(head.key.stripe) => {
                    self.index.insert(head.key.into(), entry);
                }
                (Ok(_), Some(_)) => {}
                _ => self.unknown += 1,
            },
            KIND_DELETE => match record::decode_delete(r.meta) {
                Ok(stripes) => stripes.into_iter().for_each(|s| self.index.delete(s, at)),
                Err(_) => self.unknown += 1,
            },
            KIND_DROP => match record::decode_drop(r.meta) {
                Ok(keys) => keys.into_iter().for_each(|k| self.index.drop_shard(k.into(), at)),
                Err(_) => self.unknown += 1,
            },
            KIND_TERM => match record::decode_term(r.meta) {
                Ok(term) => self.index.raise_term(term, at),
                Err(_) => self.unknown += 1,
            },
            KIND_FENCE => match record::decode_fence(r.meta) {
                Ok(range) => self.index.fence(range, at),
                Err(_) => self.unknown += 1,
            },
            _ => self.unknown += 1,
        }
        Ok(())
    }
}
