//! What the tests stand on: a bucket, mounts of it, a session of another door, a kernel that only takes notes.

pub use crate::slow::{At, Slow};
use bytes::Bytes;
use holdfast_fs_vfs::{
    Caller, Config, CreateArgs, DirItem, EntryReply, HandleId, KernelNotify, LookupReply, MknodArgs, NodeId, OpenFlags, ROOT, ReadArgs,
    Refreshed, SetAttrArgs, Task, Vfs, WriteArgs,
};
use holdfast_meta_client::{Meta, MetaService, NoEvents};
use holdfast_meta_server::{PackStore, PackWrite, Room, Service, StripeReaper};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::{Clock, ManualClock};
use holdfast_objstore_client::space::Claim;
use holdfast_objstore_client::{Fake, Objects, StripeWrite};
use holdfast_objstore_proto::meta::{Command, Kind, Owner, Reply, Shape};
use holdfast_objstore_proto::{Code, InodeId, StripeMeta};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub const WHO: Caller = Caller { uid: 1000, gid: 1000, pid: 1 };

/// A condition is waited for this long at most.
pub const DEADLINE: Duration = Duration::from_secs(20);

pub async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, what).await.expect("within the deadline")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    Inode(NodeId, i64, i64),
    Entry(NodeId, Bytes),
    Awaited(u32),
    Refreshed(NodeId),
}

type Hook = Box<dyn Fn(NodeId, i64) -> Option<BoxFuture<'static, ()>> + Send + Sync>;

/// Takes notes; a hook stands for what a kernel does during an invalidation.
#[derive(Default)]
pub struct Kernel {
    pub notes: Mutex<Vec<Note>>,
    pub hook: Mutex<Option<Hook>>,
    pub discards_attributes: Mutex<bool>,
    pub programs: Mutex<Vec<Task>>,
}

impl KernelNotify for Kernel {
    fn lineage(&self, thread: u32) -> BoxFuture<'static, Vec<Task>> {
        Box::pin(std::future::ready(self.programs.lock().iter().filter(|task| task.id == thread).copied().collect()))
    }
    fn inval_inode(&self, node: NodeId, offset: i64, len: i64) -> BoxFuture<'static, ()> {
        self.notes.lock().push(Note::Inode(node, offset, len));
        let hooked = self.hook.lock().as_ref().and_then(|h| h(node, offset));
        hooked.unwrap_or_else(|| Box::pin(std::future::ready(())))
    }
    fn inval_entry(&self, parent: NodeId, name: Bytes) -> BoxFuture<'static, ()> {
        self.notes.lock().push(Note::Entry(parent, name));
        Box::pin(std::future::ready(()))
    }
    fn refresh_inode(&self, node: NodeId, _: u32) -> BoxFuture<'static, Refreshed> {
        self.notes.lock().push(Note::Refreshed(node));
        Box::pin(std::future::ready(if *self.discards_attributes.lock() { Refreshed::Discarded } else { Refreshed::Stored }))
    }
    fn reply_stored(&self, thread: u32, _: Duration) -> BoxFuture<'static, ()> {
        self.notes.lock().push(Note::Awaited(thread));
        Box::pin(std::future::ready(()))
    }
}

pub struct Rig {
    pub service: Arc<Service>,
    pub fake: Arc<Fake>,
    /// Where the data goes: to `fake`, except in a rig of [`Rig::over`].
    objects: Arc<dyn Objects>,
    pub clock: ManualClock,
    pub root: InodeId,
    pub bucket: holdfast_objstore_proto::BucketId,
    pub admin: Arc<dyn Meta>,
    /// The product runs each kind of periodic work on one task. Tests that start it from several take turns.
    pub periodic: tokio::sync::Mutex<()>,
}

#[derive(Clone)]
pub struct Mount {
    pub vfs: Arc<Vfs>,
    pub kernel: Arc<Kernel>,
}

impl std::ops::Deref for Mount {
    type Target = Vfs;
    fn deref(&self) -> &Vfs {
        &self.vfs
    }
}

impl Rig {
    pub async fn new() -> Self {
        Self::with_inline_room(0).await
    }

    /// Small writes may travel in their Publish until this many bytes wait for [`Self::pack`].
    pub async fn with_inline_room(bytes: usize) -> Self {
        Self::start(bytes, u32::MAX).await
    }

