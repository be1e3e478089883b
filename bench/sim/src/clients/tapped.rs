//! The metadata service behind a [`Tap`].

use super::tap::{Point, Tap};
use super::window::as_they_are;
use bytes::Bytes;
use futures::FutureExt;
use holdfast_meta_client::locks::Locks;
use holdfast_meta_client::takeover::{Inherited, Takeover};
use holdfast_meta_client::{
    Claim, Claimed, Delegations, DirPage, DirQuery, Grant, Guess, GuessReply, Located, Looked, MapPart, Meta, MetaResult, MetaService,
    ObjectQuery, Prefetched, QuotaWriters, SessionEvents, Use,
};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::events::{Gap, Page, Rule, Start};
use holdfast_objstore_proto::meta::{
    Attr, Bucket, Command, DirEntry, HistoryPage, ListPage, ListQuery, MappedExtent, Name, ObjectInfo, Owner, Protection, QuotaTarget,
    QuotaView, Reply, StoredObject, Upload, UploadPart, UserQuery, VersionId, VersionPage, VersionQuery, VersionUsage, Xattrs,
};
use holdfast_objstore_proto::meta::{MapPage, MapQuery, MovedChunks};
use holdfast_objstore_proto::space::SpaceLease;
use holdfast_objstore_proto::{BucketId, InodeId, SessionEpoch, SessionId, StripeId, UploadId};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub struct Tapped<T: ?Sized> {
    pub inner: Arc<T>,
    pub tap: Arc<Tap>,
}

type Connecting<'a> = BoxFuture<'a, MetaResult<Arc<dyn Meta>>>;

impl Tapped<dyn MetaService> {
    fn wrap<'a>(&'a self, connecting: Connecting<'a>) -> Connecting<'a> {
        Box::pin(async move { Ok(Arc::new(Tapped { inner: connecting.await?, tap: self.tap.clone() }) as Arc<dyn Meta>) })
    }
}

impl MetaService for Tapped<dyn MetaService> {
    fn connect(&self, client: &str, caching: bool, events: Arc<dyn SessionEvents>) -> Connecting<'_> {
        self.wrap(self.inner.connect(client, caching, events))
    }

    fn connect_mount(&self, client: &str, bucket: Name, events: Arc<dyn SessionEvents>) -> Connecting<'_> {
        self.wrap(self.inner.connect_mount(client, bucket, events))
    }

    fn connect_reader(&self, client: &str, bucket: Name, events: Arc<dyn SessionEvents>) -> Connecting<'_> {
        self.wrap(self.inner.connect_reader(client, bucket, events))
    }
}

macro_rules! pausable {
    ($($point:ident: fn $name:ident($($arg:ident: $of:ty),*) -> $reply:ty;)*) => {
        $(fn $name(&self, $($arg: $of),*) -> BoxFuture<'_, MetaResult<$reply>> {
            self.tap.around(Point::$point, self.inner.$name($($arg),*))
        })*
    };
}

