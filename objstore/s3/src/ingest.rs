//! One pass over a body: checksums, MD5 and stripes, bounded by the budget.
//!
//! What always holds: no more than [`WRITES_MAX`] stripes of a body are in memory besides the one being filled; what
//! `ingest` returns is durable on its write quorum. When memory is short, a stripe's buffer grows as its bytes arrive, so a slow
//! client holds little more than it has sent. A stripe whose buffer cannot grow is cut short and written.
//! While memory is plentiful, whole chunks are gathered into a large stripe.
//! A small body is written nowhere: it travels in the commit.
//! What it leaves out: the commit that makes it reachable.

use crate::door::{Inner, Session};
use crate::error;
use crate::etag::BodyHash;
use crate::http::payload::Trailers;
use crate::stripes::Stripes;
use crate::sums::Sums;
use crate::transfers::{BASE_BYTES, Transfer};
use crate::waiting::Wanted;
use base64::Engine;
use bytes::Bytes;
use futures::StreamExt;
use holdfast_objstore_base::budget::Charge;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_base::{exec, request};
use holdfast_objstore_client::StripeWrite;
use holdfast_objstore_client::space::Claim;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Bucket, CHUNK_BYTES, Extent, Inline};
use holdfast_objstore_proto::shard::Hint;
use holdfast_objstore_proto::stripe::INLINE_BYTES_MAX;
use hyper::HeaderMap;
use s3s::dto::StreamingBlob;
use s3s::{S3Error, S3ErrorCode, S3Result};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// Stripes of one body being written at once: enough to keep the devices busy while the next one fills.
const WRITES_MAX: usize = 2;
/// A larger write never blocks its thread, which has the next stripe to receive and other connections to serve.
const BLOCKING_BYTES_MAX: usize = 256 << 10;
/// S3's limit for one PUT or part.
const BODY_BYTES_MAX: u64 = 5 << 30;
/// How long a buffer may exceed the fair share while memory is short.
const FILL_TIME: Duration = Duration::from_secs(1);
/// How long a buffer below the fair share waits to grow. The limit keeps uploads from waiting for each other for ever.
const GROW_TIME: Duration = Duration::from_secs(2);
/// Stripes of one body beyond which none is cut short: one commit names them all.
const SHORT_STRIPES_MAX: usize = 16_384;

/// A body that is on the devices.
pub struct Ingested {
    pub size: u64,
    pub md5: [u8; 16],
    pub checksums: Vec<(String, String)>,
    pub extents: Vec<Extent>,
    pub stripes: Arc<Stripes>,
    /// The whole body, when it is small.
    pub inline: Vec<Inline>,
}

impl Ingested {
    pub fn etag(&self) -> String {
        hex(&self.md5)
    }
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().flat_map(|b| [b >> 4, b & 15]).map(|digit| b"0123456789abcdef"[digit as usize] as char).collect()
}

/// What the request says of its body.
pub struct Declared<'a> {
    pub headers: &'a HeaderMap,
    pub trailers: Option<&'a Trailers>,
    pub length: Option<u64>,
}

impl Declared<'_> {
    /// The length of the object itself: of a chunked transfer the decoded one.
    fn length(&self) -> S3Result<Option<u64>> {
        let Some(v) = self.headers.get("x-amz-decoded-content-length") else { return Ok(self.length) };
        let n = v.to_str().ok().and_then(|t| t.parse().ok());
        n.map(Some).ok_or_else(|| S3Error::with_message(S3ErrorCode::InvalidArgument, "x-amz-decoded-content-length is not a number"))
    }

    fn md5(&self) -> S3Result<Option<[u8; 16]>> {
        let Some(v) = self.headers.get("content-md5") else { return Ok(None) };
        let raw = base64::engine::general_purpose::STANDARD.decode(v.as_bytes()).ok().and_then(|b| <[u8; 16]>::try_from(b).ok());
        raw.map(Some).ok_or_else(|| S3ErrorCode::InvalidDigest.into())
    }
}

#[cfg(feature = "fuzzing")]
impl Declared<'_> {
    pub(crate) fn fuzz(&self) {
        let _ = (self.length(), self.md5());
    }
}

/// The stripe being filled.
struct Filling {
    buf: AlignedBuf,
    fill: usize,
    /// The size of the complete stripe.
    limit: usize,
    /// `None` for a buffer within the base allowance.
    charge: Option<Charge>,
    since: Instant,
}

