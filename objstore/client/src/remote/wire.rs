//! The messages of the shard protocol. Postcard is positional, so variants may only be appended.

use crate::ShardFault;
use holdfast_objstore_base::units::BLOCK;
use holdfast_objstore_proto::cluster::{Term, TokenId};
use holdfast_objstore_proto::parity::{ParityPut, ParitySource};
use holdfast_objstore_proto::queue::QueueReport;
use holdfast_objstore_proto::scan::HeldSpan;
use holdfast_objstore_proto::scrub::{ScrubStep, Scrubbed};
use holdfast_objstore_proto::shard::ShardRanges;
use holdfast_objstore_proto::shard::{
    self, FlushToken, OsdProfile, OsdRun, OsdSpace, ShardDecode, ShardHead, ShardKey, ShardPull, Stamp, StripeBuild, TASK_SESSION,
};
use holdfast_objstore_proto::stripe::{SHARD_BYTES_MAX, STRIPE_BYTES_MAX, is_possible, shard_bytes};
use holdfast_objstore_proto::{BucketId, Code, Codec, OsdId, StripeId, StripeMeta, StripeRange};
use holdfast_objstore_rpc::{Appended, Message};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The longest list in a message. The live list of a retire is exempt, because it cannot be split.
pub const ITEMS_MAX: usize = 4096;

/// The longest body of an [`Op::Echo`], and of its reply.
pub const ECHO_BYTES_MAX: u32 = 1 << 20;
/// No bucket's code has more.
const PARITY_SHARDS_MAX: u8 = 8;

/// Only the leader's background work sets `term`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// The reply is a [`ProbeReply`].
    Probe { term: Option<Term>, reports: Vec<Report> },
    /// The reply is a [`CallReply`].
    Call { term: Option<Term>, osd: OsdId, op: Op },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Op {
    /// The message body is the shard.
    Put {
        head: ShardHead,
        crcs: Arc<[u32]>,
        background: bool,
    },
    Flush(Vec<FlushToken>),
    Get {
        key: ShardKey,
        offset: u32,
        len: u32,
    },
    Look(ShardKey),
    Verify(ShardKey),
    List {
        after: Option<ShardKey>,
        limit: u32,
    },
    Segments(Vec<StripeId>),
    Pace {
        bytes: u32,
    },
    Delete(Vec<StripeId>),
    /// Asks for the versions that a drop of these shards must name.
    Versions(Vec<ShardKey>),
    Drop(Versions),
    Fence(Vec<StripeRange>),
    Retire {
        range: StripeRange,
        live: Vec<StripeId>,
        stamp: Stamp,
    },
    /// Keeps the numbers of the later variants. It is refused.
    Retired,
    /// A `Get` by a node that rebuilds a shard. It does not count as client demand.
    Fetch {
        key: ShardKey,
        offset: u32,
        len: u32,
    },
    /// The answer may be `Declined`.
    Spans {
        from: StripeId,
        limit: u32,
    },
    /// A `Get` of whole blocks, which the node may answer with `Blocks`.
    GetBlocks {
        key: ShardKey,
        offset: u32,
        len: u32,
    },
    /// The answer is `Built` or `Declined`.
    Build(Box<StripeBuild>),
    /// A `Put` whose bytes this node or another one decodes from other shards. The answer may be `Declined`.
    Pull(ShardPull),
    /// Only a node may ask. The answer is `Data` or `Declined`.
    Decode(ShardDecode),
    Scrub(ScrubStep),
    /// Waits until the node has memory for a put of this shard.
    Reserve {
        key: ShardKey,
        bytes: u32,
    },
    /// The answer is `Ranges`.
    GetRanges(Vec<ShardRanges>),
    /// A `Put` whose bytes the node obtains. The answer may be `Declined`.
    PutParity(ParityPut),
    /// Only a node may ask. The answer is `Done` with the shard as its body, or `Declined`.
    TakeKept {
        writer: TokenId,
        head: ShardHead,
    },
    /// The node discards the body, and answers `Done` with this many zeros.
    Echo {
        reply_bytes: u32,
    },
}

/// Follows a call and its flag for background work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sender {
    /// The bucket in whose turn a read waits, or 0.
    pub bucket: BucketId,
    /// Tells apart the processes at one address.
    pub process: u32,
    /// The node may answer a put with `Declined` if it lacks the memory.
    pub may_decline: bool,
    /// The node should keep the bytes of this put for a [`Op::TakeKept`].
    pub is_source: bool,
}

