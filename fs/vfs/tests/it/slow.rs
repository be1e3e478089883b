//! A wrapper that delays the metadata service's answers where a test asks for it. Its mounts queue nothing, so each change passes a gate.

use bytes::Bytes;
use holdfast_meta_client::{Claim, Claimed, DirPage, DirQuery, Grant, Looked, MapPart, Meta, MetaService, SessionEvents, Use};
use holdfast_meta_server::Service;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::meta::{
    Attr, Bucket, Command, DirEntry, ListPage, ListQuery, MapPage, MapQuery, MetaResult, Name, ObjectInfo, Owner, QuotaTarget, QuotaView,
    Reply, Upload, UploadPart,
};
use holdfast_objstore_proto::{BucketId, InodeId, SessionEpoch, SessionId, StripeId, UploadId};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use tokio::sync::watch;

/// Where a call can be held.
#[derive(Debug, Clone, Copy)]
pub enum At {
    /// Before a truncation is submitted.
    Truncate,
    /// Before a Publish is submitted.
    Publish,
    /// After a Publish was applied, before its answer.
    Published,
    /// Before attributes are asked for.
    GetAttr,
    /// Before a session is opened.
    Connect,
    /// Before a handle is counted.
    Opened,
}

#[derive(Default, Clone, Copy)]
struct Gate {
    shut: bool,
    parked: usize,
}

struct Gates {
    at: [watch::Sender<Gate>; 6],
    /// Nothing is granted, as of an inode held down.
    deny: AtomicBool,
    /// Times that a holder said it gets on with a recall.
    told: AtomicU32,
}

impl Gates {
    async fn pass(&self, at: At) {
        let gate = &self.at[at as usize];
        if gate.borrow().shut {
            gate.send_modify(|g| g.parked += 1);
            gate.subscribe().wait_for(|g| !g.shut).await.unwrap();
            gate.send_modify(|g| g.parked -= 1);
        }
    }
}

#[derive(Clone)]
pub struct Slow {
    inner: Arc<Service>,
    gates: Arc<Gates>,
}

impl Slow {
    pub fn new(inner: Arc<Service>) -> Self {
        Self {
            inner,
            gates: Arc::new(Gates {
                at: std::array::from_fn(|_| watch::Sender::default()),
                deny: AtomicBool::new(false),
                told: AtomicU32::new(0),
            }),
        }
    }

    pub fn shut(&self, at: At) {
        self.gates.at[at as usize].send_modify(|g| g.shut = true);
    }

    pub fn open(&self, at: At) {
        self.gates.at[at as usize].send_modify(|g| g.shut = false);
    }

    pub fn told(&self) -> u32 {
        self.gates.told.load(Ordering::SeqCst)
    }

    /// From now on nothing is granted on files looked at, or again.
    pub fn deny(&self, deny: bool) {
        self.gates.deny.store(deny, Ordering::SeqCst);
    }

    /// Waits until a call is held there.
    pub async fn parked(&self, at: At) {
        crate::rig::soon(self.gates.at[at as usize].subscribe().wait_for(|g| g.parked > 0)).await.unwrap();
    }
}

impl MetaService for Slow {
    fn connect(&self, client: &str, caching: bool, events: Arc<dyn SessionEvents>) -> BoxFuture<'_, MetaResult<Arc<dyn Meta>>> {
        let client = client.to_owned();
        Box::pin(async move {
            self.gates.pass(At::Connect).await;
            let inner = self.inner.connect(&client, caching, events).await?;
            Ok(Arc::new(SlowMeta { inner, gates: self.gates.clone() }) as Arc<dyn Meta>)
        })
    }
}

struct SlowMeta {
    inner: Arc<dyn Meta>,
    gates: Arc<Gates>,
}

impl SlowMeta {
    fn denied(&self, ino: InodeId, (attr, grant): (Attr, Grant)) -> (Attr, Grant) {
        if !self.gates.deny.load(Ordering::SeqCst) || grant == Grant::Through {
            return (attr, grant);
        }
        self.inner.release(vec![ino]);
        (attr, Grant::Through)
    }
}

