//! Keys of the state: one byte of family, then big-endian ids, so that byte order is number order.
//!
//! `families.rs` declares the whole key of each family. This file adds prefixes, parsers and special forms.

pub(crate) use crate::state::families::*;

use crate::state::limits::BLOCK_IDS;
use crate::state::schema::{FileKey, Terminated};
use holdfast_objstore_proto::meta::{ProjectId, QuotaOwner};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId, StripeId, UploadId};

pub(crate) fn key(family: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut k = Vec::with_capacity(1 + parts.iter().map(|p| p.len()).sum::<usize>());
    k.push(family);
    for p in parts {
        k.extend_from_slice(p);
    }
    k
}

/// The least key greater than every key that starts with `prefix`; `None` when there is none (all bytes 0xff).
pub fn after_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let kept = prefix.iter().rposition(|b| *b != 0xff)?;
    let mut k = prefix[..=kept].to_vec();
    k[kept] += 1;
    Some(k)
}

/// End of the range of keys that start with `prefix`, a key of this module (whose family is never 0xff).
pub(crate) fn end_of(prefix: &[u8]) -> Vec<u8> {
    after_prefix(prefix).expect("families are below 0xff")
}

pub(crate) fn family(f: u8) -> Vec<u8> {
    vec![f]
}
/// Head of a chunk's map; the records of its 64 KiB blocks follow it.
pub(crate) fn chunk(ino: InodeId, chunk: u32) -> FileKey {
    chunk_row(ino, chunk, None)
}
pub(crate) fn chunk_block(ino: InodeId, chunk: u32, block: u8) -> FileKey {
    chunk_row(ino, chunk, Some(block))
}
/// (chunk, block) of a key made by `chunk` (block `None`) or `chunk_block`.
pub(crate) fn parse_chunk(key: &[u8]) -> Option<(InodeId, u32, Option<u8>)> {
    let ino = u64::from_be_bytes(key.get(1..9)?.try_into().ok()?);
    let chunk = u32::from_be_bytes(key.get(9..13)?.try_into().ok()?);
    let block = match key.len() {
        13 => None,
        14 => Some(key[13]),
        _ => return None,
    };
    Some((InodeId(ino), chunk, block))
}
/// A directory's name: it sorts as `name/`.
pub(crate) fn dentry_dir(dir: InodeId, name: &[u8]) -> FileKey {
    FileKey(key(DENTRY, &[&dir.0.to_be_bytes(), name, b"/"]))
}
/// What follows the directory in a dentry key.
pub(crate) fn dentry_name(key: &[u8]) -> &[u8] {
    key.get(9..).unwrap_or_default()
}
pub(crate) fn cookies(dir: InodeId) -> Vec<u8> {
    key(COOKIE, &[&dir.0.to_be_bytes()])
}
pub(crate) fn parse_staged(key: &[u8]) -> Option<(u64, StripeId)> {
    let index = u64::from_be_bytes(key.get(1..9)?.try_into().ok()?);
    Some((index, StripeId::from_bytes(key.get(9..)?.try_into().ok()?)))
}
/// All members of a pack.
pub(crate) fn packed_all(pack: StripeId) -> Vec<u8> {
    key(PACKED, &[&pack.to_bytes()])
}
pub(crate) fn parse_packed(key: &[u8]) -> Option<(StripeId, u32)> {
    let pack = StripeId::from_bytes(key.get(1..17)?.try_into().ok()?);
    Some((pack, u32::from_be_bytes(key.get(17..)?.try_into().ok()?)))
}
/// All of a bucket.
pub(crate) fn small_all(bucket: BucketId) -> Vec<u8> {
    key(SMALL, &[&bucket.0.to_be_bytes()])
}
pub(crate) fn parse_small(key: &[u8]) -> Option<(BucketId, StripeId)> {
    let bucket = u32::from_be_bytes(key.get(1..5)?.try_into().ok()?);
    Some((BucketId(bucket), StripeId::from_bytes(key.get(5..)?.try_into().ok()?)))
}
pub(crate) fn parse_stripe(key: &[u8]) -> Option<StripeId> {
    Some(StripeId::from_bytes(key.get(1..)?.try_into().ok()?))
}
pub(crate) fn replies(session: SessionId) -> Vec<u8> {
    key(REPLY, &[&session.0.to_be_bytes()])
}

/// A block of ids that were granted together: which block of which counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BlockId {
    Stripes { incarnation: u32, group: u32, block: u64 },
    Inodes { block: u64 },
}

