//! The messages between a target and its source. Requests and replies only grow at the end.
//!
//! ```text
//! request   postcard Request
//! reply     postcard Reply · file data · CRC-32C of all that, u32 little-endian
//! ```
//!
//! In place of file data, the `Offer` of a source that is a replica has the age of its point: nanoseconds, i64 little-endian.
//! A source with a numbered promotion always sends the age, and then its postcard `Promotions`.
//!
//! A `Begin` is followed by one byte, without which a source of release 0.8.0 refuses a tree with versions.

use super::{Source, stopped};
use bytes::Bytes;
use holdfast_meta_client::Appended;
use holdfast_meta_core::replication::{Page, Promotions};
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_proto::meta::{Amount, MetaError, MetaResult, Shape, TimeNs};
use holdfast_objstore_proto::replication::{Offer, Patch, PointId, Position};
use holdfast_objstore_proto::{InodeId, sentences};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::ops::Range;
use std::time::Duration;

/// A page's data and its byte ranges, or the settings of a bucket with the most quotas.
const REPLY_BYTES_MAX: usize = 8 << 20;
/// A source may wait for a dead mount, and a slow link needs minutes for the pages in flight.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(900);
const TAKES_TREE_VERSIONS: &[u8] = &[1];

/// SHA-256.
pub type Digest = [u8; 32];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Describe,
    Begin(Begin),
    Changes(Points, Bytes),
    /// The second list may name, for each chunk, a file that the target will have by then.
    Read(Points, Vec<Wanted>, Appended<Vec<Option<InodeId>>>),
    /// The target has stored this point, and needs no older one.
    Release(PointId),
    Survey {
        point: PointId,
        after: Option<Position>,
        is_deep: bool,
    },
    /// Changes nothing. It names points of the target, newest first.
    Inspect(Vec<PointId>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begin {
    /// The id for a new point.
    pub point: PointId,
    /// The source takes the first that it has. Empty for a full copy.
    pub bases: Vec<PointId>,
    /// Of the settings that the target has.
    pub settings: Option<Digest>,
    /// The target was demoted, and follows only a bucket that takes writes.
    pub needs_primary: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Points {
    pub base: Option<PointId>,
    pub point: PointId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    pub ino: InodeId,
    pub chunk: u32,
    /// Of the ranges and the data that the target already has for a chunk that is sent whole.
    pub digest: Option<Digest>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Described(Shape),
    Offer(Box<Offer>),
    Changes(Page),
    /// `None` for a chunk whose digest matches.
    Read(Vec<Option<Patch>>),
    Released,
    Survey(Vec<(Position, Digest)>),
    /// The source has none of the bases, or the token has not pinned the points.
    UnknownPoint,
    NotPrimary,
    Standing(Standing),
    /// `Read`, and for each chunk the ranges that its patch leaves out, because they equal those of the file that the target has named.
    ReadShared(Vec<Option<Patch>>, Vec<Vec<Range<u32>>>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteRole {
    Primary,
    /// It shows its own state at the demotion.
    Demoted,
    Replica,
}

/// How the source relates to the target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    pub role: SiteRole,
    /// The first of the named points that the source has.
    pub common: Option<PointId>,
    /// Whether its files may differ from that point. Without one, it is false only for a replica before its first round.
    pub has_changed: bool,
    /// The points that the caller's token has pinned.
    pub pinned: Vec<PointId>,
    /// The totals that a new point would have.
    pub contents: Option<Amount>,
    pub promotions: Appended<Promotions>,
}

/// The bytes that follow an `Offer`.
pub(super) struct OfferNotes {
    /// Zero unless the source is a replica.
    pub age: TimeNs,
    pub promotions: Promotions,
}

impl OfferNotes {
    pub fn encode(&self) -> Bytes {
        match (self.age, self.promotions.own) {
            (0, None) => Bytes::new(),
            _ => [&self.age.to_le_bytes()[..], &encode(&self.promotions)].concat().into(),
        }
    }

    pub fn decode(bytes: &[u8]) -> OfferNotes {
        let (age, rest) = bytes.split_first_chunk().unwrap_or((&[0; 8], &[]));
        OfferNotes { age: TimeNs::from_le_bytes(*age), promotions: postcard::from_bytes(rest).unwrap_or_default() }
    }
}

pub fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("a message has a fixed shape")
}

pub(super) fn digest(description: &impl Serialize, data: &[Bytes]) -> Digest {
    data.iter().fold(Sha256::new_with_prefix(encode(description)), |hash, bytes| hash.chain_update(bytes)).finalize().into()
}

impl Request {
    pub fn decode(bytes: &[u8]) -> MetaResult<Request> {
        postcard::from_bytes(bytes).or_else(|_| stopped(sentences::UNKNOWN_REPLICATION_REQUEST))
    }
}

impl Reply {
    pub fn encode(&self, data: &[Bytes]) -> Vec<u8> {
        let mut bytes = encode(self);
        bytes.reserve_exact(data.iter().map(Bytes::len).sum::<usize>() + size_of::<u32>());
        data.iter().for_each(|piece| bytes.extend_from_slice(piece));
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// The reply and its data.
    pub fn decode(bytes: &Bytes) -> MetaResult<(Reply, Bytes)> {
        let intact = bytes.split_last_chunk().filter(|(body, crc)| body.len() <= REPLY_BYTES_MAX && crc32c(body).to_le_bytes() == **crc);
        let decoded = intact.and_then(|(body, _)| postcard::take_from_bytes(body).ok());
        decoded.map_or_else(malformed, |(reply, data)| Ok((reply, bytes.slice_ref(data))))
    }
}

pub(super) fn malformed<T>() -> MetaResult<T> {
    stopped("the source has sent a damaged or malformed reply")
}

pub(super) struct Answer {
    pub reply: Reply,
    pub data: Bytes,
    /// Of the request and the reply.
    pub wire_bytes: u64,
}

/// `Stale` stands for [`Reply::UnknownPoint`].
pub(super) async fn ask(source: &dyn Source, request: &Request) -> MetaResult<Answer> {
    let mark = if matches!(request, Request::Begin(_)) { TAKES_TREE_VERSIONS } else { &[] };
    let request = [&encode(request), mark].concat();
    let sent = request.len();
    let answered = tokio::time::timeout(CALL_TIMEOUT, source.call(request)).await.unwrap_or_else(|_| Err("it does not answer".into()));
    let bytes = answered.or_else(|why| stopped(format!("the source: {why:.500}")))?;
    match Reply::decode(&bytes)? {
        (Reply::UnknownPoint, _) => Err(MetaError::Stale),
        (reply, data) => Ok(Answer { reply, data, wire_bytes: (sent + bytes.len()) as u64 }),
    }
}

pub(super) async fn inspect(source: &dyn Source, points: Vec<PointId>) -> MetaResult<Standing> {
    let Reply::Standing(standing) = ask(source, &Request::Inspect(points)).await?.reply else { return malformed() };
    Ok(standing)
}
