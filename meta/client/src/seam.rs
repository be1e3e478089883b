//! `Meta`: one session's view of the metadata service, by function call or by RPC.
//!
//! **Grants.** A session opened with `caching: true` (a mount) gets a shared read delegation on the inodes that it looks up, and may then
//! cache their data, attributes and names. [`Meta::acquire`] gives an exclusive write delegation, under which it may buffer writes and
//! queue changes for a `Batch`. Without a delegation it caches nothing. `docs/design/coherence.md` describes the protocol.
//! A session with `caching: false` (a gateway) is never granted anything.
//!
//! **Recalls.** When another session uses something in a way its holder must know of, the service calls [`SessionEvents::recall`] on
//! the holder and waits; the holder flushes, publishes, invalidates, and answers by completing the future: the grant is then gone.
//! A change recalls all other holders. A read of data recalls the writer. A read of names or attributes only calls [`SessionEvents::glimpse`].
//! A holder's own calls never recall from itself. A holder that neither answers nor gets on
//! with its flush until the deadline is evicted; what it submits for the inode meanwhile, and [`Meta::progress`], move the deadline, within bounds.
//!
//! **Races.** Every grant carries a stamp that grows; a recall carries the stamp it takes away. A reply whose grant's stamp is not above the
//! newest recall the session has seen for that inode grants nothing.

use crate::MapPart;
use crate::losses::LostWrites;
use crate::takeover::{Inherited, Takeover};
use crate::{Claim, Claimed, Located, ObjectQuery, Wanted};
use crate::{Delegations, DirPage, DirQuery, Glimpsed, Prefetched};
use crate::{Guess, GuessReply, Hint};
use bytes::Bytes;
use holdfast_meta_core::lease::Using;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::caller::Actors;
use holdfast_objstore_proto::events::{Gap, Page, Rule, Start};
use holdfast_objstore_proto::meta::{
    AccountId, Attr, Bucket, Command, DirEntry, Entry, ListPage, ListQuery, MappedExtent, MetaError, MetaResult, Name, ObjectInfo, Owner,
    Protection, QuotaOwner, QuotaTarget, QuotaView, Reply, StoredObject, Upload, UploadPart, VersionId, VersionPage, VersionQuery,
    VersionUsage, Xattrs,
};
use holdfast_objstore_proto::meta::{HistoryPage, TimeNs, UserQuery};
use holdfast_objstore_proto::meta::{MapPage, MapQuery, MovedChunks};
use holdfast_objstore_proto::meta::{SizeQuery, SizeStep};
use holdfast_objstore_proto::space::SpaceLease;
use holdfast_objstore_proto::{BucketId, InodeId, SessionEpoch, SessionId, StripeId, StripeMeta, UploadId};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A licence to cache one inode or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grant {
    /// A delegation with its stamp. It is exclusive only in the reply to a request for [`Use::Write`].
    Excl { stamp: u64 },
    /// Nothing: read and write through, kernel time-outs 0.
    Through,
}

/// The answer to a lookup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Looked {
    /// `None`: no such name (which may be cached under `dir_grant`).
    pub entry: Option<Entry>,
    pub dir_grant: Grant,
    /// On the entry's inode; `Through` when there is none.
    pub grant: Grant,
}

/// How many mounts have recently asked for a window of each quota in a [`QuotaView`]. 0 if that is not known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaWriters {
    pub bucket: u32,
    pub directory: u32,
    pub user: u32,
    pub group: u32,
}

impl QuotaWriters {
    pub fn of(&mut self, account: AccountId) -> &mut u32 {
        match account {
            AccountId::Bucket => &mut self.bucket,
            AccountId::Directory(_) => &mut self.directory,
            AccountId::Owner(QuotaOwner::Group(_)) => &mut self.group,
            AccountId::Owner(_) => &mut self.user,
        }
    }
}