impl BlockId {
    pub fn of_stripe(id: StripeId) -> (BlockId, u64) {
        let block = id.counter / BLOCK_IDS;
        (BlockId::Stripes { incarnation: id.incarnation, group: id.group, block }, id.counter % BLOCK_IDS)
    }
    pub fn of_inode(id: InodeId) -> (BlockId, u64) {
        (BlockId::Inodes { block: id.0 / BLOCK_IDS }, id.0 % BLOCK_IDS)
    }
    pub fn to_bytes(self) -> [u8; 17] {
        let mut b = [0; 17];
        match self {
            BlockId::Stripes { incarnation, group, block } => {
                b[0] = b's';
                b[1..].copy_from_slice(&StripeId { incarnation, group, counter: block }.to_bytes());
            }
            BlockId::Inodes { block } => {
                b[0] = b'i';
                b[9..].copy_from_slice(&block.to_be_bytes());
            }
        }
        b
    }
    pub fn from_bytes(b: &[u8]) -> Option<BlockId> {
        let (kind, rest) = b.split_first()?;
        let id = StripeId::from_bytes(rest.try_into().ok()?);
        match kind {
            b's' => Some(BlockId::Stripes { incarnation: id.incarnation, group: id.group, block: id.counter }),
            b'i' => Some(BlockId::Inodes { block: id.counter }),
            _ => None,
        }
    }
}

/// All blocks of a session.
pub(crate) fn owned_all(session: SessionId) -> Vec<u8> {
    key(OWNED, &[&session.0.to_be_bytes()])
}
/// The session's blocks of the kind of `id`.
pub(crate) fn owned_kind(session: SessionId, id: BlockId) -> Vec<u8> {
    key(OWNED, &[&session.0.to_be_bytes(), &id.to_bytes()[..1]])
}
/// Uploads in order of (key, id). Keys of uploads hold no NUL, so it ends them without breaking the order.
pub(crate) fn upload_key(bucket: BucketId, name: &[u8], id: UploadId) -> Vec<u8> {
    upload_key_row(bucket, Terminated(name), id)
}
pub(crate) fn upload_keys(bucket: BucketId, prefix: &[u8]) -> Vec<u8> {
    key(UPLOAD_KEY, &[&bucket.0.to_be_bytes(), prefix])
}
pub(crate) fn parts(upload: UploadId) -> Vec<u8> {
    key(PART, &[&upload.0.to_be_bytes()])
}
/// What follows the bucket in such a key.
pub(crate) fn version_head_name(key: &[u8]) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(key.get(5..).unwrap_or_default())
}
/// A noncurrent version under the number of its key's head. The newest sorts first.
pub(crate) fn version(bucket: BucketId, head: u64, sequence: u64) -> Vec<u8> {
    version_row(bucket, head, !sequence)
}
pub(crate) fn versions(bucket: BucketId, head: u64) -> Vec<u8> {
    key(VERSION, &[&bucket.0.to_be_bytes(), &head.to_be_bytes()])
}
pub(crate) fn quota_walks(bucket: BucketId, project: ProjectId) -> Vec<u8> {
    key(QUOTA_WALK, &[&bucket.0.to_be_bytes(), &project.0.to_be_bytes()])
}
/// The owner at the end of a key.
pub(crate) fn parse_owner(key: &[u8]) -> Option<QuotaOwner> {
    let [kind, id @ ..] = *key.last_chunk::<5>()?;
    match (kind, u32::from_be_bytes(id)) {
        (0, 0) => Some(QuotaOwner::DefaultUser),
        (1, id) => Some(QuotaOwner::User(id)),
        (2, id) => Some(QuotaOwner::Group(id)),
        _ => None,
    }
}
/// The bucket that follows the family's byte.
pub(crate) fn parse_bucket(key: &[u8]) -> Option<BucketId> {
    Some(BucketId(u32::from_be_bytes(*key.get(1..)?.first_chunk()?)))
}
/// The end of one bucket's rows in a family.
pub(crate) fn end_of_bucket(family: u8, bucket: BucketId) -> Vec<u8> {
    end_of(&key(family, &[&bucket.0.to_be_bytes()]))
}
/// The last eight bytes of a key as a number.
pub(crate) fn tail_u64(key: &[u8]) -> Option<u64> {
    let from = key.len().checked_sub(8)?;
    Some(u64::from_be_bytes(key[from..].try_into().ok()?))
}
pub(crate) fn bucket_names() -> Vec<u8> {
    vec![BUCKET_NAME]
}
