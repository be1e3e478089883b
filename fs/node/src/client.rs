//! A process's access to a networked cluster: the metadata and object clients, kept in step with the map.

use crate::link::{LEADER_WAIT, Link, from_rpc};
use crate::wire::{Call, Reply};
use bytes::Bytes;
use holdfast_meta_client::MetaService;
use holdfast_meta_client::remote::{RemoteConfig, RemoteMeta};
use holdfast_meta_manager::{Error, Health, Result};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::level::CurrentLevel;
use holdfast_objstore_client::remote::{OsdLocation, RemoteCluster, Role};
use holdfast_objstore_client::{Cluster, Config};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, NodeId, OsdState, TokenId};
use holdfast_objstore_rpc::{self as rpc, Network, Target};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// An operator waits for this answer.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);
/// A benchmark asks while it keeps the node busy.
const HARDWARE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub struct ClientDeps {
    /// Addresses of any nodes of the cluster.
    pub seeds: Vec<String>,
    pub network: Arc<dyn Network>,
    pub clock: Arc<dyn Clock>,
    pub budget: Budget,
    pub objects: Config,
    /// Random for each start of the process.
    pub seed: u64,
}

pub struct Client {
    pub(crate) link: Arc<Link>,
    pub(crate) osds: Arc<RemoteCluster>,
    meta: Arc<RemoteMeta>,
    following: JoinHandle<()>,
}

impl Client {
    /// Returns once a node has sent the map. The client's tasks run on the calling runtime.
    pub async fn connect(deps: ClientDeps) -> Result<Arc<Client>> {
        let seeds = deps.seeds.clone();
        let client = Client::start(deps, ClusterMap::empty(Code::new(1, 0)), &Handle::current(), None);
        let link = &client.link;
        let errors = || link.seed_errors.get().iter().map(|(seed, e)| format!("{seed}: {e}")).collect::<Vec<_>>().join("; ");
        let all_refuse = link
            .seed_errors
            .until(|errors| seeds.iter().all(|seed| matches!(errors.get(seed), Some(rpc::Error::Refused(_)))).then_some(()));
        tokio::select! {
            biased;
            () = link.map.until(|map| (!map.nodes.is_empty()).then_some(())) => {}
            reason = client.expelled() => return Err(Error::Refused(reason)),
            () = all_refuse => return Err(Error::Refused(errors())),
            () = tokio::time::sleep(LEADER_WAIT) => return Err(Error::Unavailable(format!("no node of the cluster answers ({})", errors()))),
        }
        client.osds.ready().await;
        Ok(client)
    }

    /// Follows the map on `control`. OSD probes run on the calling runtime.
    pub(crate) fn start(deps: ClientDeps, map: ClusterMap, control: &Handle, witness: Option<Arc<crate::Witness>>) -> Arc<Client> {
        let ClientDeps { seeds, network, clock, budget, objects, seed } = deps;
        let map = Arc::new(map);
        // A request waits as long for the leader as for the OSDs.
        let mut config = RemoteConfig::new(seed);
        config.gateway_deadline = objects.unavailable_wait;
        let osds = RemoteCluster::new(network.clone(), Role::Client, budget, objects);
        let meta = RemoteMeta::new(network.clone(), Vec::new(), clock, config);
        let observer = {
            let (osds, meta) = (osds.clone(), meta.clone());
            move |map: Arc<ClusterMap>| {
                osds.set_layout(osd_locations(&map));
                osds.note_losses(&map);
                meta.set_incarnation(map.version.incarnation);
                meta.set_targets(meta_targets(&map));
            }
        };
        let link = Arc::new(Link::new(network, seeds, map, Arc::new(observer)).with_witness(witness).with_objects(osds.objects()));
        let follower = link.clone();
        Arc::new(Client { link, osds, meta, following: control.spawn(async move { follower.follow(seed).await }) })
    }

    pub fn meta(&self) -> Arc<dyn MetaService> {
        self.meta.clone()
    }

