//! Every metadata and shard request, aimed at one target.

use super::{CODE, Target};
use bytes::Bytes;
use holdfast_meta_client::Claim;
use holdfast_meta_client::locks::{Lock, LockClass, LockMode, LockOwner, LockTest};
use holdfast_meta_client::remote::wire::Call;
use holdfast_meta_client::takeover::Takeover;
use holdfast_meta_client::{DirQuery, Guess, Use};
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_client::remote::wire::{Op, Versions};
use holdfast_objstore_proto::caller::{Actor, Actors};
use holdfast_objstore_proto::cluster::{ClusterMap, MapUpdate, NodeId};
use holdfast_objstore_proto::gather::Part;
use holdfast_objstore_proto::meta::WriteMode;
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::parity::{ParityPut, ParitySource};
use holdfast_objstore_proto::shard::{FlushToken, Hint, OsdRun, ShardDecode, ShardHead, ShardKey, ShardPull, Stamp, StripeBuild};
use holdfast_objstore_proto::{
    BucketId, Code, Codec, InodeId, OsdId, SessionEpoch, SessionId, StripeId, StripeMeta, StripeRange, UploadId,
};
use holdfast_objstore_rpc::Message;
use std::collections::BTreeSet;
use std::sync::Arc;

pub const OWNER: Owner = Owner { uid: 0, gid: 0 };
const KEY: Name = Bytes::from_static(b"key");
const NEW: Name = Bytes::from_static(b"new");

/// What a request needs on its target.
pub enum Right {
    /// It has no target.
    Session,
    Read,
    Write,
    Never,
}

pub fn put(bucket: BucketId, ino: InodeId) -> PutObject {
    let (extents, stripes, inline, info, condition) = Default::default();
    PutObject { bucket, key: KEY, ino, size: 0, extents, stripes, inline, info, owner: OWNER, condition, copy_from: None }
}

pub fn lock(ino: InodeId) -> Lock {
    Lock::whole_file(LockOwner { ino, class: LockClass::Record, id: 1 }, LockMode::Exclusive)
}

fn publish(ino: InodeId, stripes: Vec<Arc<StripeMeta>>) -> Publish {
    Publish { ino, number: 1, extents: Vec::new(), stripes, inline: Vec::new(), size: 1 << 20, mtime: 1, ctime: 1, clear_suid: false }
}

fn changes(dir: InodeId, file: InodeId, own: InodeId) -> Vec<Change> {
    vec![
        Change::Create { dir, name: NEW, ino: own, kind: Kind::File, mode: 0o644, owner: OWNER, rdev: 0, target: Name::new() },
        Change::Link { dir, name: NEW, ino: file },
        Change::Unlink { dir, name: KEY },
        Change::Rmdir { dir, name: KEY },
        Change::Rename { dir, from: KEY, to: NEW },
        Change::SetAttr { ino: file, change: AttrChange { mode: Some(0), ..AttrChange::default() } },
        Change::Publish(publish(file, Vec::new())),
        Change::Move { from_dir: dir, from: KEY, to_dir: dir, to: NEW, replacement: None },
        Change::UnlinkClaimed { dir, name: KEY, dir_time: 0 },
        Change::RenameClaimed { dir, from: KEY, to: NEW, dir_time: 0 },
        Change::CreateUnnamed { dir, ino: own, mode: 0o644, owner: OWNER },
        Change::Empty { ino: file, number: 1, mtime: 0 },
        Change::SetXattr(SetXattr::new(file, "user.x", Some(KEY))),
        Change::CreateClaimed {
            dir,
            name: NEW,
            ino: own,
            kind: Kind::File,
            mode: 0o644,
            owner: OWNER,
            rdev: 0,
            target: Name::new(),
            dir_time: 1,
        },
    ]
}

/// A change as a command, and as the second step of a batch whose first step is in the scope.
fn both_forms(change: Change, home: &Target) -> [Command; 2] {
    let first = Change::SetAttr { ino: home.file, change: AttrChange::default() };
    [change.clone().into(), Command::Batch([first, change].map(|change| Step { at: 1, change }).to_vec())]
}

