//! The handler that serves a node's OSDs.

use super::BULK_BYTES_MIN;
use super::bandwidth::ZEROS;
use super::gate::Gate;
use super::get_memory::Wanted;
use super::parity::NodeParity;
use super::ranges;
use super::reports::Reports;
use super::scope::{Limits, ScopeSource, Scopes};
use super::wire::{
    Answer, Asking, CallReply, Op, ProbeReply, Profiles, Queues, Report, Request, Runs, SavedBytes, Sender, Status, SureBytes,
};
use crate::demand::maintenance;
use crate::{Cluster, DownOsd};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::origin::Origin;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::cluster::{NodeId, Term, TokenId};
use holdfast_objstore_proto::parity::ParityPut;
use holdfast_objstore_proto::queue::QueueReport;
use holdfast_objstore_proto::shard::{
    self, FlushToken, ShardBlocks, ShardDecode, ShardHead, ShardKey, ShardPull, ShardPut, ShardRead, ShardService, StripeBuild,
};
use holdfast_objstore_proto::{BucketId, OsdId};
use holdfast_objstore_rpc::{Appended, Caller, Error, Handler, Message, Peer};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub(super) const NOT_OPEN: &str = "its node has not opened it";
/// Shorter than the caller's timeout, so that a slowed writer does not resend its request.
const PACE_MAX: Duration = Duration::from_secs(3);
const BUILD_MAX: Duration = Duration::from_secs(30);
/// A client that has waited this long for memory sends its put anyway.
const RESERVE_MAX: Duration = Duration::from_secs(600);
/// A device with more waiting puts than it stores in this time is the limit, and not the client's link.
const PARITY_BACKLOG_MAX: Duration = Duration::from_millis(200);
/// Probes of scoped tokens whose reports are being checked. Further reports are dropped.
const REPORT_CHECKS_MAX: usize = 64;

pub(super) type LocalOsds = Box<dyn Fn() -> Vec<Arc<dyn ShardService>> + Send + Sync>;

/// What a call brings beside its operation. Only a put uses it.
#[derive(Default)]
pub(super) struct Body {
    bytes: Bytes,
    wants_flush: bool,
}

/// The handler of `Service::Shard`. An OSD must have only one, and must get no changes by another path.
pub struct ShardServer {
    osds: LocalOsds,
    gates: Mutex<BTreeMap<OsdId, Arc<Gate>>>,
    reports: Arc<Reports>,
    /// The newest term that has probed. Only its leader receives reports.
    collector: Mutex<Term>,
    sources: OnceLock<Weak<Cluster>>,
    scopes: OnceLock<Arc<Scopes>>,
    report_checks: Arc<Semaphore>,
    put_bytes_max: OnceLock<u64>,
    parity: NodeParity,
}

