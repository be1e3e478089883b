//! Every row family, declared once. `docs/dev/formats/metadata.md` draws their bytes.
//!
//! ```text
//! byte CONSTANT "name in a dump" key(field: Type, ...) => Record as "name in an error" | dump;
//! ```
//! - `keys` exports the constant and the function that builds a key. A family with one row needs no function.
//!   The name `raw` gives none either, for a key that embeds another key.
//! - A dump prints the names of the fields, so they cannot change after a release.
//! - Each record gets its codec and joins the fuzz target. Only the first family that stores a record names it.
//! - `| dump` shows a value that is anything but one newly named record.

use crate::commands::{bucket, replication};
use crate::files::{paths, read_time};
use crate::settings::{access_keys, cluster, codes};
use crate::state::keys::BlockId;
use crate::state::schema::{FileKey, Terminated, families, of};
use crate::state::{dump, record};
use crate::storage::{hold, reencoding, repack, sharded, worn};
use crate::tracking::{events, finished, quota, snapshot, usage, versions};
use holdfast_objstore_proto as proto;
use holdfast_objstore_proto::meta::{ProjectId, QuotaOwner, SnapshotTag, TimeNs};
use holdfast_objstore_proto::{BucketId, InodeId, OsdId, SessionId, StripeId, UploadId};

