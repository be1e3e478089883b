//! The state as the log drives it, and how commands and replies look on their way through the log.
//!
//! ```text
//! request  = version u8 (1) · postcard(Request)
//! reply    = version u8 (1) · postcard(Reply)
//! ```
//! What always holds: a committed command that cannot be decoded stops the service rather than being skipped: members must not differ.
//! What it leaves out: what commands do (`meta/core`).

use super::draft::Draft;
use super::{Layers, State};
use crate::image::stream;
use bytes::Bytes;
use holdfast_meta_core::{Effects, Kv, StateError};
use holdfast_meta_log::{Entry, Error, Fill, ImageSink, ImageSource, Result, StateMachine};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::{Command, Reply, Request};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Version of both encodings.
const VERSION: u8 = 1;
/// Fewer steps hold the lock for less time than it takes to wake a reader.
const DRAFT_STEPS_MIN: usize = 4;

pub(crate) fn encode_request(request: &Request) -> std::result::Result<Bytes, String> {
    encode(request)
}

#[cfg(feature = "fuzzing")]
pub(crate) fn encode_reply(reply: &Reply) -> std::result::Result<Bytes, String> {
    encode(reply)
}

pub(crate) fn decode_reply(bytes: &[u8]) -> std::result::Result<Reply, String> {
    decode(bytes)
}

fn encode<T: serde::Serialize>(value: &T) -> std::result::Result<Bytes, String> {
    let mut bytes = Vec::with_capacity(1 + postcard::serialized_size(value).map_err(|e| e.to_string())?);
    bytes.push(VERSION);
    postcard::serialize_with_flavor(value, bytes).map(Bytes::from).map_err(|e| e.to_string())
}

pub(crate) fn decode<'a, T: serde::Deserialize<'a>>(bytes: &'a [u8]) -> std::result::Result<T, String> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => postcard::from_bytes(rest).map_err(|e| e.to_string()),
        Some((version, _)) => Err(format!("version {version}, this program knows {VERSION}")),
        None => Err("empty".into()),
    }
}

fn failed(e: StateError) -> Error {
    Error::Failed(e.reason)
}

fn request_of(e: &Entry) -> std::result::Result<Request, StateError> {
    decode(&e.command).map_err(|why| StateError::new(format!("command {} cannot be decoded: {why}", e.index)))
}

impl State {
    fn run(&self, kv: &mut dyn Kv, e: &Entry, request: &Request) -> std::result::Result<(Reply, Effects), StateError> {
        self.watches.look(kv, request)?;
        holdfast_meta_core::apply_with(kv, e.index, e.now_ns, request)
    }
}

impl StateMachine for State {
    fn apply(&self, entries: &[Entry], tail: Bytes) -> Result<Vec<Bytes>> {
        // Readers wait for the lock, so requests are decoded before it is taken, and freed after it.
        let requests = smallvec::SmallVec::<_, 1>::from_iter(entries.iter().map(request_of));
        let is_long = requests.iter().flatten().map(|request| request.command.steps().len()).sum::<usize>() >= DRAFT_STEPS_MIN;
        let draft = |layers: &Layers| {
            let mut draft = Draft { kv: layers, writes: Default::default() };
            let mut outcomes = Vec::new();
            if is_long {
                for (e, request) in entries.iter().zip(&requests) {
                    outcomes.push(self.run(&mut draft, e, request.as_ref().map_err(StateError::clone)?)?);
                }
            }
            Ok((draft.writes, outcomes.into_iter()))
        };
        self.prepare_and_update(draft, |layers, (writes, mut outcomes)| {
            for (key, value) in writes {
                match value {
                    Some(value) => layers.put(&key, value),
                    None => layers.delete(&key),
                }
            }
            let mut replies = Vec::with_capacity(entries.len());
            let (was_empty, mut sparse) = (layers.staging.hold().is_none(), false);
            for (e, request) in entries.iter().zip(&requests) {
                let request = request.as_ref().map_err(StateError::clone)?;
                let (reply, mut effects) = match outcomes.next() {
                    Some(outcome) => outcome,
                    None => self.run(layers, e, request)?,
                };
                if matches!(request.command, Command::RaiseFormatLevel { .. }) {
                    self.publish_level(layers)?;
                }
                if !matches!(reply, holdfast_objstore_proto::meta::Reply::Error(_)) {
                    holdfast_objstore_base::failpoint::show(&request.command);
                }
                sparse |= effects.sparse;
                if effects.has_tree_work {
                    self.tree_work.notify_one();
                }
                if effects.has_retired {
                    self.has_retired.store(true, Ordering::Release);
                }
                self.published.add(&mut effects.published);
                self.event_logs.changed(&effects.event_logs);
                layers.staging.applied(e.index, e.command.len(), effects);
                replies.push(encode(&reply).map_err(|why| StateError::new(format!("reply {} cannot be encoded: {why}", e.index)))?);
                layers.mark.applied = e.index;
            }
            layers.mark.tail = tail;
            self.staged_changed(layers, was_empty, sparse);
            Ok(replies)
        })
        .map_err(failed)
    }

