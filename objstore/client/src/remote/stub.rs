//! One remote OSD as a `ShardService`.
//!
//! Every request is safe to repeat, so a call resends it until the node replies or counts as unreachable.
//! A request that waits in a queue that moves, or that may still be crossing a slow link, is not resent.
//! `Down` therefore leaves the outcome unknown: the request may have run, or may still run.

use super::channels::{BULK_BYTES_MIN, Lane};
use super::link::Link;
use super::ranges;
use super::transit::{InTransit, Transit};
use super::wire::{Answer, CallReply, ITEMS_MAX, Op, Request, Sender, is_whole_blocks};
use super::{OsdLocation, Role};
use crate::HANGS;
use crate::cluster::PARITY_WAIT_MAX;
use crate::demand::is_maintenance;
use bytes::Bytes;
use futures::TryFutureExt;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::latency::Latencies;
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::cluster::{HostId, TokenId};
use holdfast_objstore_proto::parity::ParityPut;
use holdfast_objstore_proto::queue::{QueueSample, Transfer};
use holdfast_objstore_proto::scan::HeldSpan;
use holdfast_objstore_proto::scrub::{ScrubStep, Scrubbed};
use holdfast_objstore_proto::shard::ShardRanges;
use holdfast_objstore_proto::shard::{
    Error, FlushToken, OsdProfile, OsdSpace, RemoteState, Result, ShardDecode, ShardHead, ShardKey, ShardPull, ShardPut, ShardRead,
    ShardService, Stamp, StripeBuild, Timed,
};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{BucketId, DeviceId, OsdId, StripeId, StripeRange};
use holdfast_objstore_rpc::{self as rpc, Message};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of each attempt, in seconds. They are long because probes detect a dead node, and resending burdens a slow one.
const TIMEOUTS_S: [u64; 5] = [4, 8, 16, 32, 32];
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// After this long, a request is resent whatever its OSD's queue is.
const QUEUED_MAX: Duration = Duration::from_secs(600);
/// A reply that shows free memory lets large puts go without a reservation for this long. Mounts that start together thus ask first.
const ROOM_TRUSTED: Duration = Duration::from_secs(1);
/// On a slow link, an echo waits behind all others.
const ECHO_TIMEOUT: Duration = Duration::from_secs(60);

static PROCESS: LazyLock<u32> = LazyLock::new(std::process::id);

/// The fields at the end of a request that concern a put.
#[derive(Clone, Copy, Default)]
struct PutFlags {
    may_decline: bool,
    is_source: bool,
    wants_flush: bool,
}

impl PutFlags {
    fn sender(self) -> Option<Sender> {
        let PutFlags { may_decline, is_source, .. } = self;
        Some(Sender { bucket: BucketId(Origin::current().bucket), process: *PROCESS, may_decline, is_source })
    }
}

pub(super) struct RemoteOsd {
    osd: OsdId,
    host: HostId,
    device: DeviceId,
    pub(super) link: Arc<Link>,
    transit: Arc<Transit>,
    latencies: Latencies<Timed>,
    /// The duration of the last answered bulk attempt, in seconds. A request that only waits in a long queue must not be sent again.
    bulk_took_s: AtomicU64,
    /// When the last reply to a put or a reservation came, if it showed free memory.
    had_room_at: Mutex<Option<Instant>>,
}

impl RemoteOsd {
    pub fn new(at: &OsdLocation, link: Arc<Link>, transit: Arc<Transit>, latencies: Latencies<Timed>) -> Arc<Self> {
        Arc::new(Self {
            osd: at.osd,
            host: at.host,
            device: at.device,
            link,
            transit,
            latencies,
            bulk_took_s: AtomicU64::new(0),
            had_room_at: Mutex::default(),
        })
    }

    pub fn is_at(&self, at: &OsdLocation) -> bool {
        (self.host, self.device, &self.link.target) == (at.host, at.device, &at.target)
    }

    async fn call(&self, op: Op, body: Bytes) -> Result<(Answer, Message)> {
        self.call_as(op, body, PutFlags::default()).await
    }

