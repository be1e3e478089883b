//! The permission to stop, which at most one running node holds.
//!
//! A node first shows its own claim and then reads those of the others, so of two that ask together at least one sees the other. The
//! lower id goes first. The claim lives in the holder's memory: it outlasts a change of the leader, and ends with the process. From
//! then on, the leader's check counts that node as absent.
//!
//! A node also holds the permission while it takes an OSD offline.

use super::Node;
use super::admin::{SCAN_TIMEOUT, unexpected};
use crate::wire::{Call, Reply, StopClaim};
use futures::future::join_all;
use holdfast_meta_manager::{Answer, Request, Result, label};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, NodeState};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Longer than a graceful shutdown. A node that does not stop after all delays the others by this much.
const HELD_FOR: Duration = Duration::from_secs(300);
const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Reservation {
    asking: tokio::sync::Mutex<()>,
    closing_osd: tokio::sync::Mutex<()>,
    held_until: Mutex<Option<Instant>>,
}

impl Reservation {
    pub fn claim(&self) -> StopClaim {
        // In this order, because a node takes the permission before it stops asking.
        let is_asking = self.asking.try_lock().is_err();
        match *self.held_until.lock() {
            Some(end) if Instant::now() < end => StopClaim::Held,
            _ if self.closing_osd.try_lock().is_err() => StopClaim::Held,
            _ if is_asking => StopClaim::Asking,
            _ => StopClaim::None,
        }
    }
}

impl Node {
    /// A sentence for each reason why `node` cannot stop now. It reserves nothing.
    pub async fn obstacles_to_stopping(&self, node: NodeId) -> Result<Vec<String>> {
        let mut obstacles = self.check_stop(node).await?;
        let map = self.client.map();
        if is_up(&map, node) {
            let holders = self.claims_beside(&map, node).await.into_iter().filter(|(_, claim)| *claim == Some(StopClaim::Held));
            obstacles.extend(holders.map(|(id, _)| goes_first(&map, id)));
        }
        Ok(obstacles)
    }

    /// The same. If there is no reason, `node` holds the permission.
    pub async fn reserve_stop(&self, node: NodeId) -> Result<Vec<String>> {
        // The name of a terminating pod may no longer resolve.
        if node == self.id {
            return self.reserve_own_stop().await;
        }
        if !is_up(&*self.current_map().await?, node) {
            return self.check_stop(node).await;
        }
        match self.call_node(node, Call::ReserveStop, SCAN_TIMEOUT).await? {
            Reply::Manager(Answer::Obstacles(obstacles)) => Ok(obstacles),
            _ => unexpected(),
        }
    }

    /// Cancel-safe.
    pub(super) async fn reserve_own_stop(&self) -> Result<Vec<String>> {
        let _asking = self.stop_reservation.asking.lock().await;
        let obstacles = self.check_in_turn(Request::CheckStop(self.id)).await?;
        if obstacles.is_empty() {
            *self.stop_reservation.held_until.lock() = Some(Instant::now() + HELD_FOR);
        }
        Ok(obstacles)
    }

    /// The permission to take a local OSD offline, or the obstacles. Keep it until the heartbeats show the OSD as out of service.
    pub(crate) async fn reserve_offline(&self, osd: OsdId) -> Result<Result<tokio::sync::MutexGuard<'_, ()>, Vec<String>>> {
        let _asking = self.stop_reservation.asking.lock().await;
        let obstacles = self.check_in_turn(Request::CheckOffline(osd)).await?;
        Ok(if obstacles.is_empty() { Ok(self.stop_reservation.closing_osd.lock().await) } else { Err(obstacles) })
    }

    /// Asks the leader once no other node has a claim. The caller holds `asking`.
    async fn check_in_turn(&self, check: Request) -> Result<Vec<String>> {
        let before = self.current_map().await?;
        let claims = loop {
            let claims = self.claims_beside(&before, self.id).await;
            for &(id, claim) in &claims {
                if claim == Some(StopClaim::Held) || (claim == Some(StopClaim::Asking) && id < self.id) {
                    return Ok(vec![goes_first(&before, id)]);
                }
            }
            if claims.iter().all(|(_, claim)| *claim != Some(StopClaim::Asking)) {
                break claims;
            }
            sleep(POLL_INTERVAL).await;
        };
        let Answer::Obstacles(mut obstacles) = self.ask(check).await? else { return unexpected() };
        // The check may have relied on a silent node that holds the permission.
        let after = self.client.map();
        for (id, _) in claims.into_iter().filter(|(id, claim)| claim.is_none() && (is_up(&before, *id) || is_up(&after, *id))) {
            obstacles.push(format!("{} does not answer, and may be stopping", label(id, &before.nodes[&id])));
        }
        Ok(obstacles)
    }

    async fn check_stop(&self, node: NodeId) -> Result<Vec<String>> {
        if let Answer::Obstacles(obstacles) = self.ask(Request::CheckStop(node)).await? { Ok(obstacles) } else { unexpected() }
    }

    /// The claim of every other node, or `None` if it does not answer.
    async fn claims_beside(&self, map: &ClusterMap, node: NodeId) -> Vec<(NodeId, Option<StopClaim>)> {
        join_all(map.nodes.keys().copied().filter(|id| *id != node).map(|id| self.claim_of(id))).await
    }

    async fn claim_of(&self, id: NodeId) -> (NodeId, Option<StopClaim>) {
        let claim = match self.call_node(id, Call::StopClaim, CLAIM_TIMEOUT).await {
            Ok(Reply::StopClaim(claim)) => Some(claim),
            _ => None,
        };
        (id, claim)
    }
}

fn is_up(map: &ClusterMap, node: NodeId) -> bool {
    map.nodes.get(&node).is_some_and(|entry| entry.state == NodeState::Up)
}

fn goes_first(map: &ClusterMap, node: NodeId) -> String {
    format!("{} has reserved the next stop", label(node, &map.nodes[&node]))
}
