//! A member of a networked cluster, with any combination of roles.
//!
//! A node serves its OSDs and its metadata replica, reports to the leader and stores each new map. It is also a [`Client`], for its own
//! mount and gateway. Heartbeats and the map use the control runtime, so a slow disk never makes the node look dead.

mod addresses;
mod admin;
mod disks;
mod leader;
mod probes;
mod scopes;
mod serve;
mod stop;
mod upgrade;

pub use admin::To;
pub use leader::Leader;
pub(crate) use probes::fault_of;
pub use upgrade::LevelStep;

use crate::WorkerStatus;
use crate::wire::Call;
use crate::{Client, ClientDeps, Guard, LocalOsd, Machine, Witness, rival};
use holdfast_meta_manager::{Config, Error, Heartbeat, Request, Result, knows_more};
use holdfast_meta_server::Replica;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_base::worker::Worker;
use holdfast_objstore_client::remote::ShardServer;
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, NodeId, NodeState, Secrets};
use holdfast_objstore_proto::sentences::{NODE_REMOVED, is_twin_refusal};
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_rpc::{Network, Service};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);
const RIVAL_PAUSE: Duration = Duration::from_secs(5);
const STORE_RETRY: Duration = Duration::from_secs(5);

pub struct NodeDeps {
    pub id: NodeId,
    /// The advertised address.
    pub address: String,
    /// The stored map, the founding map, or the map that a join returned.
    pub map: ClusterMap,
    /// Addresses to try besides those in the map.
    pub seeds: Vec<String>,
    /// The founder's secrets. They are imported only if the metadata has no map.
    pub secrets: Option<Secrets>,
    /// Nobody chose the code in the founding map, so it follows the layout. Only a founder uses this.
    pub automatic_code: bool,
    pub replica: Option<Arc<Replica>>,
    pub machine: Arc<dyn Machine>,
    pub witness: Arc<Witness>,
    pub network: Arc<dyn Network>,
    pub clock: Arc<dyn Clock>,
    pub budget: Budget,
    /// The memory for the clients' puts that wait for this node's OSDs.
    pub put_bytes_max: u64,
    pub objects: holdfast_objstore_client::Config,
    /// A runtime that never waits for a disk.
    pub control: Handle,
    pub config: Config,
    /// Random for each start of the process.
    pub seed: u64,
}

