//! Hosts with real OSDs on a simulated network, with one client and one leader.

mod costs;
mod distribution;
mod flash;
mod flushed_puts;
pub mod membership;
mod outages;
mod pacing;
mod protocol;
mod rationing;
mod reencoding;
mod wide;
mod zones;

use crate::rig::{BUCKET, CODE, Kept, Map};
use crate::throttled::Throttled;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::ManualClock;
use holdfast_objstore_base::sim::{Options, SimDisk};
use holdfast_objstore_client::conformance::{expect, stripe};
use holdfast_objstore_client::remote::planted::{Bug, plant};
use holdfast_objstore_client::remote::{OsdLocation, RemoteCluster, Role, ShardServer};
use holdfast_objstore_client::{Cluster, Config as ClientConfig, Objects};
use holdfast_objstore_osd::{FormatOptions, Osd};
use holdfast_objstore_proto::cluster::{HostId, NodeId, Term, TokenId};
use holdfast_objstore_proto::shard::{ShardKey, ShardService};
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeMeta};
use holdfast_objstore_repair::{Config, Repair};
use holdfast_objstore_rpc::sim::SimNetwork;
use holdfast_objstore_rpc::{Handler, Network, Peer, Service, Target};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Large enough to be erasure coded.
const CODED: u32 = 80_000;

type Stripes = Vec<Arc<StripeMeta>>;

struct Lab {
    net: SimNetwork,
    /// These three are indexed by OSD id.
    layout: Vec<OsdLocation>,
    disks: Vec<Arc<SimDisk>>,
    osds: Vec<Osd>,
    disk_options: Options,
    /// Each host's own view of the OSDs, through which it rebuilds shards.
    hosts: Mutex<BTreeMap<u32, Arc<RemoteCluster>>>,
    /// The client, then each leader.
    users: Vec<Arc<RemoteCluster>>,
    client: Arc<Cluster>,
    map: Arc<Map>,
    bug: Option<Bug>,
    next: u64,
    /// The time that a disk takes for each read or write.
    per_call: Duration,
    /// An OSD that its host does not serve.
    dead: Option<usize>,
}

fn address(host: u32) -> String {
    format!("host{host}")
}

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

fn connect(network: Arc<dyn Network>, role: Role) -> Arc<RemoteCluster> {
    RemoteCluster::new(network, role, Budget::new(16 << 20), ClientConfig { cache_bytes: 0, ..ClientConfig::networked() })
}

async fn open(disk: &Arc<SimDisk>) -> Osd {
    crate::rig::open(disk, Path::new("/osd")).await
}

impl Lab {
    async fn new(hosts: &[u64]) -> Lab {
        Self::with(hosts, 1, None).await
    }

    async fn with(hosts: &[u64], seed: u64, bug: Option<Bug>) -> Lab {
        Self::on_disks(hosts, seed, bug, Options::default()).await
    }

    async fn on_disks(hosts: &[u64], seed: u64, bug: Option<Bug>, disk_options: Options) -> Lab {
        let net = SimNetwork::new(seed);
        let user = connect(net.endpoint("client", Peer::Client(TokenId(1))), Role::Client);
        let mut lab = Lab {
            net,
            layout: vec![],
            disks: vec![],
            osds: vec![],
            disk_options,
            client: user.objects(),
            hosts: Mutex::default(),
            users: vec![user],
            map: Arc::default(),
            bug,
            next: 0,
            per_call: Duration::ZERO,
            dead: None,
        };
        for osds in hosts {
            lab.add_host(*osds).await;
        }
        lab
    }

    /// Every host numbers its devices from 0.
    async fn add_host(&mut self, osds: u64) {
        let host = self.layout.last().map_or(0, |at| at.host.0 + 1);
        for device in 0..osds {
            let id = self.osds.len() as u16;
            let disk = Arc::new(SimDisk::with(id.into(), self.disk_options));
            let options = FormatOptions { segment_bytes: 5 << 20, ..FormatOptions::new(7, OsdId(id), 100 + id as u128, 1) };
            Osd::format(&*disk, Path::new("/osd"), options).unwrap();
            self.osds.push(open(&disk).await);
            self.disks.push(disk);
            let target = Target { address: address(host), node: None };
            self.layout.push(OsdLocation { osd: OsdId(id), host: HostId(host), device: DeviceId(device), target, leaving: false });
        }
        self.serve(host);
        self.announce().await;
    }

    fn on(&self, host: u32) -> Vec<usize> {
        (0..self.layout.len()).filter(|id| self.layout[*id].host.0 == host).collect()
    }