impl ShardServer {
    /// `osds` returns the node's current OSDs. It is called for each request.
    pub fn new(osds: impl Fn() -> Vec<Arc<dyn ShardService>> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            osds: Box::new(osds),
            gates: Mutex::default(),
            reports: Arc::default(),
            collector: Mutex::default(),
            sources: OnceLock::new(),
            scopes: OnceLock::new(),
            report_checks: Arc::new(Semaphore::new(REPORT_CHECKS_MAX)),
            put_bytes_max: OnceLock::new(),
            parity: NodeParity::default(),
        })
    }

    /// Bounds the memory for the clients' puts that wait for a device. The OSDs divide it evenly. Only the first call has an effect.
    ///
    /// The replies to gets that wait for their clients' links have a bound of the same size.
    /// Computing parity for clients may take half as much again. Without this call, the node computes none.
    pub fn limit_puts(&self, bytes_max: u64) {
        self.put_bytes_max.get_or_init(|| bytes_max);
        self.parity.limit_memory(bytes_max / 2);
    }

    /// Lets this node rebuild the shards that it receives, from shards that it reads through `cluster`.
    pub fn rebuild_from(&self, cluster: &Arc<Cluster>) {
        self.sources.get_or_init(|| Arc::downgrade(cluster));
    }

    /// Until this is called, scoped tokens are not served.
    pub fn check_scopes_with(&self, source: Arc<dyn ScopeSource>) {
        self.scopes.get_or_init(|| Scopes::new(source));
    }

    fn limits_of(&self, peer: Peer) -> Result<Option<Limits>, Error> {
        match peer {
            Peer::Node(_) | Peer::Client(_) => Ok(None),
            Peer::Scoped(token) => match self.scopes.get().and_then(|scopes| scopes.limits(token)) {
                Some(limits) => Ok(Some(limits)),
                None => Err(Error::Unreachable(format!("the node does not know the scope of token {}", token.0))),
            },
        }
    }

    /// The check can wait for the leader, and a probe must not.
    fn accept_reports(&self, limits: Option<Limits>, reports: Vec<Report>) {
        let Some(limits) = limits.filter(|_| !reports.is_empty()) else { return self.reports.add(reports) };
        let Ok(permit) = self.report_checks.clone().try_acquire_owned() else { return };
        let queue = self.reports.clone();
        tokio::spawn(async move {
            queue.add(limits.own_reports(reports).await);
            drop(permit);
        });
    }

    /// Makes the shard and stores it as a put of the leader would. Declines on any failure to make it: the leader then tries itself.
    async fn pull(&self, osd: &dyn ShardService, gate: &Gate, term: Option<Term>, pull: ShardPull) -> shard::Result<(Answer, Bytes)> {
        let declined = Ok((Answer::Declined, Bytes::new()));
        let Some(cluster) = self.sources.get().and_then(Weak::upgrade).filter(|_| osd.failure().is_none()) else { return declined };
        let Ok(Some(put)) = tokio::time::timeout(BUILD_MAX, maintenance(cluster.pull_shard(pull))).await else { return declined };
        let body = Body { bytes: put.data, wants_flush: false };
        maintenance(execute(osd, gate, term, Op::Put { head: put.head, crcs: put.crcs, background: put.background }, body)).await
    }

    async fn decode(&self, decode: ShardDecode) -> Option<(Answer, Bytes)> {
        let cluster = self.sources.get()?.upgrade()?;
        let ShardRead { head, data } = tokio::time::timeout(BUILD_MAX, maintenance(cluster.decode_shard(&decode))).await.ok()??;
        Some((Answer::Data { head, crc: crc32c(&data) }, data))
    }

    async fn build(&self, build: StripeBuild) -> Answer {
        let Some(cluster) = self.sources.get().and_then(Weak::upgrade) else { return Answer::Declined };
        tokio::time::timeout(BUILD_MAX, maintenance(cluster.build_here(build))).await.ok().flatten().map_or(Answer::Declined, Answer::Built)
    }

    /// Keeps the bytes of a put for the encoder, unless the sender may not put them.
    async fn keep_source(&self, peer: Peer, limits: Option<&Limits>, osd: &dyn ShardService, head: ShardHead, bytes: &Bytes) {
        let Some(writer) = token_of(peer) else { return };
        let is_allowed = match limits {
            Some(limits) => matches!(limits.check_put(osd, &head).await, Ok(Ok(()))),
            None => true,
        };
        if !is_allowed {
            return;
        }

        // The encoder may have agreed before the other streams began.
        match self.sources.get().and_then(Weak::upgrade) {
            Some(cluster) if self.parity.has_many_streams(&cluster) => self.parity.kept.insert(writer, head, None),
            _ => self.parity.keep_source(writer, head, bytes),
        }
    }

    /// The body that a client has left out of its put. `None` declines. The node does no work for a put that the scope forbids.
    async fn obtain_parity(
        &self,
        peer: Peer,
        client: u64,
        osd: &dyn ShardService,
        gate: &Gate,
        put: &ParityPut,
    ) -> Result<shard::Result<Option<Bytes>>, Error> {
        if let Some(limits) = self.limits_of(peer)?
            && let Err(refusal) = limits.check_put(osd, &put.head).await?
        {
            return Ok(Err(refusal));
        }
        let (Some(writer), Some(cluster)) = (token_of(peer), self.sources.get().and_then(Weak::upgrade)) else { return Ok(Ok(None)) };

        // Clients that start together ask for parity long before their first shards arrive.
        let announced_bytes = put.crcs.len() * BLOCK;
        if announced_bytes >= BULK_BYTES_MIN {
            self.parity.streams.note_put(client, announced_bytes);
        }

        let can_store = osd.failure().is_none() && !gate.memory.is_crowded() && !is_behind(osd, gate);
        let bytes = if can_store { self.parity.obtain(&cluster, writer, put).await } else { None };
        if bytes.is_none() {
            self.parity.decline(writer, put);
            cluster.metrics().node_parity_declines.inc();
        }
        Ok(Ok(bytes))
    }

    async fn serve(&self, peer: Peer, message: Message) -> Result<Message, Error> {
        let (request, Appended(is_maintenance), Appended(sender), Appended(wants_flush)): Asking =
            message.value().map_err(|e| Error::Refused(e.to_string()))?;
        let (Request::Probe { term, .. } | Request::Call { term, .. }) = request;
        if term.is_some_and(|term| peer != Peer::Node(NodeId(term.leader))) {
            return Err(Error::Refused("the sender is not the leader of the term that it names".into()));
        }
        let mut limits = self.limits_of(peer)?;
        let (id, op) = match request {
            Request::Probe { reports, .. } => {
                // The nodes probe each other all the time.
                self.parity.kept.expire();
                self.accept_reports(limits, reports);
                let profiles: Profiles = (self.osds)().iter().map(|osd| (osd.osd(), osd.profile())).collect();
                let runs: Runs = (self.osds)().iter().filter_map(|osd| Some((osd.osd(), osd.run()?))).collect();
                let reply = self.probe(term);
                let sure: SureBytes = reply.osds.iter().map(|(_, status)| status.space.sure).collect();
                let saved: SavedBytes = reply.osds.iter().map(|(_, status)| status.space.saved).collect();
                return Message::new(&(reply, profiles, runs, sure, self.queues(), saved), Bytes::new());
            }
            Request::Call { osd, op, .. } => (osd, op),
        };
        if term.is_none() && op.needs_leader() {
            return Err(Error::Refused("only the leader may fence, retire, drop or write as a task".into()));
        }
        if matches!(op, Op::Decode(_) | Op::TakeKept { .. }) && !matches!(peer, Peer::Node(_)) {
            return Err(Error::Refused("only a node may have shards decoded, or take kept ones".into()));
        }
        op.validate(&message).map_err(|why| Error::Refused(format!("invalid shard request: {why}")))?;
        let (osd, gate) = self.osd_and_gate(id);

        let (op, body) = match op {
            Op::PutParity(put) => match Box::pin(self.obtain_parity(peer, client_number(sender), &*osd, &gate, &put)).await? {
                // From here on it is the client's own put. Its token may have ended during the wait.
                Ok(Some(body)) => {
                    limits = self.limits_of(peer)?;
                    (Op::Put { head: put.head, crcs: put.crcs, background: false }, body)
                }
                Ok(None) => return self.reply(&*osd, &gate, Ok((Answer::Declined, Bytes::new()))),
                Err(refusal) => return self.reply(&*osd, &gate, Err(refusal)),
            },
            Op::TakeKept { writer, head } => {
                let kept = Box::pin(self.parity.kept.take(writer, head)).await;
                return self.reply(&*osd, &gate, Ok(kept.map_or((Answer::Declined, Bytes::new()), |bytes| (Answer::Done, bytes))));
            }
            op => (op, message.body),
        };

        // A paced writer waits for cleaning, and does not use the device meanwhile.
        let uses_device = !matches!(op, Op::Pace { .. } | Op::Reserve { .. } | Op::Echo { .. });
        let is_demand = term.is_none() && !is_maintenance && uses_device && !matches!(op, Op::Fetch { .. } | Op::Decode(_));
        let (begun, received) = (Instant::now(), body.len());

        let may_decline = sender.is_some_and(|sender| sender.may_decline);
        let memory = if let Op::Put { head, .. } = &op { Some(gate.memory.admit(head.key, received as u64, may_decline)) } else { None };

        let claimed = sender.map_or(BucketId(0), |sender| sender.bucket);
        let bucket = match &limits {
            Some(limits) => Box::pin(limits.checked_claim(claimed)).await,
            None => claimed,
        };
        // The leader's own reads take no part in the clients' shared transfers.
        let client = if term.is_some() { 0 } else { client_number(sender) };
        let origin = Origin { bucket: bucket.0, client, is_maintenance: is_maintenance || matches!(op, Op::Fetch { .. }) };

        if let (Op::Put { head, .. }, Some(Some(_)), true) = (&op, &memory, is_demand) {
            if received >= BULK_BYTES_MIN {
                self.parity.streams.note_put(client, received);
            }
            if sender.is_some_and(|sender| sender.is_source) {
                Box::pin(self.keep_source(peer, limits.as_ref(), &*osd, *head, &body)).await;
            }
        }

        // A reply within this process crosses no link.
        let wanted = Wanted::of(&op, client).filter(|_| term.is_none() && Caller::current().address.is_some());
        let mut room = None;

        let to_flush = match &op {
            Op::Put { head, .. } if wants_flush => Some(FlushToken { key: head.key, digest: head.digest }),
            _ => None,
        };

        let body = Body { bytes: body, wants_flush };
        let mut executed = match (op, limits) {
            (op, limits) if let Some(wanted) = wanted => {
                let read = async || match &limits {
                    Some(limits) => Box::pin(limits.execute(&*osd, &gate, op.clone(), Body::default())).await,
                    None => Ok(execute(&*osd, &gate, None, op.clone(), Body::default()).await),
                };
                let (executed, taken) = Box::pin(origin.scope(gate.replies.read(wanted, read))).await?;
                room = Some(taken);
                executed
            }
            _ if matches!(memory, Some(None)) => Ok((Answer::Declined, Bytes::new())),
            (op, Some(limits)) => Box::pin(origin.scope(limits.execute(&*osd, &gate, op, body))).await?,
            (Op::Pull(pull), None) => Box::pin(self.pull(&*osd, &gate, term, pull)).await,
            (Op::Decode(decode), None) => Ok(Box::pin(self.decode(decode)).await.unwrap_or((Answer::Declined, Bytes::new()))),
            (Op::Build(build), None) => Ok((Box::pin(self.build(*build)).await, Bytes::new())),
            (op, None) => origin.scope(execute(&*osd, &gate, term, op, body)).await,
        };
        drop(memory);

        if let (Some(token), Ok((answer @ Answer::Done, _))) = (to_flush, &mut executed) {
            *answer = Box::pin(origin.scope(flush_put(&*osd, token))).await;
        }

        if is_demand {
            gate.demand.record(begun, received + executed.as_ref().map_or(0, |(_, body)| body.len()));
        }
        let reply = self.reply(&*osd, &gate, executed)?;
        Ok(if let Some(room) = room { reply.holding(room) } else { reply })
    }

    fn reply(&self, osd: &dyn ShardService, gate: &Gate, executed: shard::Result<(Answer, Bytes)>) -> Result<Message, Error> {
        let (result, body) = match executed {
            Ok((answer, body)) => (Ok(answer), body),
            Err(e) => (Err(e), Bytes::new()),
        };

        let status = self.status(osd);
        let is_crowded = gate.memory.is_crowded();
        Message::new(&CallReply { sure: status.space.sure, is_crowded, saved: status.space.saved, status, result }, body)
    }

    fn osd_and_gate(&self, id: OsdId) -> (Arc<dyn ShardService>, Arc<Gate>) {
        let osds = (self.osds)();
        let count = osds.len() as u64;
        let Some(osd) = osds.into_iter().find(|osd| osd.osd() == id) else {
            return (Arc::new(DownOsd { osd: id, why: NOT_OPEN.into(), is_written_off: false }), Arc::default());
        };

        let gate = self.gates.lock().entry(id).or_default().clone();
        let bytes_max = self.put_bytes_max.get().map_or(u64::MAX, |bytes| bytes / count);
        gate.memory.set_limit(bytes_max);
        gate.replies.set_limit(bytes_max);
        (osd, gate)
    }

    fn probe(&self, term: Option<Term>) -> ProbeReply {
        let osds = (self.osds)().iter().map(|osd| (osd.osd(), self.status(&**osd))).collect();
        let mut collector = self.collector.lock();
        *collector = term.unwrap_or_default().max(*collector);
        ProbeReply { osds, reports: if term == Some(*collector) { self.reports.take() } else { Vec::new() } }
    }

    fn queues(&self) -> Queues {
        let report = |osd: Arc<dyn ShardService>| {
            let waits = self.gates.lock().get(&osd.osd()).map(|gate| [gate.memory.longest_wait(), gate.replies.longest_wait()]);
            let [admission_ms, get_ms] = waits.unwrap_or_default().map(|waited| waited.as_millis().try_into().unwrap_or(u32::MAX));
            let report = osd.queue()?.report;
            Some((osd.osd(), QueueReport { admission_ms, bulk_ms: report.bulk_ms.saturating_add(get_ms), ..report }))
        };
        (self.osds)().into_iter().filter_map(report).collect()
    }

    fn status(&self, osd: &dyn ShardService) -> Status {
        let failure = osd.failure();
        let space = if failure.is_none() { osd.space() } else { Default::default() };
        let activity = self.gates.lock().get(&osd.osd()).map_or(0, |gate| gate.demand.units());
        Status { space, failure, waits_ms: osd.waits().as_millis() as u64, activity }
    }
}

