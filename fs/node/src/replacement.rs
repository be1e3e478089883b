//! Keeps a replica that was replaced from voting again when its disk returns.
//!
//! Before a node starts an empty replica, a majority of the voters stores a map that says so. That majority excludes the node.
//! A node that cannot rule out a replacement from its own disks keeps out of the Raft group until it has the maps of a majority.
//! The two majorities share a voter. The group needs as many voters to work, so the check costs no availability.

use crate::link::Link;
use crate::wire::{Call, Reply};
use crate::{Client, Error, Result};
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_meta_manager::Request;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::CurrentLevel;
use holdfast_objstore_proto::cluster::{ClusterMap, MapVersion, NodeId};
use holdfast_objstore_rpc::{self as rpc, Channel, Handler, Message, Network, Peer, Release, Service, Target};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The caller has just seen a leader with a quorum. This covers an election.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Ends the earlier replicas of the node `own`, which is not running. Returns the version of its next one.
pub async fn announce_replacement(network: Arc<dyn Network>, own: NodeId, map: ClusterMap) -> Result<MapVersion> {
    let link = Link::new(network, Vec::new(), Arc::new(map), Arc::new(drop::<Arc<ClusterMap>>));
    let announce = async {
        link.call_leader(Call::Manager(Request::ReplaceReplica), CALL_TIMEOUT).await?;
        let version = link.map.get().version;
        ask_majority(&link, own, BTreeSet::new(), Call::StoreMap).await;
        Ok(version)
    };
    tokio::select! {
        biased;
        announced = timeout(ANNOUNCE_TIMEOUT, announce) => announced.map_err(|_| Error::Unavailable("too few voters answer".into()))?,
        () = link.follow(0) => unreachable!("a link follows until it is dropped"),
    }
}

/// Calls the other voters until those in `answered` are a majority in the newest map. Each answer brings its sender's map.
async fn ask_majority(link: &Link, own: NodeId, mut answered: BTreeSet<NodeId>, call: Call) {
    let (mut calls, mut asked) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let map = link.map.get();
        let voters = Vec::from_iter(map.nodes.iter().filter(|(_, node)| node.voter).map(|(id, node)| (*id, node.address.clone())));
        if voters.iter().filter(|(id, _)| answered.contains(id)).count() > voters.len() / 2 {
            return;
        }

        for (id, address) in voters {
            for address in [Some(address), link.announced(id)].into_iter().flatten() {
                let target = Target { address, node: Some(id) };
                if id != own && !answered.contains(&id) && asked.insert(target.clone()) {
                    calls.push(ask(link, target, call.clone()));
                }
            }
        }

        tokio::select! {
            biased;
            Some((target, has_answered)) = calls.next() => {
                answered.extend(target.node.filter(|_| has_answered));
                asked.remove(&target);
            }
            () = sleep(RETRY_PAUSE) => {}
        }
    }
}

async fn ask(link: &Link, target: Target, call: Call) -> (Target, bool) {
    let has_answered = matches!(link.call(target.clone(), call, CALL_TIMEOUT).await, Ok(Ok(Reply::Done)));
    if !has_answered {
        sleep(RETRY_PAUSE).await;
    }
    (target, has_answered)
}

/// Passes no message of the Raft group until [`ReplicaGate::open_if_current`] has opened it.
#[derive(Clone, Default)]
pub struct ReplicaGate {
    is_open: Arc<AtomicBool>,
}

impl ReplicaGate {
    pub fn around(&self, network: Arc<dyn Network>) -> Arc<dyn Network> {
        Arc::new(Gated { inner: network, gate: self.clone() })
    }

    /// Waits for the maps of a majority. Returns false, and stays closed, if the replica with this version was replaced.
    pub async fn open_if_current(&self, client: &Client, own: NodeId, replica: MapVersion) -> bool {
        ask_majority(&client.link, own, BTreeSet::from([own]), Call::Probe).await;
        let is_current = !client.map().has_replaced(own, replica);
        self.is_open.store(is_current, Ordering::Release);
        is_current
    }

    fn pass<'a>(&self, send: impl FnOnce() -> BoxFuture<'a, Result<Message, rpc::Error>>) -> BoxFuture<'a, Result<Message, rpc::Error>> {
        if self.is_open.load(Ordering::Acquire) {
            return send();
        }
        Box::pin(std::future::ready(Err(rpc::Error::Unreachable("the node's metadata may have been replaced".into()))))
    }
}

struct Gated<T> {
    inner: T,
    gate: ReplicaGate,
}

impl Network for Gated<Arc<dyn Network>> {
    fn channel(&self, target: Target, service: Service) -> Arc<dyn Channel> {
        Arc::new(Gated { inner: self.inner.channel(target, service), gate: self.gate.clone() })
    }

    fn serve(&self, service: Service, handler: Arc<dyn Handler>) {
        self.inner.serve(service, Arc::new(Gated { inner: handler, gate: self.gate.clone() }));
    }

    fn level(&self) -> &CurrentLevel {
        self.inner.level()
    }
}

impl Channel for Gated<Arc<dyn Channel>> {
    fn call(&self, request: Message, timeout: Duration) -> BoxFuture<'_, Result<Message, rpc::Error>> {
        self.gate.pass(|| self.inner.call(request, timeout))
    }

    fn release(&self, timeout: Duration) -> BoxFuture<'_, Result<Release, rpc::Error>> {
        self.inner.release(timeout)
    }
}

impl Handler for Gated<Arc<dyn Handler>> {
    fn handle(&self, peer: Peer, request: Message) -> BoxFuture<'_, Result<Message, rpc::Error>> {
        self.gate.pass(|| self.inner.handle(peer, request))
    }
}