// A method that is left to the trait's default would hide a path of the product from the search.
#[deny(clippy::missing_trait_methods)]
impl Meta for Tapped<dyn Meta> {
    fn submit(&self, command: Command) -> BoxFuture<'_, MetaResult<Reply>> {
        self.submit_for(command, Default::default())
    }

    fn submit_for(&self, command: Command, actors: holdfast_objstore_proto::caller::Actors) -> BoxFuture<'_, MetaResult<Reply>> {
        self.tap.writable.lock().extend(created(&command));
        self.tap.around(Point::Command, Box::pin(self.inner.submit_for(command, actors).inspect(|_| self.tap.committed.notify_one())))
    }

    fn acquire(&self, ino: InodeId, using: Use) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        if using.held() != Use::Read {
            self.tap.writable.lock().insert(ino);
        }
        self.tap.around(Point::Delegation, self.inner.acquire(ino, using))
    }

    fn prefetch(&self, inos: Vec<InodeId>, using: Use) -> BoxFuture<'_, MetaResult<Vec<Prefetched>>> {
        // The leader may grant any of them, so only a reply rules one out.
        let asked = if using.held() == Use::Read { Vec::new() } else { inos.clone() };
        self.tap.prefetching.lock().extend(&asked);
        let call = self.inner.prefetch(inos, using).inspect(move |reply| {
            let Ok(granted) = reply else { return };
            self.tap.writable.lock().extend(granted.iter().map(|file| file.attr.ino).filter(|ino| asked.contains(ino)));
            self.tap.prefetching.lock().retain(|ino| !asked.contains(ino));
        });
        self.tap.around(Point::Delegation, Box::pin(call))
    }

    fn guess(&self, guess: Guess) -> BoxFuture<'_, MetaResult<GuessReply>> {
        let asked = if guess.using() == Use::Read { Vec::new() } else { guess.inodes().to_vec() };
        self.tap.prefetching.lock().extend(&asked);
        let call = self.inner.guess(guess).inspect(move |reply| {
            let Ok(reply) = reply else { return };
            self.tap.writable.lock().extend(reply.inodes.iter().map(|(attr, _)| attr.ino).filter(|ino| asked.contains(ino)));
            self.tap.prefetching.lock().retain(|ino| !asked.contains(ino));
        });
        self.tap.around(Point::Delegation, Box::pin(call))
    }

    fn claim(&self, ino: InodeId, claim: Claim) -> BoxFuture<'_, MetaResult<Claimed>> {
        self.tap.writable.lock().insert(ino);
        self.tap.around(Point::Delegation, self.inner.claim(ino, claim))
    }

    fn incarnation_for_returns(&self) -> Option<u32> {
        self.inner.incarnation_for_returns()
    }

    fn take_inline_allowance(&self, bytes: usize) -> bool {
        self.inner.take_inline_allowance(bytes)
    }

    pausable! {
        Lookup: fn lookup(dir: InodeId, name: Name) -> Looked;
        Lookup: fn getattr(ino: InodeId) -> (Attr, Grant);
        Lookup: fn xattrs(ino: InodeId) -> Xattrs;
        Lookup: fn readdir(dir: InodeId, after: u64, entries_max: usize) -> (Vec<(DirEntry, Attr)>, Grant);
        Lookup: fn stat(ino: InodeId) -> (Attr, Grant);
        Lookup: fn dir_page(query: DirQuery) -> DirPage;
        Map: fn extents(ino: InodeId, chunks: Range<u32>) -> Vec<MappedExtent>;
        Map: fn map_part(ino: InodeId, range: Range<u64>) -> MapPart;
        Map: fn map_page(query: MapQuery) -> MapPage;
        Map: fn moved_chunks(ino: InodeId, after: Option<u64>) -> MovedChunks;
        Map: fn read_map(ino: InodeId, range: Range<u64>, ahead: u64) -> MapPart;
        Map: fn next_chunk(ino: InodeId, from: u32) -> Option<u32>;
        Lookup: fn locate(bucket: Name, object: Option<ObjectQuery>) -> Located;
        Lookup: fn resolve(bucket: BucketId, key: Name) -> (Attr, ObjectInfo);
        Lookup: fn list(bucket: BucketId, query: ListQuery) -> ListPage;
        Lookup: fn protection(bucket: BucketId) -> Protection;
        Lookup: fn version(bucket: BucketId, key: Name, id: Option<VersionId>) -> StoredObject;
        Lookup: fn quota(bucket: BucketId, target: QuotaTarget, owner: Option<Owner>) -> QuotaView;
        Lookup: fn quota_window(bucket: BucketId, target: QuotaTarget, owner: Owner) -> (QuotaView, QuotaWriters);
        Lookup: fn lookup_with_map(dir: InodeId, name: Name) -> (Looked, Option<Prefetched>);
        Delegation: fn flush(ino: InodeId) -> ();
        Delegation: fn report_waiting_names(report: holdfast_meta_client::WaitingNames) -> bool;
        Delegation: fn opened(ino: InodeId) -> ();
        Command: fn finish_file(ino: InodeId, number: u64) -> ();
    }

    as_they_are! {
        fn session() -> (SessionId, SessionEpoch);
        fn close_session() -> BoxFuture<'_, ()>;
        fn abandon_session() -> BoxFuture<'_, ()>;
        fn loss_received(ino: InodeId) -> ();
        fn has_peers() -> bool;
        fn lease_left() -> Option<Duration>;
        fn ends_in_outage() -> bool;
        fn lease_renewed() -> BoxFuture<'_, MetaResult<()>>;
        fn overdue_heartbeat() -> Option<BoxFuture<'_, ()>>;
        fn space_lease() -> Option<Arc<dyn SpaceLease>>;
        fn readlink(ino: InodeId) -> BoxFuture<'_, MetaResult<Bytes>>;
        fn parent(dir: InodeId) -> BoxFuture<'_, MetaResult<InodeId>>;
        fn bucket(name: Name) -> BoxFuture<'_, MetaResult<Bucket>>;
        fn buckets() -> BoxFuture<'_, MetaResult<Vec<Bucket>>>;
        fn list_versions(bucket: BucketId, query: VersionQuery) -> BoxFuture<'_, MetaResult<VersionPage>>;
        fn sizes(query: holdfast_objstore_proto::meta::SizeQuery) -> BoxFuture<'_, MetaResult<holdfast_objstore_proto::meta::SizeStep>>;
        fn history(query: UserQuery) -> BoxFuture<'_, MetaResult<HistoryPage>>;
        fn events(bucket: BucketId, start: Start) -> BoxFuture<'_, MetaResult<Result<Page, Gap>>>;
        fn version_usage(bucket: BucketId) -> BoxFuture<'_, MetaResult<VersionUsage>>;
        fn notification_rules(bucket: BucketId) -> BoxFuture<'_, MetaResult<Vec<Rule>>>;
        fn uploads(bucket: BucketId, prefix: Name, after: Option<(Name, UploadId)>, uploads_max: usize) -> BoxFuture<'_, MetaResult<Vec<Upload>>>;
        fn upload_parts(bucket: BucketId, upload: UploadId, after: u16, parts_max: usize) -> BoxFuture<'_, MetaResult<(Upload, Vec<UploadPart>)>>;
        fn stripes_live(stripes: Vec<StripeId>) -> BoxFuture<'_, MetaResult<Vec<bool>>>;
        fn inline_room(bytes: usize) -> bool;
        fn write_rate_limit(ino: InodeId, bytes: u32) -> Option<std::num::NonZeroU64>;
        fn delegations() -> Delegations;
        fn progress(ino: InodeId) -> ();
        fn release(inos: Vec<InodeId>) -> ();
        fn downgrade(ino: InodeId, stamp: u64) -> bool;
        fn closed(ino: InodeId) -> ();
        fn take_over(takeover: Takeover) -> BoxFuture<'_, MetaResult<Inherited>>;
        fn locks() -> Option<&dyn Locks>;
    }
}

fn created(command: &Command) -> Vec<InodeId> {
    match command {
        Command::Create { ino, .. } | Command::CreateUnnamed { ino, .. } => vec![*ino],
        Command::Batch(steps) => steps.iter().filter_map(|step| step.change.created()).collect(),
        _ => Vec::new(),
    }
}
