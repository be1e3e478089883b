//! Remote mounts of a real metadata replica on the simulated network. Time is simulated.

mod acls;
mod allowances;
mod delegated_locks;
mod deletions;
mod downgrades;
mod everyday;
mod fences;
mod kept;
mod lingering;
mod locked_pages;
mod locks;
mod losses;
mod map_pages;
mod neighbours;
mod order;
mod overload;
mod owner_quotas;
mod quotas;
mod readers;
mod returning;
mod shares;
mod space;
mod stalls;
mod successors;
mod table;
mod walks;

use crate::rig::*;
use bytes::Bytes;
use futures::future::{join, join_all};
use holdfast_fs_vfs::{Config, Error, HandleId, NodeId, ROOT, RenameArgs, Vfs, WriteArgs};
use holdfast_meta_client::remote::{RemoteConfig, RemoteMeta};
use holdfast_meta_client::{MetaService, NoEvents};
use holdfast_meta_log::raft;
use holdfast_meta_server::{Deps, PackStore, PackWrite, Replica, Room};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_client::Fake;
use holdfast_objstore_client::space::Admission;
use holdfast_objstore_proto::cluster::{NodeId as Member, TokenId};
use holdfast_objstore_proto::meta::{Command, Owner, Shape};
use holdfast_objstore_proto::space::Lender;
use holdfast_objstore_proto::{Code, StripeMeta};
use holdfast_objstore_rpc::sim::{Direction, Endpoint, Faults, SimNetwork, Verdict};
use holdfast_objstore_rpc::{Access, Peer, Service, Target};
use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(15);
const CODE: Code = Code::new(4, 2);

struct TokioClock(Instant);

impl Clock for TokioClock {
    fn wall_ns(&self) -> u64 {
        1_700_000_000_000_000_000 + self.boot_ns()
    }
    fn boot_ns(&self) -> u64 {
        self.0.elapsed().as_nanos() as u64
    }
}

/// Reports free space to the leader. Nothing is packed, so small writes stay inline.
struct SpaceOnly(Arc<Fake>);

impl PackStore for SpaceOnly {
    fn write(&self, _: PackWrite) -> BoxFuture<'_, Result<Arc<StripeMeta>, String>> {
        Box::pin(std::future::pending())
    }
    fn read<'a>(&'a self, _: &'a Arc<StripeMeta>, _: Range<u32>) -> BoxFuture<'a, Result<Vec<Bytes>, String>> {
        Box::pin(std::future::pending())
    }
    fn room(&self) -> Room {
        Pool(self.0.clone()).room()
    }
    fn lender(&self) -> Option<(Arc<dyn Lender>, Code)> {
        let fake = self.0.clone();
        Some((Admission::new(move |code| fake.supply(code), Default::default()), CODE))
    }
}

pub struct Cluster {
    pub net: SimNetwork,
    disk: Arc<SimDisk>,
    clock: Arc<TokioClock>,
    fake: Arc<Fake>,
    config: holdfast_meta_server::Config,
    node: Option<(Arc<Replica>, Arc<Endpoint>)>,
}

fn log_config() -> raft::Config {
    let mut config =
        raft::Config { address: "node".into(), checkpoint_bytes: 128 << 10, wal_bytes_max: 4 << 20, ..raft::Config::new(7, false) };
    config.log.segment_bytes = 256 << 10;
    config
}

impl Cluster {
    pub async fn new(seed: u64) -> Self {
        Self::configured(seed, |_| ()).await
    }

    /// A silent mount is evicted at the end of its lease, whether or not another client needs that.
    pub async fn without_lingering(seed: u64) -> Self {
        Self::configured(seed, |config| config.linger = Duration::ZERO).await
    }

