//! A window onto what passes between the S3 door and the metadata service: over S3 nobody hears which inode a key leads to, and the checkers
//! go by inodes.
//!
//! What always holds: nothing is changed on the way. What it leaves out: several requests at once; its client makes one after the other.

use crate::history::{Answer, Op};
use crate::recorder::{Call, Recorder};
use bytes::Bytes;
use holdfast_meta_client::{Grant, Located, Looked, MapPart, Meta, MetaError, MetaResult, MetaService, ObjectQuery, SessionEvents, Use};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::{
    Attr, Bucket, Command, DirEntry, ListPage, ListQuery, MapPage, MapQuery, Name, ObjectInfo, Owner, Protection, QuotaTarget, QuotaView,
    Reply, StoredObject, Upload, UploadPart, VersionId,
};
use holdfast_objstore_proto::{BucketId, InodeId, SessionEpoch, SessionId, StripeId, UploadId};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

/// An object that is about to be PUT.
#[derive(Debug, Clone, Copy)]
pub struct Coming {
    pub path: usize,
    pub cells: u32,
    pub id: u32,
}

/// What passed since a request began.
#[derive(Default)]
pub struct Passed {
    coming: Option<Coming>,
    /// The commit that brings the object: called when it set out.
    pub put: Option<Call>,
    /// The inode under the key, and its size in bytes.
    pub found: Option<(InodeId, u64)>,
    /// What a commit that deletes took away.
    pub removed: Option<Answer>,
}

/// See the module.
pub struct Window {
    client: usize,
    recorder: Arc<Recorder>,
    service: Arc<dyn MetaService>,
    passed: Mutex<Passed>,
}

impl Window {
    pub fn new(client: usize, recorder: Arc<Recorder>, service: Arc<dyn MetaService>) -> Arc<Self> {
        Arc::new(Self { client, recorder, service, passed: Mutex::default() })
    }

    /// A request begins.
    pub fn begin(&self, coming: Option<Coming>) {
        *self.passed.lock() = Passed { coming, ..Passed::default() };
    }

    /// What passed for it.
    pub fn take(&self) -> Passed {
        std::mem::take(&mut *self.passed.lock())
    }

    fn sets_out(&self, command: &Command) {
        let ino = match command {
            Command::PutObject(put) => put.ino,
            Command::CompleteUpload { ino, .. } => *ino,
            _ => return,
        };
        let mut passed = self.passed.lock();
        if let Some(Coming { path, cells, id }) = passed.coming.take() {
            passed.put = Some(self.recorder.call(self.client, Op::Put { path, ino, cells, id }));
        }
    }
}

/// The service that the door connects to.
pub struct Through(pub Arc<Window>);

impl MetaService for Through {
    fn connect(&self, client: &str, caching: bool, events: Arc<dyn SessionEvents>) -> BoxFuture<'_, MetaResult<Arc<dyn Meta>>> {
        let client = client.to_owned();
        Box::pin(async move {
            let inner = self.0.service.connect(&client, caching, events).await?;
            Ok(Arc::new(Session { inner, window: self.0.clone() }) as Arc<dyn Meta>)
        })
    }
}

struct Session {
    inner: Arc<dyn Meta>,
    window: Arc<Window>,
}

macro_rules! as_they_are {
    ($(fn $name:ident($($arg:ident: $of:ty),*) -> $reply:ty;)*) => {
        $(fn $name(&self, $($arg: $of),*) -> $reply {
            self.inner.$name($($arg),*)
        })*
    };
}
pub(super) use as_they_are;

