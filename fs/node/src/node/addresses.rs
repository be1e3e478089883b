//! Finding other nodes after their addresses have changed, when no leader can put the new ones into the map.
//!
//! A node announces its address with an ordinary heartbeat. The receiver uses the
//! address only while it has no leader and the sender's known address does not answer. So a second process with a running node's
//! identity cannot draw others away from that node.

use super::Node;
use crate::wire::Call;
use holdfast_objstore_proto::cluster::{NodeId, NodeState};
use holdfast_objstore_rpc::Target;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

const ANNOUNCE_EVERY: Duration = Duration::from_secs(2);
/// How long a node's known address may take to answer before its announced address counts.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The receiver of an announcement probes before it replies.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(4);

impl Node {
    /// Runs until dropped.
    pub(super) async fn announce_address(&self) {
        let link = &self.client.link;
        loop {
            sleep(ANNOUNCE_EVERY).await;
            // A log on etcd knows where the leader is, even if every address has changed.
            if let Some((id, address)) = self.replica.as_ref().and_then(|replica| replica.log().leadership().leader) {
                link.set_announced(id, address);
            }
            let announce = |address| link.call(Target { address, node: None }, Call::Heartbeat(self.heartbeat()), ANNOUNCE_TIMEOUT);
            futures::future::join_all(self.audience().into_iter().map(announce)).await;
        }
    }

    /// Where nodes may be that look for this one at another address.
    fn audience(&self) -> BTreeSet<String> {
        let (link, map) = (&self.client.link, self.client.map());
        let addresses = |state| map.nodes.values().filter(move |node| node.state == state).map(|node| node.address.clone());
        let mut audience = BTreeSet::<String>::new();
        if self.leader().is_some() {
            audience.extend(addresses(NodeState::Down));
            if !audience.is_empty() {
                audience.extend(link.other_addresses());
                addresses(NodeState::Up).for_each(|address| _ = audience.remove(&address));
            }
        } else if !self.client.has_leader() && self.replica.is_some() {
            audience.extend(map.nodes.values().filter(|node| node.voter).map(|node| node.address.clone()));
            audience.extend(link.other_addresses());
        }
        audience.remove(&self.address);
        audience
    }

    /// Takes note of the address in a heartbeat that reached this node although it does not lead.
    pub(super) async fn hear_address(&self, from: NodeId, address: String) {
        let (link, map) = (&self.client.link, self.client.map());
        if from == self.id || self.client.has_leader() {
            return;
        }
        let known = map.nodes.get(&from).map(|node| node.address.clone()).into_iter().chain(link.announced(from));
        let probe = |address| link.call(Target { address, node: Some(from) }, Call::Probe, PROBE_TIMEOUT);
        let probes = futures::future::join_all(known.filter(|known| *known != address).map(probe)).await;
        if probes.iter().any(Result::is_ok) || self.client.has_leader() {
            return;
        }
        self.replica.iter().for_each(|replica| replica.log().set_address(from, address.clone()));
        link.set_announced(from, address);
    }
}