/// A shard's version is valid until the next put or drop of that shard, and only within one run of the OSD.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Versions {
    pub run: OsdRun,
    pub shards: Vec<(ShardKey, u64)>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Answer {
    Done,
    Keys(Vec<ShardKey>),
    /// The message body is the data, and `crc` covers all of it.
    Data {
        head: ShardHead,
        crc: u32,
    },
    Head(ShardHead),
    Segments(Vec<Option<u32>>),
    Versions(Versions),
    Count(u64),
    Declined,
    Spans(Vec<HeldSpan>),
    /// The message body is the data, unverified, and `crcs` are the stored checksums of its blocks.
    Blocks {
        head: ShardHead,
        crcs: Vec<u32>,
    },
    Built(Arc<StripeMeta>),
    Scrubbed(Box<Scrubbed>),
    /// The message body has the ranges of the shards that have a head, and `crc` covers all of it.
    Ranges {
        heads: Vec<Option<ShardHead>>,
        crc: u32,
    },
    /// The OSD holds the shard of a put, and has flushed it. Only a sender that has asked for the flush gets this answer.
    Durable,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CallReply {
    pub status: Status,
    pub result: shard::Result<Answer>,
    /// [`OsdSpace::sure`].
    pub sure: u64,
    /// A large put should ask for a reservation first.
    pub is_crowded: bool,
    /// [`OsdSpace::saved`].
    pub saved: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ProbeReply {
    pub osds: Vec<(OsdId, Status)>,
    /// Empty unless the leader asked.
    pub reports: Vec<Report>,
}

/// Follows the [`ProbeReply`] in its message.
pub type Profiles = Vec<(OsdId, OsdProfile)>;

/// Follows the [`Profiles`]. It shows that an OSD was reopened or replaced between two probes.
pub type Runs = Vec<(OsdId, OsdRun)>;

/// Follows the [`Runs`]: [`OsdSpace::sure`] for each OSD of the reply.
pub type SureBytes = Vec<u64>;

/// Follows the [`SureBytes`].
pub type Queues = Vec<(OsdId, QueueReport)>;

/// Follows the [`Queues`]: [`OsdSpace::saved`] for each OSD of the reply.
pub type SavedBytes = Vec<u64>;

/// The whole reply to a probe.
pub type Probed = (ProbeReply, Profiles, Runs, SureBytes, Queues, SavedBytes);

/// A whole request. The first flag marks background work, and the second asks for a flush after a put.
/// A probe has no further fields, and a call that is tried only once lacks the last.
pub type Asking = (Request, Appended<bool>, Appended<Option<Sender>>, Appended<bool>);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Status {
    pub space: OsdSpace,
    pub failure: Option<String>,
    /// The age of the oldest call that waits for the device.
    pub waits_ms: u64,
    /// The demand of clients on the OSD, in [`crate::DEMAND_UNIT`]s.
    pub activity: u64,
}

/// A call of [`crate::RepairSink`] on its way to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    Fault { stripe: Arc<StripeMeta>, shard: u8, why: ShardFault },
    Superseded(OsdId, ShardKey),
    Degraded(StripeId),
}

impl Report {
    pub(super) fn is_valid(&self) -> bool {
        match self {
            Report::Fault { stripe, shard, .. } => is_shard(stripe.code, stripe.len, *shard) && stripe.osds.len() == stripe.code.n(),
            Report::Superseded(..) | Report::Degraded(_) => true,
        }
    }
}

impl Op {
    pub(super) fn needs_leader(&self) -> bool {
        match self {
            Op::Put { head, .. } | Op::PutParity(ParityPut { head, .. }) => head.session == TASK_SESSION,
            op => {
                matches!(op, Op::Versions(_) | Op::Drop(_) | Op::Fence(_) | Op::Retire { .. } | Op::Build(_) | Op::Pull(_))
            }
        }
    }

    pub(super) fn is_change(&self) -> bool {
        self.needs_leader() || matches!(self, Op::Put { .. } | Op::Delete(_))
    }

    pub(super) fn validate(&self, message: &Message) -> Result<(), &'static str> {
        let is_range = |range: &StripeRange| range.first.counter.checked_add(range.count).is_some();
        let items = match self {
            Op::Put { head, crcs, .. } => return validate_put(head, crcs, message),
            Op::PutParity(put) => return validate_parity(put),
            Op::Echo { reply_bytes } if message.body.len().max(*reply_bytes as usize) > ECHO_BYTES_MAX as usize => {
                return Err("the echo is too long");
            }
            Op::Echo { .. } | Op::TakeKept { .. } => 0,
            Op::Retired => return Err("the request no longer exists"),
            Op::Pull(ShardPull { decode, .. }) | Op::Decode(decode) => return validate_decode(decode),
            Op::Build(build) => return validate_build(build),
            Op::GetRanges(wanted) => return super::ranges::validate(wanted),
            Op::Fence(ranges) if !ranges.iter().all(is_range) => return Err("a stripe range overflows"),
            Op::Retire { range, .. } if !is_range(range) => return Err("a stripe range overflows"),
            Op::Pace { bytes } if *bytes > STRIPE_BYTES_MAX => return Err("the size exceeds a stripe"),
            Op::Reserve { bytes, .. } if *bytes > SHARD_BYTES_MAX => return Err("the size exceeds a shard"),
            Op::GetBlocks { offset, len, .. } if !is_whole_blocks(*offset, *len) => return Err("the range is not whole blocks"),
            Op::GetBlocks { .. } | Op::Scrub(_) | Op::Reserve { .. } => 0,
            Op::Flush(tokens) => tokens.len(),
            Op::List { limit, .. } | Op::Spans { limit, .. } => *limit as usize,
            Op::Segments(stripes) | Op::Delete(stripes) => stripes.len(),
            Op::Versions(keys) => keys.len(),
            Op::Drop(versions) => versions.shards.len(),
            Op::Fence(ranges) => ranges.len(),
            Op::Get { .. } | Op::Fetch { .. } | Op::Look(_) | Op::Verify(_) | Op::Pace { .. } | Op::Retire { .. } => 0,
        };

        if items > ITEMS_MAX { Err("a list is too long") } else { Ok(()) }
    }
}