pub struct Node {
    id: NodeId,
    address: String,
    founding: Option<Secrets>,
    automatic_code: bool,
    replica: Option<Arc<Replica>>,
    machine: Arc<dyn Machine>,
    witness: Arc<Witness>,
    /// Set while this node leads.
    guard: Mutex<Option<Arc<Guard>>>,
    config: Config,
    client_deps: ClientDeps,
    client: Arc<Client>,
    data: Handle,
    /// The local OSDs as of the last heartbeat.
    served: Arc<Mutex<Vec<Arc<dyn ShardService>>>>,
    heartbeats: AtomicU64,
    stored: Told<MapVersion>,
    leader: Mutex<Option<Arc<Leader>>>,
    stopping: Told<bool>,
    stop_reservation: stop::Reservation,
    /// Keeps the disk reports in order.
    reporting_disks: tokio::sync::Mutex<()>,
    heartbeats_sent: Worker,
    maps_stored: Worker,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Node {
    /// Starts serving without waiting for other nodes. Shards and background work use the calling runtime.
    pub fn start(deps: NodeDeps) -> Arc<Node> {
        let NodeDeps {
            id,
            address,
            map,
            mut seeds,
            secrets,
            automatic_code,
            replica,
            machine,
            witness,
            network,
            clock,
            budget,
            put_bytes_max,
            objects,
            control,
            config,
            seed,
        } = deps;

        let served = Arc::new(Mutex::new(machine.osds().into_iter().map(|osd| osd.service).collect::<Vec<_>>()));
        let osds = served.clone();
        let shards = ShardServer::new(move || osds.lock().clone());
        shards.limit_puts(put_bytes_max);
        network.serve(Service::Shard, shards.clone());

        if let Some(replica) = &replica {
            replica.serve(&*network);
            replica.relay(network.clone());
            // The map may still have this node's former address.
            seeds.push(address.clone());
        }

        let client_deps = ClientDeps { seeds, network: network.clone(), clock, budget, objects, seed };
        let first_map = Arc::new(map.clone());
        let node = Arc::new(Node {
            id,
            address,
            founding: secrets,
            automatic_code,
            replica,
            machine,
            witness: witness.clone(),
            guard: Mutex::default(),
            config,
            client: Client::start(client_deps.clone(), map, &control, Some(witness)),
            client_deps,
            data: Handle::current(),
            served,
            heartbeats: AtomicU64::new(0),
            stored: Told::default(),
            leader: Mutex::default(),
            stopping: Told::default(),
            stop_reservation: Default::default(),
            reporting_disks: Default::default(),
            tasks: Mutex::default(),
            heartbeats_sent: Worker::new("heartbeat", "calls"),
            maps_stored: Worker::new("map-store", "maps"),
        });

        shards.rebuild_from(&node.client.objects());
        shards.check_scopes_with(Arc::new(scopes::LeaderScopes::new(&node.client.link, control.clone())));

        let leading = tokio::spawn(node.clone().lead());
        let _control = control.enter();
        network.serve(Service::Cluster, Arc::new(serve::Server(Arc::downgrade(&node))));
        *node.tasks.lock() = vec![leading, control.spawn(node.clone().participate(first_map))];
        node
    }

    pub fn id(&self) -> NodeId {
        self.id
    }

    pub fn client(&self) -> &Arc<Client> {
        &self.client
    }

    /// The background work and the manager, while this node leads.
    pub fn leader(&self) -> Option<Arc<Leader>> {
        self.leader.lock().clone().filter(|leader| !leader.background.service.is_deposed())
    }

    /// The workers that every node has, whether it leads or not.
    pub fn workers(&self) -> impl Iterator<Item = WorkerStatus> {
        self.heartbeats_sent.status().into_iter().chain(self.maps_stored.status())
    }

    /// Waits, without a limit, until a stored map has this node up with its OSDs. Fails if the cluster refuses the node.
    pub async fn ready(&self) -> Result<()> {
        let reported = async {
            loop {
                match self.report().await {
                    Err(e @ (Error::NotLeader | Error::Unavailable(_))) => tracing::warn!("waiting for the cluster: {e}"),
                    done => return done,
                }
                sleep(self.config.heartbeat_every).await;
            }
        };
        tokio::select! {
            biased;
            reason = self.client.expelled() => return Err(Error::Refused(reason)),
            done = reported => done?,
        }
        let version = self.client.map().version;
        self.stored.until(|stored| (*stored >= version).then_some(())).await;
        self.client.osds.ready().await;
        Ok(())
    }

    /// Whether a leader answers and counts this node as up.
    pub fn is_ready(&self) -> bool {
        self.client.has_leader() && self.client.map().nodes.get(&self.id).is_some_and(|node| node.state == NodeState::Up)
    }

    /// Reports the local OSDs now, and returns once the map reflects them.
    pub async fn report(&self) -> Result<()> {
        let reported = self.ask(Request::Report(self.heartbeat())).await.map(drop);
        if let Err(Error::Refused(why)) = &reported
            && is_twin_refusal(why)
        {
            self.witness.refuse(why.clone());
        }
        reported
    }

    /// Call it before an orderly [`Self::stop`]. On the leader, it can take one lease.
    pub async fn let_silent_mounts_expire(&self) {
        if let Some(leader) = self.leader() {
            leader.background.service.let_silent_mounts_expire().await;
        }
    }

    /// Stops the background work and closes the replica. The caller closes its sessions before, and the OSDs afterwards.
    pub async fn stop(&self) -> Result<()> {
        self.stopping.tell(|stopping| *stopping = true);
        let tasks = std::mem::take(&mut *self.tasks.lock());
        futures::future::join_all(tasks).await;
        self.client.stop();
        match &self.replica {
            Some(replica) => replica.shutdown().await.map_err(|e| Error::Unavailable(format!("closing the metadata: {e}"))),
            None => Ok(()),
        }
    }

    async fn stopped(&self) {
        self.stopping.until(|stopping| stopping.then_some(())).await;
    }

    fn heartbeat(&self) -> Heartbeat {
        // The lock gives a later list of OSDs a higher sequence number.
        let mut served = self.served.lock();
        let (osds, sequence) = (self.machine.osds(), self.heartbeats.fetch_add(1, Ordering::Relaxed));
        *served = osds.iter().map(|osd| osd.service.clone()).collect();
        drop(served);
        Heartbeat {
            process: self.client_deps.seed,
            sequence,
            address: self.address.clone(),
            osds: osds.into_iter().map(LocalOsd::report).collect(),
            replica_failure: self.replica_failure(),
            failed_replica_dir: self.replica.as_ref().and_then(|replica| replica.failure()).and_then(|_| self.machine.replica_dir()),
        }
    }

    fn replica_failure(&self) -> Option<String> {
        let Some(replica) = &self.replica else { return Some("the node runs without it".into()) };
        // A node without a vote must remain a candidate: it catches up only once the leader adds it as a learner.
        let is_voter = self.client.map().nodes.get(&self.id).is_some_and(|own| own.voter);
        let failure = replica.failure().map(|why| why + &self.machine.replica_remedy());
        failure.or_else(|| replica.absence().filter(|_| is_voter).map(String::from))
    }

    async fn participate(self: Arc<Self>, first_map: Arc<ClusterMap>) {
        let _running = (self.heartbeats_sent.enter(), self.maps_stored.enter());
        tokio::select! {
            biased;
            () = self.stopped() => {}
            () = self.send_heartbeats() => {}
            () = self.send_disk_reports() => {}
            () = self.store_maps(first_map) => {}
            () = self.store_levels() => {}
            () = self.announce_address() => {}
            () = self.watch_for_rival() => {}
            () = self.watch_for_other_keys() => {}
        }
    }

    /// Ends an unconfirmed restore that meets the leader it was meant to replace, as after a network partition.
    async fn watch_for_rival(&self) {
        let link = &self.client.link;
        loop {
            let leader = link.rival.until(|rival| *rival).await;
            link.rival.tell(|rival| *rival = None);
            let restored = self.replica.clone().filter(|_| self.leader().is_some() && self.machine.unconfirmed().load(Ordering::Acquire));
            // Reading the database can block.
            let own = self.id;
            match self.data.spawn(async move { rival::sole_incarnation(&*restored?, own) }).await {
                Ok(Some(incarnation)) => self.witness.refuse(rival::give_way(&link.map.get(), leader, incarnation, &self.witness).await),
                _ => tracing::warn!("{leader} still leads with metadata from before a restore or recovery; stop the former voters"),
            }
            sleep(RIVAL_PAUSE).await;
        }
    }

    /// Ends an unconfirmed restore when former voters with other keys start after it. They cannot follow it.
    async fn watch_for_other_keys(&self) {
        let link = &self.client.link;
        loop {
            sleep(RIVAL_PAUSE).await;
            if !self.machine.unconfirmed().load(Ordering::Acquire) || link.refusals.lock().is_empty() {
                continue;
            }

            let (restored, own) = (self.replica.clone(), self.id);
            if let Ok(Some(_)) = self.data.spawn(async move { rival::sole_incarnation(&*restored?, own) }).await
                && let Err(why) = rival::refuse_beside_other_keys(&*link.network, own, &link.map.get()).await
            {
                self.witness.refuse(why);
            }
        }
    }

    async fn send_heartbeats(&self) {
        loop {
            let sent = self.client.link.call_leader(Call::Heartbeat(self.heartbeat()), HEARTBEAT_TIMEOUT);
            // The outcome shows at once, so that `status` does not keep the error of an election until the next heartbeat.
            let recorded = async {
                let sent = timeout(HEARTBEAT_TIMEOUT, sent).await;
                match &sent {
                    Ok(Ok(_)) => self.heartbeats_sent.advance(1),
                    Ok(Err(e)) => self.heartbeats_sent.fail(e),
                    Err(_) => self.heartbeats_sent.fail("no leader answered in time"),
                }
                sent
            };
            // The next heartbeat replaces a failed one.
            let (sent, ()) = futures::join!(recorded, sleep(self.config.heartbeat_every));
            if matches!(sent, Ok(Err(Error::Refused(why))) if is_twin_refusal(&why)) {
                // A report waits until the leader knows whether the other process is still running.
                let _ = self.report().await;
            }
        }
    }

    async fn store_maps(&self, mut previous: Arc<ClusterMap>) {
        let link = &self.client.link;
        loop {
            let stored = self.stored.get();
            let map = link.map.until(|map| (map.version > stored).then(|| map.clone())).await;

            // The stored map may be the only record of some members, so it stays until the leader has them.
            if knows_more(&previous, &map) && !map.is_removed(self.id) {
                match self.ask(Request::AddLostMembers(Box::new(ClusterMap::clone(&previous)))).await {
                    Ok(_) => previous = map,
                    Err(e) => {
                        self.maps_stored.warn(format!("cannot report the members that the recovered cluster lacks: {e}"));
                        sleep(self.config.heartbeat_every).await;
                    }
                }
                continue;
            }

            previous = map.clone();
            let result = self.machine.store_map(map.clone()).await;
            if map.is_removed(self.id) {
                link.expelled.tell(|expelled| *expelled = Some(NODE_REMOVED));
            }

            match result {
                Ok(()) => {
                    self.maps_stored.advance(1);
                    self.stored.tell(|stored| *stored = map.version);
                }
                Err(why) => {
                    self.maps_stored.warn(format!("cannot store the cluster map: {why}"));
                    sleep(STORE_RETRY).await;
                }
            }
        }
    }
}