    async fn call_as(&self, op: Op, body: Bytes, flags: PutFlags) -> Result<(Answer, Message)> {
        let _in_use = self.link.activity.begin_call();
        let timed = match op {
            Op::Put { .. } => Some(Timed::Put),
            Op::Get { .. } | Op::GetBlocks { .. } | Op::Fetch { .. } | Op::GetRanges(_) => Some(Timed::Get),
            Op::Flush(_) => Some(Timed::Flush),
            Op::Delete(_) => Some(Timed::Delete),
            _ => None,
        };
        let timer = timed.map(|timed| self.latencies.start(timed));
        let result = self.exchange(op, body, flags).await;
        timer.into_iter().for_each(|timer| timer.finish(result.as_ref().is_err_and(Error::is_failure)));
        result
    }

    async fn exchange(&self, op: Op, body: Bytes, flags: PutFlags) -> Result<(Answer, Message)> {
        let bytes = match &op {
            Op::Get { len, .. } | Op::GetBlocks { len, .. } | Op::Fetch { len, .. } => *len as usize,
            Op::GetRanges(wanted) => wanted.iter().map(ShardRanges::bytes).sum(),
            Op::Decode(decode) => decode.stripe.shard_bytes() as usize,
            _ => body.len(),
        };
        let first_attempt = match op {
            // A repeated request joins the running decode.
            Op::Pull(_) => 1,
            Op::Build(_) => TIMEOUTS_S.len() - 1,
            _ => 0,
        };
        let lane = if bytes >= BULK_BYTES_MIN { Lane::Bulk } else { Lane::Small };

        let origin = Origin::current();
        let is_put = matches!(op, Op::Put { .. } | Op::Reserve { .. });
        let transfer = Transfer { bytes: bytes as u64, is_put, is_background: origin.is_maintenance };

        let request =
            (Request::Call { term: self.link.role.term(), osd: self.osd, op }, origin.is_maintenance, flags.sender(), flags.wants_flush);
        let request = Message::new(&request, body).map_err(|e| self.down(e))?;
        let (reply, message) = tokio::select! {
            biased;
            why = self.link.lost() => return Err(self.down(why)),
            reply = self.send(request, transfer, lane, first_attempt) => reply.map_err(|e| self.down(e))?,
        };

        self.link.heard(self.osd, reply.status);
        if is_put {
            *self.had_room_at.lock() = (!reply.is_crowded).then(Instant::now);
        }
        Ok((reply.result?, message))
    }

    fn is_queued(&self, transfer: Transfer, waited: Duration) -> bool {
        let is_moving = |sample: &QueueSample| Duration::from_millis(sample.report.silent_ms.into()) < HANGS;
        waited < QUEUED_MAX && self.queue().is_some_and(|sample| is_moving(&sample) && sample.explains(transfer, waited))
    }

    fn is_crossing(&self, call: &InTransit<'_>, waited: Duration) -> bool {
        waited < QUEUED_MAX && self.waits() < HANGS && call.explains(waited)
    }

    /// Sends a shard once the node has memory for it. The leader's work has bounds of its own. Returns whether the shard is durable.
    async fn store(&self, put: ShardPut, flags: PutFlags) -> Result<bool> {
        let ShardPut { head, data, crcs, background } = put;
        let op = Op::Put { head, crcs, background };
        if self.link.role != Role::Client || self.queue().is_none() {
            return self.change(op, data).await.map(|()| false);
        }

        let has_room = self.had_room_at.lock().is_some_and(|at| at.elapsed() < ROOM_TRUSTED);
        if has_room || data.len() < BULK_BYTES_MIN {
            match self.call_as(op.clone(), data.clone(), PutFlags { may_decline: true, ..flags }).await?.0 {
                Answer::Declined => {}
                answer => return self.is_durable(answer),
            }
        }

        let in_bucket = Origin { bucket: head.hint.bucket, ..Origin::current() };
        Box::pin(in_bucket.scope(self.ask(Op::Reserve { key: head.key, bytes: data.len() as u32 }))).await?;
        self.is_durable(self.call_as(op, data, PutFlags { may_decline: false, ..flags }).await?.0)
    }

    fn is_durable(&self, answer_to_put: Answer) -> Result<bool> {
        match answer_to_put {
            Answer::Done => Ok(false),
            Answer::Durable => Ok(true),
            _ => self.unexpected(),
        }
    }