/// A stripe's data, which stays charged while it is hashed.
struct Charged {
    data: Bytes,
    _charge: Option<Arc<Charge>>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

struct Writer<'a> {
    door: &'a Arc<Inner>,
    session: &'a Arc<Session>,
    bucket: &'a Bucket,
    ino: InodeId,
    transfer: Transfer,
    size: u64,
    filling: Option<Filling>,
    expected: Option<u64>,
    /// Complete buffers of the next stripe.
    gathered: Vec<(Bytes, Option<Arc<Charge>>)>,
    /// Bytes that were sent on their way.
    sent: u64,
    writing: VecDeque<JoinHandle<S3Result<Vec<Extent>>>>,
    extents: Vec<Extent>,
    stripes: Arc<Stripes>,
    inline: Vec<Inline>,
    wanted: Wanted,
    md5: BodyHash,
}

impl Writer<'_> {
    async fn push(&mut self, mut data: &[u8]) -> S3Result<()> {
        while !data.is_empty() {
            if self.filling.is_none() {
                self.filling = Some(self.begin().await?);
            }
            let Some(f) = self.filling.as_mut() else { continue };
            let n = data.len().min(f.buf.len() - f.fill);
            f.buf[f.fill..f.fill + n].copy_from_slice(&data[..n]);
            f.fill += n;
            self.size += n as u64;
            data = &data[n..];
            if f.fill == f.buf.len() && !(self.expected == Some(self.size) && self.is_small()) && !self.grow().await? {
                self.cut().await?;
            }
        }
        self.make_way().await
    }

    async fn begin(&mut self) -> S3Result<Filling> {
        let left = self.expected.map_or(CHUNK_BYTES, |e| e.saturating_sub(self.size));
        let limit = left.min(CHUNK_BYTES - self.size % CHUNK_BYTES).max(1);
        // What may travel in its commit needs no OSD.
        if self.expected.is_some_and(|n| n > INLINE_BYTES_MAX as u64) {
            self.door.until_writable(self.bucket.code).await?;
        }
        let (room, charge) = if self.extents.len() >= SHORT_STRIPES_MAX {
            // Only whole stripes from here on. The wait cannot deadlock: this upload holds no buffer, and downloads leave half the budget.
            self.send().await?;
            (limit, Some(self.door.budget.charge(limit).await))
        } else {
            let room = if self.transfer.can_spare(limit) { limit } else { limit.min(self.transfer.share()) };
            match self.try_charge(room).await? {
                Some(charge) => (room, Some(charge)),
                None => (limit.min(BASE_BYTES), None),
            }
        };
        Ok(Filling { buf: AlignedBuf::for_overwrite(room as usize), fill: 0, limit: limit as usize, charge, since: Instant::now() })
    }

    /// Takes `bytes` if they are free, or become free when this upload's own writes and hashing end.
    async fn try_charge(&mut self, bytes: u64) -> S3Result<Option<Charge>> {
        loop {
            let charge = self.door.budget.try_charge(bytes);
            if charge.is_none() && self.writing.is_empty() {
                self.send().await?;
            }
            if charge.is_some() || self.writing.is_empty() && !self.md5.settle().await {
                return Ok(charge);
            }
            self.reap().await?;
        }
    }

    /// Enlarges the full buffer. Returns false if the stripe is complete or there is no memory.
    async fn grow(&mut self) -> S3Result<bool> {
        let Some(mut f) = self.filling.take_if(|f| f.fill < f.limit) else { return Ok(false) };
        let share = self.transfer.share() as usize;
        let room = (2 * f.fill).max(share).min(f.limit);
        let more = room as u64 - f.charge.as_ref().map_or(0, Charge::bytes).min(f.fill as u64);
        let mut charge = self.try_charge(more).await?;
        if charge.is_none() && f.fill < share {
            charge = timeout(GROW_TIME, self.door.budget.charge(more)).await.ok();
        }
        let grown = charge.is_some();
        if let Some(mut charge) = charge {
            if let Some(held) = f.charge.take() {
                charge.merge(held);
            }
            let mut buf = AlignedBuf::for_overwrite(room);
            buf[..f.fill].copy_from_slice(&f.buf);
            f = Filling { buf, charge: Some(charge), since: Instant::now(), ..f };
        }
        self.filling = Some(f);
        Ok(grown)
    }

    /// Whether memory of the budget waits for the client.
    fn holds(&self) -> bool {
        !self.gathered.is_empty() || self.filling.as_ref().is_some_and(|f| f.charge.is_some())
    }

    /// Cuts the stripe short when memory is short and its buffer has exceeded the fair share for too long.
    async fn make_way(&mut self) -> S3Result<()> {
        let is_stalled = self.filling.as_ref().is_none_or(|f| f.since.elapsed() >= FILL_TIME);
        if !self.gathered.is_empty() && is_stalled && !self.transfer.can_spare(0) {
            self.send().await?;
        }
        let slow = self.filling.as_ref().is_some_and(|f| f.buf.len() as u64 > self.transfer.share() && f.since.elapsed() >= FILL_TIME);
        if !slow || self.extents.len() >= SHORT_STRIPES_MAX || self.transfer.can_spare(0) {
            return Ok(());
        }
        self.cut().await
    }

    /// Ends the buffer being filled, and sends its stripe on its way unless another chunk can join it.
    async fn cut(&mut self) -> S3Result<()> {
        let Some(Filling { mut buf, fill, charge, .. }) = self.filling.take() else { return Ok(()) };
        buf.set_len(fill);
        let (data, charge) = (buf.freeze(), charge.map(Arc::new));
        self.md5.update(Bytes::from_owner(Charged { data: data.clone(), _charge: charge.clone() }), self.door.hashers.get()).await;
        self.gathered.push((data, charge));
        let left = self.expected.map_or(CHUNK_BYTES, |all| (all - self.size).min(CHUNK_BYTES));
        if fill as u64 == CHUNK_BYTES && left > 0 && self.size - self.sent + left <= self.stripe_bytes() {
            return Ok(());
        }
        self.send().await
    }

    /// Uploads fill their stripes at different times, so on average each holds half of this.
    fn stripe_bytes(&self) -> u64 {
        let memory = (4 * self.transfer.share()).min(self.door.budget.bytes_max() / 2);
        self.door.objects.stripe_sizes(self.bucket.code).map_or(0, |sizes| memory.min(sizes.now.into()))
    }

    /// Sends the complete buffers on their way.
    async fn send(&mut self) -> S3Result<()> {
        let (data, charges): (Vec<Bytes>, Vec<_>) = std::mem::take(&mut self.gathered).into_iter().unzip();
        let fill: usize = data.iter().map(Bytes::len).sum();
        if data.is_empty() {
            return Ok(());
        }
        while self.writing.len() >= WRITES_MAX {
            self.reap().await?;
        }
        let id = self.session.ids.stripe().await.map_err(error::meta)?;
        let (session, epoch) = self.session.meta.session();
        let offset = self.sent;
        self.sent += fill as u64;
        let write = StripeWrite {
            id,
            code: self.bucket.code,
            data,
            session,
            epoch,
            hint: Hint { bucket: self.bucket.id.0, inode: self.ino, chunk: (offset / CHUNK_BYTES) as u32 },
            claim: Claim::New,
        };
        self.door.metrics.stripes.inc();
        let (session, wanted, stripes) = (self.session.clone(), self.wanted.watch(), self.stripes.clone());
        let is_charged = charges.iter().all(Option::is_some);
        // Whoever goes away meanwhile leaves a stripe to delete.
        let work = async move {
            let write = stripes.write(&session, write, offset, &wanted);
            let written = if fill > BLOCKING_BYTES_MAX { exec::background(write).await } else { write.await };
            drop(charges);
            written
        };
        if self.expected == Some(self.size) && self.writing.is_empty() {
            // The whole body in one stripe: nothing to overlap with, so no task.
            self.extents.extend(Detach::new(&Handle::current(), work).await?);
            return Ok(());
        }
        if !is_charged {
            // The base allowance covers one buffer, so the next stripe begins after this one is written.
            let _slot = self.transfer.uncharged_write_slot().await;
            self.extents.extend(Detach::new(&Handle::current(), work).await?);
            return Ok(());
        }
        self.writing.push_back(tokio::spawn(request::inherit(work)));
        Ok(())
    }

    async fn reap(&mut self) -> S3Result<()> {
        if let Some(task) = self.writing.pop_front() {
            self.extents.extend(task.await.map_err(|e| S3Error::with_source(S3ErrorCode::InternalError, Box::new(e)))??);
        }
        Ok(())
    }

    /// Whether all there is of the body is little enough to travel in the commit.
    fn is_small(&self) -> bool {
        self.sent == 0 && self.size > 0 && self.size <= INLINE_BYTES_MAX as u64
    }

    async fn finish(&mut self) -> S3Result<()> {
        if self.is_small()
            && self.session.meta.inline_room(self.size as usize)
            && let Some(f) = self.filling.take()
        {
            let stripe = self.session.ids.stripe().await.map_err(error::meta)?;
            self.extents.push(Extent { offset: 0, len: f.fill as u32, stripe, stripe_offset: 0 });
            // A copy, since the buffer may be far larger.
            let data = Bytes::copy_from_slice(&f.buf[..f.fill]);
            self.md5.update(data.clone(), None).await;
            self.inline.push(Inline { stripe, data });
            return Ok(());
        }
        self.cut().await?;
        self.send().await?;
        while !self.writing.is_empty() {
            self.reap().await?;
        }
        self.extents.sort_by_key(|extent| extent.offset);
        Ok(())
    }
}

