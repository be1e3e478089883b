//! Failure detection: turns heartbeats, and their absence, into node states and OSD health.
//!
//! Silence is counted in the manager's ticks, so a stall of the leader itself marks nobody down. A new leader starts every count at zero.

use crate::members::is_replaced;
use crate::policy::Outage;
use crate::protocol::{Heartbeat, OsdReport};
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, NodeState, OsdEntry, OsdHealth, OsdState};
use holdfast_objstore_proto::disks::Observation;
use holdfast_objstore_proto::outage::{Absence, OutagePolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) struct Liveness {
    down_after: Duration,
    nodes: BTreeMap<NodeId, Contact>,
    /// How long each unavailable OSD has been so.
    outages: BTreeMap<OsdId, Duration>,
    pub policy: OutagePolicy,
    /// The offline OSDs, and whether the rebuild of each is due.
    pub offline: BTreeMap<OsdId, bool>,
}

#[derive(Default)]
struct Contact {
    last: Option<Heartbeat>,
    count: u64,
    silence: Duration,
}

impl Liveness {
    pub fn new(down_after: Duration) -> Liveness {
        Liveness { down_after, nodes: BTreeMap::new(), outages: BTreeMap::new(), policy: OutagePolicy::default(), offline: BTreeMap::new() }
    }

    pub fn record(&mut self, node: NodeId, heartbeat: Heartbeat) {
        let contact = self.nodes.entry(node).or_default();
        if contact.last.as_ref().is_none_or(|last| last.process != heartbeat.process || last.sequence < heartbeat.sequence) {
            *contact = Contact { last: Some(heartbeat), count: contact.count + 1, silence: Duration::ZERO };
        }
    }

    /// The address of another process that holds this node's identity and has not fallen silent.
    pub fn rival(&self, node: NodeId, heartbeat: &Heartbeat) -> Option<String> {
        self.current(node)
            .filter(|last| last.process != heartbeat.process && last.address != heartbeat.address)
            .map(|last| last.address.clone())
    }

    pub fn advance(&mut self, map: &ClusterMap, elapsed: Duration) {
        self.nodes.retain(|id, _| !map.is_removed(*id));
        for id in map.nodes.keys() {
            self.nodes.entry(*id).or_default().silence += elapsed;
        }
        let unavailable = map.osds.iter().filter(|(_, osd)| osd.health != OsdHealth::Up && osd.state != OsdState::Reserved);
        let missing = unavailable.filter(|(id, osd)| !self.is_locked(osd.node, **id));
        self.outages = missing.map(|(id, _)| (*id, self.outages.get(id).copied().unwrap_or_default() + elapsed)).collect();
    }

    fn is_locked(&self, node: NodeId, osd: OsdId) -> bool {
        self.current(node).and(self.report(node, osd)).is_some_and(|report| report.observation == Observation::Locked)
    }

    /// The number of heartbeats from the node in this term.
    pub fn heartbeats(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |contact| contact.count)
    }

    pub fn silence(&self, node: NodeId) -> Duration {
        self.nodes.get(&node).map_or(Duration::ZERO, |contact| contact.silence)
    }

    pub fn is_silent(&self, node: NodeId) -> bool {
        self.silence(node) >= self.down_after
    }

    /// The node's last heartbeat, unless it has fallen silent.
    pub fn current(&self, node: NodeId) -> Option<&Heartbeat> {
        self.nodes.get(&node)?.last.as_ref().filter(|_| !self.is_silent(node))
    }

    /// The last report of an OSD, however old.
    pub fn report(&self, node: NodeId, osd: OsdId) -> Option<&OsdReport> {
        self.nodes.get(&node)?.last.as_ref()?.osds.iter().find(|report| report.id == osd)
    }

    pub fn absence(&self, node: NodeId) -> Absence {
        self.policy.absences.get(&node).copied().unwrap_or_default()
    }

    /// The OSDs with no known fault but their node's silence. It includes the working ones, so repair knows of them before they are out.
    pub fn expected_back(&self, map: &ClusterMap) -> BTreeSet<OsdId> {
        let awaited: BTreeSet<NodeId> =
            map.nodes.keys().copied().filter(|id| !self.absence(*id).given_up && !is_replaced(map, *id)).collect();
        let has_failed = |id: OsdId, osd: &OsdEntry| match self.report(osd.node, id) {
            Some(report) => report.failure.is_some(),
            None => osd.health != OsdHealth::Up && map.nodes[&osd.node].state == NodeState::Up,
        };
        map.osds
            .iter()
            .filter(|(id, osd)| osd.state == OsdState::In && awaited.contains(&osd.node) && !has_failed(**id, osd))
            .map(|(id, _)| *id)
            .collect()
    }

    pub fn apply(&self, map: &mut ClusterMap) {
        for (id, node) in &mut map.nodes {
            if let Some(heartbeat) = self.current(*id) {
                node.state = NodeState::Up;
                node.address.clone_from(&heartbeat.address);
            } else if self.is_silent(*id) && node.state == NodeState::Up {
                node.state = NodeState::Down;
            }
        }

        let is_out = |id: &OsdId, node: NodeId| {
            let is_lost = is_replaced(map, node) || self.current(node).and(self.report(node, *id)).is_some_and(|report| report.lost);
            let absence = self.absence(node);
            let missing = self.outages.get(id).copied().filter(|_| absence.maintenance_until_ns.is_none());
            let outage = match self.offline.get(id) {
                _ if is_lost || absence.given_up => Some(Outage::Permanent),
                Some(is_due) => missing.filter(|_| *is_due).map(|_| Outage::Permanent),
                None => missing.map(Outage::Missing),
            };
            outage.is_some_and(|outage| outage.is_out(map))
        };
        let out: BTreeSet<OsdId> = map.osds.iter().filter(|(id, osd)| is_out(id, osd.node)).map(|(id, _)| *id).collect();

        for (id, osd) in &mut map.osds {
            let heard = self.current(osd.node).is_some();
            let report = self.report(osd.node, *id).filter(|_| heard);
            if osd.state == OsdState::Reserved && report.is_some() {
                osd.state = OsdState::In;
            }
            if osd.state == OsdState::Reserved || !(heard || self.is_silent(osd.node)) {
                continue;
            }
            match report {
                Some(report) if report.failure.is_none() => (osd.health, osd.device) = (OsdHealth::Up, report.device),
                _ if out.contains(id) => osd.health = OsdHealth::Out,
                _ if osd.health == OsdHealth::Up => osd.health = OsdHealth::Down,
                _ => {}
            }
        }
    }
}