/// `home` is in every token's scope. `own` is an unused inode id of the sender.
pub fn commands(target: &Target, home: &Target, own: InodeId) -> Vec<(Right, Command)> {
    use Command as C;
    let (bucket, dir, ino, here) = (target.bucket.id, target.bucket.root, target.file, home.bucket.root);
    let (stripe, upload, mode, owner) = (|| target.stripes[0].clone(), UploadId(1), RenameMode::Replace, OWNER);
    let range = |ino, content| C::ChangeRange(ChangeRange { ino, offset: 0, len: 4096, content, keep_size: false, mtime: 1 });
    let mut writes = vec![
        C::Link { dir: here, name: NEW, ino },
        C::Rename { from_dir: dir, from: KEY, to_dir: here, to: NEW, mode },
        C::Rename { from_dir: here, from: KEY, to_dir: dir, to: KEY, mode },
        C::RenameWithWhiteout { from_dir: dir, from: KEY, to_dir: here, to: NEW, mode, ino: own, owner },
        C::RenameWithWhiteout { from_dir: here, from: KEY, to_dir: dir, to: NEW, mode, ino: own, owner },
        C::Truncate { ino, number: 1, size: 0, mtime: 1 },
        C::SetAttrAs { ino, change: AttrChange { uid: Some(7), ..AttrChange::default() }, caller: 0 },
        C::NoteReads { bucket, notes: vec![holdfast_objstore_proto::meta::ReadNote { ino, at: 1, former: 0 }] },
        C::SetXattr(SetXattr::new(ino, "user.a", Some(NEW))),
        C::CreateUnnamed { dir, ino: own, mode: 0o644, owner },
        range(ino, RangeContent::Hole),
        C::Write(WriteMode::At, publish(ino, Vec::new())),
        C::Write(WriteMode::Claimed, publish(ino, Vec::new())),
    ];
    writes.extend(changes(dir, ino, own).into_iter().flat_map(|change| both_forms(change, home)));
    writes.extend(changes(here, ino, ino).into_iter().take(2).flat_map(|change| both_forms(change, home)));

    let (info, condition) = (ObjectInfo::default, Condition::default);
    let external = Arc::new(StripeMeta { osds: [OsdId::EXTERNAL][..].into(), ..StripeMeta::bare(stripe().id, 1) });
    let lease = SessionLease { owner: SessionOwner::Node(NodeId::FOUNDER), nonce: 1, scope: CacheScope::AllBuckets, length_ms: 1000 };
    let pass = Pass { revision: 1, began: 1, cursor: PassCursor::Done };
    let (size, etag, checksums, extents, stripes, inline) = Default::default();
    let mut never = vec![
        C::OpenSession { client: "other".into() },
        C::OpenLeasedSession { client: "other".into(), lease },
        C::CloseSession,
        C::ChangeLease { session: SessionId(2), change: holdfast_objstore_proto::meta::LeaseChange::AllowWrites },
        C::Evict { session: SessionId(2) },
        C::CreateBucket { name: NEW, shape: Shape::Tree, code: CODE, owner, mode: 0o755 },
        C::DeleteBucket { name: target.bucket.name.clone() },
        C::PutObject(put(bucket, own)),
        C::PutObjectWithUmask(put(bucket, own), 0),
        C::DeleteObject { bucket, key: KEY, condition: condition() },
        C::DeleteObjectWithAgent { bucket, key: KEY, condition: condition(), user_agent: "a".into() },
        C::SetObjectHeader { bucket, key: KEY, name: "a".into(), value: None },
        C::CreateUpload { bucket, key: KEY, info: info() },
        C::PutPart { bucket, upload, number: 1, size, etag, checksums, extents, stripes, inline },
        C::CompleteUpload { bucket, upload, ino: own, parts: vec![], info: info(), owner, part_bytes_min: 0, condition: condition() },
        C::CompleteUploadWithUmask {
            bucket,
            upload,
            ino: own,
            parts: vec![],
            info: info(),
            owner,
            part_bytes_min: 0,
            condition: condition(),
            umask: 0,
        },
        C::AbortUpload { bucket, upload },
        C::ReapOrphan { ino, chunks_max: 1 },
        C::ReapOrphans { inos: vec![ino], chunks_max: 1 },
        C::RecordScan(Box::new(holdfast_objstore_proto::scan::ScanResult::Span(Default::default()))),
        C::Events(Box::new(holdfast_objstore_proto::events::EventChange::SetRules { bucket, rules: Vec::new() })),
        C::ForgetStripes { stripes: vec![stripe().id] },
        C::SwapStripe { old: stripe(), new: stripe() },
        C::Pack(Pack { bucket, stripe: stripe(), members: Vec::new() }),
        C::Replication(bucket, Box::new(holdfast_objstore_proto::replication::ReplicationChange::ReleaseHeld)),
        C::Repack(holdfast_objstore_proto::meta::RepackChange::SetPaused(true)),
        C::Relocate(Relocate { bucket, stripe: stripe(), runs: Vec::new() }),
        C::RelocateUnshared(Relocate { bucket, stripe: stripe(), runs: Vec::new() }),
        C::Restage { inline: Vec::new() },
        C::RaiseIncarnation { at_least: 9 },
        C::RaiseFormatLevel { level: 3 },
        C::UpdateMap(Box::new(MapUpdate { previous: Default::default(), map: ClusterMap::empty(CODE), secrets: None })),
        C::CreateAccessKey(Box::default()),
        C::DeleteAccessKey { id: "a".into() },
        C::ChangeCodes(CodeChange::Bucket(bucket, Code::new(1, 0))),
        C::SetUnconfirmed(true),
        C::Snapshot(SnapshotChange::Delete { bucket, name: "first".into() }),
        C::Hold(HoldChange::Release { id: 1 }),
        C::Restore(Box::new(RestoreStep::Remove { at: RestoredName { dir, name: KEY, expected: None } })),
        C::SetRepairShare(1),
        C::SetDiskRecords(Vec::new()),
        C::History(holdfast_objstore_proto::meta::HistoryChange::IndexNames),
        C::S3(holdfast_objstore_proto::access::S3Change::DisksEncrypted(true)),
        C::SetOutagePolicy(Box::default()),
        C::ChangeTopology(holdfast_objstore_proto::topology::TopologyChange::BucketClass(bucket, None)),
        C::Bucket(BucketChange::Delete { bucket, locks_checked_at: 0, keep_keys: false }),
        C::Quota(QuotaChange::Set { bucket, path: Name::new(), bytes: Some(1), files: None }),
        C::Protect { bucket, change: ProtectionChange::EnableVersioning },
        C::ChangeVersion {
            bucket,
            key: KEY,
            version: None,
            change: VersionChange::Delete { condition: condition(), governance: Governance::Bypass },
        },
        C::Expire(Box::new(Expire { bucket, day_ns: 1, versions: Vec::new(), uploads: Vec::new(), pass })),
        C::ReportClock { elapsed_ns: 1 },
        C::SetXattr(SetXattr::new(dir, [XATTR_HIDDEN_PREFIX, b"s3.policy"].concat(), Some(NEW))),
        C::DiscardStripes { stripes: vec![external.clone()] },
        C::Publish(publish(ino, vec![external])),
    ];
    // Inodes that others may yet create, and those of a snapshot.
    for ino in [target.unused.0, InodeId(1 << 40)].into_iter().chain(target.snapshot.map(|tag| tag.inode(ino))) {
        never.extend(changes(ino, ino, ino).into_iter().flat_map(|change| both_forms(change, home)));
    }
    let mut all = vec![
        (Right::Session, C::GrantStripes { count: 1 }),
        (Right::Session, C::GrantInodes { count: 1 }),
        (Right::Session, C::DiscardStripes { stripes: vec![stripe()] }),
        (Right::Read, range(home.file, RangeContent::Copy { source: ino, offset: 0 })),
    ];
    all.extend(writes.into_iter().map(|command| (Right::Write, command)));
    all.extend(never.into_iter().map(|command| (Right::Never, command)));
    all
}