families! {
    0x01 HEADER "header" header() => | dump::header;
    0x02 COUNTERS "counters" counters() => record::Counters as "counters";
    0x03 STATS "totals" stats() => record::Stats as "stats";

    0x10 BUCKET "bucket" bucket(bucket: BucketId) => record::BucketRecord as "bucket";
    0x11 BUCKET_NAME "bucket-name" bucket_name(name: &[u8]) => BucketId as "bucket name";
    0x12 BUCKET_JOB "bucket-job" bucket_job(bucket: BucketId) => bucket::job::Job as "bucket job";
    0x13 JOB_FRAME "job-directory" job_frame(bucket: BucketId, depth: u32) => bucket::job::Frame as "job directory";
    0x14 CLONE_LINK "clone-link" clone_link(bucket: BucketId, inode: InodeId) => bucket::clone::Link as "clone link";
    0x15 SHARED_STRIPE "shared-stripe" shared_stripe(bucket: BucketId, stripe: StripeId) => | dump::empty;
    0x1d REENCODING "reencoding" reencoding(bucket: BucketId) => reencoding::Reencoding as "re-encoding";

    0x20 INODE "inode" inode(inode: InodeId) -> FileKey => record::Inode as "inode";
    0x21 INFO "object-record" info(inode: InodeId) => proto::meta::ObjectInfo as "object info";
    0x22 CHUNK "chunk" chunk_row(inode: InodeId, chunk: u32, block: Option<u8>) -> FileKey
        => record::Chunk as "chunk", record::Pieces as "chunk block" | dump::chunk;
    0x23 ORPHAN "orphan" orphan(inode: InodeId) => record::Orphan as "orphan";
    0x24 XATTRS "xattrs" xattrs(inode: InodeId) => proto::meta::Xattrs as "extended attributes" | dump::xattrs;
    0x28 READ_TIME "read-time" read_time(inode: InodeId) => read_time::ReadTime as "read time";
    0x2a ORIGIN "origin" origin(inode: InodeId) => proto::replication::FileId as "origin";
    0x2b SOURCE_SETTINGS "source-settings" source_settings(inode: InodeId)
        => proto::replication::BucketSettings as "source settings" | dump::source_settings;

    /// The name of a directory ends with a slash.
    0x30 DENTRY "name" dentry(dir: InodeId, name: &[u8]) -> FileKey => record::Dentry as "dentry";
    0x31 COOKIE "cookie" cookie(dir: InodeId, cookie: u64) -> FileKey => record::CookieRecord as "cookie";

    0x40 STRIPE "stripe" stripe(stripe: StripeId) => record::StripeRecord as "stripe";
    0x41 RETIRED "retired-stripe" retired(stripe: StripeId) => record::Retired as "retired stripe";
    0x42 MISSING "missing-shards" missing(stripe: StripeId) => | dump::empty;
    0x43 WORN "worn-stripe" worn(stripe: StripeId) => worn::Listed as "worn stripe";
    0x44 SHARDED "sharded-stripes" sharded(stripe: StripeId) => sharded::Sharded as "sharded stripes";
    0x45 SPAN "span-summary" span(stripe: StripeId) => proto::scan::SpanSummary as "span summary";
    0x46 BALANCE "balance" => proto::scan::Balance as "balance";
    0x47 COMPACTION_CURSOR "compaction-cursor" => proto::scan::CompactionCursor as "compaction cursor";
    /// A stripe whose bytes are in the log entry of this index.
    0x48 STAGED "staged-stripe" staged(index: u64, stripe: StripeId) => | dump::empty;
    /// A member of a pack, by its place there.
    0x49 PACKED "packed-stripe" packed(stripe: StripeId, at: u32) => record::Packed as "packed stripe";
    /// A pack that is less than half live.
    0x4a SPARSE "sparse-pack" sparse(stripe: StripeId) => | dump::empty;
    /// A stripe or pack whose size does not suit its bucket's code.
    0x4b SMALL "small-stripe" small(bucket: BucketId, stripe: StripeId) => record::Small as "small stripe";
    0x4c REPACKING "repacking" => repack::Repacking as "repacking";
    0x4d SCRUBS "scrubs" => proto::scrub::ScrubRecord as "scrubs";

    0x50 SESSION "session" session(session: SessionId) => record::Session as "session";
    0x51 REPLY "reply" reply(session: SessionId, seq: u64) => proto::meta::Reply as "reply";
    0x52 BLOCK "id-block" block(block: BlockId) => record::Block as "id block";
    0x53 OWNED "owned-block" owned(session: SessionId, block: BlockId) => record::Owned as "owned block" | dump::owned;
    0x54 LEASE "session-lease" lease(session: SessionId) => proto::meta::SessionLease as "session lease";
    0x55 LINGERING "lingering-session" lingering(session: SessionId) => proto::meta::Lingering as "lingering session";

    0x60 UPLOAD "upload" upload(upload: UploadId) => record::UploadRecord as "upload";
    0x61 UPLOAD_KEY "upload-key" upload_key_row(bucket: BucketId, name: Terminated<'_>, upload: UploadId) => | dump::empty;
    0x62 PART "part" part(upload: UploadId, part: u16) => record::Part as "part";
    0x63 COMPLETED "completed-upload" completed(upload: UploadId) => record::Completed as "completed upload";
    0x64 COMPLETED_ORDER "completed-order" completed_order(n: u64) => UploadId as "upload id";
    0x68 VERSIONING "versioning" versioning(bucket: BucketId) => versions::Settings as "versioning settings";
    0x69 VERSION_HEAD "version-head" version_head(bucket: BucketId, name: &[u8]) => versions::Head as "version head";
    0x6a VERSION "version" version_row(bucket: BucketId, head: u64, order: u64) => versions::Version as "version";
    0x6b LIFECYCLE "lifecycle" lifecycle(bucket: BucketId) => proto::meta::Lifecycle as "lifecycle rules";
    0x6c LIFECYCLE_PASS "lifecycle-pass" lifecycle_pass(bucket: BucketId) => proto::meta::Pass as "lifecycle pass";
    0x6d TRUSTED_TIME "trusted-time" => versions::trusted_time::TrustedTime as "trusted time";
    0x6e VERSION_CALLER "version-caller" version_caller(bucket: BucketId, head: u64, sequence: u64) => proto::caller::Caller as "caller";

    0x70 CLUSTER_MAP "cluster-map" => proto::cluster::ClusterMap as "cluster map";
    0x71 CLUSTER_SECRETS "cluster-secrets" => proto::cluster::Secrets as "cluster secrets";
    0x72 USABLE_OSDS "usable-osds" => cluster::UsableOsds as "usable OSDs";
    0x74 TOPOLOGY "topology" => proto::topology::Topology as "topology";
    0x75 OUTAGE_POLICY "outage-policy" => proto::outage::OutagePolicy as "outage policy";
    0x76 AUTOMATIC_CODES "automatic-codes" => codes::AutomaticCodes as "automatic codes";
    0x77 UNCONFIRMED "unconfirmed" => | dump::empty;
    0x78 ACCESS_KEY "access-key" access_key(name: &str) => proto::access::StoredKey as "access key";
    0x79 KEY_POLICY "key-policy" key_policy(name: &str) => proto::access::KeyPolicy as "key policy";
    0x7a S3_SETTINGS "s3-settings" => proto::access::S3Settings as "S3 settings";
    0x7b KEY_CHANGED "key-changed" key_changed(name: &str) => access_keys::KeyChanged as "key change";
    0x7c COPIED_KEYS "copied-keys" copied_keys(bucket: BucketId) => proto::access::CopiedKeys as "copied keys";
    0x7d REPAIR_SHARE "repair-share" => u8 as "repair share";
    0x7e KEY_VALIDITY "key-validity" key_validity(name: &str) => proto::access::KeyValidity as "key validity";
    0x7f KEY_USED "key-used" key_used(name: &str) => access_keys::KeyUsed as "key use";

    0x80 DISK "disk" disk(osd: OsdId) => proto::disks::DiskRecord as "disk";

    0x90 PROTECTION "protection-totals" => snapshot::Totals as "protection totals";
    0x91 SNAPSHOT "snapshot" snapshot(bucket: BucketId, inverted: u64) => snapshot::Snapshot as "snapshot";
    0x92 SNAPSHOT_NAME "snapshot-name" snapshot_name(bucket: BucketId, name: &[u8]) => | of::<snapshot::Snapshot>;
    0x93 SNAPSHOT_TAG "snapshot-tag" snapshot_tag(tag: SnapshotTag) => | of::<snapshot::Snapshot>;
    0x94 SNAPSHOT_DELETED "deleted-snapshot" snapshot_deleted(snapshot: u64) => | of::<snapshot::Snapshot>;
    0x95 SCHEDULE "snapshot-schedule" schedule(bucket: BucketId, every_ns: TimeNs) => snapshot::Schedule as "snapshot schedule";
    /// The value is that of the original row, or the limits of an ended quota.
    0x96 SAVED "saved-row" raw(of: u8, inode: InodeId, name: &[u8]) => proto::meta::Limits as "ended quota" | dump::saved;
    0x97 SAVED_BY "saved-by" raw(snapshot: u64, of: u8, inode: InodeId, name: &[u8]) => | dump::empty;
    0x98 HELD "held-stripe" held(stripe: StripeId) => snapshot::space::Held as "held stripe";
    0x99 HOLD "backup-hold" hold(inverted: u64) => hold::BackupHold as "backup hold";
    0x9a KEPT "kept-stripe" kept(hold: u64, stripe: StripeId) => | dump::empty;
    0x9b LATE "late-stripe" late(stripe: StripeId) => hold::Late as "late stripe";

    0xa4 SNAPSHOT_EXPIRY "snapshot-expiry" snapshot_expiry(snapshot: u64) => snapshot::Expiry as "snapshot expiry";
    0xa5 HOLD_PENDING "pending-hold" hold_pending(hold: u64) => hold::Pending as "pending hold";
    0xa6 HOLD_GAVE_WAY "hold-gave-way" => | of::<hold::BackupHold>;
    0xa7 HOLD_FILE "hold-file" hold_file(hold: u64) => hold::BackupFile as "backup file";

    0xb0 ACCOUNT "account" account(bucket: BucketId, project: ProjectId) => quota::Account as "account";
    0xb1 QUOTA_PATH "quota-path" quota_path(bucket: BucketId, project: ProjectId) => quota::QuotaPath as "quota path";
    0xb2 QUOTA_WALK "quota-walk" quota_walk(bucket: BucketId, project: ProjectId, dir: InodeId) => quota::walk::Walk as "quota walk";
    0xb3 UPLOAD_USAGE "upload-usage" upload_usage(upload: UploadId) => usage::uploads::UploadUsage as "upload usage";
    0xb4 CENSUS "census" => usage::census::Census as "census";
    0xb5 QUOTA_LINKS "quota-links" quota_links(inode: InodeId, project: ProjectId) => quota::links::Links as "quota links";
    0xb6 QUOTA_SWEEP "quota-sweep" => quota::links::Sweep as "quota sweep";
    0xb8 OWNER_QUOTAS "owner-quotas" owner_quotas(bucket: BucketId) => quota::owners::OwnerQuotas as "owner quotas";
    0xb9 OWNER_LIMITS "owner-limits" owner_limits(bucket: BucketId, owner: QuotaOwner) => | of::<proto::meta::Limits>;
    0xba OWNER_USAGE "owner-usage" owner_usage(bucket: BucketId, owner: QuotaOwner) => usage::owners::OwnerUsage as "owner usage";
    0xbb GATEWAY_USER "gateway-user" gateway_user(uid: u32) => | dump::empty;
    0xbc LIVE_ONLY "live-only" live_only(bucket: BucketId) => | dump::empty;

    0xc0 NAME_OF "name-of" name_of(ino: InodeId, name: &[u8]) => | dump::saved;
    0xc1 NAME_PASS "name-pass" => paths::Pass as "pass over names";
    0xc2 UNFINISHED "unfinished" unfinished(ino: InodeId) => finished::Unfinished as "unfinished file";
    0xc3 TREE_WALK "tree-walk" tree_walk(bucket: BucketId, kind: u8, name: &[u8]) => finished::walk::Walk as "tree walk";
    0xc4 VERSION_OF "version-of" version_of(ino: InodeId, sequence: u64, name: &[u8]) => | dump::saved;
    0xc5 EMPTYING "emptying" emptying(dir: InodeId) => versions::tree::records::Emptying as "emptying directory";
    0xc6 OLD_VERSIONS "old-versions" old_versions(bucket: BucketId) => usage::OldVersions as "old versions";
    0xc7 SHARED_VERSIONS "shared-versions" shared_versions(bucket: BucketId) => usage::SharedVersions as "shared versions";
    0xc8 OPENING "opening" opening(dir: InodeId) => versions::tree::openings::Moment as "opening of a directory";

    0xd0 SITE "site" site(bucket: BucketId) => replication::Site as "site";
    0xd1 REPLICA "replica" replica(bucket: BucketId) => replication::Replica as "replica";
    0xd2 ROUND "replica-round" round(bucket: BucketId) => replication::Round as "replica round";
    0xd3 POINT "point" point(bucket: BucketId, snapshot: u64) => replication::Point as "point";
    0xd4 PINS "point-pins" pins(bucket: BucketId, token: u64) => replication::Pins as "point pins";
    0xd5 LOCAL_FILE "local-file" local_file(bucket: BucketId, site: u64, origin: InodeId) => replication::files::LocalFile as "local file";
    0xd6 PROMOTIONS "promotions" promotions(bucket: BucketId) => replication::Promotions as "promotions";

    0xe0 EVENT "event" event(bucket: BucketId, number: u64) => proto::events::Event as "event";
    0xe1 EVENT_LOG "event-log" event_log(bucket: BucketId) => events::Log as "event log";
    0xe2 EVENT_RULES "notification-rules" event_rules(bucket: BucketId) => events::Rules as "notification rules";
    0xe3 EVENT_POSITIONS "webhook-positions" event_positions(bucket: BucketId) => events::Positions as "webhook positions";
    0xe4 WEBHOOK "webhook" webhook(name: &str) => proto::events::Webhook as "webhook";
}

/// This byte occurs only inside the keys of saved rows.
pub(crate) const ENDED_QUOTA: u8 = 0xb7;

const _: () = {
    let mut at = 1;
    while at < FAMILIES.len() {
        assert!(FAMILIES[at - 1] < FAMILIES[at] && FAMILIES[at] != ENDED_QUOTA, "each family has a byte of its own, in ascending order");
        at += 1;
    }
};