    pub async fn configured(seed: u64, change: impl FnOnce(&mut holdfast_meta_server::Config)) -> Self {
        let mut config = Default::default();
        change(&mut config);
        let (disk, clock) = (Arc::new(SimDisk::new(seed)), Arc::new(TokioClock(Instant::now())));
        holdfast_meta_server::format(disk.clone(), "meta".as_ref(), [1; 16], clock.clone(), log_config()).await.unwrap();
        let mut cluster = Self { net: SimNetwork::new(seed), disk, clock, fake: Fake::new(), config, node: None };
        cluster.start().await;
        let admin = cluster.remote("admin").connect("admin", false, Arc::new(NoEvents)).await.unwrap();
        let owner = Owner { uid: 0, gid: 0 };
        admin.submit(Command::CreateBucket { name: name("home"), shape: Shape::Tree, code: CODE, owner, mode: 0o755 }).await.unwrap();
        admin.close_session().await;
        cluster
    }

    pub async fn start(&mut self) {
        let endpoint = self.net.endpoint("node", Peer::Node(Member(1)));
        let log = raft::Config { group: Some(raft::Group::new(endpoint.clone())), ..log_config() };
        let deps = Deps {
            disk: self.disk.clone(),
            dir: "meta".into(),
            cluster: None,
            clock: self.clock.clone(),
            config: self.config.clone(),
            log,
        };
        let replica = Replica::open(deps).await.unwrap();
        replica.next_leader().await.unwrap().pack_stripes(Arc::new(SpaceOnly(self.fake.clone())));
        replica.serve(&*endpoint);
        self.node = Some((replica, endpoint));
    }

    pub fn leader(&self) -> Arc<holdfast_meta_server::Service> {
        self.node.as_ref().and_then(|(replica, _)| replica.leader()).expect("the node is running")
    }

    pub fn cut_power(&mut self) {
        self.net.crash("node");
        self.node = None;
        let after = Arc::new(self.disk.crash(1));
        std::mem::replace(&mut self.disk, after).cut_now();
    }

    pub fn remote(&self, address: &str) -> Arc<RemoteMeta> {
        let (targets, seed) = (
            vec![Target { address: "node".into(), node: None }],
            address.bytes().fold(0u64, |seed, byte| seed.wrapping_mul(257).wrapping_add(byte.into())),
        );
        RemoteMeta::new(self.net.endpoint(address, Peer::Client(TokenId(1))), targets, self.clock.clone(), RemoteConfig::new(seed))
    }

    pub async fn mount(&self, address: &str) -> Mount {
        self.mount_with(address, 256 << 20, Config::default()).await
    }

    pub async fn mount_with(&self, address: &str, budget: u64, config: Config) -> Mount {
        self.mount_through(self.remote(address), budget, config).await
    }

    /// A mount in the leader's process.
    pub async fn mount_on_leader(&self) -> Mount {
        self.mount_through(self.leader(), 256 << 20, Config::default()).await
    }

    async fn mount_through(&self, service: Arc<dyn MetaService>, budget: u64, config: Config) -> Mount {
        let kernel = Arc::new(Kernel::default());
        let (budget, clock) = (Budget::new(budget), self.clock.clone());
        let vfs = Vfs::connect(service, self.fake.clone(), name("home"), kernel.clone(), budget, clock, config);
        Mount { vfs: vfs.await.unwrap(), kernel }
    }
}

pub async fn open(mount: &Mount, name: &str) -> (NodeId, HandleId) {
    let node = mount.find(ROOT, name).await.unwrap().attr.node;
    (node, mount.open_as(node, libc::O_RDWR).await)
}

#[tokio::test(start_paused = true)]
async fn a_mount_beyond_the_limit_is_told_the_limit() {
    let c = Cluster::configured(1, |config| config.sessions_max = 2).await;
    let (a, _b) = (c.mount("a").await, c.mount("b").await);

    let (kernel, budget) = (Arc::new(Kernel::default()), Budget::new(1 << 20));
    let third = Vfs::connect(c.remote("c"), c.fake.clone(), name("home"), kernel, budget, c.clock.clone(), Config::default());
    let refusal = third.await.map(drop).unwrap_err();
    assert_eq!(refusal.to_string(), "the cluster has reached its limit of 2 mounts and gateways; end one first");

    a.shutdown().await.unwrap();
    c.mount("d").await;
}

