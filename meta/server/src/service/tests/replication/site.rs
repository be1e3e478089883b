//! A cluster with the bucket `home`, its link to another one, and what a client sees of the bucket.

use super::super::packs::{Store, quick};
use super::super::rig::{Client, OWNER, n};
use crate::replication_wire::Reply as Answer;
use crate::{ReplicaStatus, Service, Source, Sources};
use bytes::Bytes;
use holdfast_meta_core::replication::Traffic;
use holdfast_meta_core::{KvRead, read};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::replication::*;
use holdfast_objstore_proto::{Code, InodeId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub const MIB: usize = 1 << 20;
pub const SECOND_NS: TimeNs = 1_000_000_000;

/// A description of each path or version.
pub type Image = BTreeMap<String, String>;

/// Every site starts at the same time. Two of them therefore repeat each other's ids, as a restored source does.
pub struct SiteClock {
    started: Instant,
    pub ahead_ns: AtomicU64,
}

impl Clock for SiteClock {
    fn wall_ns(&self) -> u64 {
        1_700_000_000_000_000_000 + self.boot_ns() + self.ahead_ns.load(Ordering::Relaxed)
    }

    fn boot_ns(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }
}

pub struct Link {
    pub to: Weak<Service>,
    /// Of requests, and again of replies.
    pub lost_percent: u64,
    pub tamper: Option<Box<dyn FnMut(&mut Answer, &mut Vec<u8>) + Send>>,
    pub bytes: u64,
    rng: Rng,
}

#[derive(Clone)]
struct Network(Arc<Mutex<Link>>);

impl Sources for Network {
    fn connect<'a>(&'a self, _: &'a ReplicaConfig) -> BoxFuture<'a, Result<Arc<dyn Source>, String>> {
        Box::pin(async { Ok(Arc::new(self.clone()) as Arc<dyn Source>) })
    }

    fn new_point(&self) -> PointId {
        PointId(self.0.lock().rng.next_u64(), 1)
    }
}

impl Network {
    async fn travel(&self) -> Result<Arc<Service>, String> {
        let delay = Duration::from_millis(1 + self.0.lock().rng.below(5));
        sleep(delay).await;
        let mut link = self.0.lock();
        let arrives = link.rng.below(100) >= link.lost_percent;
        link.to.upgrade().filter(|_| arrives).ok_or_else(|| "the link is down".into())
    }
}

impl Source for Network {
    fn call(&self, request: Vec<u8>) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let source = self.travel().await?;
            let bucket = source.bucket(&n("home")).map_err(|e| e.to_string())?;
            let reply: Bytes = source.serve_replica(1, &bucket, &request).await.map_err(|e| e.to_string())?.into();
            self.0.lock().bytes += (request.len() + reply.len()) as u64;
            self.travel().await?;
            let mut link = self.0.lock();
            let Some(tamper) = &mut link.tamper else { return Ok(reply) };
            let (mut answer, data) = Answer::decode(&reply).unwrap();
            let mut data = data.to_vec();
            tamper(&mut answer, &mut data);
            Ok(answer.encode(&[data.into()]).into())
        })
    }
}

pub struct Site {
    pub service: Arc<Service>,
    pub store: Arc<Store>,
    pub client: Client,
    pub bucket: Bucket,
    pub clock: Arc<SiteClock>,
    pub link: Arc<Mutex<Link>>,
}

/// Rounds run only on request, and no point expires.
pub fn on_request() -> ReplicaConfig {
    ReplicaConfig { every_ns: DAY_NS, keep_ns: DAY_NS, is_paused: true, ..Default::default() }
}

pub async fn pair(shape: Shape, seed: u64) -> (Site, Site) {
    linked(Site::new(shape, 2 * seed).await, Site::new(shape, 2 * seed + 1).await).await
}

async fn linked(source: Site, target: Site) -> (Site, Site) {
    source.link_to(&target);
    target.link_to(&source);
    target.service.attach_replica(&n("home"), on_request(), Xattrs::default()).await.unwrap();
    (source, target)
}

