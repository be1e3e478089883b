//! The shard protocol: what a client asks of one OSD. An OSD knows no files and no erasure code, and talks to no other.

use crate::cluster::{HostId, Term, TokenId};
use crate::parity::ParityPut;
use crate::queue::QueueSample;
use crate::scrub::{ScrubStep, Scrubbed};
use crate::stripe::shard_bytes;
use crate::{Code, Codec, DeviceId, InodeId, OsdId, SessionEpoch, SessionId, StripeId, StripeMeta, StripeRange};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::disk::DiskError;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// One shard of one stripe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShardKey {
    pub stripe: StripeId,
    pub shard: u8,
}

impl ShardKey {
    /// The greatest key below every key of a stripe: to list from it on. `None` for the first stripe there can be.
    pub fn before(stripe: StripeId) -> Option<ShardKey> {
        let id = u128::from_be_bytes(stripe.to_bytes()).checked_sub(1)?;
        Some(ShardKey { stripe: StripeId::from_bytes(id.to_be_bytes()), shard: u8::MAX })
    }
}

impl std::fmt::Display for ShardKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.stripe, self.shard)
    }
}

/// The session under which the cluster's own background work (repair, packing) writes shards. The epoch beside it is then the number
/// of a task, which grows from task to task.
pub const TASK_SESSION: SessionId = SessionId(1);

/// Stored beside every shard, so that a log alone tells what it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardHead {
    pub key: ShardKey,
    pub codec: Codec,
    pub code: Code,
    /// Data bytes of the whole stripe.
    pub stripe_len: u32,
    /// Over the block checksums of *all* shards of the stripe; shards whose digests differ are never decoded together.
    pub digest: u64,
    pub session: SessionId,
    pub epoch: SessionEpoch,
    pub hint: Hint,
}

impl ShardHead {
    /// The header of another shard of the same write.
    pub fn of_shard(self, shard: u8) -> ShardHead {
        ShardHead { key: ShardKey { shard, ..self.key }, ..self }
    }
}

/// For disaster recovery only: whom the stripe's first byte belonged to when it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Hint {
    pub bucket: u32,
    pub inode: InodeId,
    /// 4 MiB chunk of the inode's address space.
    pub chunk: u32,
}

/// A shard on its way to an OSD.
#[derive(Debug, Clone)]
pub struct ShardPut {
    pub head: ShardHead,
    /// The shard's bytes: whole blocks, block-aligned in memory where the caller can.
    pub data: Bytes,
    /// CRC32C of each block of `data`.
    pub crcs: Arc<[u32]>,
    /// A copy that lets other shards die: it may take the room that is kept for such.
    pub background: bool,
}

/// One of the shards that a repair makes. A node decodes once for all concurrent requests that differ only in `shard`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardDecode {
    pub stripe: Arc<StripeMeta>,
    /// All shards that the repair makes, as bits.
    pub shards: u64,
    /// Those of them that can be copied instead of decoded.
    pub readable: u64,
    pub task: u64,
    pub shard: u8,
}

/// A shard that the node of its new OSD obtains and stores.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardPull {
    pub decode: ShardDecode,
    /// An OSD of the node that decodes. `None`: the receiving node reads the sources itself.
    pub decoder: Option<OsdId>,
    /// As in [`ShardPut`].
    pub background: bool,
}

/// Byte ranges of one shard, in order. The OSD reads from the first to the last, and leaves out the gaps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRanges {
    pub key: ShardKey,
    pub ranges: Vec<std::ops::Range<u32>>,
}

impl ShardRanges {
    pub fn bytes(&self) -> usize {
        self.ranges.iter().map(|range| range.len()).sum()
    }

    /// What the device reads.
    pub fn span(&self) -> std::ops::Range<u32> {
        self.ranges.first().map_or(0, |first| first.start)..self.ranges.last().map_or(0, |last| last.end)
    }
}