/// Streams `body` into stripes of `bucket`, verifies every checksum the client sent, and makes it durable.
pub async fn ingest(
    door: &Arc<Inner>,
    session: &Arc<Session>,
    bucket: &Bucket,
    ino: InodeId,
    body: Option<StreamingBlob>,
    declared: Declared<'_>,
    mut sums: Sums,
) -> S3Result<Ingested> {
    let expected = declared.length()?;
    if expected.is_some_and(|n| n > BODY_BYTES_MAX) {
        return Err(S3ErrorCode::EntityTooLarge.into());
    }
    let said_md5 = declared.md5()?;
    let mut w = Writer {
        door,
        session,
        bucket,
        ino,
        transfer: door.transfers.begin(),
        size: 0,
        filling: None,
        expected,
        gathered: Vec::new(),
        sent: 0,
        writing: VecDeque::new(),
        extents: Vec::new(),
        stripes: Arc::new(Stripes::new(door.clone())),
        inline: Vec::new(),
        wanted: Wanted::default(),
        md5: BodyHash::default(),
    };
    // No hash is computed twice. The MD5 gets its value below.
    sums.supply("MD5", &[]);
    if let Some(sha256) = declared.trailers.and_then(Trailers::enforced_sha256) {
        sums.supply("SHA256", sha256);
    }
    stream(&mut w, body, &mut sums).await?;
    if expected.is_some_and(|n| n != w.size) {
        return Err(S3ErrorCode::IncompleteBody.into());
    }
    // The flush overlaps with the hashing of the last stripe.
    let flush = w.stripes.flush();
    if w.size > BLOCKING_BYTES_MAX as u64 {
        exec::background(flush).await?
    } else {
        flush.await?
    }
    let md5 = w.md5.finish().await;
    if said_md5.is_some_and(|said| said != md5) {
        return Err(S3ErrorCode::BadDigest.into());
    }
    sums.supply("MD5", &md5);
    let checksums = sums.finish(declared.trailers)?;
    door.metrics.bytes_in.inc_by(w.size);
    Ok(Ingested { size: w.size, md5, checksums, extents: w.extents, stripes: w.stripes, inline: w.inline })
}

async fn stream(w: &mut Writer<'_>, body: Option<StreamingBlob>, sums: &mut Sums) -> S3Result<()> {
    if let Some(mut body) = body {
        loop {
            let next = if w.holds() {
                match timeout(FILL_TIME, body.next()).await {
                    Ok(next) => next,
                    Err(_) => {
                        w.make_way().await?;
                        continue;
                    }
                }
            } else {
                body.next().await
            };
            let Some(next) = next else { break };
            let data: Bytes = next.map_err(body_error)?;
            if w.size + data.len() as u64 > w.expected.unwrap_or(BODY_BYTES_MAX) {
                return Err(S3ErrorCode::EntityTooLarge.into());
            }
            sums.update(&data);
            w.push(&data).await?;
        }
    }
    w.finish().await
}

/// Passes on the error of the request's decoder, or of a copy's source.
fn body_error(e: s3s::StdError) -> S3Error {
    e.downcast::<S3Error>().map_or_else(|e| S3Error::with_message(S3ErrorCode::IncompleteBody, e.to_string()), |e| *e)
}