#[tokio::test(start_paused = true)]
async fn an_outage_longer_than_the_lease_blocks_a_mount_and_loses_nothing() {
    let mut c = Cluster::new(1).await;
    let a = c.mount("a").await;
    let f = a.file("f").await;
    a.put(f, 0, "before").await;
    assert!(a.dirty_bytes() > 0);
    c.cut_power();
    sleep(LEASE - 3 * SECOND).await;
    assert!((SECOND..=3 * SECOND).contains(&a.getattr(f.0, None).await.unwrap().attr_valid));
    sleep(4 * SECOND).await;
    assert!(a.kernel.notes.lock().contains(&Note::Inode(f.0, 0, 0)));
    assert!(timeout(SECOND, a.getattr(f.0, None)).await.is_err() && timeout(SECOND, a.try_get(f, 0, 6)).await.is_err());
    let mut write = std::pin::pin!(a.write(a.args(f, 6, " after")));
    assert!(timeout(10 * LEASE, &mut write).await.is_err());
    c.start().await;
    assert_eq!(write.await, Ok(6));
    let b = c.mount("b").await;
    assert_eq!(b.get(open(&b, "f").await, 0, 99).await, b"before after");
    assert_eq!((a.fsync(f.1, false).await, a.metrics().vfs_evictions.get()), (Ok(()), 0));
}

#[tokio::test(start_paused = true)]
async fn an_expired_mount_changes_nothing_reports_its_loss_once_and_goes_on() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let f = a.file("f").await;
    a.put(f, 0, "stale data").await;
    c.net.isolate("a");
    let on_b = open(&b, "f").await;
    assert_eq!(b.fsync(on_b.1, false).await, Err(Error::Io), "the next writer learns of the loss");
    b.put(on_b, 0, "new").await;
    let (late, ()) = join(a.write(a.args(f, 0, "late")), async { c.net.heal() }).await;
    assert_eq!((late, a.fsync(f.1, false).await, a.fsync(f.1, false).await), (Err(Error::Io), Err(Error::Io), Ok(())));
    assert_eq!(a.get(f, 0, 99).await, b"new");
    a.put(f, 3, "er").await;
    assert_eq!(b.get(on_b, 0, 99).await, b"newer");
}

#[tokio::test(start_paused = true)]
async fn a_file_that_lost_its_data_in_an_eviction_replaces_nothing() {
    let c = Cluster::without_lingering(1).await;
    let a = c.mount("a").await;
    let (old, new) = (a.file("config").await, a.file("config.new").await);
    a.put(old, 0, "old").await;
    a.fsync(old.1, false).await.unwrap();
    a.put(new, 0, "new").await;
    c.net.isolate("a");
    a.release(new.1);
    sleep(2 * LEASE).await;
    c.net.heal();
    let rename = RenameArgs { parent: ROOT, name: name("config.new"), new_parent: ROOT, new_name: name("config"), flags: 0 };
    assert_eq!(a.rename(rename).await, Err(Error::Io));
    assert_eq!(a.get(open(&a, "config").await, 0, 9).await, b"old");
}

#[tokio::test(start_paused = true)]
async fn a_revoked_mount_fails_instead_of_waiting() {
    let c = Cluster::new(1).await;
    let a = c.mount("a").await;
    c.node.as_ref().unwrap().1.set_authorizer(Arc::new(|_, _| Access::Denied("revoked".into())));
    for _ in 0..2 {
        assert_eq!(timeout(3 * SECOND, a.lookup(WHO, ROOT, name("f"))).await, Ok(Err(Error::Io)));
    }
}