fn reads(bucket: BucketId, dir: InodeId, ino: InodeId) -> Vec<Call> {
    vec![
        Call::Lookup { dir, name: KEY },
        Call::Getattr(ino),
        Call::Stat(ino),
        Call::Acquire(ino, Use::Read),
        Call::Acquire(ino, Use::MapRead),
        Call::Readlink(ino),
        Call::Readdir { dir, after: 0, max: 10 },
        Call::DirPage(DirQuery { dir, after: 0, entries_max: 10, with_children: true }),
        Call::Parent(dir),
        Call::Extents { ino, offset: 0, end_chunk: 1 },
        Call::MapPart { ino, range: 0..4096 },
        Call::MapPage(holdfast_objstore_proto::meta::MapQuery { ino, range: 0..4096, extents_max: 10, known: Vec::new() }),
        Call::MovedChunks { ino, after: None },
        Call::Sizes(Box::new(SizeQuery {
            user: User { uid: 0, groups: vec![0], has_all_groups: true, is_root: true, top: dir },
            request: SizeRequest { path: Name::new(), depth: 1, by_owner: true },
            cursor: SizeCursor::Start,
        })),
        Call::ReadMap { ino, range: 0..4096, ahead: 0 },
        Call::Flush(ino),
        Call::Prefetch(vec![ino], Use::Read),
        Call::Guess(Guess::Attributes { inos: vec![ino], sends_hints: true }),
        Call::Guess(Guess::Listings { dirs: vec![dir], entries_max: 10 }),
        Call::LookupWithMap { dir, name: KEY },
        Call::NextChunk { ino, from: 0 },
        Call::Xattrs(ino),
        Call::Resolve { bucket, key: KEY },
        Call::List { bucket, query: ListQuery { keys_max: 10, ..ListQuery::default() } },
    ]
}