/// What an OSD answers to a read: bytes whose checksums were verified on the OSD.
#[derive(Debug, Clone)]
pub struct ShardRead {
    pub head: ShardHead,
    /// Exactly the bytes asked for.
    pub data: Bytes,
}

/// Whole blocks of a shard as the device returned them. The receiver must verify them.
#[derive(Debug, Clone)]
pub struct ShardBlocks {
    pub head: ShardHead,
    pub data: Bytes,
    /// The CRC32C of each block, as its writer computed it.
    pub crcs: Vec<u32>,
}

/// Space of one OSD, bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OsdSpace {
    /// What the OSD may use in all.
    pub total: u64,
    /// Live shards with their headers.
    pub live: u64,
    /// Segments in use, live and dead bytes alike.
    pub used: u64,
    /// What may still be appended before ENOSPC: the reserve is taken off, and what cleaning can win back is counted.
    pub free: u64,
    /// The same for background puts: with what is kept for them.
    pub free_own: u64,
    /// Bytes that cleaning has to move before there is as much free room as it keeps: its debt. 0 while there is.
    pub debt: u64,
    /// The part of `free` that fits whatever the sizes of the shards are. The shard protocol sends it after the released fields.
    #[serde(skip)]
    pub sure: u64,
    /// What the live shards would take beyond `live` without compression. It travels like `sure`.
    #[serde(skip)]
    pub saved: u64,
}

impl OsdSpace {
    /// What these bytes of its shards take on the device, if they compress like the average.
    pub fn compressed(&self, bytes: u64) -> u64 {
        if self.saved == 0 {
            return bytes;
        }
        (u128::from(bytes) * u128::from(self.live) / (u128::from(self.live) + u128::from(self.saved))) as u64
    }
}

/// The properties of an OSD that decide the size of its shards and the way they are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OsdProfile {
    /// The most payload that one segment of its log holds.
    pub segment_bytes: u64,
    pub is_hard_disk: bool,
    pub health: DeviceHealth,
}

/// What an OSD has observed of its device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceHealth {
    /// The recent busy time per request, in microseconds. A large transfer counts as several requests. 0 if it is unknown.
    pub service_us: u32,
    /// Many reads have failed, but other parts of the device are readable.
    pub has_defects: bool,
}

impl Default for OsdProfile {
    /// What the smallest OSD of every release offers.
    fn default() -> Self {
        Self { segment_bytes: crate::stripe::STRIPE_BYTES_MAX.into(), is_hard_disk: false, health: DeviceHealth::default() }
    }
}

impl OsdProfile {
    pub fn shard_bytes_max(self) -> u32 {
        self.segment_bytes.min(crate::stripe::SHARD_BYTES_MAX.into()) as u32
    }
}

/// A new stripe that a storage node builds from ranges of other stripes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StripeBuild {
    pub id: StripeId,
    pub code: Code,
    pub session: SessionId,
    pub epoch: SessionEpoch,
    pub hint: Hint,
    pub parts: Vec<crate::gather::Part>,
}

/// Orders what metadata says of one range: an OSD that has seen a higher one refuses a lower.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// Raised by each restore of the metadata.
    pub incarnation: u32,
    /// A command that was applied when the list was made.
    pub index: u64,
}

/// Names one write to a flush. The digest distinguishes different encodings of a stripe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushToken {
    pub key: ShardKey,
    pub digest: u64,
}

/// Identifies an OSD from one startup to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OsdRun {
    pub log_id: u128,
    pub epoch: u64,
}

/// The state of an OSD that is reached over the network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemoteState {
    pub host: HostId,
    /// Grows with the load that mounts and gateways put on the OSD.
    pub activity: u64,
    /// How often the OSD has become available.
    pub returns: u64,
}

