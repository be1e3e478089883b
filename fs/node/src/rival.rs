//! Keeps a restored or recovered node from replacing metadata that other voters still serve.
//!
//! Three checks apply in turn: the offline command looks for [`running_voters`], the restored node looks for another leader at startup and
//! until it is confirmed, and every process ignores a later incarnation while it hears from its own leader (see `Link`).
//!
//! A node that refuses a probe is not absent. It may vote, and one with other keys never learns of the later incarnation.

use crate::wire::{Call, Request, Response, is_served_level};
use crate::{Refusal, Witness};
use bytes::Bytes;
use futures::{StreamExt, stream};
use holdfast_meta_server::Replica;
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, NodeEntry, NodeId};
use holdfast_objstore_proto::sentences::{STILL_LEADS, is_rival_refusal};
use holdfast_objstore_rpc::{Message, Network, Occupant, Peer, Service, Target};
use std::sync::Arc;
use std::time::Duration;

const PROBE_WAIT: Duration = Duration::from_secs(3);
const PROBES_AT_ONCE: usize = 256;

struct Answer {
    node: NodeId,
    leads: bool,
    map: Arc<ClusterMap>,
}

async fn send(network: &dyn Network, node: Option<NodeId>, address: String, call: Call) -> Option<Message> {
    let request = Message::new(&Request { known: MapVersion::default(), call }, Bytes::new()).ok()?;
    network.channel(Target { address, node }, Service::Cluster).call(request, PROBE_WAIT).await.ok()
}

async fn call(network: &dyn Network, node: Option<NodeId>, address: String, call: Call) -> Option<Response> {
    send(network, node, address, call).await?.value().ok()
}

async fn probe(network: &dyn Network, node: NodeId, address: String) -> Option<Answer> {
    let Response { leads, map, .. } = call(network, Some(node), address, Call::Probe).await?;
    Some(Answer { node, leads: leads.is_some(), map: map? })
}

async fn probe_all(network: &dyn Network, map: &ClusterMap, wanted: impl Fn(NodeId, &NodeEntry) -> bool) -> Vec<Answer> {
    let nodes = map.nodes.iter().filter(|(id, node)| wanted(**id, node));
    let probes: Vec<_> = nodes.map(|(id, node)| probe(network, *id, node.address.clone())).collect();
    let answers: Vec<_> = stream::iter(probes).buffered(PROBES_AT_ONCE).collect().await;
    answers.into_iter().flatten().collect()
}

/// Asks the other nodes of `map`, and then those that only their newer maps list.
async fn survey(network: &dyn Network, own: NodeId, map: &ClusterMap) -> Vec<Answer> {
    let mut answers = probe_all(network, map, |id, _| id != own).await;
    if let Some(newest) = answers.iter().map(|answer| answer.map.clone()).max_by_key(|map| map.version) {
        let is_new = |id, node: &NodeEntry| id != own && map.nodes.get(&id).is_none_or(|known| known.address != node.address);
        answers.extend(probe_all(network, &newest, is_new).await);
    }
    answers
}

fn label(map: &ClusterMap, id: NodeId) -> String {
    map.nodes.get(&id).map_or(id.to_string(), |node| format!("{} ({})", node.host, node.address))
}

/// What is found at the addresses of the metadata nodes other than `own`. Any of them may have become a voter since `map`.
async fn occupants(network: &dyn Network, own: NodeId, map: &ClusterMap) -> Vec<(NodeId, Occupant)> {
    let others = map.nodes.iter().filter(|(id, node)| **id != own && node.roles.meta);
    let handshakes = Vec::from_iter(others.map(|(id, node)| occupant(network, *id, node.address.clone())));
    stream::iter(handshakes).buffered(PROBES_AT_ONCE).collect().await
}

async fn occupant(network: &dyn Network, id: NodeId, address: String) -> (NodeId, Occupant) {
    (id, network.occupant(address, PROBE_WAIT).await)
}

/// The host and address of each voter other than `own` that answers, and of each process that may be one.
pub async fn running_voters(network: &dyn Network, own: NodeId, map: &ClusterMap) -> Vec<String> {
    let votes = |answer: &&Answer| answer.leads || answer.map.nodes.get(&answer.node).is_some_and(|node| node.voter);
    let answers = survey(network, own, map).await;
    let mut running = Vec::from_iter(answers.iter().filter(votes).map(|answer| label(&answer.map, answer.node)));

    let newest = answers.iter().map(|answer| &*answer.map).chain([map]).max_by_key(|map| map.version).unwrap_or(map);
    let may_vote = |id: NodeId| newest.nodes.get(&id).is_none_or(|node| node.roles.meta) && answers.iter().all(|answer| answer.node != id);
    for (id, occupant) in occupants(network, own, newest).await {
        let finding = match occupant {
            Occupant::OtherKeys => "has the keys from before or after a rotation",
            Occupant::Peer(Peer::Node(found)) if may_vote(found) => "runs but does not serve this node",
            Occupant::Unidentified => "refuses the TLS handshake",
            Occupant::Peer(_) | Occupant::Nobody => continue,
        };
        running.push(format!("{}, which {finding}", label(newest, id)));
    }
    running
}

