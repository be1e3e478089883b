//! Counts each authorized request for its key and its bucket, for `holdfast top` and the metrics of buckets.
//!
//! A body counts while it passes, so a long transfer shows for as long as it lasts.

use crate::access::{Access, Caller};
use crate::door::Inner;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use holdfast_meta_client::Consumer;
use holdfast_objstore_base::load::{Load, LoadMeter};
use holdfast_objstore_proto::meta::Name;
use hyper::http::Extensions;
use s3s::StdError;
use s3s::dto::StreamingBlob;
use s3s::stream::{ByteStream, RemainingLength};
use std::pin::Pin;
use std::task::{Context, Poll};

struct Tally {
    key: (Consumer, Name),
    callers: LoadMeter<(Consumer, Name)>,
    buckets: LoadMeter<Name>,
}

impl Tally {
    /// `None` unless the bucket exists, so a stranger's guesses become no labels.
    fn of(door: &Inner, extensions: &Extensions) -> Option<Self> {
        let bucket = Access::of(extensions).ok()?.bucket().ok()?.name;
        let caller = Caller::of(extensions).label().map_or(Consumer::Anonymous, Consumer::Key);
        Some(Self { key: (caller, bucket), callers: door.metrics.callers.clone(), buckets: door.metrics.buckets.clone() })
    }

    fn count(&self, load: Load) {
        self.callers.count(&self.key, load);
        self.buckets.count(&self.key.1, load);
    }
}

pub(crate) fn count_request(door: &Inner, extensions: &Extensions) {
    if let Some(tally) = Tally::of(door, extensions) {
        tally.count(Load::REQUEST);
    }
}

pub(crate) fn download(door: &Inner, extensions: &Extensions, body: StreamingBlob) -> StreamingBlob {
    counted(Tally::of(door, extensions), body, |read| Load { read, ..Load::default() })
}

pub(crate) fn upload(door: &Inner, extensions: &Extensions, body: Option<StreamingBlob>) -> Option<StreamingBlob> {
    Some(counted(Tally::of(door, extensions), body?, |written| Load { written, ..Load::default() }))
}

fn counted(tally: Option<Tally>, body: StreamingBlob, load: fn(u64) -> Load) -> StreamingBlob {
    match tally {
        Some(tally) => StreamingBlob::new(Counted { body, tally, load }),
        None => body,
    }
}

struct Counted {
    body: StreamingBlob,
    tally: Tally,
    load: fn(u64) -> Load,
}

impl Stream for Counted {
    type Item = Result<Bytes, StdError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = self.body.poll_next_unpin(cx);
        if let Poll::Ready(Some(Ok(bytes))) = &next {
            self.tally.count((self.load)(bytes.len() as u64));
        }
        next
    }
}

impl ByteStream for Counted {
    fn remaining_length(&self) -> RemainingLength {
        self.body.remaining_length()
    }
}