    pub async fn over(objects: Arc<dyn Objects>, inline_room: usize) -> Self {
        Self { objects, ..Self::with_inline_room(inline_room).await }
    }

    /// A contended inode is held down, as in the product. The other rigs recall every time.
    pub async fn with_hold_down() -> Self {
        Self::start(0, holdfast_meta_server::Config::default().leases.hold_down_recalls).await
    }

    async fn start(inline_room: usize, hold_down_recalls: u32) -> Self {
        Self::configured(|config| (config.leases.hold_down_recalls, config.state.staged_bytes_max) = (hold_down_recalls, inline_room)).await
    }

    pub async fn configured(change: impl FnOnce(&mut holdfast_meta_server::Config)) -> Self {
        let clock = ManualClock::default();
        // The tests choose the evictions.
        let mut config =
            holdfast_meta_server::Config { orphan_grace: Duration::ZERO, recall_timeout: 1000 * DEADLINE, ..Default::default() };
        change(&mut config);
        let service = Service::in_memory_with(config, Arc::new(clock.clone()));
        service.accept_inline();
        let admin = service.connect("admin", false, Arc::new(NoEvents)).await.unwrap();
        let create = Command::CreateBucket {
            name: Bytes::from_static(b"home"),
            shape: Shape::Tree,
            code: Code::new(4, 2),
            owner: Owner { uid: 0, gid: 0 },
            mode: 0o755,
        };
        let Reply::Bucket(bucket) = admin.submit(create).await.unwrap() else { panic!("a bucket") };
        let fake = Fake::new();
        Self { service, objects: fake.clone(), fake, clock, root: bucket.root, bucket: bucket.id, admin, periodic: Default::default() }
    }

    pub async fn mount(&self) -> Mount {
        self.mount_with(256 << 20, at_once()).await
    }

    pub async fn mount_with(&self, budget: u64, config: Config) -> Mount {
        self.mount_on(self.service.clone(), budget, config).await
    }

    /// A mount whose metadata comes late where the test says so.
    pub async fn mount_slow(&self) -> (Mount, Slow) {
        let slow = Slow::new(self.service.clone());
        (self.mount_on(Arc::new(slow.clone()), 256 << 20, at_once()).await, slow)
    }

    pub async fn mount_on(&self, service: Arc<dyn MetaService>, budget: u64, config: Config) -> Mount {
        let kernel = Arc::new(Kernel::default());
        let clock: Arc<dyn Clock> = Arc::new(self.clock.clone());
        let vfs =
            Vfs::connect(service, self.objects.clone(), Bytes::from_static(b"home"), kernel.clone(), Budget::new(budget), clock, config);
        Mount { vfs: vfs.await.unwrap(), kernel }
    }

    /// Waits until only `stripes` are left on the devices.
    pub async fn left(&self, stripes: usize) {
        let left = async {
            while self.fake.stripes().len() != stripes {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let done = tokio::time::timeout(DEADLINE, left).await;
        assert!(done.is_ok(), "{} stripes are left, not {stripes}", self.fake.stripes().len());
    }

    /// Runs a round of the service's packer; the packs made.
    pub async fn pack(&self) -> u64 {
        let _turn = self.periodic.lock().await;
        soon(self.service.pack_now(Arc::new(Pool(self.objects.clone())))).await
    }

    /// Runs a round of the service's stripe reaper.
    pub async fn collect(&self) {
        let _turn = self.periodic.lock().await;
        soon(self.service.reap_now(&Pool(self.objects.clone()))).await;
    }
}

/// The object cluster, as the service's background work uses it.
pub struct Pool(pub Arc<dyn Objects>);

impl PackStore for Pool {
    fn write(&self, PackWrite { id, code, data, session, epoch, .. }: PackWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>, String>> {
        let write = StripeWrite { id, code: code.unwrap(), data, session, epoch, hint: Default::default(), claim: Claim::New };
        Box::pin(async move { Ok(self.0.flush(vec![self.0.write(write).await.unwrap()]).await.unwrap().remove(0)) })
    }
    fn read<'a>(&'a self, stripe: &'a Arc<StripeMeta>, range: Range<u32>) -> BoxFuture<'a, Result<Vec<Bytes>, String>> {
        Box::pin(async move { Ok(self.0.read(stripe, range).await.unwrap()) })
    }
    fn room(&self) -> Room {
        let space = self.0.space(Code::new(4, 2));
        Room { total: space.total, free: space.free, own: space.free }
    }
}

impl StripeReaper for Pool {
    fn delete(&self, stripes: Vec<Arc<StripeMeta>>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.0.delete(stripes).await.map_err(|e| e.to_string()) })
    }
}

/// Garbage is deleted at once.
fn at_once() -> Config {
    Config { delete_grace: Duration::ZERO, ..Config::default() }
}

/// A failure of a write that no wait can mend.
pub fn lost() -> holdfast_objstore_client::Error {
    holdfast_objstore_client::Error::Lost { stripe: Default::default(), why: "the test has chosen so".into() }
}

pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut data = vec![0; len];
    holdfast_objstore_base::rng::Rng::new(seed).fill(&mut data);
    data
}