/// The host and address of each node other than `own` that runs, and does not show a format level that this release serves.
pub async fn unmigrated_nodes(network: &dyn Network, own: NodeId, map: &ClusterMap) -> Vec<String> {
    let others = map.nodes.iter().filter(|(id, _)| **id != own);
    let probes = Vec::from_iter(others.map(|(id, node)| unmigrated(network, *id, node.address.clone())));
    let found: Vec<_> = stream::iter(probes).buffered(PROBES_AT_ONCE).collect().await;
    found.into_iter().flatten().map(|id| label(map, id)).collect()
}

async fn unmigrated(network: &dyn Network, id: NodeId, address: String) -> Option<NodeId> {
    let is_unmigrated = match send(network, Some(id), address.clone(), Call::Probe).await {
        Some(reply) => !is_served_level(&reply.body),
        // The transport sends no request to a release that lacks the level.
        None => matches!(network.occupant(address, PROBE_WAIT).await, Occupant::Peer(Peer::Node(_)) | Occupant::Unidentified),
    };
    is_unmigrated.then_some(id)
}

/// Fails with the explanation if the nodes that have other keys could elect a leader of their own.
pub(crate) async fn refuse_beside_other_keys(network: &dyn Network, own: NodeId, map: &ClusterMap) -> Result<(), String> {
    let found = occupants(network, own, map).await.into_iter().filter(|(_, occupant)| *occupant == Occupant::OtherKeys);
    let found = Vec::from_iter(found.map(|(id, _)| id));
    let voters = Vec::from_iter(map.nodes.iter().filter(|(_, node)| node.voter).map(|(id, _)| *id));
    if found.is_empty() || found.len() == 1 && found != voters {
        return Ok(());
    }

    Err(format!(
        "other keys of this cluster are in use on {}, where the metadata from before this node's restore or recovery may still be served. \
         Stop those nodes, give all nodes the same file with --rotate-to, and start this node first",
        Vec::from_iter(found.iter().map(|id| label(map, *id))).join(", ")
    ))
}

/// Whether another node leads with a quorum. `own` is not running, so that quorum does not need its replica.
pub async fn has_other_leader(network: &dyn Network, own: NodeId, map: &ClusterMap) -> bool {
    for leader in survey(network, own, map).await.iter().filter(|answer| answer.leads) {
        let Some(entry) = leader.map.nodes.get(&leader.node) else { continue };
        // A leader answers this only under its lease.
        let status = call(network, Some(leader.node), entry.address.clone(), Call::Manager(holdfast_meta_manager::Request::Status)).await;
        if status.is_some_and(|response| response.reply.is_ok()) {
            return true;
        }
    }
    false
}

/// For a node that has lost its map: the newest one at these addresses, provided that [`has_other_leader`] holds.
pub async fn map_under_other_leader(network: &dyn Network, own: NodeId, addresses: Vec<String>) -> Option<ClusterMap> {
    let answers = futures::future::join_all(addresses.into_iter().map(|address| call(network, None, address, Call::Probe))).await;
    let map = answers.into_iter().filter_map(|answer| answer?.map).max_by_key(|map| map.version)?;
    has_other_leader(network, own, &map).await.then(|| ClusterMap::clone(&map))
}

/// For a starting node whose restore is unconfirmed, before it serves anything. Fails with the explanation if an older leader still runs.
pub async fn refuse_beside_leader(
    network: &dyn Network,
    own: NodeId,
    map: &ClusterMap,
    replica: &Replica,
    witness: &Witness,
) -> Result<(), String> {
    let Some(incarnation) = sole_incarnation(replica, own) else { return Ok(()) };
    if let Some(earlier) = witness.earlier_refusal.as_ref().filter(|r| r.incarnation == incarnation && is_rival_refusal(&r.found)) {
        return Err(explain(&format!("an earlier startup found that {}", earlier.found)));
    }
    let (answers, beside_other_keys) = futures::join!(survey(network, own, map), refuse_beside_other_keys(network, own, map));
    match answers.into_iter().find(|answer| answer.leads && answer.map.version.incarnation <= incarnation) {
        Some(leader) => Err(give_way(&leader.map, leader.node, incarnation, witness).await),
        None => beside_other_keys,
    }
}

/// The incarnation of the local metadata, if `own` is its only voter.
pub(crate) fn sole_incarnation(replica: &Replica, own: NodeId) -> Option<u32> {
    let log = replica.log();
    let is_sole = log.external().is_none() && log.members().iter().filter(|member| member.voter).map(|member| member.node).eq([own]);
    replica.incarnation().ok().filter(|_| is_sole)
}

/// Records the refusal, so that this node does not take over when the other voters next restart. Returns the explanation.
pub(crate) async fn give_way(map: &ClusterMap, leader: NodeId, incarnation: u32, witness: &Witness) -> String {
    let found = format!("{} {STILL_LEADS}", label(map, leader));
    let why = explain(&found);
    witness.remember(Refusal { incarnation, found }).await;
    why
}

fn explain(found: &str) -> String {
    format!(
        "{found}. To keep that cluster's changes, join this host again with an empty directory and remove the old node with `holdfast \
         node remove`. To discard them, stop all other voters, run `holdfast cluster recover` here, and start this node first"
    )
}