    fn restore(&self) -> Result<(u64, Option<Bytes>)> {
        // An empty tail: the log has not applied anything yet (or the rows are only those of a fresh state).
        self.view(|layers| Ok((layers.mark.applied, (!layers.mark.tail.is_empty()).then(|| layers.mark.tail.clone())))).map_err(failed)
    }

    fn hold(&self) -> Option<u64> {
        self.layers.read().staging.hold()
    }

    fn keep(&self) -> Option<u64> {
        self.cover.keep()
    }

    fn restage(&self, e: &Entry) -> Result<()> {
        if !self.layers.read().staging.wants(e.index) {
            self.layers.write().staging.shown(e.command.len());
            return Ok(());
        }
        let request = request_of(e).map_err(failed)?;
        let mut layers = self.layers.write();
        layers.staging.show(e.index, super::inline_of(&request.command));
        layers.staging.shown(e.command.len());
        self.staged_changed(&layers, true, false);
        Ok(())
    }

    fn export(self: Arc<Self>) -> BoxFuture<'static, Result<Box<dyn ImageSource>>> {
        Box::pin(stream::source(self))
    }

    fn import(self: Arc<Self>) -> BoxFuture<'static, Result<Box<dyn ImageSink>>> {
        Box::pin(stream::sink(self))
    }

    fn installed(&self) -> Option<u64> {
        self.layers.read().installed
    }

    fn pace_by(&self, fill: Fill) {
        State::pace_by(self, fill);
    }

    fn checkpoint(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async { State::checkpoint(self).await.map_err(failed) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::sim::Rng;
    use holdfast_objstore_proto::meta::ObjectInfo;
    use holdfast_objstore_proto::{BucketId, SessionEpoch, SessionId};

    #[test]
    fn any_bytes_decode_to_a_value_or_an_error() {
        let info = ObjectInfo { headers: vec![("content-type".into(), "text/plain".into())], ..ObjectInfo::default() };
        let command = Command::CreateUpload { bucket: BucketId(3), key: Bytes::from_static(b"key"), info };
        let request = Request { session: SessionId(7), epoch: SessionEpoch(1), seq: 9, acked: 8, command, callers: None };
        let whole = encode_request(&request).expect("encodes");
        assert_eq!(decode::<Request>(&whole), Ok(request));
        let mut rng = Rng::new(1);
        for _ in 0..20_000 {
            let mut bytes = whole.to_vec();
            for _ in 0..1 + rng.below(4) {
                let at = rng.below(bytes.len() as u64) as usize;
                bytes[at] = rng.next_u64() as u8;
            }
            bytes.truncate(rng.below(bytes.len() as u64 + 1) as usize);
            let _ = decode::<Request>(&bytes);
            let _ = decode_reply(&bytes);
        }
        assert!(decode::<Request>(&[]).is_err());
        assert!(decode::<Request>(&[2, 0, 0]).is_err_and(|e| e.contains("version 2")));
    }
}