impl Handler for ShardServer {
    fn handle(&self, peer: Peer, request: Message) -> BoxFuture<'_, Result<Message, Error>> {
        Box::pin(self.serve(peer, request))
    }
}

/// Parity from the nodes would then gain nothing, and its longer backlog would delay the mount's other programs.
fn is_behind(osd: &dyn ShardService, gate: &Gate) -> bool {
    let stores_bytes = |bytes_per_second: u64| (bytes_per_second as f64 * PARITY_BACKLOG_MAX.as_secs_f64()) as u64;
    osd.queue().is_some_and(|sample| gate.memory.used_bytes() > stores_bytes(sample.report.bytes_per_second))
}

fn token_of(peer: Peer) -> Option<TokenId> {
    match peer {
        Peer::Client(token) | Peer::Scoped(token) => Some(token),
        Peer::Node(_) => None,
    }
}

/// Stands for the calling process. A read names no session, and mounts may share a token and an address.
fn client_number(sender: Option<Sender>) -> u64 {
    let caller = Caller::current();
    match sender {
        Some(sender) => BuildHasherDefault::<DefaultHasher>::default().hash_one((&caller.address, sender.process)).max(1),
        None => 0,
    }
}

pub(super) async fn execute(osd: &dyn ShardService, gate: &Gate, term: Option<Term>, op: Op, body: Body) -> shard::Result<(Answer, Bytes)> {
    let admitted = match term {
        Some(term) if op.is_change() => Some(gate.enter(osd, term).await?),
        _ => None,
    };
    let run = || admitted.as_ref().expect("leader operations without a term were refused").0;

    let answer = match op {
        Op::Put { head, crcs, background } => {
            // The reserved space is for the leader's work.
            let put = ShardPut { head, data: body.bytes, crcs, background: background && term.is_some() };
            if gate.put(osd, put, body.wants_flush).await? { Answer::Durable } else { Answer::Done }
        }
        Op::Flush(tokens) => Answer::Keys(flush(osd, tokens).await?),
        Op::Get { key, offset, len } | Op::Fetch { key, offset, len } => {
            let read = osd.get(key, offset, len).await?;
            return Ok((Answer::Data { head: read.head, crc: crc32c(&read.data) }, read.data));
        }
        Op::GetBlocks { key, offset, len } => {
            let ShardBlocks { head, data, crcs } = osd.get_blocks(key, offset, len).await?;
            return Ok((Answer::Blocks { head, crcs }, data));
        }
        Op::Retired | Op::Build(_) | Op::Pull(_) | Op::Decode(_) | Op::PutParity(_) | Op::TakeKept { .. } => {
            unreachable!("the node executes these, not one OSD")
        }
        Op::Echo { reply_bytes } => return Ok((Answer::Done, ZEROS.slice(..reply_bytes as usize))),
        Op::GetRanges(wanted) => return Ok(ranges::encode(&wanted, ranges::read_spans(osd, &wanted).await)),
        Op::Look(key) => Answer::Head(osd.look(key).await?),
        Op::Verify(key) => Answer::Head(osd.verify(key).await?),
        Op::List { after, limit } => Answer::Keys(osd.list(after, limit as usize).await?),
        Op::Spans { from, limit } => osd.spans(from, limit as usize).await?.map_or(Answer::Declined, Answer::Spans),
        Op::Scrub(step) => Answer::Scrubbed(Box::new(osd.scrub(step).await?)),
        Op::Segments(stripes) => Answer::Segments(osd.segments(stripes).await?),
        Op::Pace { bytes } => {
            let _ = tokio::time::timeout(PACE_MAX, osd.pace(bytes.into())).await;
            Answer::Done
        }
        Op::Reserve { key, bytes } => {
            let _ = tokio::time::timeout(RESERVE_MAX, gate.memory.reserve(key, bytes.into())).await;
            Answer::Done
        }
        // Deletes and drops flush at once, because the OSD could restart before a separate flush.
        Op::Delete(stripes) => {
            osd.delete(stripes).await?;
            osd.flush().await.map(|()| Answer::Done)?
        }
        Op::Drop(versions) => {
            gate.drop_shards(osd, run(), versions).await?;
            osd.flush().await.map(|()| Answer::Done)?
        }
        Op::Versions(keys) => Answer::Versions(gate.versions(run(), keys)),
        Op::Fence(ranges) => osd.fence(ranges).await.map(|()| Answer::Done)?,
        Op::Retire { range, live, stamp } => Answer::Count(osd.retire(range, live, stamp).await?),
    };

    Ok((answer, Bytes::new()))
}

/// Also flushes if the OSD held the shard before, because an earlier copy of the put may have asked for no flush, or still wait for it.
/// After a failure, the writer's own flush learns the reason.
async fn flush_put(osd: &dyn ShardService, token: FlushToken) -> Answer {
    match flush(osd, vec![token]).await {
        Ok(absent) if absent.is_empty() => {
            failpoint::reached("client.put_flushed");
            Answer::Durable
        }
        _ => Answer::Done,
    }
}

/// Checks first and flushes afterwards, so the flush covers every shard that was found. Recent headers are cached.
async fn flush(osd: &dyn ShardService, tokens: Vec<FlushToken>) -> shard::Result<Vec<ShardKey>> {
    let mut absent = Vec::new();
    for token in tokens {
        match osd.head(token.key).await {
            Ok(head) if head.digest == token.digest => {}
            Ok(_) | Err(shard::Error::NotFound { .. } | shard::Error::Corrupt { .. }) => absent.push(token.key),
            Err(e) => return Err(e),
        }
    }
    osd.flush().await?;
    Ok(absent)
}