/// What a session declares when it acquires a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Use {
    /// It will only read: a foreign read needs no recall.
    Read,
    /// It may buffer writes: any foreign use recalls.
    Write,
    /// A request for `Write` that also ends the inode's hold-down. A writable mapping cannot work without the delegation.
    Map,
    /// A request for `Read` that also ends the hold-down, by a scoped token or a read-only mount.
    MapRead,
    /// What a granted [`Claim`] holds. It is only reclaimed, never acquired.
    Share,
}

impl Use {
    /// The delegation that this request gets.
    pub fn held(self) -> Use {
        match self {
            Use::Read | Use::MapRead => Use::Read,
            Use::Write | Use::Map => Use::Write,
            Use::Share => Use::Share,
        }
    }
}

impl From<Use> for Using {
    fn from(using: Use) -> Self {
        match using {
            Use::Read | Use::MapRead => Using::Read,
            Use::Write | Use::Map => Using::Write,
            Use::Share => Using::Share,
        }
    }
}

/// Taking back a grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recall {
    pub ino: InodeId,
    /// The grant with this stamp, and older ones.
    pub stamp: u64,
    /// For a directory: the name about to change, when it is one name.
    pub name: Option<Name>,
}

/// What the service tells a session. Called on any thread; must not block.
pub trait SessionEvents: Send + Sync + 'static {
    /// Complete the future when nothing of the grant is left: writes published, caches and kernel caches invalidated.
    fn recall(&self, recall: Recall) -> BoxFuture<'static, ()>;
    /// Another session wants the names or attributes of an inode that this one holds for writing.
    fn glimpse(&self, ino: InodeId, stamp: u64) -> BoxFuture<'static, Glimpsed> {
        let recall = self.recall(Recall { ino, stamp, name: None });
        Box::pin(async {
            recall.await;
            Glimpsed::Returned
        })
    }
    /// Like a glimpse, but a holder in the middle of its work may keep everything.
    fn peek(&self, ino: InodeId, stamp: u64, wanted: Wanted) -> BoxFuture<'static, Glimpsed> {
        if !wanted.has_data() {
            return self.glimpse(ino, stamp);
        }
        Box::pin(futures::FutureExt::map(self.recall(Recall { ino, stamp, name: None }), |()| Glimpsed::Returned))
    }
    /// Another session expects to need these delegations. Nobody waits for the outcome.
    fn hint(&self, _hint: Hint) {}
    /// Another session has read files that this one holds. These are their new access times.
    fn files_read(&self, _times: Vec<(InodeId, TimeNs)>) {}
    /// Another session has taken a lock that this one has released. Complete the future when all changes so far are committed.
    fn commit_all(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    /// Complete the future when the files' descriptors have the error. The ended session's locks and delegations stay until then.
    fn writes_lost(&self, _loss: LostWrites) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    /// A descriptor on another mount has received the loss of each of these files.
    fn losses_received(&self, _files: &[InodeId]) {}
    /// The files that are open for writing or have uncommitted data. `None` if the client does not know.
    fn files_being_written(&self) -> Option<Vec<InodeId>> {
        None
    }
    /// How many handles for writing have been released. While this stays the same, only a commit shortens that list.
    fn released_writers(&self) -> u64 {
        0
    }
    /// The session is over: drop dirty data, EIO once per handle, drop caches.
    fn evicted(&self);
    /// The lease ran out before it was renewed. Grants may not be used until it is renewed, but dirty data stays.
    fn lease_lapsed(&self) {}
    /// Whether the session may outlive its lease. The client must then implement [`Self::resume`].
    fn may_linger(&self) -> bool {
        false
    }
    /// The session has lingered, and its lease is still lapsed. The client stops using the `revoked` read delegations at once.
    /// The future must not wait for the lease. Its result is false if the session has to end, as when one of the stripes is lost
    /// that unsent commands name.
    fn resume(&self, _revoked: &[(InodeId, u64)], _unsent: Vec<Arc<StripeMeta>>) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(false))
    }
    /// The bytes of file data that the client has moved so far.
    fn traffic(&self) -> crate::Traffic {
        crate::Traffic::default()
    }
    /// The requests and bytes of the client's callers so far.
    fn loads(&self) -> crate::Loads {
        crate::Loads::new()
    }
    /// Whether writes that the client has accepted wait for space.
    fn awaits_space(&self) -> bool {
        false
    }
    /// The OSDs that the client does not reach, if its writes are waiting for them.
    fn missing_osds(&self) -> Vec<holdfast_objstore_proto::OsdId> {
        Vec::new()
    }
    /// The device bytes that the session's buffered writes will need.
    fn buffered_bytes(&self) -> u64 {
        0
    }
}

