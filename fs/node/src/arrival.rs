//! A starting node's first contact with the cluster, before it opens its metadata or serves anything.
//!
//! The node shows its history to the leader, and looks for a running process with its own id. Nodes that do not answer are skipped:
//! the leader makes both checks again when it meets the node.

use crate::Witness;
use crate::link::Link;
use crate::wire::{Call, Testimony};
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_meta_manager::twin_refusal;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId};
use holdfast_objstore_rpc::{Network, Occupant, Target};
use std::sync::Arc;
use std::time::Duration;

const LEADER_WAIT: Duration = Duration::from_secs(1);
const TWIN_WAIT: Duration = Duration::from_secs(2);

/// Fails with the explanation if the node `id` is already running elsewhere. `address` is this process's own.
pub async fn announce(network: Arc<dyn Network>, id: NodeId, address: &str, map: ClusterMap, witness: &Witness) -> Result<(), String> {
    let others: Vec<_> = crate::meta_targets(&map).into_iter().filter(|target| target.node != Some(id)).collect();
    let (link, history) =
        (Link::new(network, Vec::new(), Arc::new(map), Arc::new(drop::<Arc<ClusterMap>>)), Testimony::Show(witness.history()));
    let mut calls: FuturesUnordered<_> = others.into_iter().map(|target| link.testify(target, history.clone(), LEADER_WAIT)).collect();
    while calls.next().await.is_some() && link.leader.get().address.is_none() {}
    // The replies have brought the newest map.
    let Some(known) = link.map.get().nodes.get(&id).map(|node| node.address.clone()).filter(|known| known != address) else {
        return Ok(());
    };
    match link.call(Target { address: known.clone(), node: Some(id) }, Call::Probe, TWIN_WAIT).await {
        Ok(_) => Err(twin_refusal(id, &known)),
        Err(_) if link.network.occupant(known.clone(), TWIN_WAIT).await == Occupant::OtherKeys => Err(format!(
            "a node with other keys of this cluster runs at {known}, the former address of {id}, and these directories may be a copy of \
             it; stop that node, or give both the same file with --rotate-to"
        )),
        Err(_) => Ok(()),
    }
}
