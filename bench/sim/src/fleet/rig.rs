//! The cluster of a fleet, the files that its mounts save and load, and the counts.

use super::{Fleet, Trouble};
use crate::cluster::name;
use crate::multinode::{Mounted, World};
use crate::setup::Setup;
use crate::{Broken, Failure, stuck};
use bytes::Bytes;
use futures::future::try_join_all;
use holdfast_fs_vfs::{Caller, CreateArgs, Error, LookupReply, OpenFlags, ROOT, ReadArgs, Vfs, WriteArgs};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::Code;
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Direction, Verdict};
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const HOSTS: usize = 3;
/// The first device of a host has its metadata.
const OSD_DEVICES: [usize; 2] = [1, 2];
/// What an OSD has for record headers and shared reads on a node with the default memory.
const OSD_CACHE_BYTES: u64 = 32 << 20;
/// The kernel's largest request.
const CALL_BYTES: usize = 1 << 20;
const FILES_MAX: usize = 1 << 16;
const RUN_MAX: Duration = Duration::from_secs(3600);
const CALLER: Caller = Caller { uid: 0, gid: 0, pid: 1 };

pub struct Rig {
    pub fleet: Fleet,
    pub world: World,
    rng: RefCell<Rng>,
    /// File n has the bytes from offset n on.
    contents: Bytes,
    mounts: Cell<usize>,
    shard_bytes_sent: Arc<AtomicU64>,
}

pub struct Sizes {
    pub segment_bytes: u64,
    /// Of each process.
    pub budget_bytes: u64,
}

/// Counts since the start.
pub struct Totals {
    pub disk_bytes: u64,
    pub shard_bytes_sent: u64,
    pub messages: u64,
    pub missing_shards: u64,
    pub hedges: u64,
}

impl Rig {
    pub fn run<T>(fleet: Fleet, scenario: impl AsyncFnOnce(&Rig) -> Result<T, Broken>) -> Result<T, Failure> {
        Rig::run_sized(fleet, Sizes { segment_bytes: 16 << 20, budget_bytes: 128 << 20 }, scenario)
    }

    pub fn run_sized<T>(
        fleet: Fleet,
        Sizes { segment_bytes, budget_bytes }: Sizes,
        scenario: impl AsyncFnOnce(&Rig) -> Result<T, Broken>,
    ) -> Result<T, Failure> {
        let Fleet { seed, has_hard_disks, .. } = fleet;
        let setup = Setup {
            seed,
            has_hard_disks,
            segment_bytes,
            capacity_bytes: 4 << 30,
            log_segment_bytes: 1 << 20,
            budget_bytes,
            has_shipped_limits: true,
            ..Setup::default()
        };

        crate::in_virtual_time(seed, false, async |clock, trace| {
            let mut rng = Rng::new(seed);
            let mut contents = vec![0; fleet.file_bytes + FILES_MAX];
            rng.fill(&mut contents);
            let world = World::new(setup, None, clock, trace);
            let rig =
                Rig { fleet, world, rng: rng.into(), contents: contents.into(), mounts: Cell::new(0), shard_bytes_sent: Arc::default() };

            rig.world.build(HOSTS, OSD_DEVICES.len() as u16, Code::new(4, 2)).await?;
            rig.limit_disks();
            rig.count_shard_bytes();
            timeout(RUN_MAX, Box::pin(scenario(&rig))).await.unwrap_or_else(|_| Err(stuck("the fleet does not finish")))
        })
    }

    fn count_shard_bytes(&self) {
        let sent = self.shard_bytes_sent.clone();
        self.world.network.intercept(move |message| {
            let body = match (message.direction, message.reply) {
                (Direction::Request, _) => message.request.body.len(),
                (Direction::Reply, reply) => reply.and_then(|reply| reply.as_ref().ok()).map_or(0, |reply| reply.body.len()),
            };
            sent.fetch_add(if message.service == Service::Shard { body as u64 } else { 0 }, Relaxed);
            Verdict::Deliver
        });
    }

    /// Call it again after a host has restarted.
    pub fn limit_disks(&self) {
        for host in 0..HOSTS {
            for (_, device, state) in self.world.osds(host) {
                self.world.devices(host).limit_rate(device, self.fleet.disk_bytes_per_second);
                state.iter().filter_map(|state| state.osd.as_ref()).for_each(|osd| _ = osd.limit_header_cache(OSD_CACHE_BYTES));
            }
        }
    }

    pub fn afflict(&self, trouble: Trouble) {
        let devices = self.world.devices(HOSTS - 1);
        match trouble {
            Trouble::None => {}
            Trouble::Hung => devices.hang(OSD_DEVICES[0], true),
            Trouble::TenTimesSlower => devices.limit_rate(OSD_DEVICES[0], self.fleet.disk_bytes_per_second / 10),
        }
    }