    /// Returns the body of the answer `Done`. It neither resends the request nor concludes anything about the node from a failure.
    async fn try_once(&self, op: Op, body: Bytes, lane: Lane, timeout: Duration) -> Option<Bytes> {
        let _in_use = self.link.activity.begin_call();
        let sender = PutFlags { may_decline: true, ..PutFlags::default() }.sender();
        let request = Message::new(&(Request::Call { term: None, osd: self.osd, op }, false, sender), body).ok()?;

        let channel = self.link.channel(self.osd, lane);
        let reply = tokio::select! {
            biased;
            _ = self.link.lost() => return None,
            reply = channel.call(request, timeout) => reply,
        };

        let (reply, message) = reply.and_then(verified).ok()?;
        self.link.heard(self.osd, reply.status);
        matches!(reply.result, Ok(Answer::Done)).then_some(message.body)
    }

    pub async fn echo(&self, body: Bytes, reply_bytes: u32) -> Option<()> {
        let reply = self.try_once(Op::Echo { reply_bytes }, body, Lane::Bulk, ECHO_TIMEOUT).await?;
        (reply.len() == reply_bytes as usize).then_some(())
    }

    async fn send(
        &self,
        request: Message,
        transfer: Transfer,
        lane: Lane,
        mut attempt: usize,
    ) -> std::result::Result<(CallReply, Message), rpc::Error> {
        loop {
            let in_transit = (lane == Lane::Bulk).then(|| self.transit.begin(transfer.bytes));
            let is_crossing = |waited: Duration| in_transit.as_ref().is_some_and(|call| self.is_crossing(call, waited));
            let is_queued = |waited: Duration| is_crossing(waited) || self.is_queued(transfer, waited);

            let bulk_begun = (lane == Lane::Bulk).then(Instant::now);
            let usual_s = if lane == Lane::Bulk { self.bulk_took_s.load(Relaxed) } else { 0 };
            let timeout_s = (4 * usual_s).clamp(TIMEOUTS_S[attempt], TIMEOUTS_S[TIMEOUTS_S.len() - 1]);
            let reply = self.link.channel(self.osd, lane).call_while(request.clone(), Duration::from_secs(timeout_s), &is_queued).await;
            if let Some(begun) = bulk_begun.filter(|_| reply.is_ok()) {
                self.bulk_took_s.store(begun.elapsed().as_secs(), Relaxed);
            }
            attempt += 1;
            match reply.and_then(verified) {
                Err(rpc::Error::Unreachable(_) | rpc::Error::OutcomeUnknown(_)) if attempt < TIMEOUTS_S.len() => {
                    tokio::time::sleep(RETRY_AFTER).await
                }
                Err(error @ rpc::Error::Unreachable(_)) => {
                    self.link.mark_down(error.to_string());
                    return Err(error);
                }
                result => return result,
            }
        }
    }

    async fn ask(&self, op: Op) -> Result<Answer> {
        Ok(self.call(op, Bytes::new()).await?.0)
    }

    async fn change(&self, op: Op, body: Bytes) -> Result<()> {
        let (Answer::Done, _) = self.call(op, body).await? else { return self.unexpected() };
        Ok(())
    }

    async fn keys(&self, op: Op) -> Result<Vec<ShardKey>> {
        let Answer::Keys(keys) = self.ask(op).await? else { return self.unexpected() };
        Ok(keys)
    }

    async fn header(&self, op: Op) -> Result<ShardHead> {
        let Answer::Head(head) = self.ask(op).await? else { return self.unexpected() };
        Ok(head)
    }

    fn down(&self, why: impl ToString) -> Error {
        Error::Down { osd: self.osd, why: why.to_string() }
    }

    fn unexpected<T>(&self) -> Result<T> {
        Err(self.down("its reply does not match the request"))
    }
}

pub(super) fn verified(message: Message) -> std::result::Result<(CallReply, Message), rpc::Error> {
    let mut reply: CallReply = message.value()?;
    reply.status.space.sure = reply.sure;
    reply.status.space.saved = reply.saved;
    match reply.result {
        Ok(Answer::Data { crc, .. } | Answer::Ranges { crc, .. }) if crc != crc32c(&message.body) => {
            Err(rpc::Error::OutcomeUnknown("checksum mismatch in a reply".into()))
        }
        _ => Ok((reply, message)),
    }
}

