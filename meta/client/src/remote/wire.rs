//! The messages of the `Lease` and `Meta` services. Postcard is positional: only append variants.
//!
//! Every reply is a `MetaResult`. `NotLeader` means "send it again, here or to the next leader", and says nothing about the outcome.

use crate::locks::{Conflict, Lock, LockChange, LockOutcome, LockOwner, LockTest};
use crate::losses::{ContactAges, LostWrites};
use crate::takeover::{Inherited, Takeover};
use crate::{Claim, Claimed, Located, MapPart, ObjectQuery, Prefetched, QuotaWriters, Wanted};
use crate::{Delegations, DirPage, DirQuery, Glimpsed, Grant, Looked, MetaError, MetaResult, Recall, Traffic, Use};
use crate::{Guess, GuessReply, Hint};
use bytes::Bytes;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::caller::{Actor, Actors};
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::events::{Gap, Page, Rule, Start};
use holdfast_objstore_proto::meta::{
    Attr, Bucket, CHUNK_BYTES, Command, DirEntry, ListPage, ListQuery, MappedExtent, Name, ObjectInfo, Owner, OwnersView, Protection,
    QuotaTarget, QuotaView, Reply, StoredObject, Upload, UploadPart, VersionId, VersionPage, VersionQuery, Xattrs,
};
use holdfast_objstore_proto::meta::{HistoryPage, MapPage, MapQuery, MovedChunks, RestoreTarget, UserQuery, VersionUsage};
use holdfast_objstore_proto::meta::{SizeQuery, SizeStep};
use holdfast_objstore_proto::space::SpaceCredit;
use holdfast_objstore_proto::{BucketId, InodeId, SessionEpoch, SessionId, StripeId, StripeMeta, UploadId};
use holdfast_objstore_rpc::Peer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Notices in one update, recalls in one poll, entries in one directory page, and stripes in one question.
pub const BATCH_MAX: usize = 4096;
/// Uploads or parts in one reply. Each may carry 16 KiB of headers.
pub const UPLOADS_MAX: usize = 256;
/// A page of extents or keys ends at about this size.
pub const PAGE_BYTES: usize = 8 << 20;
/// How long the leader holds a poll when there is no recall.
pub const POLL_WAIT: Duration = Duration::from_secs(1);
/// The same for a poll that follows an empty one.
pub const LONG_POLL_WAIT: Duration = Duration::from_secs(5);

/// Identifies one leader's in-memory session tables. A later leader has a greater tenure.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tenure {
    /// Rises when committed commands may have been lost. No session survives that.
    pub incarnation: u32,
    pub term: Term,
    /// The log index at which the leader began to serve. A lone voter can keep its term across a restart.
    pub index: u64,
}

/// Only the leader of this tenure acts on the request, so a delayed copy cannot affect a later leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionKey {
    pub tenure: Tenure,
    pub session: SessionId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionService {
    Lease,
    Meta,
}

/// The head of a `Relay` request. The body is a request of `service`, and the reply is the leader's reply to it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Relayed {
    pub service: SessionService,
    /// How long the client waits for the reply.
    pub timeout_ms: u32,
    /// The client, as the relaying node has authenticated it. `None` from the client itself. A request is relayed only once.
    pub origin: Option<Peer>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum LeaseRequest {
    /// The leader replies with its [`Tenure`].
    Probe,
    /// Replies [`Opened`].
    Open { client: String, nonce: u64, caching: Caching },
    /// The heartbeat. Replies [`Renewal`].
    Update(SessionKey, Update),
    /// Replies [`Polled`]: the recalls with numbers above `after`.
    Poll { key: SessionKey, after: u64, is_long: bool },
    /// Replies `()`. The flag says that the session has dropped uncommitted writes.
    Close(SessionKey, bool),
    /// Replies `()`, and does not renew the lease.
    Report(SessionKey, Report),
}

/// How often a busy session sends a [`Report`].
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// What a client says about itself, for the operator.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    /// Empty on a node, whose host the cluster map names.
    pub host: String,
    /// Bytes per second since the previous report.
    pub rate: Traffic,
    /// See [`SessionEvents::missing_osds`](crate::SessionEvents::missing_osds).
    pub missing_osds: Vec<holdfast_objstore_proto::OsdId>,
    /// Since the previous report. Release 0.8.0 neither sends nor reads it.
    pub busiest: crate::Appended<crate::Busiest>,
}

pub type Recalls = Vec<(u64, Callback)>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Polled {
    pub recalls: Recalls,
    pub contacts: ContactAges,
}