#[track_caller]
pub fn assert_same(found: &Image, wanted: &Image) {
    if let Some(path) = found.keys().chain(wanted.keys()).find(|path| found.get(*path) != wanted.get(*path)) {
        panic!("{path} is\n{:?}\ninstead of\n{:?}", found.get(path), wanted.get(path));
    }
}

impl Site {
    pub async fn new(shape: Shape, seed: u64) -> Site {
        let config = quick();
        let clock = Arc::new(SiteClock { started: Instant::now(), ahead_ns: AtomicU64::new(0) });
        let (service, store) = (Service::in_memory_with(config, clock.clone()), Arc::new(Store::default()));
        store.room.store(16 << 30, Ordering::SeqCst);
        store.serve(&service);
        let link = Link { to: Weak::new(), lost_percent: 0, tamper: None, bytes: 0, rng: Rng::new(seed) };
        let (link, client) = (Arc::new(Mutex::new(link)), Client::gateway(&service).await);
        service.replicate_from(Arc::new(Network(link.clone())));
        client
            .meta
            .submit(Command::CreateBucket { name: n("home"), shape, code: Code::new(1, 0), owner: OWNER, mode: 0o755 })
            .await
            .unwrap();
        Site { bucket: service.bucket(&n("home")).unwrap(), service, store, client, clock, link }
    }

    pub fn link_to(&self, other: &Site) {
        self.link.lock().to = Arc::downgrade(&other.service);
    }

    pub fn status(&self) -> ReplicaStatus {
        self.service.replica_status(&n("home")).unwrap()
    }

    pub async fn change(&self, change: ReplicationChange) {
        self.service.change_replica(&n("home"), |_| change).await.unwrap();
    }

    /// Waits for the request, or cancels it at its first failure.
    pub async fn request(&self, change: ReplicationChange) -> Result<ReplicaStatus, String> {
        self.change(change).await;
        loop {
            sleep(Duration::from_millis(10)).await;
            let status = self.status();
            if let Some(why) = status.failure {
                self.change(ReplicationChange::Configure(ReplicaConfig { is_paused: false, ..on_request() })).await;
                self.change(ReplicationChange::Configure(on_request())).await;
                return Err(why);
            }
            if !status.replica.has_request() && status.replica.verifying.is_none() {
                return Ok(status);
            }
        }
    }

    pub async fn try_sync(&self, is_resync: bool) -> Result<Traffic, String> {
        let (before, bytes) = (self.status().replica.last, self.link.lock().bytes);
        let last = self.request(ReplicationChange::RequestRound { is_resync }).await?.replica.last;
        let traffic = last.filter(|last| Some(last) != before.as_ref()).map(|last| last.traffic).unwrap_or_default();
        Ok(Traffic { wire_bytes: self.link.lock().bytes - bytes, ..traffic })
    }

    /// Its wire bytes are all that the link has carried.
    pub async fn sync(&self) -> Traffic {
        self.try_sync(false).await.unwrap()
    }

    pub async fn verify(&self, is_deep: bool) -> Vec<String> {
        self.request(ReplicationChange::RequestVerification { is_deep }).await.unwrap().replica.verified.unwrap().examples
    }

    pub fn check(&self) {
        assert_eq!(self.service.check().unwrap(), Vec::<String>::new());
    }

    pub fn read<T>(&self, read: impl FnOnce(&dyn KvRead) -> Result<MetaResult<T>, holdfast_meta_core::StateError>) -> T {
        self.service.read(read).unwrap().unwrap()
    }

    pub fn snapshot_root(&self, name: &[u8]) -> Option<InodeId> {
        let found = self.service.read(|kv| read::lookup(kv, SnapshotTag::LIST.inode(self.bucket.root), name)).unwrap();
        found.ok().flatten().map(|entry| entry.ino)
    }

    /// What a new mount and S3 show.
    pub fn image(&self) -> Image {
        self.image_of(self.snapshot_root(NEWEST_POINT).unwrap_or(self.bucket.root), self.bucket.id)
    }