/// Named by what the caller can do.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq, Serialize, Deserialize)]
pub enum Error {
    /// The OSD does not hold this shard: re-read the map, then decode.
    #[error("{osd} has no shard {key}")]
    NotFound { osd: OsdId, key: ShardKey },
    /// The shard is there but its bytes are not what was written: decode and repair.
    #[error("{osd}: shard {key} is corrupt: {why}")]
    Corrupt { osd: OsdId, key: ShardKey, why: String },
    /// No room before the reserve.
    #[error("{osd} is full")]
    Full { osd: OsdId },
    /// The device failed or left service: count it as lost.
    #[error("{osd} is out of service: {why}")]
    Down { osd: OsdId, why: String },
    /// The writer's epoch or stripe range is retired.
    #[error("{osd}: shard {key} belongs to a retired range")]
    Fenced { osd: OsdId, key: ShardKey },
    /// The list is older than one this OSD has seen: make a new one.
    #[error("{osd} has seen a newer list of live stripes")]
    Stale { osd: OsdId },
}

impl Error {
    /// The other errors are answers of a working OSD.
    pub fn is_failure(&self) -> bool {
        matches!(self, Error::Corrupt { .. } | Error::Full { .. } | Error::Down { .. })
    }
}

pub type Result<T> = std::result::Result<T, Error>;

holdfast_objstore_base::timed_operations! {
    /// The calls that an OSD and its remote users time.
    pub enum Timed { Put = "put", Get = "get", Flush = "flush", Delete = "delete" }
}