impl Meta for Session {
    fn resolve(&self, bucket: BucketId, key: Name) -> BoxFuture<'_, MetaResult<(Attr, ObjectInfo)>> {
        Box::pin(async move {
            let found = self.inner.resolve(bucket, key).await;
            self.window.passed.lock().found = found.as_ref().ok().map(|(attr, _)| (attr.ino, attr.size));
            found
        })
    }

    fn version(&self, bucket: BucketId, key: Name, id: Option<VersionId>) -> BoxFuture<'_, MetaResult<StoredObject>> {
        Box::pin(async move {
            let found = self.inner.version(bucket, key, id).await;
            self.window.passed.lock().found = found.as_ref().ok().map(|object| (object.attr.ino, object.attr.size));
            found
        })
    }

    fn locate(&self, bucket: Name, object: Option<ObjectQuery>) -> BoxFuture<'_, MetaResult<Located>> {
        Box::pin(async move {
            let located = self.inner.locate(bucket, object).await?;
            if let Some(found) = &located.object {
                self.window.passed.lock().found = found.as_ref().ok().map(|object| (object.record.attr.ino, object.record.attr.size));
            }
            Ok(located)
        })
    }

    fn submit(&self, command: Command) -> BoxFuture<'_, MetaResult<Reply>> {
        self.window.sets_out(&command);
        Box::pin(async move {
            let reply: Result<Reply, MetaError> = self.inner.submit(command).await;
            match &reply {
                Ok(Reply::Removed { ino }) => self.window.passed.lock().removed = Some(Answer::Inode(*ino)),
                Ok(Reply::MarkerAdded(_)) => self.window.passed.lock().removed = Some(Answer::Done),
                _ => {}
            }
            reply
        })
    }

    as_they_are! {
        fn session() -> (SessionId, SessionEpoch);
        fn close_session() -> BoxFuture<'_, ()>;
        fn lookup(dir: InodeId, name: Name) -> BoxFuture<'_, MetaResult<Looked>>;
        fn getattr(ino: InodeId) -> BoxFuture<'_, MetaResult<(Attr, Grant)>>;
        fn xattrs(ino: InodeId) -> BoxFuture<'_, MetaResult<holdfast_objstore_proto::meta::Xattrs>>;
        fn readlink(ino: InodeId) -> BoxFuture<'_, MetaResult<Bytes>>;
        fn readdir(dir: InodeId, after: u64, max: usize) -> BoxFuture<'_, MetaResult<(Vec<(DirEntry, Attr)>, Grant)>>;
        fn parent(dir: InodeId) -> BoxFuture<'_, MetaResult<InodeId>>;
        fn map_part(ino: InodeId, range: Range<u64>) -> BoxFuture<'_, MetaResult<MapPart>>;
        fn map_page(query: MapQuery) -> BoxFuture<'_, MetaResult<MapPage>>;
        fn read_map(ino: InodeId, range: Range<u64>, ahead: u64) -> BoxFuture<'_, MetaResult<MapPart>>;
        fn quota(bucket: BucketId, target: QuotaTarget, owner: Option<Owner>) -> BoxFuture<'_, MetaResult<QuotaView>>;
        fn next_chunk(ino: InodeId, from: u32) -> BoxFuture<'_, MetaResult<Option<u32>>>;
        fn bucket(name: Name) -> BoxFuture<'_, MetaResult<Bucket>>;
        fn protection(bucket: BucketId) -> BoxFuture<'_, MetaResult<Protection>>;
        fn buckets() -> BoxFuture<'_, MetaResult<Vec<Bucket>>>;
        fn list(bucket: BucketId, query: ListQuery) -> BoxFuture<'_, MetaResult<ListPage>>;
        fn uploads(bucket: BucketId, prefix: Name, after: Option<(Name, UploadId)>, max: usize) -> BoxFuture<'_, MetaResult<Vec<Upload>>>;
        fn upload_parts(bucket: BucketId, upload: UploadId, after: u16, max: usize) -> BoxFuture<'_, MetaResult<(Upload, Vec<UploadPart>)>>;
        fn stripes_live(stripes: Vec<StripeId>) -> BoxFuture<'_, MetaResult<Vec<bool>>>;
        fn inline_room(bytes: usize) -> bool;
        fn take_inline_allowance(bytes: usize) -> bool;
        fn write_rate_limit(ino: InodeId, bytes: u32) -> Option<std::num::NonZeroU64>;
        fn acquire(ino: InodeId, using: Use) -> BoxFuture<'_, MetaResult<(Attr, Grant)>>;
        fn progress(ino: InodeId) -> ();
        fn release(inos: Vec<InodeId>) -> ();
        fn opened(ino: InodeId) -> BoxFuture<'_, MetaResult<()>>;
        fn closed(ino: InodeId) -> ();
    }
}