    /// The rate of all disks together.
    pub fn bytes_per_second(&self) -> f64 {
        (HOSTS * OSD_DEVICES.len()) as f64 * self.fleet.disk_bytes_per_second as f64
    }

    pub fn random_part_of(&self, time: Duration) -> Duration {
        Duration::from_millis(self.rng.borrow_mut().below(time.as_millis() as u64 + 1))
    }

    fn disk_bytes(&self) -> u64 {
        (0..HOSTS).flat_map(|host| OSD_DEVICES.map(|device| self.world.devices(host).transferred_bytes(device))).sum()
    }

    pub async fn await_idle_disks(&self) {
        let mut before = None;
        while before.replace(self.disk_bytes()) != Some(self.disk_bytes()) {
            sleep(Duration::from_secs(1)).await;
        }
    }

    pub fn totals(&self, mounts: &[Mounted]) -> Totals {
        let metrics = || mounts.iter().map(|mount| mount.client.objects().metrics().clone());
        Totals {
            disk_bytes: self.disk_bytes(),
            shard_bytes_sent: self.shard_bytes_sent.load(Relaxed),
            messages: self.world.network.stats().delivered,
            missing_shards: metrics().map(|metrics| metrics.missing_shards()).sum(),
            hedges: metrics().map(|metrics| metrics.read_hedges() + metrics.write_hedges() + metrics.flush_hedges()).sum(),
        }
    }

    /// Mounts are numbered in the order of their start.
    pub fn address(mount: usize) -> String {
        format!("mount{mount}")
    }

    /// Starts the mounts at the same moment.
    pub async fn mount_all(&self, bucket: &str, count: usize) -> Result<Vec<Mounted>, Broken> {
        let first = self.mounts.replace(self.mounts.get() + count);
        let addresses = Vec::from_iter((first..first + count).map(Rig::address));
        try_join_all(addresses.iter().map(|address| Box::pin(self.world.mount(address, bucket)))).await
    }

    fn contents(&self, file: usize) -> Bytes {
        self.contents.slice(file..file + self.fleet.file_bytes)
    }

    pub async fn save(&self, mount: &Mounted, file: usize) -> Result<(), Broken> {
        self.save_with(mount, file, async {}).await
    }

    pub async fn save_with(&self, mount: &Mounted, file: usize, before_sync: impl Future<Output = ()>) -> Result<(), Broken> {
        let saved = Box::pin(save(&mount.vfs, file, self.contents(file), before_sync)).await;
        saved.map_err(|error| stuck(format!("saving file {file}: {error}")))
    }

    pub async fn load(&self, mount: &Mounted, file: usize) -> Result<(), Broken> {
        match Box::pin(has_contents(&mount.vfs, file, self.contents(file))).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(("Kept", format!("file {file} has wrong bytes"))),
            Err(error) => Err(stuck(format!("loading file {file}: {error}"))),
        }
    }
}

async fn save(vfs: &Vfs, file: usize, contents: Bytes, before_sync: impl Future<Output = ()>) -> Result<(), Error> {
    let open = OpenFlags { flags: libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL, kill_suidgid: false };
    let created = vfs.create(CALLER, CreateArgs { parent: ROOT, name: name(&file.to_string()), mode: 0o644, open }).await?;
    let (node, handle) = (created.entry.attr.node, created.open.handle);

    for (n, piece) in contents.chunks(CALL_BYTES).enumerate() {
        let (offset, data) = ((n * CALL_BYTES) as u64, contents.slice_ref(piece));
        let args =
            WriteArgs { node, handle, offset, data, append: false, direct: false, sync: false, kill_suidgid: false, from_cache: false };
        vfs.write(args).await?;
    }

    before_sync.await;
    vfs.fsync(handle, false).await?;
    vfs.flush(handle).await?;
    vfs.release(handle);
    Ok(())
}

async fn has_contents(vfs: &Vfs, file: usize, contents: Bytes) -> Result<bool, Error> {
    let LookupReply::Found(entry) = vfs.lookup(CALLER, ROOT, name(&file.to_string())).await? else { return Err(Error::NotFound) };
    let node = entry.attr.node;
    let handle = vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await?.handle;

    let mut is_equal = entry.attr.size == contents.len() as u64;
    for (n, piece) in contents.chunks(CALL_BYTES).enumerate() {
        let read = vfs.read(ReadArgs { node, handle, offset: (n * CALL_BYTES) as u64, len: piece.len() as u32 }).await?;
        is_equal &= read.concat() == piece;
    }

    vfs.release(handle);
    Ok(is_equal)
}