/// One OSD, by function call or by RPC. All calls may be made concurrently, from any thread.
pub trait ShardService: Send + Sync + 'static {
    fn osd(&self) -> OsdId;
    /// Appends a shard; returns when the device has it (it is readable at once, but not yet stable). Putting a key that
    /// is already held is answered Ok without a second append when the digests agree, and `Corrupt` otherwise.
    fn put(&self, put: ShardPut) -> BoxFuture<'_, Result<()>>;
    /// As `put`, for a caller that flushes next. A remote OSD flushes before it replies, and a local one if its write can include the flush.
    /// After `true`, the shard is durable. After `false`, it still needs a flush.
    fn put_and_flush(&self, put: ShardPut) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { self.put(put).await.map(|()| false) })
    }
    /// Returns when every put and delete that was answered before this call is on stable media.
    fn flush(&self) -> BoxFuture<'_, Result<()>>;
    /// Makes the named shards durable, and returns the keys of those that the OSD does not hold.
    ///
    /// A remote OSD can restart between a put and its flush, so a plain `flush` does not prove that its shard is durable.
    /// A local OSD cannot restart unnoticed, and by default only flushes.
    fn flush_shards(&self, tokens: Vec<FlushToken>) -> BoxFuture<'_, Result<Vec<ShardKey>>> {
        let _ = tokens;
        let flush = self.flush();
        Box::pin(async move { flush.await.map(|()| Vec::new()) })
    }
    /// `None` for an OSD that is not open in this process.
    fn run(&self) -> Option<OsdRun> {
        None
    }
    /// Durably records `term` as the newest leader term. Fails if the OSD has recorded a later one.
    fn claim(&self, term: Term) -> BoxFuture<'_, Result<OsdRun>> {
        let _ = term;
        let why = self.failure().unwrap_or_else(|| "it cannot record leader terms".into());
        Box::pin(std::future::ready(Err(Error::Down { osd: self.osd(), why })))
    }
    /// As `put`, but the OSD's node fetches the bytes itself. `false` means that it cannot, and that the caller should send them.
    fn pull(&self, pull: ShardPull) -> BoxFuture<'_, Result<bool>> {
        let _ = pull;
        Box::pin(std::future::ready(Ok(false)))
    }
    /// Has the OSD's node make a shard and return it. It stores nothing, and may be repeated.
    fn decode(&self, decode: ShardDecode) -> BoxFuture<'_, Option<ShardRead>> {
        let _ = decode;
        Box::pin(std::future::ready(None))
    }
    /// As `put`, and the OSD's node briefly keeps the bytes for the node that computes the parity.
    fn put_source(&self, put: ShardPut) -> BoxFuture<'_, Result<()>> {
        self.put(put)
    }
    /// As `put`, but the OSD's node obtains the bytes. It makes one attempt. After `false`, the shard may still be stored, and nothing is
    /// known about the OSD. Cancel-safe.
    fn put_parity(&self, put: ParityPut) -> BoxFuture<'_, bool> {
        let _ = put;
        Box::pin(std::future::ready(false))
    }
    /// Waits for a shard that the OSD's node keeps for `writer`, and takes it, unverified. Only a node may ask.
    fn take_kept(&self, writer: TokenId, head: ShardHead) -> BoxFuture<'_, Option<Bytes>> {
        let _ = (writer, head);
        Box::pin(std::future::ready(None))
    }
    /// Has the OSD's node build, write and flush a stripe. After `None`, shards of it may exist, so its id must not be used again.
    fn build(&self, build: StripeBuild) -> BoxFuture<'_, Option<Arc<StripeMeta>>> {
        let _ = build;
        Box::pin(std::future::ready(None))
    }

    fn profile(&self) -> OsdProfile {
        OsdProfile::default()
    }

    /// Reads one block from the device of a local OSD, and returns what went wrong, if anything. The caller draws the conclusion. Cancel-safe.
    fn probe(&self) -> BoxFuture<'_, Result<Option<DiskError>>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// `None` for a local OSD.
    fn remote(&self) -> Option<RemoteState> {
        None
    }
    /// Bytes `[offset, offset + len)` of a shard, verified. Reads only the blocks that hold them.
    fn get(&self, key: ShardKey, offset: u32, len: u32) -> BoxFuture<'_, Result<ShardRead>>;
    /// As `get`, for whole blocks and a receiver that verifies them. If one is wrong, it calls `get`, which records the damage.
    fn get_blocks(&self, key: ShardKey, offset: u32, len: u32) -> BoxFuture<'_, Result<ShardBlocks>> {
        Box::pin(async move {
            let ShardRead { head, data } = self.get(key, offset, len).await?;
            Ok(ShardBlocks { head, crcs: holdfast_objstore_base::checksum::block_crcs(&data), data })
        })
    }
    /// Reads several shards of a remote OSD with one message. Each read has its ranges joined. The caller uses `get` for the shards
    /// without an answer, which tells it why.
    fn get_ranges(&self, wanted: Vec<ShardRanges>) -> BoxFuture<'_, Vec<Option<ShardRead>>> {
        Box::pin(std::future::ready(vec![None; wanted.len()]))
    }
    /// The head of a shard, without its bytes.
    fn head(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>>;
    /// Forgets every shard of these stripes. Ids that are not held are ignored. Durable with the next flush.
    fn delete(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Result<()>>;
    /// Forgets exactly these shards; others of their stripes stay. Keys that are not held are ignored. Durable with the next flush.
    fn drop_shards(&self, keys: Vec<ShardKey>) -> BoxFuture<'_, Result<()>>;
    /// As `head`, but read from the device, whatever is cached.
    fn look(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        self.head(key)
    }
    /// Reads all of a shard from the device, its head too, and verifies every block.
    fn verify(&self, key: ShardKey) -> BoxFuture<'_, Result<ShardHead>> {
        Box::pin(async move {
            let head = self.head(key).await?;
            self.get(key, 0, shard_bytes(head.code, head.stripe_len)).await?;
            Ok(head)
        })
    }
    /// One step of a scrub. It takes about half a second at most, and changes nothing. Cancel-safe.
    fn scrub(&self, step: ScrubStep) -> BoxFuture<'_, Result<Scrubbed>> {
        let _ = step;
        let why = self.failure().unwrap_or_else(|| "it cannot scrub its device".into());
        Box::pin(std::future::ready(Err(Error::Down { osd: self.osd(), why })))
    }
    /// Refuses from now on every put of a stripe in `ranges`, which no session may publish any more; puts of [`TASK_SESSION`] are let
    /// through. Stable when it returns; may be repeated. By default nothing is refused.
    fn fence(&self, ranges: Vec<StripeRange>) -> BoxFuture<'_, Result<()>> {
        let _ = ranges;
        Box::pin(std::future::ready(Ok(())))
    }
    /// Fences `range`, then drops every stripe of it that is held and not in `live`; answers how many, once it is durable. `Stale` when
    /// a list with a higher stamp has come before.
    fn retire(&self, range: StripeRange, live: Vec<StripeId>, stamp: Stamp) -> BoxFuture<'_, Result<u64>> {
        let _ = stamp;
        Box::pin(async move {
            self.fence(vec![range]).await?;
            let (mut garbage, mut after) = (Vec::new(), ShardKey::before(range.first));
            loop {
                let page = self.list(after, 512).await?;
                after = page.last().copied();
                let held = page.iter().map(|k| k.stripe).take_while(|s| range.contains(*s));
                garbage.extend(held.filter(|s| !live.contains(s)));
                if page.last().is_none_or(|k| !range.contains(k.stripe)) {
                    break;
                }
            }
            garbage.dedup();
            let dropped = garbage.len() as u64;
            self.delete(garbage).await?;
            self.flush().await?;
            Ok(dropped)
        })
    }
    /// Where each of these stripes lies: those with the same number lie in one segment, which comes back whole when all of them have ended.
    /// `None`: not here, or where shards are still being written. By default nothing is known.
    fn segments(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, Result<Vec<Option<u32>>>> {
        Box::pin(std::future::ready(Ok(vec![None; stripes.len()])))
    }
    /// Held keys greater than `after`, in order, at most `limit`.
    fn list(&self, after: Option<ShardKey>, limit: usize) -> BoxFuture<'_, Result<Vec<ShardKey>>>;
    /// The spans with held keys, in order, from the span that starts at `from`, at most `limit`. `None` if the OSD cannot tell.
    fn spans(&self, from: StripeId, limit: usize) -> BoxFuture<'_, Result<Option<Vec<crate::scan::HeldSpan>>>> {
        let _ = (from, limit);
        Box::pin(std::future::ready(Ok(None)))
    }
    fn space(&self) -> OsdSpace;
    /// Brings [`ShardService::space`] of a remote OSD up to date.
    fn refresh_space(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
    /// Waits while cleaning is behind, the longer the less room is left, and returns at once when nothing could come of
    /// waiting. To be called before a client's put of `bytes`, outside of any time that counts against the OSD; deletes, repair and
    /// cleaning itself never call it. Cancel-safe.
    fn pace(&self, bytes: u64) -> BoxFuture<'_, ()> {
        let _ = bytes;
        Box::pin(std::future::ready(()))
    }
    /// Steps of cleaning: while somebody waits in [`ShardService::pace`] it grows, or the OSD hangs.
    fn steps(&self) -> u64 {
        0
    }
    /// How long the oldest call under way has waited for its answer, where somebody watches that.
    fn waits(&self) -> Duration {
        Duration::ZERO
    }
    /// No call has waited longer than this for the device. An older call has spent the rest of its time in the OSD's queue.
    fn device_wait_max(&self) -> Duration {
        Duration::MAX
    }
    /// The latest report of the OSD's queue. `None` if its release sends none.
    fn queue(&self) -> Option<QueueSample> {
        None
    }
    /// Requests a new report from a remote OSD if the latest is older than `age_max`. Never waits.
    fn refresh_queue(&self, age_max: Duration) {
        let _ = age_max;
    }
    /// The OSD left service only because its device did not answer. It is taken back when the device does.
    fn may_return(&self) -> bool {
        false
    }
    /// Whether a local OSD is out of service because its disk has failed a call, or by the operator's order.
    /// An OSD that is only missing, hung, locked or full is not.
    fn is_written_off(&self) -> bool {
        false
    }
    /// Why the OSD is out of service, if it is.
    fn failure(&self) -> Option<String>;
    /// OSDs with the same number share one device flush (see `base::disk`).
    fn domain(&self) -> u64;
    /// OSDs on one device are lost together, whether they share a flush or not. By default those that do.
    fn device(&self) -> DeviceId {
        DeviceId(self.domain())
    }
}
