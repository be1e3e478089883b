//! Streams one version of a file as a response body.
//!
//! The body is read in steps. A step keeps its memory reserved until the connection has sent its last byte. Steps shrink as transfers
//! multiply, and a download never waits for memory that another client holds.

use crate::door::{Inner, Session};
use crate::transfers::{BASE_BYTES, DownloadCharge, Transfer};
use crate::version::{Version, read_mapped, was_overwritten};
use bytes::Bytes;
use futures::future::OptionFuture;
use futures::stream::{self, StreamExt};
use holdfast_objstore_base::{exec, failpoint, request};
use holdfast_objstore_client::Error as ObjectsError;
use holdfast_objstore_proto::meta::{Attr, MappedExtent};
use s3s::dto::StreamingBlob;
use s3s::{S3Result, StdError};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

const STEP_BYTES_MAX: u64 = 1 << 20;
/// Steps of one body that are being read or sent.
const STEPS_MAX: u32 = 4;
/// Shorter steps cost more CPU time than their overlap gains, so a smaller share is read as one step.
const OVERLAPPED_BYTES_MIN: u64 = 256 << 10;
/// Each look ahead reads the map.
const READ_AHEAD_EVERY: u64 = 2 << 20;
/// A body up to this size is read whole before the reply begins, if there is memory for it.
const WHOLE_BYTES_MAX: u64 = 256 << 10;

struct Step {
    range: Range<u64>,
    _charge: Option<DownloadCharge>,
    _slots: Option<OwnedSemaphorePermit>,
}