pub fn name(s: &str) -> Bytes {
    Bytes::copy_from_slice(s.as_bytes())
}

impl Mount {
    pub async fn make(&self, parent: NodeId, n: &str, flags: i32) -> (NodeId, HandleId) {
        let open = OpenFlags { flags, kill_suidgid: false };
        let made = self.create(WHO, CreateArgs { parent, name: name(n), mode: 0o644, open }).await.unwrap();
        (made.entry.attr.node, made.open.handle)
    }

    /// An open file whose creation is committed.
    pub async fn file(&self, n: &str) -> (NodeId, HandleId) {
        let file = self.make(ROOT, n, libc::O_RDWR).await;
        self.fsyncdir(ROOT).await.unwrap();
        file
    }

    pub async fn mkdir(&self, parent: NodeId, n: &str) -> NodeId {
        let made = self.mknod(WHO, MknodArgs { parent, name: name(n), kind: Kind::Dir, mode: 0o755, rdev: 0 }).await;
        made.unwrap().attr.node
    }

    pub async fn find(&self, parent: NodeId, n: &str) -> Option<EntryReply> {
        match self.lookup(WHO, parent, name(n)).await.unwrap() {
            LookupReply::Found(e) => Some(e),
            LookupReply::Absent { .. } => None,
        }
    }

    pub async fn open_as(&self, node: NodeId, flags: i32) -> HandleId {
        self.open(node, OpenFlags { flags, kill_suidgid: false }).await.unwrap().handle
    }

    pub fn args(&self, (node, handle): (NodeId, HandleId), offset: u64, data: impl Into<Bytes>) -> WriteArgs {
        WriteArgs {
            node,
            handle,
            offset,
            data: data.into(),
            append: false,
            direct: false,
            sync: false,
            kill_suidgid: false,
            from_cache: false,
        }
    }

    pub async fn put(&self, f: (NodeId, HandleId), offset: u64, data: impl Into<Bytes>) {
        let data = data.into();
        let len = data.len() as u32;
        assert_eq!(soon(self.write(self.args(f, offset, data))).await, Ok(len));
    }

    pub async fn put_direct(&self, f: (NodeId, HandleId), offset: u64, data: impl Into<Bytes>) {
        let args = WriteArgs { direct: true, ..self.args(f, offset, data) };
        assert!(soon(self.write(args)).await.is_ok());
    }

    pub async fn try_get(&self, (node, handle): (NodeId, HandleId), offset: u64, len: u32) -> holdfast_fs_vfs::Result<Vec<u8>> {
        Ok(soon(self.read(ReadArgs { node, handle, offset, len })).await?.concat())
    }

    pub async fn get(&self, f: (NodeId, HandleId), offset: u64, len: u32) -> Vec<u8> {
        self.try_get(f, offset, len).await.unwrap()
    }

    pub async fn size(&self, node: NodeId) -> u64 {
        self.getattr(node, None).await.unwrap().attr.size
    }

    pub async fn resize(&self, node: NodeId, size: u64) {
        self.setattr(WHO, node, SetAttrArgs { size: Some(size), ..Default::default() }).await.unwrap();
    }

    pub async fn names(&self, node: NodeId) -> Vec<String> {
        let mut all = Vec::new();
        let mut fill = |item: &DirItem| {
            all.push(String::from_utf8(item.name.to_vec()).unwrap());
            true
        };
        self.readdir(node, 0, &mut fill).await.unwrap();
        all
    }

    pub async fn all(&self, node: NodeId) -> Vec<u8> {
        let h = self.open_as(node, libc::O_RDONLY).await;
        let data = self.get((node, h), 0, u32::MAX).await;
        self.release(h);
        data
    }
}
