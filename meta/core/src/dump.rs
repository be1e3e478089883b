//! Telling what a row of the state is, for `holdfast dump`.
//!
//! What always holds: any key and any value give a line; what this code would not read gives one with an error. Every family is in
//! the table, which a test compares with [`crate::keys`].

pub use crate::keys::after_prefix;

use crate::cluster::UsableOsds;
use crate::keys::{self, BlockId};
use crate::record::BucketRecord;
use crate::record::{
    self, Chunk, Completed, CookieRecord, Counters, Dentry, Inode, Orphan, Owned, Pieces, Record, Retired, Session, Stats, StripeRecord,
    UploadRecord, decode,
};
use crate::snapshot::Snapshot;
use crate::versions;
use holdfast_objstore_base::dump::{Line, hex};
use holdfast_objstore_proto::access::{KeyPolicy, S3Settings, StoredKey};
use holdfast_objstore_proto::cluster::{ClusterMap, Secrets};
use holdfast_objstore_proto::meta::{Lifecycle, ObjectInfo, Pass, Reply, SessionLease, Xattrs};
use holdfast_objstore_proto::{BucketId, StripeId, UploadId};

/// What follows the family in a key.
#[derive(Clone, Copy)]
enum Part {
    U8(&'static str),
    U16(&'static str),
    U32(&'static str),
    U64(&'static str),
    Stripe,
    /// The 17 bytes of a block of ids.
    Block,
    /// Bytes up to the end, or up to the parts that follow (a NUL and a number).
    Name,
    /// The next part need not be there.
    Maybe,
}

struct Family {
    byte: u8,
    name: &'static str,
    key: &'static [Part],
    value: fn(Line, &[u8]) -> Line,
}

fn of<T: Record>(line: Line, bytes: &[u8]) -> Line {
    match decode::<T>(bytes) {
        Ok(value) => line.with("value", value),
        Err(e) => line.bad(e.reason),
    }
}

fn empty(line: Line, bytes: &[u8]) -> Line {
    if bytes.is_empty() { line } else { line.bad(format!("a value of {} bytes where none should be", bytes.len())) }
}

fn owned(line: Line, bytes: &[u8]) -> Line {
    if bytes.is_empty() { line } else { of::<Owned>(line, bytes) }
}

fn header(line: Line, bytes: &[u8]) -> Line {
    match bytes.split_first_chunk::<4>().map(|(magic, version)| (magic, <[u8; 4]>::try_from(version))) {
        Some((b"HFMS", Ok(version))) => line.with("version", u32::from_be_bytes(version)),
        _ => line.bad("not the header of a metadata state"),
    }
}

fn source_settings(line: Line, bytes: &[u8]) -> Line {
    match decode::<holdfast_objstore_proto::replication::BucketSettings>(bytes) {
        Ok(mut settings) => line.with("attributes", Vec::from_iter(std::mem::take(&mut settings.attributes.0))).with("value", settings),
        Err(e) => line.bad(e.reason),
    }
}

fn xattrs(line: Line, bytes: &[u8]) -> Line {
    match decode::<Xattrs>(bytes) {
        // As pairs, because a name need not be text.
        Ok(xattrs) => line.with("value", Vec::from_iter(xattrs.0)),
        Err(e) => line.bad(e.reason),
    }
}

fn chunk(line: Line, bytes: &[u8]) -> Line {
    // A head and a block differ by the key: the block's has its number.
    if line.field("block").is_some() { of::<Pieces>(line, bytes) } else { of::<Chunk>(line, bytes) }
}

fn saved(line: Line, bytes: &[u8]) -> Line {
    line.with("value", hex(bytes))
}

macro_rules! families {
    ($($byte:ident $name:literal [$($part:expr),*] $value:expr;)*) => {
        const TABLE: &[Family] = &[$(Family { byte: keys::$byte, name: $name, key: &[$($part),*], value: $value }),*];
    };
}

use self::Part::*;
families! {
    HEADER "header" [] header;
    COUNTERS "counters" [] of::<Counters>;
    STATS "totals" [] of::<Stats>;
    BUCKET "bucket" [U32("bucket")] of::<BucketRecord>;
    BUCKET_NAME "bucket-name" [Name] of::<BucketId>;
    BUCKET_JOB "bucket-job" [U32("bucket")] of::<crate::bucket::job::Job>;
    JOB_FRAME "job-directory" [U32("bucket"), U32("depth")] of::<crate::bucket::job::Frame>;
    CLONE_LINK "clone-link" [U32("bucket"), U64("inode")] of::<crate::bucket::clone::Link>;
    SHARED_STRIPE "shared-stripe" [U32("bucket"), Stripe] empty;
    REENCODING "reencoding" [U32("bucket")] of::<crate::reencoding::Reencoding>;
    INODE "inode" [U64("inode")] of::<Inode>;
    INFO "object-record" [U64("inode")] of::<ObjectInfo>;
    CHUNK "chunk" [U64("inode"), U32("chunk"), Maybe, U8("block")] chunk;
    ORPHAN "orphan" [U64("inode")] of::<Orphan>;
    XATTRS "xattrs" [U64("inode")] xattrs;
    ORIGIN "origin" [U64("inode")] of::<holdfast_objstore_proto::replication::FileId>;
    SOURCE_SETTINGS "source-settings" [U64("inode")] source_settings;
    DENTRY "name" [U64("dir"), Name] of::<Dentry>;
    COOKIE "cookie" [U64("dir"), U64("cookie")] of::<CookieRecord>;
    STRIPE "stripe" [Stripe] of::<StripeRecord>;
    RETIRED "retired-stripe" [Stripe] of::<Retired>;
    MISSING "missing-shards" [Stripe] empty;
    WORN "worn-stripe" [Stripe] of::<crate::worn::Listed>;
    SHARDED "sharded-stripes" [Stripe] of::<crate::sharded::Sharded>;
    SPAN "span-summary" [Stripe] of::<holdfast_objstore_proto::scan::SpanSummary>;
    BALANCE "balance" [] of::<holdfast_objstore_proto::scan::Balance>;
    COMPACTION_CURSOR "compaction-cursor" [] of::<holdfast_objstore_proto::scan::CompactionCursor>;
    STAGED "staged-stripe" [U64("index"), Stripe] empty;
    PACKED "packed-stripe" [Stripe, U32("at")] of::<record::Packed>;
    SPARSE "sparse-pack" [Stripe] empty;
    SMALL "small-stripe" [U32("bucket"), Stripe] of::<record::Small>;
    REPACKING "repacking" [] of::<crate::Repacking>;
    SCRUBS "scrubs" [] of::<holdfast_objstore_proto::scrub::ScrubRecord>;
    SESSION "session" [U64("session")] of::<Session>;
    REPLY "reply" [U64("session"), U64("seq")] of::<Reply>;
    BLOCK "id-block" [Block] of::<record::Block>;
    OWNED "owned-block" [U64("session"), Block] owned;
    LEASE "session-lease" [U64("session")] of::<SessionLease>;
    UPLOAD "upload" [U64("upload")] of::<UploadRecord>;
    UPLOAD_KEY "upload-key" [U32("bucket"), Name, U64("upload")] empty;
    PART "part" [U64("upload"), U16("part")] of::<record::Part>;
    COMPLETED "completed-upload" [U64("upload")] of::<Completed>;
    COMPLETED_ORDER "completed-order" [U64("n")] of::<UploadId>;
    VERSIONING "versioning" [U32("bucket")] of::<versions::Settings>;
    VERSION_HEAD "version-head" [U32("bucket"), Name] of::<versions::Head>;
    VERSION "version" [U32("bucket"), U64("head"), U64("order")] of::<versions::Version>;
    LIFECYCLE "lifecycle" [U32("bucket")] of::<Lifecycle>;
    LIFECYCLE_PASS "lifecycle-pass" [U32("bucket")] of::<Pass>;
    TRUSTED_TIME "trusted-time" [] of::<crate::read::TrustedTime>;
    CLUSTER_MAP "cluster-map" [] of::<ClusterMap>;
    CLUSTER_SECRETS "cluster-secrets" [] of::<Secrets>;
    USABLE_OSDS "usable-osds" [] of::<UsableOsds>;
    TOPOLOGY "topology" [] of::<holdfast_objstore_proto::topology::Topology>;
    OUTAGE_POLICY "outage-policy" [] of::<holdfast_objstore_proto::outage::OutagePolicy>;
    AUTOMATIC_CODES "automatic-codes" [] of::<crate::AutomaticCodes>;
    UNCONFIRMED "unconfirmed" [] empty;
    ACCESS_KEY "access-key" [Name] of::<StoredKey>;
    KEY_POLICY "key-policy" [Name] of::<KeyPolicy>;
    S3_SETTINGS "s3-settings" [] of::<S3Settings>;
    KEY_CHANGED "key-changed" [Name] of::<crate::access_keys::KeyChanged>;
    COPIED_KEYS "copied-keys" [U32("bucket")] of::<holdfast_objstore_proto::access::CopiedKeys>;
    REPAIR_SHARE "repair-share" [] of::<u8>;
    DISK "disk" [U16("osd")] of::<holdfast_objstore_proto::disks::DiskRecord>;
    PROTECTION "protection-totals" [] of::<crate::snapshot::Totals>;
    SNAPSHOT "snapshot" [U32("bucket"), U64("inverted")] of::<Snapshot>;
    SNAPSHOT_NAME "snapshot-name" [U32("bucket"), Name] of::<Snapshot>;
    SNAPSHOT_TAG "snapshot-tag" [U32("tag")] of::<Snapshot>;
    SNAPSHOT_DELETED "deleted-snapshot" [U64("snapshot")] of::<Snapshot>;
    SCHEDULE "snapshot-schedule" [U32("bucket"), U64("every_ns")] of::<crate::snapshot::Schedule>;
    SAVED "saved-row" [U8("of"), U64("inode"), Name] saved;
    SAVED_BY "saved-by" [U64("snapshot"), U8("of"), U64("inode"), Name] empty;
    HELD "held-stripe" [Stripe] of::<crate::snapshot::space::Held>;
    HOLD "backup-hold" [U64("inverted")] of::<crate::hold::BackupHold>;
    KEPT "kept-stripe" [U64("hold"), Stripe] empty;
    LATE "late-stripe" [Stripe] of::<crate::hold::Late>;
    SNAPSHOT_EXPIRY "snapshot-expiry" [U64("snapshot")] of::<crate::snapshot::Expiry>;
    HOLD_PENDING "pending-hold" [U64("hold")] of::<crate::hold::Pending>;
    HOLD_GAVE_WAY "hold-gave-way" [] of::<crate::hold::BackupHold>;
    HOLD_FILE "hold-file" [U64("hold")] of::<crate::hold::BackupFile>;
    ACCOUNT "account" [U32("bucket"), U64("project")] of::<crate::quota::Account>;
    QUOTA_PATH "quota-path" [U32("bucket"), U64("project")] of::<crate::quota::QuotaPath>;
    QUOTA_WALK "quota-walk" [U32("bucket"), U64("project"), U64("dir")] of::<crate::quota::walk::Walk>;
    UPLOAD_USAGE "upload-usage" [U64("upload")] of::<crate::usage::uploads::UploadUsage>;
    CENSUS "census" [] of::<crate::usage::census::Census>;
    QUOTA_LINKS "quota-links" [U64("inode"), U64("project")] of::<crate::quota::links::Links>;
    QUOTA_SWEEP "quota-sweep" [] of::<crate::quota::links::Sweep>;
    NAME_OF "name-of" [U64("ino"), Name] saved;
    NAME_PASS "name-pass" [] of::<crate::paths::Pass>;
    UNFINISHED "unfinished" [U64("ino")] of::<crate::finished::Unfinished>;
    TREE_WALK "tree-walk" [U32("bucket"), U8("kind"), Name] of::<crate::finished::walk::Walk>;
    VERSION_OF "version-of" [U64("ino"), U64("sequence"), Name] saved;
    EMPTYING "emptying" [U64("dir")] of::<versions::tree::records::Emptying>;
    OLD_VERSIONS "old-versions" [U32("bucket")] of::<crate::usage::OldVersions>;
    SITE "site" [U32("bucket")] of::<crate::replication::Site>;
    REPLICA "replica" [U32("bucket")] of::<crate::replication::Replica>;
    ROUND "replica-round" [U32("bucket")] of::<crate::replication::Round>;
    POINT "point" [U32("bucket"), U64("snapshot")] of::<crate::replication::Point>;
    PINS "point-pins" [U32("bucket"), U64("token")] of::<crate::replication::Pins>;
    LOCAL_FILE "local-file" [U32("bucket"), U64("site"), U64("origin")] of::<crate::replication::files::LocalFile>;
    PROMOTIONS "promotions" [U32("bucket")] of::<crate::replication::Promotions>;
    EVENT "event" [U32("bucket"), U64("number")] of::<holdfast_objstore_proto::events::Event>;
    EVENT_LOG "event-log" [U32("bucket")] of::<crate::events::Log>;
    EVENT_RULES "notification-rules" [U32("bucket")] of::<crate::events::Rules>;
    EVENT_POSITIONS "webhook-positions" [U32("bucket")] of::<crate::events::Positions>;
    WEBHOOK "webhook" [Name] of::<holdfast_objstore_proto::events::Webhook>;
}

/// Adds to `line` the family of a row, what its key and its value say, and what is wrong with them.
pub fn describe(line: Line, key: &[u8], value: &[u8]) -> Line {
    let line = line.with("key", hex(key));
    let Some((family, rest)) = key.split_first().and_then(|(f, rest)| Some((TABLE.iter().find(|t| t.byte == *f)?, rest))) else {
        return line.bad("a key of no family that this program knows");
    };
    match parse(line.clone().with("family", family.name), family.key, rest) {
        Some(line) => (family.value)(line, value),
        None => line.with("family", family.name).bad("a key of another length than its family's"),
    }
}

fn number<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (head, tail) = rest.split_first_chunk::<N>()?;
    *rest = tail;
    Some(*head)
}

fn parse(mut line: Line, parts: &[Part], mut rest: &[u8]) -> Option<Line> {
    for (i, part) in parts.iter().enumerate() {
        line = match *part {
            U8(name) => line.with(name, number::<1>(&mut rest)?[0]),
            U16(name) => line.with(name, u16::from_be_bytes(number(&mut rest)?)),
            U32(name) => line.with(name, u32::from_be_bytes(number(&mut rest)?)),
            U64(name) => line.with(name, u64::from_be_bytes(number(&mut rest)?)),
            Stripe => line.show("stripe", StripeId::from_bytes(number(&mut rest)?)),
            Block => line.with("block", format!("{:?}", BlockId::from_bytes(&number::<17>(&mut rest)?)?)),
            Name => {
                let behind = if i + 1 < parts.len() { 9 } else { 0 };
                let (name, tail) = rest.split_at_checked(rest.len().checked_sub(behind)?)?;
                rest = match (behind, tail.split_first()) {
                    (0, _) => tail,
                    (_, Some((0, number))) => number,
                    _ => return None,
                };
                line.with("name", bytes::Bytes::copy_from_slice(name))
            }
            Maybe if rest.is_empty() => return Some(line),
            Maybe => line,
        };
    }
    rest.is_empty().then_some(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::encode;
    use std::path::Path;

    #[test]
    fn every_family_is_told_of() {
        let known: Vec<u8> = TABLE.iter().map(|f| f.byte).collect();
        assert_eq!(known, keys::FAMILIES);
    }

    #[test]
    fn rows_are_told_by_their_names() {
        let line = || Line::new("row", Path::new("state"));
        let told = describe(line(), &keys::upload_key(BucketId(3), b"a/b", UploadId(9)), b"");
        assert_eq!(told.to_string(), "state row key=6100000003612f62000000000000000009 family=upload-key bucket=3 name=a/b upload=9");
        let pieces = encode(&Pieces(Vec::new()));
        let ino = holdfast_objstore_proto::InodeId(5);
        assert!(!describe(line(), &keys::chunk_block(ino, 1, 2), &pieces).is_bad());
        assert!(describe(line(), &keys::chunk(ino, 1), &pieces).is_bad(), "a head is no block");
        for bad in [&[][..], &[0xf0, 1], &[0x20, 1], &[0x61, 0, 0, 0, 1, b'k', 1, 0, 0, 0, 0, 0, 0, 0, 9]] {
            assert!(describe(line(), bad, b"").is_bad(), "{bad:02x?}");
        }
    }
}