/// A session. Calls may be made concurrently from any thread's runtime; commands of one session are ordered by when `submit` is called.
pub trait Meta: Send + Sync + 'static {
    fn session(&self) -> (SessionId, SessionEpoch);

    /// The incarnation of the metadata in which the session was opened. A recovery from a backup raises it.
    /// `None` unless the session is remote, and the leader records [`Dismissals`](crate::dismissals::Dismissals). Cheap.
    fn incarnation_for_returns(&self) -> Option<u32> {
        None
    }
    /// Ends the session in order. Later calls answer `Evicted`.
    fn close_session(&self) -> BoxFuture<'_, ()>;

    /// Ends a session that has dropped uncommitted writes. Other mounts learn of that as after an eviction.
    fn abandon_session(&self) -> BoxFuture<'_, ()> {
        self.close_session()
    }
    /// A descriptor has received the error of [`SessionEvents::writes_lost`], so other mounts need not keep it. Cheap.
    fn loss_received(&self, _ino: InodeId) {}
    /// Whether another remote mount of the bucket existed at the last heartbeat. Cheap.
    fn has_peers(&self) -> bool {
        false
    }

    /// How much longer the session's grants are certain to hold. `None` for a session in the service's process, which has no lease.
    fn lease_left(&self) -> Option<Duration> {
        None
    }
    /// Whether the session ends when an outage of the metadata log lasts too long. Only `--etcd-timeout` asks for that.
    fn ends_in_outage(&self) -> bool {
        false
    }
    /// Waits while the lease is lapsed.
    fn lease_renewed(&self) -> BoxFuture<'_, MetaResult<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// While a heartbeat is overdue: a future that completes when the leader has answered, or the session has ended. Cheap.
    fn overdue_heartbeat(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }
    /// `None` for a session without a lease. Cheap.
    fn space_lease(&self) -> Option<Arc<dyn SpaceLease>> {
        None
    }

    // ---- reads: answered from committed state after any recall they need ----

    /// One name in a directory.
    fn lookup(&self, dir: InodeId, name: Name) -> BoxFuture<'_, MetaResult<Looked>>;
    fn getattr(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<(Attr, Grant)>>;
    /// The committed extended attributes, including the hidden ones. Recalls and grants nothing.
    fn xattrs(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<Xattrs>>;
    fn readlink(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<Bytes>>;
    /// Entries with cookies above `after`, in cookie order; empty at the end. The attributes come from committed state: a
    /// holder overlays its own newer ones. Grants nothing on the entries; the grant is on the directory.
    #[expect(clippy::type_complexity, reason = "an entry and its attributes travel together")]
    fn readdir(&self, dir: InodeId, after: u64, entries_max: usize) -> BoxFuture<'_, MetaResult<(Vec<(DirEntry, Attr)>, Grant)>>;
    /// Like `getattr`, but a writer is only glimpsed. Without a grant, the size and times may be uncommitted.
    fn stat(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        self.getattr(ino)
    }
    /// Like `readdir`, but the writers of the entries are not recalled. The default does recall them.
    fn dir_page(&self, query: DirQuery) -> BoxFuture<'_, MetaResult<DirPage>> {
        Box::pin(async move {
            let (entries, grant) = self.readdir(query.dir, query.after, query.entries_max).await?;
            let entries: Vec<_> = entries.into_iter().map(|(entry, _)| entry).collect();
            Ok(DirPage {
                is_last: entries.is_empty(),
                entries,
                parent: self.parent(query.dir).await?,
                grant,
                children: Vec::new(),
                waiting: Default::default(),
            })
        })
    }
    /// The parent of a directory (itself for a root).
    fn parent(&self, dir: InodeId) -> BoxFuture<'_, MetaResult<InodeId>>;
    /// The committed map of the chunks in `chunks`, in file order, clipped to nothing. What the service keeps inline comes with it. From the holder
    /// itself: never waits for a recall.
    fn extents(&self, ino: InodeId, chunks: Range<u32>) -> BoxFuture<'_, MetaResult<Vec<MappedExtent>>> {
        Box::pin(async move { Ok(self.map_part(ino, MapPart::bytes_of(&chunks)).await?.extents) })
    }
    /// The same for at least `range`, with the file's size at that moment.
    /// For a short range, the cost does not depend on the fragments elsewhere in its chunk.
    fn map_part(&self, ino: InodeId, range: Range<u64>) -> BoxFuture<'_, MetaResult<MapPart>>;

    /// A bounded part of the map, which does not count as a sequential read.
    fn map_page(&self, query: MapQuery) -> BoxFuture<'_, MetaResult<MapPage>>;

    /// The chunks that have moved since the answer whose `next` was `after`, or else in the last seconds.
    fn moved_chunks(&self, _ino: InodeId, _after: Option<u64>) -> BoxFuture<'_, MetaResult<MovedChunks>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }

    /// The map for a read without a grant. It is current within `range`, and may go on to `ahead` with committed extents.
    fn read_map(&self, ino: InodeId, range: Range<u64>, ahead: u64) -> BoxFuture<'_, MetaResult<MapPart>>;
    /// The first chunk from `from` on that anything is mapped in, as [`Meta::extents`] would say.
    fn next_chunk(&self, ino: InodeId, from: u32) -> BoxFuture<'_, MetaResult<Option<u32>>>;

    fn bucket(&self, name: Name) -> BoxFuture<'_, MetaResult<Bucket>>;
    fn locate(&self, _bucket: Name, _object: Option<ObjectQuery>) -> BoxFuture<'_, MetaResult<Located>> {
        Box::pin(std::future::ready(Err(crate::MetaError::NeedsUpgrade)))
    }
    /// All buckets in byte order.
    fn buckets(&self) -> BoxFuture<'_, MetaResult<Vec<Bucket>>>;
    /// The object under a key; a directory only for a key that ends in `/`.
    fn resolve(&self, bucket: BucketId, key: Name) -> BoxFuture<'_, MetaResult<(Attr, ObjectInfo)>>;
    /// As S3 lists. In a tree, a directory that a PUT of `name/` made is an object; others show only by what is in them.
    fn list(&self, bucket: BucketId, query: ListQuery) -> BoxFuture<'_, MetaResult<ListPage>>;
    /// The versioning, object lock and lifecycle settings.
    fn protection(&self, _bucket: BucketId) -> BoxFuture<'_, MetaResult<Protection>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// A version in a flat bucket, or with `None` the current one. `NotFound`, `NoSuchVersion`, `DeleteMarker`.
    /// It also finds the current object in a tree.
    fn version(&self, _bucket: BucketId, _key: Name, _id: Option<VersionId>) -> BoxFuture<'_, MetaResult<StoredObject>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// The versions in a flat bucket. A page has at most 1,000 items.
    fn list_versions(&self, _bucket: BucketId, _query: VersionQuery) -> BoxFuture<'_, MetaResult<VersionPage>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// One page of `holdfast du` for a user of a mount. It waits for no other mount.
    fn sizes(&self, _query: SizeQuery) -> BoxFuture<'_, MetaResult<SizeStep>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// One page of `holdfast versions` for a user of a mount.
    fn history(&self, _query: UserQuery) -> BoxFuture<'_, MetaResult<HistoryPage>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// The session is about to write a file that it had closed, and whose data has been quiet. That data becomes a version first,
    /// if it still has this number and no other mount is writing it.
    fn finish_file(&self, _ino: InodeId, _number: u64) -> BoxFuture<'_, MetaResult<()>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// The committed usage and the limits at a place in a bucket. It recalls nothing.
    /// With an `owner`, it includes the quotas of that user and group. For a key, `owner` is the one who puts it.
    fn quota(&self, bucket: BucketId, target: QuotaTarget, owner: Option<Owner>) -> BoxFuture<'_, MetaResult<QuotaView>>;
    /// The same for a mount that is about to add usage without a command.
    fn quota_window(&self, bucket: BucketId, target: QuotaTarget, owner: Owner) -> BoxFuture<'_, MetaResult<(QuotaView, QuotaWriters)>> {
        Box::pin(async move { Ok((self.quota(bucket, target, Some(owner)).await?, QuotaWriters::default())) })
    }
    /// How much of a tree's usage is old versions, and whether its quota counts them.
    fn version_usage(&self, _bucket: BucketId) -> BoxFuture<'_, MetaResult<VersionUsage>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// A page of the bucket's event log. The caller counts as a listener.
    fn events(&self, _bucket: BucketId, _start: Start) -> BoxFuture<'_, MetaResult<Result<Page, Gap>>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    fn notification_rules(&self, _bucket: BucketId) -> BoxFuture<'_, MetaResult<Vec<Rule>>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// Uploads in order of (key, id), after that pair, at most `uploads_max`.
    fn uploads(
        &self,
        bucket: BucketId,
        prefix: Name,
        after: Option<(Name, UploadId)>,
        uploads_max: usize,
    ) -> BoxFuture<'_, MetaResult<Vec<Upload>>>;
    /// An upload and its parts with numbers above `after`, at most `parts_max`.
    fn upload_parts(
        &self,
        bucket: BucketId,
        upload: UploadId,
        after: u16,
        parts_max: usize,
    ) -> BoxFuture<'_, MetaResult<(Upload, Vec<UploadPart>)>>;
    /// For each id: is it referred to, waiting for its deletion, or in a range of a session that lives? (Repair's walks drop the others.)
    fn stripes_live(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, MetaResult<Vec<bool>>>;

    // ---- changes ----

    /// Runs a command exactly once: after any recall it needs, returns when it is durable and applied. `Reply::Error` becomes `Err`.
    /// For a caching session, the inode a `Create` makes and the directories it changes are granted as by a lookup: ask `acquire`.
    /// After `OutcomeUnknown`, `Evicted` or `Failed` the command may have been applied.
    fn submit(&self, command: Command) -> BoxFuture<'_, MetaResult<Reply>>;

    /// The same, with those who have asked for the change. They are dropped below format level 10.
    fn submit_for(&self, command: Command, _actors: Actors) -> BoxFuture<'_, MetaResult<Reply>> {
        self.submit(command)
    }

    /// Whether small writes of `bytes` in all may travel inside their command now. When not (too much waits to be packed), they are
    /// written as stripes. Cheap.
    fn inline_room(&self, bytes: usize) -> bool {
        let _ = bytes;
        false
    }

    /// Whether a synced write of `bytes` may travel inside its command, although it is too long for [`Meta::inline_room`].
    /// It spends the session's allowance. A refusal asks the leader for more. Cheap.
    fn take_inline_allowance(&self, bytes: usize) -> bool {
        let _ = bytes;
        false
    }

    /// The rate, in bytes per second, that writes of this size to this file must keep to while compaction is behind. Cheap.
    fn write_rate_limit(&self, _ino: InodeId, _bytes: u32) -> Option<std::num::NonZeroU64> {
        None
    }

    // ---- grants and handles ----

    /// Asks for a delegation on an inode or directory, waiting for foreign uses in progress to end. Idempotent; `Use::Write` upgrades.
    fn acquire(&self, ino: InodeId, using: Use) -> BoxFuture<'_, MetaResult<(Attr, Grant)>>;
    /// For those of `inos` that the session holds: with [`Use::Read`] the start of each file's map, and with [`Use::Write`] the write
    /// delegation of each that nobody else uses. It recalls nothing, and may leave out any inode. Only remote sessions have it.
    fn prefetch(&self, _inos: Vec<InodeId>, _using: Use) -> BoxFuture<'_, MetaResult<Vec<Prefetched>>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// Fetches what a walk expects to need, as far as that needs no callback. Only remote sessions have it.
    fn guess(&self, _guess: Guess) -> BoxFuture<'_, MetaResult<GuessReply>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// A lookup, followed by a prefetch of the map of what it has found.
    fn lookup_with_map(&self, dir: InodeId, name: Name) -> BoxFuture<'_, MetaResult<(Looked, Option<Prefetched>)>> {
        Box::pin(async move { Ok((self.lookup(dir, name).await?, None)) })
    }
    /// Asks for a part of an inode whose write delegation was refused.
    fn claim(&self, _ino: InodeId, _claim: Claim) -> BoxFuture<'_, MetaResult<Claimed>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// Lets other sessions use a directory whose recall waits for the queue. The session must have stopped caching it.
    /// False if the report is outdated. A new leader does not know it.
    fn report_waiting_names(&self, _report: crate::WaitingNames) -> BoxFuture<'_, MetaResult<bool>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// Makes the inode's writers commit what they have acknowledged so far.
    fn flush(&self, _ino: InodeId) -> BoxFuture<'_, MetaResult<()>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }
    /// Cheap.
    fn delegations(&self) -> Delegations {
        Delegations::default()
    }
    /// Says that the flush a recall of this inode asked for gets on: some of it is stored. Moves the deadline of the recall. Cheap.
    fn progress(&self, ino: InodeId) {
        let _ = ino;
    }
    /// Gives grants back (the kernel forgot the inode; everything is published). To the session itself a release is a recall of the newest
    /// stamp it knows: a reply that crosses it and carries that stamp grants nothing.
    fn release(&self, inos: Vec<InodeId>);
    /// Turns a write delegation into a read delegation. All its changes must be committed, and no request for it may be unanswered.
    /// False if that is not possible now. Only remote sessions can do it. Cheap.
    fn downgrade(&self, _ino: InodeId, _stamp: u64) -> bool {
        false
    }
    /// The session has a handle open on the inode: it outlives its last name until `closed` or the session's end. Counted. `Stale` if it is gone.
    /// It may be an inode that the session has yet to create.
    fn opened(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<()>>;
    fn closed(&self, ino: InodeId);

    /// Ends the predecessor, and gives its locks and the named delegations to this session. Call it before the session holds anything.
    ///
    /// Errors: `Stale` if others may have had them meanwhile. The session then got nothing.
    fn take_over(&self, _takeover: Takeover) -> BoxFuture<'_, MetaResult<Inherited>> {
        Box::pin(std::future::ready(Err(MetaError::NeedsUpgrade)))
    }

    /// `None` for a test's wrapper that does not forward file locks.
    fn locks(&self) -> Option<&dyn crate::locks::Locks> {
        None
    }
}

/// The service, as those who open sessions see it.
pub trait MetaService: Send + Sync + 'static {
    /// `client` names the session in `status`.
    fn connect(&self, client: &str, caching: bool, events: Arc<dyn SessionEvents>) -> BoxFuture<'_, MetaResult<Arc<dyn Meta>>>;

    /// A caching session that uses only `bucket`. If it dies during a failover, it delays no other bucket.
    fn connect_mount(&self, client: &str, _bucket: Name, events: Arc<dyn SessionEvents>) -> BoxFuture<'_, MetaResult<Arc<dyn Meta>>> {
        self.connect(client, true, events)
    }

    /// The same for a read-only mount, whose death during a failover delays no read. Its first change costs one more commit.
    fn connect_reader(&self, client: &str, bucket: Name, events: Arc<dyn SessionEvents>) -> BoxFuture<'_, MetaResult<Arc<dyn Meta>>> {
        self.connect_mount(client, bucket, events)
    }
}

/// Events for a session that caches nothing.
pub struct NoEvents;

impl SessionEvents for NoEvents {
    fn recall(&self, _: Recall) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
    fn evicted(&self) {}
}