    pub fn image_at(&self, snapshot: &[u8]) -> Image {
        let root = self.snapshot_root(snapshot).expect("the snapshot exists");
        self.image_of(root, SnapshotTag::of_inode(root).unwrap().0.bucket())
    }

    /// Each name below `root`, with its directory and its path.
    pub fn walk(&self, root: InodeId) -> Vec<(InodeId, Vec<u8>, DirEntry, Attr)> {
        let (mut found, mut dirs) = (Vec::new(), vec![(root, Vec::new())]);
        while let Some((dir, path)) = dirs.pop() {
            for (entry, attr) in self.read(|kv| read::readdir(kv, dir, 0, usize::MAX)) {
                let path = [&path[..], &entry.name, if attr.kind == Kind::Dir { b"/" } else { b"" }].concat();
                dirs.extend((attr.kind == Kind::Dir).then(|| (attr.ino, path.clone())));
                found.push((dir, path, entry, attr));
            }
        }
        found.sort_by(|a, b| a.1.cmp(&b.1));
        found
    }

    fn image_of(&self, root: InodeId, bucket: holdfast_objstore_proto::BucketId) -> Image {
        let mut image = Image::from([("/".into(), self.describe(&Attr { btime: 0, ..self.read(|kv| read::getattr(kv, root)) }))]);
        let mut first_names = BTreeMap::new();
        for (_, path, _, attr) in self.walk(root) {
            let name = path.escape_ascii().to_string();
            let object = self.service.read(|kv| read::resolve(kv, bucket, &path.into())).unwrap().map(|(_, info)| info);
            let first = first_names.entry(attr.ino).or_insert(name.clone());
            image.insert(name, format!("{first} {} {object:?}", self.describe(&attr)));
        }
        let query = VersionQuery { items_max: usize::MAX, ..Default::default() };
        for item in self.service.read(|kv| read::list_versions(kv, bucket, &query)).unwrap().unwrap_or_default().items {
            let VersionItem::Version { key, id, .. } = &item else { continue };
            let object = self.service.read(|kv| read::version(kv, bucket, key, Some(*id))).unwrap();
            let object = object.map(|object| (self.describe(&object.attr), object.info, object.lock.unwrap_or_default()));
            image.insert(format!("{key:?} {id}"), format!("{item:?} {object:?}"));
        }
        image
    }

    fn describe(&self, attr: &Attr) -> String {
        let Attr { ino, kind, mode, uid, gid, rdev, nlink, size, atime, mtime, ctime, btime, .. } = *attr;
        let mut runs: Vec<(u64, Vec<u8>)> = Vec::new();
        for extent in self.service.core.view(|kv| read::extents(kv, ino, 0..u32::MAX, &|id| kv.staged(id))).unwrap() {
            let range = extent.stripe_offset..extent.stripe_offset + extent.len;
            let inline = extent.inline.map(|bytes| bytes.slice(range.start as usize..range.end as usize));
            let data = inline.or_else(|| self.store.get(extent.stripe.id, range)).expect("the stripe exists");
            match runs.last_mut().filter(|(start, bytes)| start + bytes.len() as u64 == extent.offset) {
                Some((_, bytes)) => bytes.extend_from_slice(&data),
                None => runs.push((extent.offset, data.to_vec())),
            }
        }
        let runs = Vec::from_iter(runs.iter().map(|(start, bytes)| (start, bytes.len(), crc32c(bytes))));
        let (mut xattrs, target) = (self.read(|kv| read::xattrs(kv, ino)), self.service.read(|kv| read::readlink(kv, ino)).unwrap().ok());
        // Each site has hidden attributes of its own.
        xattrs.0.retain(|name, _| !name.starts_with(XATTR_HIDDEN_PREFIX));
        format!("{kind:?} {mode:o} {uid}:{gid} {rdev} {nlink} {size} {:?} {xattrs:?} {target:?} {runs:?}", [atime, mtime, ctime, btime])
    }
}