/// Splits a list into messages. An empty list gives one, because the request also flushes or records the term.
fn batches<T: Clone>(items: Vec<T>) -> Vec<Vec<T>> {
    if items.len() <= ITEMS_MAX { vec![items] } else { items.chunks(ITEMS_MAX).map(<[T]>::to_vec).collect() }
}

impl ShardService for RemoteOsd {
    fn osd(&self) -> OsdId {
        self.osd
    }

    fn put(&self, put: ShardPut) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.store(put, PutFlags::default()).map_ok(drop))
    }

    fn put_and_flush(&self, put: ShardPut) -> BoxFuture<'_, Result<bool>> {
        Box::pin(self.store(put, PutFlags { wants_flush: true, ..PutFlags::default() }))
    }

    fn put_source(&self, put: ShardPut) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.store(put, PutFlags { is_source: true, ..PutFlags::default() }).map_ok(drop))
    }

    fn put_parity(&self, put: ParityPut) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.try_once(Op::PutParity(put), Bytes::new(), Lane::Parity, PARITY_WAIT_MAX).await.is_some() })
    }

    fn take_kept(&self, writer: TokenId, head: ShardHead) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(self.try_once(Op::TakeKept { writer, head }, Bytes::new(), Lane::Parity, PARITY_WAIT_MAX))
    }

    fn pull(&self, pull: ShardPull) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { Ok(matches!(self.ask(Op::Pull(pull)).await?, Answer::Done)) })
    }

    fn decode(&self, decode: ShardDecode) -> BoxFuture<'_, Option<ShardRead>> {
        Box::pin(async move {
            let (Answer::Data { head, .. }, reply) = self.call(Op::Decode(decode), Bytes::new()).await.ok()? else { return None };
            Some(ShardRead { head, data: reply.body })
        })
    }

    fn build(&self, build: StripeBuild) -> BoxFuture<'_, Option<Arc<StripeMeta>>> {
        Box::pin(
            async move { if let Ok(Answer::Built(stripe)) = self.ask(Op::Build(Box::new(build))).await { Some(stripe) } else { None } },
        )
    }

    fn profile(&self) -> OsdProfile {
        self.link.profile(self.osd)
    }

    /// Covers only the puts since the OSD's last startup. Writers use `flush_shards`.
    fn flush(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.flush_shards(Vec::new()).await.map(drop) })
    }

    fn flush_shards(&self, tokens: Vec<FlushToken>) -> BoxFuture<'_, Result<Vec<ShardKey>>> {
        Box::pin(async move {
            let mut absent = Vec::new();
            for batch in batches(tokens) {
                absent.extend(self.keys(Op::Flush(batch)).await?);
            }
            Ok(absent)
        })
    }

    fn get(&self, key: ShardKey, offset: u32, len: u32) -> BoxFuture<'_, Result<ShardRead>> {
        Box::pin(async move {
            let mut op = match is_maintenance() {
                true => Op::Fetch { key, offset, len },
                false if is_whole_blocks(offset, len) => Op::GetBlocks { key, offset, len },
                _ => Op::Get { key, offset, len },
            };
            loop {
                let wants_blocks = matches!(op, Op::GetBlocks { .. });
                let (head, data) = match self.call(op, Bytes::new()).await? {
                    (Answer::Data { head, .. }, reply) => (head, reply.body),
                    (Answer::Blocks { head, crcs }, reply) if reply.body_matches(&crcs) => (head, reply.body),
                    // The node verifies a `Get` itself, and so learns whether its copy is damaged.
                    (Answer::Blocks { .. }, _) if wants_blocks => {
                        op = Op::Get { key, offset, len };
                        continue;
                    }
                    _ => return self.unexpected(),
                };
                return if head.key == key && data.len() == len as usize { Ok(ShardRead { head, data }) } else { self.unexpected() };
            }
        })
    }

    fn get_ranges(&self, wanted: Vec<ShardRanges>) -> BoxFuture<'_, Vec<Option<ShardRead>>> {
        Box::pin(async move {
            let reads = match self.call(Op::GetRanges(wanted.clone()), Bytes::new()).await {
                Ok((Answer::Ranges { heads, .. }, reply)) => ranges::decode(&wanted, heads, reply.body),
                _ => None,
            };
            reads.unwrap_or_else(|| vec![None; wanted.len()])
        })
    }

    fn head(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        Box::pin(async move { Ok(self.get(key, 0, 0).await?.head) })
    }

    fn look(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        Box::pin(self.header(Op::Look(key)))
    }

    fn scrub(&self, step: ScrubStep) -> BoxFuture<'_, Result<Scrubbed>> {
        Box::pin(async move {
            let Answer::Scrubbed(done) = self.ask(Op::Scrub(step)).await? else { return self.unexpected() };
            Ok(*done)
        })
    }

    fn verify(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        Box::pin(self.header(Op::Verify(key)))
    }

    fn delete(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for batch in batches(stripes) {
                self.change(Op::Delete(batch), Bytes::new()).await?;
            }
            Ok(())
        })
    }

    fn drop_shards(&self, keys: Vec<ShardKey>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for batch in batches(keys) {
                let Answer::Versions(versions) = self.ask(Op::Versions(batch)).await? else { return self.unexpected() };
                self.change(Op::Drop(versions), Bytes::new()).await?;
            }
            Ok(())
        })
    }

    fn fence(&self, ranges: Vec<StripeRange>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            for batch in batches(ranges) {
                self.change(Op::Fence(batch), Bytes::new()).await?;
            }
            Ok(())
        })
    }

    fn retire(&self, range: StripeRange, live: Vec<StripeId>, stamp: Stamp) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let Answer::Count(dropped) = self.ask(Op::Retire { range, live, stamp }).await? else { return self.unexpected() };
            Ok(dropped)
        })
    }

    fn segments(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Result<Vec<Option<u32>>>> {
        Box::pin(async move {
            let (count, mut all) = (stripes.len(), Vec::new());
            for batch in batches(stripes) {
                let Answer::Segments(segments) = self.ask(Op::Segments(batch)).await? else { return self.unexpected() };
                all.extend(segments);
            }
            if all.len() == count { Ok(all) } else { self.unexpected() }
        })
    }

    fn list(&self, after: Option<ShardKey>, limit: usize) -> BoxFuture<'_, Result<Vec<ShardKey>>> {
        Box::pin(async move {
            let mut all = Vec::new();
            while all.len() < limit {
                let wanted = (limit - all.len()).min(ITEMS_MAX);
                let page = self.keys(Op::List { after: all.last().copied().or(after), limit: wanted as u32 }).await?;
                all.extend_from_slice(&page);
                if page.len() < wanted {
                    break;
                }
            }
            Ok(all)
        })
    }

    /// The node refuses a limit above `ITEMS_MAX`.
    fn spans(&self, from: StripeId, limit: usize) -> BoxFuture<'_, Result<Option<Vec<HeldSpan>>>> {
        Box::pin(async move {
            match self.ask(Op::Spans { from, limit: u32::try_from(limit).unwrap_or(u32::MAX) }).await? {
                Answer::Spans(spans) => Ok(Some(spans)),
                Answer::Declined => Ok(None),
                _ => self.unexpected(),
            }
        })
    }

    fn space(&self) -> OsdSpace {
        self.link.status(self.osd, |status| status.space)
    }

    fn refresh_space(&self) -> BoxFuture<'_, ()> {
        // Every reply carries the space, and every writer may send this request.
        Box::pin(async move { drop(self.ask(Op::Pace { bytes: 0 }).await) })
    }

    fn pace(&self, bytes: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.space().debt > 0 {
                // The put that follows reports any failure.
                let _ = self.ask(Op::Pace { bytes: bytes.min(STRIPE_BYTES_MAX.into()) as u32 }).await;
            }
        })
    }

    fn waits(&self) -> Duration {
        Duration::from_millis(self.link.status(self.osd, |status| status.waits_ms))
    }

    fn queue(&self) -> Option<QueueSample> {
        self.link.queue(self.osd)
    }

    fn refresh_queue(&self, age_max: Duration) {
        self.link.refresh_queues(age_max);
    }

    fn failure(&self) -> Option<String> {
        self.link.failure(self.osd)
    }

    /// Each remote OSD has its own domain. Its node merges concurrent flushes of one device.
    fn domain(&self) -> u64 {
        self.osd.0.into()
    }

    fn device(&self) -> DeviceId {
        self.device
    }

    fn remote(&self) -> Option<RemoteState> {
        Some(RemoteState { host: self.host, activity: self.link.status(self.osd, |status| status.activity), returns: self.link.returns() })
    }
}
