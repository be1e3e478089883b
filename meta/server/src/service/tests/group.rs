//! Three replicas on the simulated network, for tests of remote sessions.

use super::restart::{CLUSTER, log_config};
use super::rig::{Client, config};
use crate::{Deps, Replica, Service, format, format_joining};
use holdfast_meta_client::remote::{RemoteConfig, RemoteMeta};
use holdfast_meta_log::{MemberChange, raft};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_proto::cluster::{NodeId, TokenId};
use holdfast_objstore_rpc::sim::SimNetwork;
use holdfast_objstore_rpc::{Peer, Target};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub const NODES: [&str; 3] = ["node1", "node2", "node3"];

struct TokioClock(Instant);

impl Clock for TokioClock {
    fn wall_ns(&self) -> u64 {
        1_700_000_000_000_000_000 + self.boot_ns()
    }
    fn boot_ns(&self) -> u64 {
        self.0.elapsed().as_nanos() as u64
    }
}

pub async fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    for _ in 0..6000 {
        if let Some(found) = look() {
            return found;
        }
        sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting until {what}");
}

pub fn target(address: &str) -> Target {
    Target { address: address.into(), node: None }
}

pub fn peer(client: &str) -> Peer {
    Peer::Client(TokenId(client.bytes().map(u64::from).sum()))
}

pub struct Group {
    pub net: SimNetwork,
    pub replicas: Vec<Arc<Replica>>,
    clock: Arc<TokioClock>,
}

impl Group {
    pub async fn new(seed: u64) -> Self {
        let mut group = Self { net: SimNetwork::new(seed), replicas: Vec::new(), clock: Arc::new(TokioClock(Instant::now())) };
        for (node, address) in (1..).zip(NODES) {
            let (disk, dir, clock) = (Arc::new(SimDisk::new(seed)), Path::new("meta"), group.clock.clone());
            let mut log = raft::Config { node, address: address.into(), ..log_config() };
            // The paused clock does not wait for other threads.
            log.log.blocking = holdfast_meta_log::Blocking::Here;
            match node {
                1 => format(disk.clone(), dir, CLUSTER, clock.clone(), log.clone()).await.unwrap(),
                _ => format_joining(disk.clone(), dir, CLUSTER, log.clone()).await.unwrap(),
            }
            let endpoint = group.net.endpoint(address, Peer::Node(NodeId(node)));
            log.group = Some(raft::Group::new(endpoint.clone()));
            let replica =
                Replica::open(Deps { disk, dir: dir.into(), cluster: Some(CLUSTER), clock, config: config(), log }).await.unwrap();
            replica.serve(&*endpoint);
            replica.relay(endpoint);
            group.replicas.push(replica);
            group.change(MemberChange::Set { node: NodeId(node), address: address.into() }).await;
        }
        until("all have caught up", || group.replicas[0].log().members().iter().all(|m| m.caught_up).then_some(())).await;
        group.change(MemberChange::Voters((1..=3).map(NodeId).collect())).await;
        group
    }

    async fn change(&self, change: MemberChange) {
        let leader = self.leader().await;
        leader.core.log.change_members(leader.term(), change).await.unwrap();
    }

    fn latest(&self) -> Option<Arc<Service>> {
        self.replicas.iter().filter_map(|replica| replica.leader()).max_by_key(|service| service.term())
    }

    pub async fn leader(&self) -> Arc<Service> {
        until("a member leads", || self.latest()).await
    }

    /// Makes the leader's packets vanish, and returns its successor.
    pub async fn fail_over(&self) -> Arc<Service> {
        let old = self.leader().await.term();
        NODES.iter().for_each(|node| self.net.rejoin(node));
        self.net.isolate(NODES[old.leader as usize - 1]);
        until("another member leads", || self.latest().filter(|service| service.term() > old)).await
    }

    pub fn remote(&self, client: &str) -> Arc<RemoteMeta> {
        RemoteMeta::new(self.net.endpoint(client, peer(client)), NODES.map(target).into(), self.clock.clone(), RemoteConfig::new(1))
    }

    pub async fn mount(&self, client: &str) -> Client {
        Client::mount_at(&*self.remote(client), client).await
    }

    pub async fn gateway(&self, client: &str) -> Client {
        Client::gateway_at(&*self.remote(client)).await
    }
}