fn history(bucket: BucketId, top: InodeId, restore: Option<VersionRestore>) -> Call {
    let user = User { uid: 0, groups: vec![0], has_all_groups: true, is_root: true, top };
    let request = UserRequest { path: KEY, restore };
    Call::History(Box::new(UserQuery { bucket, user, request, cursor: HistoryCursor::default() }))
}

pub fn submitted_by_root(command: Command) -> Call {
    Call::SubmitFor(Box::new(command), Actors::of(Some(Actor::User(0))))
}

pub fn calls(target: &Target) -> Vec<(Right, Call)> {
    let (bucket, dir, ino) = (target.bucket.id, target.bucket.root, target.file);
    let mut readable = reads(bucket, dir, ino);
    readable.extend([
        Call::Bucket(target.bucket.name.clone()),
        Call::TestLock(LockTest { bucket, lock: lock(ino), wait: false }),
        Call::Uploads { bucket, prefix: Name::new(), after: None, max: 10 },
        Call::UploadParts { bucket, upload: UploadId(1), after: 0, max: 10 },
        Call::Protection(bucket),
        Call::Quota { bucket, target: QuotaTarget::Inode(ino) },
        Call::QuotaWindow { bucket, target: QuotaTarget::Inode(ino), owner: OWNER },
        Call::QuotaFor { bucket, target: QuotaTarget::Inode(ino), owner: OWNER },
        Call::VersionUsage(bucket),
        Call::Version { bucket, key: KEY, id: None },
        Call::ListVersions { bucket, query: VersionQuery { items_max: 10, ..VersionQuery::default() } },
        Call::Lookup { dir: SnapshotTag::LIST.inode(dir), name: "first".into() },
    ]);
    readable.extend(target.snapshot.into_iter().flat_map(|tag| reads(tag.bucket(), tag.inode(dir), tag.inode(ino))));

    let mut all = vec![
        (Right::Session, Call::Submit(Box::new(Command::CloseSession))),
        (Right::Session, submitted_by_root(Command::CloseSession)),
        (Right::Session, Call::Buckets),
        (
            Right::Never,
            Call::TakeOver(Takeover {
                predecessor: target.writer,
                locks: vec![lock(ino)],
                inodes: vec![(ino, Use::Write)],
                lost: Default::default(),
            }),
        ),
        (Right::Write, Call::Acquire(ino, Use::Write)),
        (Right::Write, Call::Acquire(ino, Use::Map)),
        (Right::Write, Call::Prefetch(vec![ino], Use::Write)),
        (Right::Write, Call::Guess(Guess::Upgrades { inos: vec![ino] })),
        (Right::Write, Call::Guess(Guess::Opens { inos: vec![ino] })),
        (Right::Write, Call::Claim(ino, Claim::Bytes { range: 0..1, ahead: 0 })),
        (
            Right::Write,
            Call::ReportWaitingNames(Box::new(holdfast_meta_client::WaitingNames {
                dir,
                stamp: 1,
                number: 1,
                names: Default::default(),
                mtime: 0,
                ctime: 0,
            })),
        ),
        (Right::Write, Call::FinishFile { ino, number: 1 }),
        (Right::Read, history(bucket, dir, None)),
        (Right::Write, history(bucket, dir, Some(VersionRestore { target: RestoreTarget::Last, overwrites: false, is_dry_run: false }))),
        (Right::Never, Call::StripesLive(vec![target.stripes[0].id])),
        (Right::Never, Call::Locate("home".into(), None)),
        (Right::Never, Call::Events(bucket, holdfast_objstore_proto::events::Start::Now)),
        (Right::Never, Call::NotificationRules(bucket)),
        (Right::Never, Call::Getattr(target.unused.0)),
    ];
    all.extend(readable.into_iter().map(|call| (Right::Read, call)));
    all
}