struct Piece {
    data: Bytes,
    _step: Arc<Step>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Step {
    /// Reserves the first step of `rest`. Waits only for earlier steps of the same body.
    async fn reserve(rest: Range<u64>, transfer: &Transfer, slots: &Arc<Semaphore>) -> Self {
        let acquire = |count: u32| async move { slots.clone().acquire_many_owned(count).await.expect("the semaphore is never closed") };
        let charged = |bytes: u64| {
            let range = aligned_prefix(&rest, bytes.min(STEP_BYTES_MAX));
            transfer.try_charge_download(range.end - range.start).map(|charge| (range, Some(charge)))
        };
        let mut held = acquire(1).await;
        let read_ahead = Some(transfer.share() / u64::from(STEPS_MAX)).filter(|bytes| *bytes >= OVERLAPPED_BYTES_MIN).and_then(charged);
        if read_ahead.is_none() {
            // Memory is short: go on with one step at a time.
            held.merge(acquire(STEPS_MAX - 1).await);
        }
        let (range, charge) = read_ahead.or_else(|| charged(transfer.share())).unwrap_or((aligned_prefix(&rest, BASE_BYTES), None));
        Self { range, _charge: charge, _slots: Some(held) }
    }

    async fn read(self, version: &Version) -> S3Result<Vec<Bytes>> {
        let pieces = version.read(self.range.clone()).await?;
        Ok(self.hold(pieces))
    }

    fn hold(self, pieces: Vec<Bytes>) -> Vec<Bytes> {
        let step = Arc::new(self);
        pieces.into_iter().map(|data| Bytes::from_owner(Piece { data, _step: step.clone() })).collect()
    }
}

/// The start of `range` up to the next multiple of `bytes`. With a power of two, a step stays within one chunk.
fn aligned_prefix(range: &Range<u64>, bytes: u64) -> Range<u64> {
    range.start..(range.start + 1).next_multiple_of(bytes).min(range.end)
}

/// The bytes `range` of the version that `attr` describes. The consumer must drop each piece before it waits for the next.
/// `map` is the whole map of that version, if the caller has it.
pub async fn deliver(
    door: &Inner,
    session: &Session,
    attr: &Attr,
    range: Range<u64>,
    map: Option<Vec<MappedExtent>>,
) -> S3Result<StreamingBlob> {
    let open = || Version::open(session.meta.clone(), door.objects.clone(), attr);
    let (transfer, length) = (door.transfers.begin(), range.end - range.start);
    let charge = if length <= WHOLE_BYTES_MAX { transfer.try_charge_download(length) } else { None };
    let body = if charge.is_some() || length <= BASE_BYTES {
        // No byte has been sent yet, so the object need not be held open unless its data has moved.
        let pieces = match OptionFuture::from(map.as_ref().map(|map| read_mapped(&*door.objects, attr.bucket, map, range.clone()))).await {
            None | Some(Err(ObjectsError::Gone { .. } | ObjectsError::Lost { .. })) => open().await?.read(range.clone()).await?,
            Some(read) => read.map_err(crate::error::objects)?,
        };
        let pieces = Step { range, _charge: charge, _slots: None }.hold(pieces);
        StreamingBlob::new(Plain(stream::iter(pieces.into_iter().map(Ok))))
    } else {
        let mut version = open().await?;
        if let Some(map) = map.filter(|_| attr.number == 0) {
            version.start_with(map);
        }
        // A file that a mount has written is likely to be written again.
        if attr.number > 0 {
            version.save_map(&range, &transfer).await?;
        }
        // The reserved steps bound the length of the channel.
        let (send, mut receive) = mpsc::unbounded_channel();
        // Beside one other request, these reads would otherwise block the thread and run one at a time.
        tokio::spawn(request::inherit(exec::background(send_steps(version, transfer, range, send))));
        StreamingBlob::new(Plain(stream::poll_fn(move |cx| receive.poll_recv(cx))))
    };
    door.metrics.bytes_out.inc_by(length);
    Ok(body)
}

async fn send_steps(version: Version, transfer: Transfer, range: Range<u64>, send: mpsc::UnboundedSender<S3Result<Bytes>>) {
    let (transfer, slots) = (&transfer, &Arc::new(Semaphore::new(STEPS_MAX as usize)));
    let (version, start) = (&version, range.start);
    let ahead = if range.end - range.start > STEP_BYTES_MAX { version.stream() } else { None };
    let steps = stream::unfold((range, ahead), |(rest, mut ahead)| async move {
        if rest.is_empty() {
            return None;
        }
        let step = Step::reserve(rest.clone(), transfer, slots).await;
        if let Some(ahead) = ahead.as_mut().filter(|_| rest.start == start || rest.start.is_multiple_of(READ_AHEAD_EVERY)) {
            version.read_ahead(ahead, &rest).await;
        }
        let rest = step.range.end..rest.end;
        Some((step, (rest, ahead)))
    });
    let mut reads = steps.map(|step| step.read(version)).buffered(STEPS_MAX as usize).boxed();
    while let Some(read) = reads.next().await {
        match read {
            Ok(pieces) => {
                if pieces.into_iter().any(|piece| send.send(Ok(piece)).is_err()) {
                    failpoint::reached("s3.client_gone");
                    return;
                }
            }
            Err(error) => {
                failpoint::reached("s3.body_failed");
                if !was_overwritten(&error) {
                    tracing::error!("an S3 download failed midway: {error:?}");
                }
                let _ = send.send(Err(error));
                return;
            }
        }
    }
}

/// A stream of unknown remaining length; the reply's Content-Length is set by the operation.
struct Plain<S>(S);

impl<S: futures::Stream<Item = S3Result<Bytes>> + Unpin> futures::Stream for Plain<S> {
    type Item = Result<Bytes, StdError>;
    fn poll_next(mut self: std::pin::Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> std::task::Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx).map_err(Into::into)
    }
}

impl<S: futures::Stream<Item = S3Result<Bytes>> + Unpin> s3s::stream::ByteStream for Plain<S> {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_cover_the_range_and_stay_within_chunks() {
        assert_eq!([7..21, 8..21, 16..21].map(|rest| aligned_prefix(&rest, 8)), [7..8, 8..16, 16..21]);
    }
}