#[tokio::test(start_paused = true)]
async fn appends_from_two_mounts_are_kept_once_and_seen_at_once() {
    for seed in 0..12 {
        let mut c = Cluster::new(seed).await;
        let mounts = [c.mount("a").await, c.mount("b").await];
        let file = mounts[0].file("log").await;
        c.net.set_faults(if seed % 2 == 0 { Faults::lossy() } else { Faults { delay_max: SECOND / 10, ..Faults::default() } });

        let acknowledged = Cell::new(0);
        let append = async |writer: u8| {
            let mount = &mounts[usize::from(writer % 2)];
            let f = open(mount, "log").await;
            for n in 0..15 {
                assert_eq!(mount.write(WriteArgs { append: true, ..mount.args(f, 0, vec![writer * 15 + n]) }).await, Ok(1));
                let at_least = acknowledged.replace(acknowledged.get() + 1) + 1;
                assert!(mount.size(f.0).await >= at_least, "seed {seed}");
                sleep(SECOND / 50 * u32::from(writer + n % 3)).await;
            }
        };

        let restart = async {
            sleep(SECOND).await;
            c.cut_power();
            c.start().await;
        };

        join(join_all((0..4).map(&append)), restart).await;
        c.net.set_faults(Faults::default());

        let mut records = mounts[0].get(file, 0, 999).await;
        records.sort_unstable();
        assert_eq!(records, Vec::from_iter(0..60), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_lookup_reply_is_not_cached_under_a_newer_grant() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    b.mkdir(ROOT, "old").await;
    b.fsyncdir(ROOT).await.unwrap();
    c.net.intercept(|e| if (e.service, e.direction) == (Service::Meta, Direction::Reply) { Verdict::Hold } else { Verdict::Deliver });
    let overtake = async {
        sleep(SECOND / 10).await;
        c.net.clear_intercept();
        b.rmdir(ROOT, name("old")).await.unwrap();
        b.mkdir(ROOT, "new").await;
        assert!(!a.find(ROOT, "new").await.unwrap().entry_valid.is_zero());
        c.net.release();
    };
    assert_eq!(join(a.find(ROOT, "old"), overtake).await.0.unwrap().entry_valid, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn mounts_together_acknowledge_no_more_than_fits() {
    let c = Cluster::new(1).await;
    c.fake.set_bytes_max(36 << 20);
    // The leader's last look at the disks expires.
    sleep(SECOND).await;
    let mounts = [c.mount("a").await, c.mount("b").await];
    let (files, data) = ([mounts[0].file("a").await, mounts[1].file("b").await], Bytes::from(vec![1; 1 << 20]));
    let fill = async |n: usize| {
        let (mount, mut written) = (&mounts[n], 0);
        // One piece per chunk, so that nothing is written back early.
        while mount.write(mount.args(files[n], written << 22, data.clone())).await.is_ok() {
            assert!(written > 0 || mount.dirty_bytes() > 0, "the first write is buffered");
            written += 1;
            sleep(SECOND / 100).await;
        }
        assert_eq!((mount.fsync(files[n].1, false).await, mount.metrics().vfs_write_errors.get()), (Ok(()), 0));
        written
    };
    let (a, b) = join(fill(0), fill(1)).await;
    assert_eq!(a + b, 24);
}

#[tokio::test(start_paused = true)]
async fn dirty_data_outlasts_a_long_osd_outage_while_another_mount_asks_for_it() {
    let c = Cluster::new(1).await;
    let (a, b) = (c.mount("a").await, c.mount("b").await);
    let (f, data) = (a.file("f").await, vec![7; 1 << 20]);
    a.fsync(f.1, false).await.unwrap();
    c.fake.set_up(1);
    a.put(f, 0, data.clone()).await;
    let outage = async {
        sleep(400 * SECOND).await;
        c.fake.set_up(6);
    };
    let (read, ()) = join(async { b.get(open(&b, "f").await, 0, 1 << 20).await }, outage).await;
    assert!(read == data);
    assert_eq!((a.fsync(f.1, false).await, a.metrics().vfs_evictions.get()), (Ok(()), 0));
}

#[tokio::test(start_paused = true)]
async fn an_evicted_mount_waits_for_its_next_session_without_limit() {
    let mut c = Cluster::without_lingering(1).await;
    let a = c.mount("a").await;
    c.net.isolate("a");
    sleep(2 * LEASE).await;
    c.net.heal();
    while a.sessions_ended() == 0 {
        sleep(Duration::from_millis(1)).await;
    }
    c.cut_power();
    let mut stat = std::pin::pin!(a.getattr(ROOT, None));
    assert!(timeout(100 * SECOND, &mut stat).await.is_err());
    c.start().await;
    assert!(stat.await.is_ok());
}