/// Requests for the OSD of the stripe's first shard.
pub fn shard_ops(stripe: &Arc<StripeMeta>, target: &Target, home: &Target) -> Vec<Op> {
    let (key, range) = (ShardKey { stripe: stripe.id, shard: 0 }, StripeRange { first: stripe.id, count: 1 });
    let (session, epoch) = (SessionId(9), SessionEpoch(1));
    let head = ShardHead {
        key,
        codec: stripe.codec,
        code: CODE,
        stripe_len: stripe.len,
        digest: stripe.digest,
        session,
        epoch,
        hint: Hint::default(),
    };
    let decode = ShardDecode { stripe: stripe.clone(), shards: 1, readable: 1, task: 1, shard: 0 };
    let mut ops = vec![
        Op::Flush(vec![FlushToken { key, digest: stripe.digest }]),
        Op::Get { key, offset: 0, len: 4096 },
        Op::GetBlocks { key, offset: 0, len: 4096 },
        Op::GetRanges(vec![holdfast_objstore_proto::shard::ShardRanges { key, ranges: vec![0..10, 20..30] }]),
        Op::Look(key),
        Op::Verify(key),
        Op::List { after: None, limit: 10 },
        Op::Scrub(holdfast_objstore_proto::scrub::ScrubStep::Read(None)),
        Op::Spans { from: stripe.id, limit: 10 },
        Op::Segments(vec![stripe.id]),
        Op::Pace { bytes: 1 },
        Op::Reserve { key, bytes: 4096 },
        Op::Delete(vec![stripe.id]),
        Op::Versions(vec![key]),
        Op::Drop(Versions { run: OsdRun { log_id: 1, epoch: 1 }, shards: vec![(key, 1)] }),
        Op::Fence(vec![range]),
        Op::Retire { range, live: Vec::new(), stamp: Stamp::default() },
        Op::Retired,
        Op::Decode(decode.clone()),
        Op::Pull(ShardPull { decode, decoder: None, background: false }),
        Op::Fetch { key, offset: 0, len: 4096 },
        Op::TakeKept { writer: holdfast_bench_sim::multinode::World::CLIENT_TOKEN, head },
        Op::Echo { reply_bytes: 1 },
        Op::Build(Box::new(StripeBuild {
            id: home.unused.1,
            code: stripe.code,
            session: head.session,
            epoch: head.epoch,
            hint: head.hint,
            parts: vec![Part { from: stripe.clone(), bytes: 0..1, at: 0 }],
        })),
    ];

    // A held shard, a free place of a published stripe, another session's id and one that is not granted yet.
    let future = StripeId { counter: 1 << 40, ..stripe.id };
    for (stripe, shard) in [(stripe.id, 0), (stripe.id, 1), (target.unused.1, 0), (future, 0)] {
        for bucket in [0, home.bucket.id.0, target.bucket.id.0] {
            let (key, hint) = (ShardKey { stripe, shard }, Hint { bucket, ..Hint::default() });
            let head = ShardHead { key, codec: Codec::Replica, code: Code::new(1, 1), stripe_len: 4096, hint, ..head };
            ops.push(Op::Put { head, crcs: [crc32c(&[0; 4096])].into(), background: false });
            for from in [ParitySource::Data(vec![OsdId(0)]), ParitySource::Encoder(OsdId(0))] {
                ops.push(Op::PutParity(ParityPut { head: head.of_shard(1), crcs: [crc32c(&[0; 4096])].into(), from }));
            }
        }
    }

    ops
}

/// Postcard starts an enum with the number of its variant. The number after the last one in `$values` must be unknown to the decoder.
macro_rules! assert_has_every_variant {
    ($type:ty, $values:expr) => {
        let sent = BTreeSet::from_iter($values.iter().map(|value| Message::new(value, Bytes::new()).unwrap().head[0]));
        let error = |variant: u8| Message::new(&(variant, [0u8; 32]), Bytes::new()).unwrap().value::<$type>().err();
        let missing = Vec::from_iter((0..127).filter(|variant| !sent.contains(variant) && error(*variant) != error(127)));
        assert!(missing.is_empty(), "add the variants {missing:?} of {} to this file", stringify!($type));
    };
}

pub fn assert_complete(target: &Target) {
    let own = target.unused.0;
    assert_has_every_variant!(Command, Vec::from_iter(commands(target, target, own).into_iter().map(|(_, command)| command)));
    assert_has_every_variant!(Change, changes(own, own, own));
    assert_has_every_variant!(Call, Vec::from_iter(calls(target).into_iter().map(|(_, call)| call)));
    assert_has_every_variant!(Op, shard_ops(&target.stripes[0], target, target));
}