impl Polled {
    pub fn new(recalls: Recalls) -> Self {
        let losses =
            recalls.iter().filter_map(|(_, callback)| if let Callback::WritesLost { loss, .. } = callback { Some(loss) } else { None });
        let contacts = ContactAges::of(losses);
        Self { recalls, contacts }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Callback {
    Recall(Recall),
    Glimpse { ino: InodeId, stamp: u64 },
    Peek { ino: InodeId, stamp: u64, wanted: Wanted },
    CommitAll { ticket: u64 },
    WritesLost { ticket: u64, loss: LostWrites },
    // Only a session that has accepted delegated locks gets this. It returns the `recalled` file, or else reports all changed ones.
    ReportLocks { ticket: u64, recalled: Option<InodeId> },
    // It has no answer.
    Hint(Hint),
    // The new access times of files that the session holds. It has no answer, and needs format level 10.
    FilesRead(Vec<(InodeId, holdfast_objstore_proto::meta::TimeNs)>),
}

/// A callback that concerns no delegation is answered like a glimpse of this inode, with its ticket as the stamp.
pub const NO_INODE: InodeId = InodeId(0);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caching {
    Nothing,
    Bucket(Name),
    AllBuckets,
    /// Like `Bucket`, for a mount that is not expected to write.
    ReadOnly(Name),
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Opened {
    pub tenure: Tenure,
    pub session: SessionId,
    pub epoch: SessionEpoch,
    pub lease_ms: u32,
    /// The client ends its session when its lease has been lapsed for this long. `None`: it waits without limit.
    pub outage_deadline_s: Option<u32>,
}

/// Updates are numbered from 1 in each tenure and sent one at a time. The leader applies the notices of each number once.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Update {
    pub number: u64,
    pub notices: Vec<Notice>,
    /// Device bytes that the session may need now: its credit, or its buffered data if that is more.
    pub reserved_bytes: u64,
    pub locks: LockUpdate,
    pub writes: WriteUpdate,
    pub delegated_locks: DelegatedLocks,
    /// The OSDs have refused a write, which waits for [`SpaceNews::is_freeing`].
    pub is_refused: bool,
    /// See [`SessionEvents::awaits_space`](crate::SessionEvents::awaits_space).
    pub awaits_space: bool,
    pub presence: Presence,
    /// The bytes for which the mount has asked its inline allowance since the last update.
    pub inline_wanted: u64,
}

/// The part of an update that concerns pauses.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Presence {
    /// See [`SessionEvents::may_linger`](crate::SessionEvents::may_linger).
    pub may_linger: bool,
    /// The [`Missed::pause`] whose news the mount has applied, or 0.
    pub resumes: u64,
}

/// What has happened while a session lingered. The reply that carries it renews nothing, and the leader has not applied the update.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Missed {
    /// Counts the session's pauses in this tenure, from 1.
    pub pause: u64,
    /// The read delegations that have ended, with their stamps, or only [`ALL_REVOKED`].
    pub revoked: Vec<(InodeId, u64)>,
    pub lost: Vec<LostWrites>,
    /// The session's commands with higher numbers have not reached the leader.
    pub last_command: u64,
}