impl Meta for SlowMeta {
    fn session(&self) -> (SessionId, SessionEpoch) {
        self.inner.session()
    }
    fn close_session(&self) -> BoxFuture<'_, ()> {
        self.inner.close_session()
    }
    fn lookup(&self, dir: InodeId, name: Name) -> BoxFuture<'_, MetaResult<Looked>> {
        self.inner.lookup(dir, name)
    }
    fn getattr(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        Box::pin(async move {
            self.gates.pass(At::GetAttr).await;
            self.inner.getattr(ino).await.map(|answer| self.denied(ino, answer))
        })
    }
    fn stat(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        Box::pin(async move {
            self.gates.pass(At::GetAttr).await;
            self.inner.stat(ino).await.map(|answer| self.denied(ino, answer))
        })
    }
    fn dir_page(&self, query: DirQuery) -> BoxFuture<'_, MetaResult<DirPage>> {
        self.inner.dir_page(query)
    }
    fn xattrs(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<holdfast_objstore_proto::meta::Xattrs>> {
        self.inner.xattrs(ino)
    }
    fn readlink(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<Bytes>> {
        self.inner.readlink(ino)
    }
    fn readdir(&self, dir: InodeId, after: u64, max: usize) -> BoxFuture<'_, MetaResult<(Vec<(DirEntry, Attr)>, Grant)>> {
        self.inner.readdir(dir, after, max)
    }
    fn parent(&self, dir: InodeId) -> BoxFuture<'_, MetaResult<InodeId>> {
        self.inner.parent(dir)
    }
    fn map_part(&self, ino: InodeId, range: Range<u64>) -> BoxFuture<'_, MetaResult<MapPart>> {
        self.inner.map_part(ino, range)
    }
    fn map_page(&self, query: MapQuery) -> BoxFuture<'_, MetaResult<MapPage>> {
        self.inner.map_page(query)
    }
    fn read_map(&self, ino: InodeId, range: Range<u64>, ahead: u64) -> BoxFuture<'_, MetaResult<MapPart>> {
        self.inner.read_map(ino, range, ahead)
    }
    fn progress(&self, ino: InodeId) {
        self.gates.told.fetch_add(1, Ordering::SeqCst);
        self.inner.progress(ino);
    }
    fn next_chunk(&self, ino: InodeId, from: u32) -> BoxFuture<'_, MetaResult<Option<u32>>> {
        self.inner.next_chunk(ino, from)
    }
    fn inline_room(&self, bytes: usize) -> bool {
        self.inner.inline_room(bytes)
    }
    fn take_inline_allowance(&self, bytes: usize) -> bool {
        self.inner.take_inline_allowance(bytes)
    }
    fn bucket(&self, name: Name) -> BoxFuture<'_, MetaResult<Bucket>> {
        self.inner.bucket(name)
    }
    fn buckets(&self) -> BoxFuture<'_, MetaResult<Vec<Bucket>>> {
        self.inner.buckets()
    }
    fn resolve(&self, bucket: BucketId, key: Name) -> BoxFuture<'_, MetaResult<(Attr, ObjectInfo)>> {
        self.inner.resolve(bucket, key)
    }
    fn list(&self, bucket: BucketId, query: ListQuery) -> BoxFuture<'_, MetaResult<ListPage>> {
        self.inner.list(bucket, query)
    }
    fn uploads(
        &self,
        bucket: BucketId,
        prefix: Name,
        after: Option<(Name, UploadId)>,
        max: usize,
    ) -> BoxFuture<'_, MetaResult<Vec<Upload>>> {
        self.inner.uploads(bucket, prefix, after, max)
    }
    fn upload_parts(
        &self,
        bucket: BucketId,
        upload: UploadId,
        after: u16,
        max: usize,
    ) -> BoxFuture<'_, MetaResult<(Upload, Vec<UploadPart>)>> {
        self.inner.upload_parts(bucket, upload, after, max)
    }
    fn stripes_live(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, MetaResult<Vec<bool>>> {
        self.inner.stripes_live(stripes)
    }
    fn submit(&self, command: Command) -> BoxFuture<'_, MetaResult<Reply>> {
        Box::pin(async move {
            match &command {
                Command::Truncate { .. } => self.gates.pass(At::Truncate).await,
                Command::Publish(_) | Command::Write(..) => self.gates.pass(At::Publish).await,
                _ => (),
            }
            let publish = matches!(command, Command::Publish(_) | Command::Write(..));
            let answer = self.inner.submit(command).await;
            if publish {
                self.gates.pass(At::Published).await;
            }
            answer
        })
    }
    fn acquire(&self, ino: InodeId, using: Use) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        Box::pin(async move { self.inner.acquire(ino, using).await.map(|answer| self.denied(ino, answer)) })
    }
    fn claim(&self, ino: InodeId, claim: Claim) -> BoxFuture<'_, MetaResult<Claimed>> {
        self.inner.claim(ino, claim)
    }
    fn flush(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<()>> {
        self.inner.flush(ino)
    }
    fn quota(&self, bucket: BucketId, target: QuotaTarget, owner: Option<Owner>) -> BoxFuture<'_, MetaResult<QuotaView>> {
        self.inner.quota(bucket, target, owner)
    }
    fn release(&self, inos: Vec<InodeId>) {
        self.inner.release(inos)
    }
    fn opened(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<()>> {
        Box::pin(async move {
            self.gates.pass(At::Opened).await;
            self.inner.opened(ino).await
        })
    }
    fn closed(&self, ino: InodeId) {
        self.inner.closed(ino)
    }
}
