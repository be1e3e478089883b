//! Keys of the state: one byte of family, then big-endian ids, so that byte order is number order.
//!
//! Every family is drawn in `docs/dev/formats/metadata.md`.

use crate::limits::BLOCK_IDS;
use holdfast_objstore_proto::meta::ProjectId;
use holdfast_objstore_proto::{BucketId, InodeId, SessionId, StripeId, UploadId};

pub(crate) const HEADER: u8 = 0x01;
pub(crate) const COUNTERS: u8 = 0x02;
pub(crate) const STATS: u8 = 0x03;
pub(crate) const BUCKET: u8 = 0x10;
pub(crate) const BUCKET_NAME: u8 = 0x11;
pub(crate) const BUCKET_JOB: u8 = 0x12;
pub(crate) const JOB_FRAME: u8 = 0x13;
pub(crate) const CLONE_LINK: u8 = 0x14;
pub(crate) const SHARED_STRIPE: u8 = 0x15;
pub(crate) const REENCODING: u8 = 0x1d;
pub(crate) const INODE: u8 = 0x20;
pub(crate) const INFO: u8 = 0x21;
pub(crate) const CHUNK: u8 = 0x22;
pub(crate) const ORPHAN: u8 = 0x23;
pub(crate) const XATTRS: u8 = 0x24;
pub(crate) const ORIGIN: u8 = 0x2a;
pub(crate) const SOURCE_SETTINGS: u8 = 0x2b;
pub(crate) const DENTRY: u8 = 0x30;
pub(crate) const COOKIE: u8 = 0x31;
pub(crate) const STRIPE: u8 = 0x40;
pub(crate) const RETIRED: u8 = 0x41;
pub(crate) const MISSING: u8 = 0x42;
pub(crate) const WORN: u8 = 0x43;
pub(crate) const SHARDED: u8 = 0x44;
pub(crate) const SPAN: u8 = 0x45;
pub(crate) const BALANCE: u8 = 0x46;
pub(crate) const COMPACTION_CURSOR: u8 = 0x47;
pub(crate) const STAGED: u8 = 0x48;
pub(crate) const PACKED: u8 = 0x49;
pub(crate) const SPARSE: u8 = 0x4a;
pub(crate) const SMALL: u8 = 0x4b;
pub(crate) const REPACKING: u8 = 0x4c;
pub(crate) const SCRUBS: u8 = 0x4d;
pub(crate) const SESSION: u8 = 0x50;
pub(crate) const REPLY: u8 = 0x51;
pub(crate) const BLOCK: u8 = 0x52;
pub(crate) const OWNED: u8 = 0x53;
pub(crate) const LEASE: u8 = 0x54;
pub(crate) const UPLOAD: u8 = 0x60;
pub(crate) const UPLOAD_KEY: u8 = 0x61;
pub(crate) const PART: u8 = 0x62;
pub(crate) const COMPLETED: u8 = 0x63;
pub(crate) const COMPLETED_ORDER: u8 = 0x64;
pub(crate) const VERSIONING: u8 = 0x68;
pub(crate) const VERSION_HEAD: u8 = 0x69;
pub(crate) const VERSION: u8 = 0x6a;
pub(crate) const LIFECYCLE: u8 = 0x6b;
pub(crate) const LIFECYCLE_PASS: u8 = 0x6c;
pub(crate) const TRUSTED_TIME: u8 = 0x6d;
pub(crate) const CLUSTER_MAP: u8 = 0x70;
pub(crate) const CLUSTER_SECRETS: u8 = 0x71;
pub(crate) const USABLE_OSDS: u8 = 0x72;
pub(crate) const TOPOLOGY: u8 = 0x74;
pub(crate) const OUTAGE_POLICY: u8 = 0x75;
pub(crate) const AUTOMATIC_CODES: u8 = 0x76;
pub(crate) const UNCONFIRMED: u8 = 0x77;
pub(crate) const ACCESS_KEY: u8 = 0x78;
pub(crate) const KEY_POLICY: u8 = 0x79;
pub(crate) const S3_SETTINGS: u8 = 0x7a;
pub(crate) const KEY_CHANGED: u8 = 0x7b;
pub(crate) const COPIED_KEYS: u8 = 0x7c;
pub(crate) const REPAIR_SHARE: u8 = 0x7d;
pub(crate) const DISK: u8 = 0x80;
pub(crate) const PROTECTION: u8 = 0x90;
pub(crate) const SNAPSHOT: u8 = 0x91;
pub(crate) const SNAPSHOT_NAME: u8 = 0x92;
pub(crate) const SNAPSHOT_TAG: u8 = 0x93;
pub(crate) const SNAPSHOT_DELETED: u8 = 0x94;
pub(crate) const SCHEDULE: u8 = 0x95;
pub(crate) const SAVED: u8 = 0x96;
pub(crate) const SAVED_BY: u8 = 0x97;
pub(crate) const HELD: u8 = 0x98;
pub(crate) const HOLD: u8 = 0x99;
pub(crate) const KEPT: u8 = 0x9a;
pub(crate) const LATE: u8 = 0x9b;
pub(crate) const SNAPSHOT_EXPIRY: u8 = 0xa4;
pub(crate) const HOLD_PENDING: u8 = 0xa5;
pub(crate) const HOLD_GAVE_WAY: u8 = 0xa6;
pub(crate) const HOLD_FILE: u8 = 0xa7;
pub(crate) const ACCOUNT: u8 = 0xb0;
pub(crate) const QUOTA_PATH: u8 = 0xb1;
pub(crate) const QUOTA_WALK: u8 = 0xb2;
pub(crate) const UPLOAD_USAGE: u8 = 0xb3;
pub(crate) const CENSUS: u8 = 0xb4;
pub(crate) const QUOTA_LINKS: u8 = 0xb5;
pub(crate) const QUOTA_SWEEP: u8 = 0xb6;
/// Occurs only inside the keys of saved rows.
pub(crate) const ENDED_QUOTA: u8 = 0xb7;
pub(crate) const NAME_OF: u8 = 0xc0;
pub(crate) const NAME_PASS: u8 = 0xc1;
pub(crate) const UNFINISHED: u8 = 0xc2;
pub(crate) const TREE_WALK: u8 = 0xc3;
pub(crate) const VERSION_OF: u8 = 0xc4;
pub(crate) const EMPTYING: u8 = 0xc5;
pub(crate) const OLD_VERSIONS: u8 = 0xc6;
pub(crate) const SITE: u8 = 0xd0;
pub(crate) const REPLICA: u8 = 0xd1;
pub(crate) const ROUND: u8 = 0xd2;
pub(crate) const POINT: u8 = 0xd3;
pub(crate) const PINS: u8 = 0xd4;
pub(crate) const LOCAL_FILE: u8 = 0xd5;
pub(crate) const PROMOTIONS: u8 = 0xd6;
pub(crate) const EVENT: u8 = 0xe0;
pub(crate) const EVENT_LOG: u8 = 0xe1;
pub(crate) const EVENT_RULES: u8 = 0xe2;
pub(crate) const EVENT_POSITIONS: u8 = 0xe3;
pub(crate) const WEBHOOK: u8 = 0xe4;