/// Stands for more revocations than one reply holds. The mount drops all its read delegations. Needs format level 10.
pub const ALL_REVOKED: (InodeId, u64) = (NO_INODE, 0);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct WriteUpdate {
    /// See [`SessionEvents::files_being_written`](crate::SessionEvents::files_being_written). It is sent about once a second.
    pub files: Option<Vec<InodeId>>,
    /// The files whose loss a descriptor has received since the last update.
    pub received: Vec<InodeId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockUpdate {
    /// All locks from earlier tenures. Only in the first update.
    pub reclaimed: Vec<Lock>,
    pub changes: Vec<LockChange>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct DelegatedLocks {
    /// The renewal may delegate files.
    pub accepts_more: bool,
    /// The leader applies these before the changes of the update.
    pub reports: Vec<LockReport>,
}

/// All locks of a file that is delegated to the session.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockReport {
    pub ino: InodeId,
    pub held: Vec<Lock>,
    /// The requests that wait, each with its age.
    pub waiting: Vec<(Lock, Duration)>,
    /// In a return: the owners with a recent [`LockChange::Closing`].
    pub closing: Vec<LockOwner>,
    /// The delegation ends with this report.
    pub is_returned: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// A grant from an earlier tenure.
    Reclaim { ino: InodeId, stamp: u64, using: Use },
    /// All grants and open inodes have been reported. New stamps must be above `stamp_max`.
    Reclaimed { stamp_max: u64 },
    /// The session's first handle on the inode.
    Open(InodeId),
    /// Its last handle is gone.
    Close(InodeId),
    /// Releases a grant, or answers its recall.
    Return { ino: InodeId, stamp: u64 },
    /// Extends the deadline of a recall.
    Progress(InodeId),
    /// Follows the `Reclaim` of an inode with an unanswered command. Others may read that inode only after a recall.
    Lagging(InodeId),
    /// Answers a glimpse of this tenure, if the session keeps a delegation.
    Glimpsed { ino: InodeId, stamp: u64, answer: Glimpsed },
    /// The write delegation has become a read delegation with the same stamp.
    Downgrade { ino: InodeId, stamp: u64 },
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Renewal {
    /// The inodes of this update that could not be opened.
    pub stale: Vec<InodeId>,
    pub credit: SpaceCredit,
    pub limits: WriteLimits,
    /// One outcome for each lock change of the update.
    pub locks: Vec<LockOutcome>,
    pub peers: PeerNews,
    /// The files whose locks the session decides after the changes of this update.
    pub delegated_locks: Vec<InodeId>,
    pub space: Option<SpaceNews>,
    /// For a gateway: a mount is silent or being evicted, and still has its delegations.
    pub has_lost_mount: bool,
    /// Some mount has sent [`Update::awaits_space`], so its credit does not return by itself.
    pub has_stalled_mount: bool,
    /// For [`PeerNews::lost`] and [`Missed::lost`].
    pub contacts: ContactAges,
    /// The number of the newest unanswered recall, or 0. It tells a mount that its long poll was lost.
    pub newest_recall: Option<u64>,
    /// Only for a mount that has sent [`Presence::may_linger`]. No other field but `contacts` then has a meaning.
    pub missed: Option<Missed>,
    /// The bytes of long synced writes that the mount may send inline until the next renewal.
    pub inline_allowance: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SpaceNews {
    /// The number of open sessions.
    pub sessions: u32,
    /// Answers [`Update::is_refused`].
    pub is_freeing: bool,
}

/// What a mount learns about the other mounts of its bucket.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PeerNews {
    pub has_peers: bool,
    /// In the first renewal of a new session: the losses that no descriptor has received.
    pub lost: Vec<LostWrites>,
    /// The files whose loss a descriptor has received since the last renewal.
    pub received: Vec<InodeId>,
}

/// The leader's back-pressure. It travels on every successful reply.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct WriteLimits {
    pub inline_room: bool,
    /// Bytes per second for small writes to files that wait for compaction. 0 means no limit.
    pub rate: u64,
    /// Writes of at least this size are never limited.
    pub unlimited_bytes_min: u32,
    pub delegations: Delegations,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MetaRequest {
    pub key: SessionKey,
    /// A call that is still blocked after this time is answered with `NotLeader`. A command keeps running.
    pub wait_ms: u32,
    /// Present exactly for [`Call::Submit`] and [`Call::SubmitFor`].
    pub sequence: Option<Sequence>,
    pub call: Arc<Call>,
}

pub type MetaReply = MetaResult<(Answer, WriteLimits)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sequence {
    /// The same for every copy of a command.
    pub seq: u64,
    /// The client will not ask about commands up to this number again.
    pub acked: u64,
    /// The preceding unanswered command, which must start first. 0 if there is none.
    pub after: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Call {
    Submit(Box<Command>),
    Lookup { dir: InodeId, name: Name },
    Getattr(InodeId),
    Acquire(InodeId, Use),
    Readlink(InodeId),
    Readdir { dir: InodeId, after: u64, max: usize },
    Parent(InodeId),
    Extents { ino: InodeId, offset: u64, end_chunk: u32 },
    NextChunk { ino: InodeId, from: u32 },
    Bucket(Name),
    Buckets,
    Resolve { bucket: BucketId, key: Name },
    List { bucket: BucketId, query: ListQuery },
    Uploads { bucket: BucketId, prefix: Name, after: Option<(Name, UploadId)>, max: usize },
    UploadParts { bucket: BucketId, upload: UploadId, after: u16, max: usize },
    StripesLive(Vec<StripeId>),
    Xattrs(InodeId),
    TestLock(LockTest),
    Stat(InodeId),
    DirPage(DirQuery),
    Protection(BucketId),
    Version { bucket: BucketId, key: Name, id: Option<VersionId> },
    ListVersions { bucket: BucketId, query: VersionQuery },
    Quota { bucket: BucketId, target: QuotaTarget },
    TakeOver(Takeover),
    MapPart { ino: InodeId, range: std::ops::Range<u64> },
    Claim(InodeId, Claim),
    ReadMap { ino: InodeId, range: std::ops::Range<u64>, ahead: u64 },
    Flush(InodeId),
    Prefetch(Vec<InodeId>, Use),
    LookupWithMap { dir: InodeId, name: Name },
    Locate(Name, Option<ObjectQuery>),
    Events(BucketId, Start),
    NotificationRules(BucketId),
    History(Box<UserQuery>),
    FinishFile { ino: InodeId, number: u64 },
    MapPage(MapQuery),
    MovedChunks { ino: InodeId, after: Option<u64> },
    QuotaWindow { bucket: BucketId, target: QuotaTarget, owner: Owner },
    QuotaFor { bucket: BucketId, target: QuotaTarget, owner: Owner },
    Guess(Guess),
    ReportWaitingNames(Box<crate::WaitingNames>),
    Sizes(Box<SizeQuery>),
    SubmitFor(Box<Command>, Actors),
    VersionUsage(BucketId),
}

impl Call {
    /// Whether it must not overtake an earlier [`Notice::Downgrade`], which could undo an upgrade or hide a lagging cache.
    pub(super) fn follows_downgrades(&self) -> bool {
        match self {
            Self::Acquire(_, using) | Self::Prefetch(_, using) => using.held() != Use::Read,
            Self::Guess(guess) => guess.using() != Use::Read,
            Self::Submit(command) | Self::SubmitFor(command, _) => super::commands::may_outdate_cache(command),
            _ => false,
        }
    }

    /// Whether it may change something, or give the session a write delegation or a share.
    pub fn may_write(&self) -> bool {
        match self {
            Self::Acquire(_, using) | Self::Prefetch(_, using) => using.held() != Use::Read,
            Self::Guess(guess) => guess.using() != Use::Read,
            Self::TakeOver(takeover) => takeover.inodes.iter().any(|(_, using)| using.held() != Use::Read),
            Self::History(query) => query.request.restore.is_some_and(|restore| !restore.is_dry_run),
            Self::Submit(_) | Self::SubmitFor(..) | Self::Claim(..) | Self::FinishFile { .. } => true,
            _ => false,
        }
    }

    /// The lowest format level at which every leader can decode it.
    pub fn level(&self) -> FormatLevel {
        match self {
            Self::Submit(command) => command.level(),
            Self::Sizes(_) | Self::SubmitFor(..) | Self::VersionUsage(_) => FormatLevel::V10,
            Self::History(query) if query.request.restore.is_some_and(|restore| matches!(restore.target, RestoreTarget::Copy { .. })) => {
                FormatLevel::V10
            }
            _ => FormatLevel::OLDEST_SERVED,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Answer {
    /// `throttled`: the reply is about a file to which [`WriteLimits::rate`] applies.
    Applied {
        reply: Reply,
        throttled: bool,
    },
    Looked(Looked),
    Attr(Attr, Grant),
    Target(Bytes),
    Entries(Vec<(DirEntry, Attr)>, Grant),
    Parent(InodeId),
    Extents(ExtentPage),
    NextChunk(Option<u32>),
    Bucket(Bucket),
    Buckets(Vec<Bucket>),
    Object(Attr, ObjectInfo),
    List(ListPage),
    Uploads(Vec<Upload>),
    UploadParts(Upload, Vec<UploadPart>),
    StripesLive(Vec<bool>),
    Xattrs(Xattrs),
    LockConflict(Option<Conflict>),
    DirPage(DirPage),
    Protection(Protection),
    Version(Box<StoredObject>),
    Versions(VersionPage),
    Quota(QuotaView),
    Inherited(Inherited),
    /// With the offset at which the page starts.
    MapPart(u64, ExtentPage),
    Claimed(Claimed),
    Flushed,
    Prefetched(Vec<Prefetched<ExtentPage>>),
    LookedWithMap(Looked, Option<Box<Prefetched<ExtentPage>>>),
    Located(Box<Located>),
    Events(Result<Page, Gap>),
    NotificationRules(Vec<Rule>),
    History(HistoryPage),
    FileFinished,
    MapPage(MapPage),
    MovedChunks(MovedChunks),
    QuotaWindow(QuotaView, Option<OwnersView>, QuotaWriters),
    QuotaFor(QuotaView, Option<OwnersView>),
    Guessed(GuessReply),
    WaitingNamesAccepted(bool),
    /// Answers [`Call::DirPage`] if [`DirPage::waiting`] is not empty. The page grants nothing.
    DirPageWithWaiting(DirPage, crate::NameChanges),
    Sizes(SizeStep),
    /// Answers [`Call::History`] if an entry has a caller, which needs format level 10.
    HistoryWithActors(HistoryPage, Vec<Option<Actor>>),
    VersionUsage(VersionUsage),
}

impl Prefetched {
    pub fn encode(self) -> Prefetched<ExtentPage> {
        let map = self.map.map(|part| ExtentPage::new(part.file_size, part.extents, part.range));
        Prefetched { attr: self.attr, grant: self.grant, map }
    }
}

impl Prefetched<ExtentPage> {
    pub fn decode(self) -> MetaResult<Prefetched> {
        let map = match self.map {
            Some(page) if page.end > CHUNK_BYTES => return Err(MetaError::Failed("the leader sent too long a map".into())),
            Some(page) => Some(MapPart { file_size: page.file_size, range: 0..page.end, extents: page.decode()? }),
            None => None,
        };
        Ok(Prefetched { attr: self.attr, grant: self.grant, map })
    }
}

/// Part of an extent map. Each stripe record and its inline bytes are sent once.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExtentPage {
    pub file_size: u64,
    /// The file offset at which the next page starts.
    pub end: u64,
    stripes: Vec<(Arc<StripeMeta>, Option<Bytes>)>,
    extents: Vec<PagedExtent>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct PagedExtent {
    offset: u64,
    len: u32,
    /// An index into the page's stripes.
    stripe: usize,
    stripe_offset: u32,
}

impl ExtentPage {
    /// The part of `map` within `range`, as far as it fits in a page. `map` must not reach beyond the range.
    pub fn new(file_size: u64, map: Vec<MappedExtent>, range: std::ops::Range<u64>) -> Self {
        let mut page = Self { file_size, end: range.end, stripes: Vec::new(), extents: Vec::new() };
        let (mut indexes, mut bytes) = (BTreeMap::new(), 0);
        for e in map.into_iter().filter(|e| e.offset + u64::from(e.len) > range.start) {
            if bytes >= PAGE_BYTES {
                page.end = e.offset;
                break;
            }
            bytes += size_of::<PagedExtent>();
            let stripe = *indexes.entry(e.stripe.id).or_insert_with(|| {
                bytes += size_of::<StripeMeta>() + 3 * e.stripe.osds.len() + e.inline.as_ref().map_or(0, Bytes::len);
                page.stripes.push((e.stripe, e.inline));
                page.stripes.len() - 1
            });
            let skip = range.start.saturating_sub(e.offset) as u32;
            page.extents.push(PagedExtent {
                offset: e.offset + u64::from(skip),
                len: e.len - skip,
                stripe,
                stripe_offset: e.stripe_offset + skip,
            });
        }
        page
    }

    /// Fails if an extent lies outside its stripe.
    pub fn decode(&self) -> MetaResult<Vec<MappedExtent>> {
        let expand = |e: &PagedExtent| {
            let (stripe, inline) = self.stripes.get(e.stripe)?.clone();
            let end = e.stripe_offset.checked_add(e.len)?;
            e.offset.checked_add(e.len.into())?;
            let fits = e.len > 0 && end <= stripe.len && inline.as_ref().is_none_or(|data| end as usize <= data.len());
            fits.then_some(MappedExtent { offset: e.offset, len: e.len, stripe, stripe_offset: e.stripe_offset, inline })
        };
        self.extents.iter().map(expand).collect::<Option<_>>().ok_or_else(|| MetaError::Failed("the leader sent an invalid extent".into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_map_is_split_into_pages_without_gaps() {
        let (len, data) = (16 << 10, Bytes::from(vec![7; 16 << 10]));
        let extent = |n: u64| MappedExtent {
            offset: n * 10,
            len: 10,
            stripe: Arc::new(StripeMeta::bare(StripeId { counter: n / 2, ..StripeId::default() }, len)),
            stripe_offset: 3,
            inline: Some(data.clone()),
        };
        let map: Vec<_> = (0..2000).map(extent).collect();
        let first = ExtentPage::new(20_000, map.clone(), 0..20_000);
        let second = ExtentPage::new(20_000, map.clone(), first.end..20_000);
        assert!(first.end < 20_000 && second.end == 20_000);
        assert!([first.decode().unwrap(), second.decode().unwrap()].concat() == map);
        let clipped = &ExtentPage::new(20_000, map, 14..20_000).decode().unwrap()[0];
        assert_eq!((clipped.offset, clipped.len, clipped.stripe_offset), (14, 6, 7));
    }
}
