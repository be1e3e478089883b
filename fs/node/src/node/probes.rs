//! The fresh look at the disks that precedes every permission to stop.
//!
//! An idle disk can be dead for some seconds before its node knows. The leader therefore relies only on disks that answer now.
//! A disk that is already out of service is no obstacle by itself, because the manager counts without it.

use super::{Leader, Node};
use crate::wire::{Call, Reply};
use futures::future::join_all;
use holdfast_meta_manager::{Answer, Request, Result, label};
use holdfast_objstore_base::disk::DiskError;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{NodeId, NodeState};
use std::time::Duration;
use tokio::time::timeout;

/// A busy hard disk answers well within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(7);

impl Node {
    /// The manager's obstacles to stopping `node`, and a sentence for each disk of another node that fails its probe.
    pub(super) async fn lead_stop_check(&self, leader: &Leader, from: NodeId, node: NodeId) -> Result<Answer> {
        self.check_beside(leader, from, node, Request::CheckStop(node)).await
    }

    /// The same for an OSD of the node `from`, which probes its other disks itself.
    pub(super) async fn lead_offline_check(&self, leader: &Leader, from: NodeId, osd: OsdId) -> Result<Answer> {
        self.check_beside(leader, from, from, Request::CheckOffline(osd)).await
    }

    async fn check_beside(&self, leader: &Leader, from: NodeId, node: NodeId, check: Request) -> Result<Answer> {
        let map = self.client.map();
        let others =
            map.nodes.iter().filter(|(id, entry)| **id != node && entry.state == NodeState::Up && (entry.roles.meta || entry.roles.osd));
        let others: Vec<NodeId> = others.map(|(id, _)| *id).collect();
        let probes: Vec<_> = others.iter().map(|id| self.probe_node(*id)).collect();
        let faults = join_all(probes).await;
        // The manager waits for new heartbeats, so it knows of every disk that the probes have skipped as failed.
        let mut answer = leader.manager.handle(from, check).await?;
        let now = self.client.map();
        let is_up = |id: NodeId| now.nodes.get(&id).is_some_and(|entry| entry.state == NodeState::Up);
        if let Answer::Obstacles(obstacles) = &mut answer
            && is_up(node)
        {
            for (id, faults) in others.into_iter().zip(faults).filter(|(id, _)| is_up(*id)) {
                obstacles.extend(faults.into_iter().map(|fault| format!("{}: {fault}", label(id, &map.nodes[&id]))));
            }
        }
        Ok(answer)
    }

    async fn probe_node(&self, id: NodeId) -> Vec<String> {
        match self.call_node(id, Call::ProbeDisks, CALL_TIMEOUT).await {
            Ok(Reply::Manager(Answer::Obstacles(faults))) => faults,
            _ => vec!["its disks could not be checked".into()],
        }
    }

    /// A sentence for each local disk that is in service and fails its probe.
    pub(super) async fn probe_disks(&self) -> Vec<String> {
        let mut probes = Vec::new();
        for osd in self.machine.osds() {
            // An OSD that is out of service refuses the call.
            probes.push(fault_of(osd.service.osd().to_string(), async move { osd.service.probe().await.ok().flatten() }));
        }
        let metadata = async {
            if self.replica_failure().is_some() {
                return None;
            }
            fault_of("the metadata".into(), async { self.machine.probe_metadata().await.err() }).await
        };
        let (osds, metadata) = futures::join!(join_all(probes), metadata);
        osds.into_iter().flatten().chain(metadata).collect()
    }
}

pub(crate) async fn fault_of(subject: String, probe: impl Future<Output = Option<DiskError>>) -> Option<String> {
    match timeout(PROBE_TIMEOUT, probe).await {
        Ok(error) => error.map(|error| format!("the disk of {subject} fails its check: {error}")),
        Err(_) => Some(format!("the disk of {subject} does not answer")),
    }
}