/// Every family there is.
pub(crate) const FAMILIES: &[u8] = &[
    HEADER,
    COUNTERS,
    STATS,
    BUCKET,
    BUCKET_NAME,
    BUCKET_JOB,
    JOB_FRAME,
    CLONE_LINK,
    SHARED_STRIPE,
    REENCODING,
    INODE,
    INFO,
    CHUNK,
    ORPHAN,
    XATTRS,
    ORIGIN,
    SOURCE_SETTINGS,
    DENTRY,
    COOKIE,
    STRIPE,
    RETIRED,
    MISSING,
    WORN,
    SHARDED,
    SPAN,
    BALANCE,
    COMPACTION_CURSOR,
    STAGED,
    PACKED,
    SPARSE,
    SMALL,
    REPACKING,
    SCRUBS,
    SESSION,
    REPLY,
    BLOCK,
    OWNED,
    LEASE,
    UPLOAD,
    UPLOAD_KEY,
    PART,
    COMPLETED,
    COMPLETED_ORDER,
    VERSIONING,
    VERSION_HEAD,
    VERSION,
    LIFECYCLE,
    LIFECYCLE_PASS,
    TRUSTED_TIME,
    CLUSTER_MAP,
    CLUSTER_SECRETS,
    USABLE_OSDS,
    TOPOLOGY,
    OUTAGE_POLICY,
    AUTOMATIC_CODES,
    UNCONFIRMED,
    ACCESS_KEY,
    KEY_POLICY,
    S3_SETTINGS,
    KEY_CHANGED,
    COPIED_KEYS,
    REPAIR_SHARE,
    DISK,
    PROTECTION,
    SNAPSHOT,
    SNAPSHOT_NAME,
    SNAPSHOT_TAG,
    SNAPSHOT_DELETED,
    SCHEDULE,
    SAVED,
    SAVED_BY,
    HELD,
    HOLD,
    KEPT,
    LATE,
    SNAPSHOT_EXPIRY,
    HOLD_PENDING,
    HOLD_GAVE_WAY,
    HOLD_FILE,
    ACCOUNT,
    QUOTA_PATH,
    QUOTA_WALK,
    UPLOAD_USAGE,
    CENSUS,
    QUOTA_LINKS,
    QUOTA_SWEEP,
    NAME_OF,
    NAME_PASS,
    UNFINISHED,
    TREE_WALK,
    VERSION_OF,
    EMPTYING,
    OLD_VERSIONS,
    SITE,
    REPLICA,
    ROUND,
    POINT,
    PINS,
    LOCAL_FILE,
    PROMOTIONS,
    EVENT,
    EVENT_LOG,
    EVENT_RULES,
    EVENT_POSITIONS,
    WEBHOOK,
];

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
pub(crate) fn header() -> Vec<u8> {
    vec![HEADER]
}
pub(crate) fn counters() -> Vec<u8> {
    vec![COUNTERS]
}
pub(crate) fn stats() -> Vec<u8> {
    vec![STATS]
}
pub(crate) fn bucket(id: BucketId) -> Vec<u8> {
    key(BUCKET, &[&id.0.to_be_bytes()])
}
pub(crate) fn reencoding(id: BucketId) -> Vec<u8> {
    key(REENCODING, &[&id.0.to_be_bytes()])
}
pub(crate) fn bucket_name(name: &[u8]) -> Vec<u8> {
    key(BUCKET_NAME, &[name])
}
pub(crate) fn bucket_job(id: BucketId) -> Vec<u8> {
    key(BUCKET_JOB, &[&id.0.to_be_bytes()])
}
pub(crate) fn job_frame(id: BucketId, depth: u32) -> Vec<u8> {
    key(JOB_FRAME, &[&id.0.to_be_bytes(), &depth.to_be_bytes()])
}
pub(crate) fn clone_link(id: BucketId, source: InodeId) -> Vec<u8> {
    key(CLONE_LINK, &[&id.0.to_be_bytes(), &source.0.to_be_bytes()])
}
pub(crate) fn shared_stripe(id: BucketId, stripe: StripeId) -> Vec<u8> {
    key(SHARED_STRIPE, &[&id.0.to_be_bytes(), &stripe.to_bytes()])
}
pub(crate) fn inode(ino: InodeId) -> Vec<u8> {
    key(INODE, &[&ino.0.to_be_bytes()])
}
pub(crate) fn info(ino: InodeId) -> Vec<u8> {
    key(INFO, &[&ino.0.to_be_bytes()])
}
/// Head of a chunk's map; the records of its 64 KiB blocks follow it.
pub(crate) fn chunk(ino: InodeId, chunk: u32) -> Vec<u8> {
    key(CHUNK, &[&ino.0.to_be_bytes(), &chunk.to_be_bytes()])
}
pub(crate) fn chunk_block(ino: InodeId, chunk: u32, block: u8) -> Vec<u8> {
    key(CHUNK, &[&ino.0.to_be_bytes(), &chunk.to_be_bytes(), &[block]])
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
pub(crate) fn xattrs(ino: InodeId) -> Vec<u8> {
    key(XATTRS, &[&ino.0.to_be_bytes()])
}
pub(crate) fn orphan(ino: InodeId) -> Vec<u8> {
    key(ORPHAN, &[&ino.0.to_be_bytes()])
}
/// A name that is not a directory's.
pub(crate) fn dentry(dir: InodeId, name: &[u8]) -> Vec<u8> {
    key(DENTRY, &[&dir.0.to_be_bytes(), name])
}
/// A directory's name: it sorts as `name/`.
pub(crate) fn dentry_dir(dir: InodeId, name: &[u8]) -> Vec<u8> {
    key(DENTRY, &[&dir.0.to_be_bytes(), name, b"/"])
}
/// What follows the directory in a dentry key.
pub(crate) fn dentry_name(key: &[u8]) -> &[u8] {
    key.get(9..).unwrap_or_default()
}
pub(crate) fn cookie(dir: InodeId, cookie: u64) -> Vec<u8> {
    key(COOKIE, &[&dir.0.to_be_bytes(), &cookie.to_be_bytes()])
}
pub(crate) fn cookies(dir: InodeId) -> Vec<u8> {
    key(COOKIE, &[&dir.0.to_be_bytes()])
}
pub(crate) fn stripe(id: StripeId) -> Vec<u8> {
    key(STRIPE, &[&id.to_bytes()])
}
pub(crate) fn retired(id: StripeId) -> Vec<u8> {
    key(RETIRED, &[&id.to_bytes()])
}
pub(crate) fn missing(id: StripeId) -> Vec<u8> {
    key(MISSING, &[&id.to_bytes()])
}
/// A stripe whose bytes are in the log entry of this index.
pub(crate) fn staged(index: u64, id: StripeId) -> Vec<u8> {
    key(STAGED, &[&index.to_be_bytes(), &id.to_bytes()])
}
pub(crate) fn parse_staged(key: &[u8]) -> Option<(u64, StripeId)> {
    let index = u64::from_be_bytes(key.get(1..9)?.try_into().ok()?);
    Some((index, StripeId::from_bytes(key.get(9..)?.try_into().ok()?)))
}
/// A member of a pack, by its place there.
pub(crate) fn packed(pack: StripeId, at: u32) -> Vec<u8> {
    key(PACKED, &[&pack.to_bytes(), &at.to_be_bytes()])
}
/// All members of a pack.
pub(crate) fn packed_all(pack: StripeId) -> Vec<u8> {
    key(PACKED, &[&pack.to_bytes()])
}
pub(crate) fn parse_packed(key: &[u8]) -> Option<(StripeId, u32)> {
    let pack = StripeId::from_bytes(key.get(1..17)?.try_into().ok()?);
    Some((pack, u32::from_be_bytes(key.get(17..)?.try_into().ok()?)))
}
/// A pack that is less than half live.
pub(crate) fn sparse(pack: StripeId) -> Vec<u8> {
    key(SPARSE, &[&pack.to_bytes()])
}
/// A stripe or pack whose size does not suit its bucket's code.
pub(crate) fn small(bucket: BucketId, id: StripeId) -> Vec<u8> {
    key(SMALL, &[&bucket.0.to_be_bytes(), &id.to_bytes()])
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
pub(crate) fn session(id: SessionId) -> Vec<u8> {
    key(SESSION, &[&id.0.to_be_bytes()])
}
pub(crate) fn lease(id: SessionId) -> Vec<u8> {
    key(LEASE, &[&id.0.to_be_bytes()])
}
pub(crate) fn reply(session: SessionId, seq: u64) -> Vec<u8> {
    key(REPLY, &[&session.0.to_be_bytes(), &seq.to_be_bytes()])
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

pub(crate) fn block(id: BlockId) -> Vec<u8> {
    key(BLOCK, &[&id.to_bytes()])
}
pub(crate) fn owned(session: SessionId, id: BlockId) -> Vec<u8> {
    key(OWNED, &[&session.0.to_be_bytes(), &id.to_bytes()])
}
/// All blocks of a session.
pub(crate) fn owned_all(session: SessionId) -> Vec<u8> {
    key(OWNED, &[&session.0.to_be_bytes()])
}
/// The session's blocks of the kind of `id`.
pub(crate) fn owned_kind(session: SessionId, id: BlockId) -> Vec<u8> {
    key(OWNED, &[&session.0.to_be_bytes(), &id.to_bytes()[..1]])
}
pub(crate) fn upload(id: UploadId) -> Vec<u8> {
    key(UPLOAD, &[&id.0.to_be_bytes()])
}
/// Uploads in order of (key, id). Keys of uploads hold no NUL, so it ends them without breaking the order.
pub(crate) fn upload_key(bucket: BucketId, name: &[u8], id: UploadId) -> Vec<u8> {
    key(UPLOAD_KEY, &[&bucket.0.to_be_bytes(), name, b"\0", &id.0.to_be_bytes()])
}
pub(crate) fn upload_keys(bucket: BucketId, prefix: &[u8]) -> Vec<u8> {
    key(UPLOAD_KEY, &[&bucket.0.to_be_bytes(), prefix])
}
pub(crate) fn part(upload: UploadId, number: u16) -> Vec<u8> {
    key(PART, &[&upload.0.to_be_bytes(), &number.to_be_bytes()])
}
pub(crate) fn parts(upload: UploadId) -> Vec<u8> {
    key(PART, &[&upload.0.to_be_bytes()])
}
pub(crate) fn completed(upload: UploadId) -> Vec<u8> {
    key(COMPLETED, &[&upload.0.to_be_bytes()])
}
pub(crate) fn completed_order(n: u64) -> Vec<u8> {
    key(COMPLETED_ORDER, &[&n.to_be_bytes()])
}
pub(crate) fn versioning(bucket: BucketId) -> Vec<u8> {
    key(VERSIONING, &[&bucket.0.to_be_bytes()])
}
pub(crate) fn version_head(bucket: BucketId, name: &[u8]) -> Vec<u8> {
    key(VERSION_HEAD, &[&bucket.0.to_be_bytes(), name])
}
/// What follows the bucket in such a key.
pub(crate) fn version_head_name(key: &[u8]) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(key.get(5..).unwrap_or_default())
}
/// A noncurrent version under the number of its key's head. The newest sorts first.
pub(crate) fn version(bucket: BucketId, head: u64, sequence: u64) -> Vec<u8> {
    key(VERSION, &[&bucket.0.to_be_bytes(), &head.to_be_bytes(), &(!sequence).to_be_bytes()])
}
pub(crate) fn versions(bucket: BucketId, head: u64) -> Vec<u8> {
    key(VERSION, &[&bucket.0.to_be_bytes(), &head.to_be_bytes()])
}
pub(crate) fn lifecycle(bucket: BucketId) -> Vec<u8> {
    key(LIFECYCLE, &[&bucket.0.to_be_bytes()])
}
pub(crate) fn lifecycle_pass(bucket: BucketId) -> Vec<u8> {
    key(LIFECYCLE_PASS, &[&bucket.0.to_be_bytes()])
}
pub(crate) fn account(bucket: BucketId, project: ProjectId) -> Vec<u8> {
    key(ACCOUNT, &[&bucket.0.to_be_bytes(), &project.0.to_be_bytes()])
}
pub(crate) fn quota_path(bucket: BucketId, project: ProjectId) -> Vec<u8> {
    key(QUOTA_PATH, &[&bucket.0.to_be_bytes(), &project.0.to_be_bytes()])
}
pub(crate) fn quota_walk(bucket: BucketId, project: ProjectId, dir: InodeId) -> Vec<u8> {
    key(QUOTA_WALK, &[&bucket.0.to_be_bytes(), &project.0.to_be_bytes(), &dir.0.to_be_bytes()])
}
pub(crate) fn quota_walks(bucket: BucketId, project: ProjectId) -> Vec<u8> {
    key(QUOTA_WALK, &[&bucket.0.to_be_bytes(), &project.0.to_be_bytes()])
}
pub(crate) fn upload_usage(id: UploadId) -> Vec<u8> {
    key(UPLOAD_USAGE, &[&id.0.to_be_bytes()])
}
/// The last eight bytes of a key as a number.
pub(crate) fn tail_u64(key: &[u8]) -> Option<u64> {
    let from = key.len().checked_sub(8)?;
    Some(u64::from_be_bytes(key[from..].try_into().ok()?))
}
pub(crate) fn bucket_names() -> Vec<u8> {
    vec![BUCKET_NAME]
}