pub(super) fn is_whole_blocks(offset: u32, len: u32) -> bool {
    len > 0 && (offset | len).is_multiple_of(BLOCK as u32)
}

fn validate_put(head: &ShardHead, crcs: &[u32], message: &Message) -> Result<(), &'static str> {
    if !is_shard(head.code, head.stripe_len, head.key.shard) || message.body.len() != shard_bytes(head.code, head.stripe_len) as usize {
        return Err("the shard does not match its header");
    }
    if message.body_matches(crcs) { Ok(()) } else { Err("block checksum mismatch") }
}

fn validate_parity(ParityPut { head, crcs, from }: &ParityPut) -> Result<(), &'static str> {
    let code = head.code;
    let is_parity = is_shard(code, head.stripe_len, head.key.shard) && head.key.shard >= code.k && code.m <= PARITY_SHARDS_MAX;
    if !is_parity || head.codec != Codec::for_code(code) {
        return Err("the header is not that of a parity shard");
    }
    if crcs.len() * BLOCK != shard_bytes(code, head.stripe_len) as usize {
        return Err("the checksums do not match the header");
    }

    match from {
        ParitySource::Data(homes) if homes.len() != usize::from(code.k) => Err("the sources do not match the code"),
        _ => Ok(()),
    }
}

fn validate_decode(ShardDecode { stripe, shards, readable, shard, .. }: &ShardDecode) -> Result<(), &'static str> {
    let is_record =
        is_shard(stripe.code, stripe.len, *shard) && stripe.osds.len() == stripe.code.n() && stripe.codec == Codec::for_code(stripe.code);
    if is_record && shards >> shard & 1 == 1 && shards & !stripe.code.all_shards() == 0 && readable & !shards == 0 {
        Ok(())
    } else {
        Err("the shards do not match the record")
    }
}

fn is_shard(code: Code, stripe_len: u32, shard: u8) -> bool {
    code.n() <= Code::SHARDS_MAX && (shard as usize) < code.n() && is_possible(code, stripe_len)
}

fn validate_build(StripeBuild { code, parts, .. }: &StripeBuild) -> Result<(), &'static str> {
    let mut end = 0;
    for part in parts {
        let from = &part.from;
        let is_record = is_shard(from.code, from.len, 0) && from.osds.len() == from.code.n() && from.codec == Codec::for_code(from.code);
        if !is_record || part.bytes.is_empty() || part.bytes.end > from.len || part.at < end {
            return Err("a part leaves its stripe or overlaps another");
        }
        end = part.end();
    }
    if is_shard(*code, end, 0) { Ok(()) } else { Err("the code cannot have a stripe of this length") }
}