    fn serve(&self, host: u32) {
        let osds: Vec<_> = self
            .on(host)
            .into_iter()
            .filter(|id| self.dead != Some(*id))
            .map(|id| Throttled::service(&self.osds[id], self.per_call))
            .collect();
        let osds = move || osds.clone();
        let endpoint = self.net.endpoint(&address(host), Peer::Node(NodeId(100 + host as u64)));
        let (server, sources) = (ShardServer::new(osds.clone()), connect(endpoint.clone(), Role::Client));
        server.rebuild_from(&sources.objects());
        sources.set_layout(self.layout.clone());
        if let Some(before) = self.hosts.lock().insert(host, sources) {
            before.close();
        }
        let mut handler: Arc<dyn Handler> = server;
        if let Some(bug) = self.bug {
            handler = plant(handler, osds, bug);
        }
        endpoint.serve(Service::Shard, handler);
    }

    /// Restarts every host with slow disks.
    async fn throttle(&mut self, per_call: Duration) {
        self.per_call = per_call;
        (0..=self.layout.last().unwrap().host.0).for_each(|host| self.serve(host));
        pass(1).await;
    }

    async fn announce(&self) {
        self.hosts.lock().values().for_each(|host| host.set_layout(self.layout.clone()));
        for user in &self.users {
            user.set_layout(self.layout.clone());
            user.ready().await;
        }
    }

    async fn mark_leaving(&mut self, host: u32) {
        self.on(host).into_iter().for_each(|id| self.layout[id].leaving = true);
        self.announce().await;
    }

    async fn power_cycle(&mut self, host: u32) {
        self.net.crash(&address(host));
        for id in self.on(host) {
            self.disks[id] = Arc::new(self.disks[id].crash(self.next + id as u64));
            self.osds[id] = open(&self.disks[id]).await;
        }
        self.serve(host);
    }

    /// Connects the leader of the next term.
    async fn elect(&mut self) -> Arc<RemoteCluster> {
        let number = self.users.len() as u64;
        let endpoint = self.net.endpoint(&format!("leader{number}"), Peer::Node(NodeId(number)));
        let leader = connect(endpoint, Role::Leader(Term { number, leader: number }));
        self.users.push(leader.clone());
        self.announce().await;
        leader
    }

    /// Starts repair under a new leader.
    async fn repair(&mut self) -> Arc<Repair> {
        self.repair_with(Config { page: 16, ..Config::networked() }).await
    }

    async fn repair_with(&mut self, config: Config) -> Arc<Repair> {
        let leader = self.elect().await;
        let repair = Repair::new(leader.objects(), self.map.clone(), Arc::new(ManualClock::default()), Arc::new(Kept::default()), config);
        leader.attach_repair(&repair.sink());
        repair.start();
        repair
    }

    async fn write(&mut self, count: usize, code: Code, len: u32) -> Stripes {
        let mut written = Vec::new();
        for _ in 0..count {
            self.next += 1;
            let mut write = stripe(self.next, code, len);
            write.hint.bucket = BUCKET;
            self.map.open.lock().insert(write.id);
            written.push(self.client.write(write).await.unwrap());
        }
        written
    }

    async fn publish(&self, written: Stripes) -> Stripes {
        let durable = self.client.flush(written).await.unwrap();
        for stripe in &durable {
            self.map.stripes.lock().insert(stripe.id, stripe.clone());
            self.map.open.lock().remove(&stripe.id);
        }
        durable
    }

    async fn fill(&mut self, count: usize, len: u32) -> Stripes {
        let written = self.write(count, CODE, len).await;
        self.publish(written).await
    }

    fn records(&self) -> Stripes {
        self.map.stripes.lock().values().cloned().collect()
    }

    async fn read(&self, stripes: &Stripes) {
        for stripe in stripes {
            expect(&*self.client, stripe, 0..stripe.len).await;
        }
    }

    /// Whether each stripe has k intact shards outside any one host. This looks at the OSDs directly.
    async fn survives_any_host(&self) -> bool {
        for stripe in self.records() {
            let mut hosts = Vec::new();
            for (shard, osd) in (0..).zip(&stripe.osds) {
                let held = self.osds[osd.0 as usize].verify(ShardKey { stripe: stripe.id, shard }).await;
                hosts.extend(held.is_ok_and(|head| head.digest == stripe.digest).then_some(self.layout[osd.0 as usize].host));
            }
            if self.layout.iter().any(|lost| hosts.iter().filter(|host| **host != lost.host).count() < stripe.code.k as usize) {
                return false;
            }
        }
        true
    }

    /// Every stripe is complete and in the bucket's code, and the OSDs hold nothing else.
    async fn assert_repaired(&self) {
        let records = self.records();
        for stripe in &records {
            assert_eq!((stripe.missing, stripe.code), (0, if stripe.len == CODED { CODE } else { CODE.copies() }), "{stripe:?}");
        }
        assert_eq!(self.osds.iter().map(Osd::shards).sum::<usize>(), records.iter().map(|s| s.code.n()).sum::<usize>());
        assert!(self.survives_any_host().await);
        self.read(&records).await;
    }
}
