//! The nodes of a cluster as witnesses, from the leader's side.

use super::{Guard, NODE_PAUSE, WITNESS_WAIT, repeat};
use crate::History;
use crate::link::Link;
use crate::wire::Testimony;
use futures::StreamExt;
use holdfast_meta_server::Replica;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::CurrentLevel;
use holdfast_objstore_proto::cluster::NodeId;
use holdfast_objstore_rpc::{Channel, Error, Handler, IsQueued, Message, Network, Release, Service, Target};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const NODES_AT_ONCE: usize = 256;

pub(crate) struct Peers {
    own: NodeId,
    link: Arc<Link>,
    replica: Arc<Replica>,
    /// The nodes that have agreed, with the last command that each was told.
    agreed: Mutex<BTreeMap<NodeId, u64>>,
}

impl Peers {
    pub fn new(own: NodeId, link: Arc<Link>, replica: Arc<Replica>) -> Peers {
        Peers { own, link, replica, agreed: Mutex::default() }
    }

    pub(super) fn has_other_voters(&self) -> bool {
        self.replica.log().members().iter().any(|member| member.voter && member.node != self.own)
    }

    fn name(&self, node: NodeId) -> String {
        self.link.map.get().nodes.get(&node).map_or(node.to_string(), |entry| format!("{node} (host {})", entry.host))
    }
}

impl Guard {
    /// Compares the run with the history that a starting node has sent.
    pub(crate) async fn hear(&self, node: NodeId, history: &History) {
        let Some(peers) = &self.peers else { return };
        peers.agreed.lock().remove(&node);
        // The node is asked again before its OSDs are used.
        let _ = self.compare(&peers.name(node), history).await;
    }

    pub(super) async fn check_nodes(&self) {
        self.for_each_node(|peers, node, target| async move { self.admit(peers, node, &target, WITNESS_WAIT).await.is_ok() }).await;
    }

    pub(super) async fn track_nodes(&self) {
        let check = || async {
            self.check_nodes().await;
            true
        };
        // Two loops, so that a dead node does not delay the updates of the others.
        futures::join!(repeat(NODE_PAUSE, check), repeat(NODE_PAUSE, || self.update_nodes()));
    }

    /// Returns whether there was anything to do.
    pub(super) async fn update_nodes(&self) -> bool {
        let update = self.for_each_node(|peers, node, target| async move {
            let told = peers.agreed.lock().get(&node).copied();
            let Some((history, last)) = told.and_then(|told| self.news(told)) else { return false };
            match self.exchange(peers, node, &target, Testimony::Store(history), WITNESS_WAIT).await {
                Ok(()) => _ = peers.agreed.lock().entry(node).and_modify(|told| *told = last),
                Err(_) => _ = peers.agreed.lock().remove(&node),
            }
            true
        });
        update.await
    }

    /// Runs `step` for each other node. Returns whether any step returned true.
    async fn for_each_node<'a, F: Future<Output = bool>>(&'a self, step: impl Fn(&'a Peers, NodeId, Target) -> F) -> bool {
        let Some(peers) = &self.peers else { return false };
        let map = peers.link.map.get();
        let others = map.nodes.iter().filter(|(id, _)| **id != peers.own);
        let steps: Vec<F> = others.map(|(id, node)| step(peers, *id, Target { address: node.address.clone(), node: Some(*id) })).collect();
        futures::stream::iter(steps).buffer_unordered(NODES_AT_ONCE).collect::<Vec<_>>().await.contains(&true)
    }

    /// Succeeds if the node has agreed, now or earlier.
    async fn admit(&self, peers: &Peers, node: NodeId, target: &Target, timeout: Duration) -> Result<(), Error> {
        if node != peers.own && !peers.agreed.lock().contains_key(&node) {
            self.exchange(peers, node, target, Testimony::Ask, timeout).await?;
            peers.agreed.lock().entry(node).or_default();
        }
        if self.is_stale() { Err(Error::Unreachable("this leader's metadata is stale".into())) } else { Ok(()) }
    }

    async fn exchange(&self, peers: &Peers, node: NodeId, target: &Target, sent: Testimony, timeout: Duration) -> Result<(), Error> {
        let history = peers.link.testify(target.clone(), sent, timeout).await?;
        self.compare(&peers.name(node), &history).await.map_err(|e| Error::Unreachable(e.to_string()))
    }
}

/// The leader's network to the OSDs. A node is unreachable until it has agreed.
pub(crate) struct GuardedNetwork {
    pub network: Arc<dyn Network>,
    pub guard: Arc<Guard>,
}

impl Network for GuardedNetwork {
    fn channel(&self, target: Target, service: Service) -> Arc<dyn Channel> {
        Arc::new(GuardedChannel { channel: self.network.channel(target.clone(), service), target, guard: self.guard.clone() })
    }

    fn serve(&self, service: Service, handler: Arc<dyn Handler>) {
        self.network.serve(service, handler);
    }

    fn level(&self) -> &CurrentLevel {
        self.network.level()
    }
}

struct GuardedChannel {
    channel: Arc<dyn Channel>,
    target: Target,
    guard: Arc<Guard>,
}

impl Channel for GuardedChannel {
    fn sibling(&self) -> Option<Arc<dyn Channel>> {
        Some(Arc::new(GuardedChannel { channel: self.channel.sibling()?, target: self.target.clone(), guard: self.guard.clone() }))
    }

    fn release(&self, timeout: Duration) -> BoxFuture<'_, Result<Release, Error>> {
        self.channel.release(timeout)
    }

    fn call(&self, request: Message, timeout: Duration) -> BoxFuture<'_, Result<Message, Error>> {
        self.call_while(request, timeout, &|_| false)
    }

    fn call_while<'a>(&'a self, request: Message, timeout: Duration, is_queued: IsQueued<'a>) -> BoxFuture<'a, Result<Message, Error>> {
        Box::pin(async move {
            let (peers, node) = self.guard.peers.as_ref().zip(self.target.node).expect("a leader calls the OSDs of a known node");
            Box::pin(self.guard.admit(peers, node, &self.target, timeout)).await?;
            // After a lost connection, either side may have been restored from a snapshot.
            self.channel.call_while(request, timeout, is_queued).await.inspect_err(|_| _ = peers.agreed.lock().remove(&node))
        })
    }
}