    /// The same as [`Client::meta`], with its metrics and its host name.
    pub fn remote_meta(&self) -> &RemoteMeta {
        &self.meta
    }

    pub fn remote_osds(&self) -> &RemoteCluster {
        &self.osds
    }

    pub fn objects(&self) -> Arc<Cluster> {
        self.osds.objects()
    }

    /// The newest map that this process has seen.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.link.map.get()
    }

    /// The cluster's format level. It follows an upgrade within a second while a leader answers.
    pub fn level(&self) -> &CurrentLevel {
        self.link.network.level()
    }

    /// Waits for a map that is newer than `seen`, and returns its version.
    pub async fn map_after(&self, seen: MapVersion) -> MapVersion {
        self.link.map.until(|map| (map.version > seen).then_some(map.version)).await
    }

    /// Whether a leader has answered in the last few seconds.
    pub fn has_leader(&self) -> bool {
        self.link.leader.get().address.is_some()
    }

    /// Why a node refuses this process, if one does.
    pub fn refusal(&self) -> Option<String> {
        self.link.refusals.lock().values().next().cloned()
    }

    /// The leader, if it has answered in the last few seconds.
    pub fn leader(&self) -> Option<NodeId> {
        let leader = self.link.leader.get();
        leader.address.map(|_| NodeId(leader.term.leader))
    }

    /// The leader's verdict. `None` if it does not answer in time.
    pub async fn health(&self) -> Option<Health> {
        if !self.has_leader() {
            return None;
        }
        let reply = tokio::time::timeout(HEALTH_TIMEOUT, self.link.call_leader(Call::Health, HEALTH_TIMEOUT)).await;
        if let Ok(Ok(Reply::Health(name))) = reply { Some(Health::named(&name)) } else { None }
    }

    /// The answer of a node's [`Machine::hardware`](crate::Machine::hardware).
    pub async fn hardware(&self, node: NodeId) -> Result<Bytes> {
        let address = self.map().nodes.get(&node).ok_or_else(|| Error::Refused(format!("there is no {node}")))?.address.clone();
        match self.link.call(Target { address, node: Some(node) }, Call::Hardware, HARDWARE_TIMEOUT).await.map_err(from_rpc)?? {
            Reply::Admin(description) => Ok(description),
            _ => Err(Error::Refused("the node gave an unexpected answer".into())),
        }
    }

    /// Whether this process's sessions reach a leader, directly or through another node.
    pub fn reaches_leader(&self) -> bool {
        self.has_leader() || self.meta.is_relayed()
    }

    /// Waits until this node is removed or this client's token is revoked or expires, and returns the reason.
    pub async fn expelled(&self) -> String {
        self.link.expelled.until(|reason| *reason).await.into()
    }

    /// Waits until this client's token no longer lists the bucket.
    pub async fn lost_bucket(&self, token: TokenId, bucket: BucketId) {
        self.link.map.until(|map| (map.scope_of(token)?.lists(bucket) == Some(false)).then_some(())).await;
    }

    /// Stops following the cluster. Dropping the client does the same.
    pub fn stop(&self) {
        self.following.abort();
        self.osds.close();
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The nodes that can lead the metadata.
pub fn meta_targets(map: &ClusterMap) -> Vec<Target> {
    map.nodes
        .iter()
        .filter(|(_, node)| node.roles.meta)
        .map(|(id, node)| Target { address: node.address.clone(), node: Some(*id) })
        .collect()
}

/// Where each OSD is served.
pub fn osd_locations(map: &ClusterMap) -> Vec<OsdLocation> {
    let located = map.osds.iter().filter(|(_, osd)| osd.state != OsdState::Reserved).filter_map(|(id, osd)| {
        let node = map.nodes.get(&osd.node)?;
        let target = Target { address: node.address.clone(), node: Some(osd.node) };
        Some(OsdLocation { osd: *id, host: node.host_id, device: osd.device, target, leaving: osd.is_leaving() })
    });
    located.collect()
}
