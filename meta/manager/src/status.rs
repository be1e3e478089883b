//! The cluster's status: nodes, OSDs, health and fault tolerance.

use crate::about::Named;
use crate::census::Availability;
use crate::condition::{Condition, Severity, Verdict};
use crate::diagnosis::{Contact, Diagnosis, DiskFacts, Drain, diagnose};
use crate::manager::Manager;
use crate::members::{is_replaced, label};
use crate::policy::Health;
use crate::protocol::OsdReport;
use crate::remedy::Remedy;
use crate::risk::{Evidence, data_risks};
use holdfast_objstore_client::{Site, tolerance};
use holdfast_objstore_proto::cluster::{ClusterMap, HostId, NodeId, NodeState, OsdEntry, OsdHealth, OsdState};
use holdfast_objstore_proto::disks::Observation;
pub use holdfast_objstore_proto::scan::Tolerance;
use holdfast_objstore_proto::{Code, DeviceId, OsdId};
use holdfast_objstore_repair::Census;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::atomic::Ordering;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// `ok`, `degraded` or `failed`.
    pub health: String,
    pub reasons: Vec<String>,
    pub epoch: u64,
    pub code: String,
    pub leader: Option<NodeId>,
    pub nodes: Vec<NodeStatus>,
    pub osds: Vec<OsdStatus>,
    pub tolerance: Tolerances,
    /// What `reasons` says. Only the node that has found them has them.
    #[serde(skip)]
    pub conditions: Vec<Condition>,
    /// Only the leader has it, and only in a cluster with zones.
    #[serde(skip)]
    pub zone_tolerance: Option<crate::ZoneTolerance>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeStatus {
    pub id: NodeId,
    pub host: String,
    pub address: String,
    pub roles: Vec<String>,
    pub voter: bool,
    pub leader: bool,
    /// `joining`, `up`, `draining` or `down`.
    pub state: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OsdStatus {
    pub id: String,
    pub node: NodeId,
    pub host: String,
    pub path: String,
    /// The word of a [`DiskState`](crate::DiskState).
    pub state: String,
    pub why: Option<String>,
    pub used: u64,
    pub live: u64,
    pub free: u64,
    pub total: u64,
    pub debt: u64,
    pub allocated: u64,
    pub domain: u64,
    pub corrupt_met: u64,
    pub missing_met: u64,
    /// Only the node that has diagnosed the OSD has it.
    #[serde(skip)]
    pub remedy: Option<Remedy>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tolerances {
    pub data: Tolerance,
    pub metadata: Tolerance,
}

impl Availability {
    fn writable(&self) -> Vec<Site> {
        self.serving.iter().filter(|(id, _)| !self.leaving.contains(id)).map(|(_, &(host, device))| Site { host, device }).collect()
    }

    /// The tolerance of new stripes in the weakest of `codes`.
    pub(crate) fn tolerance(&self, codes: &BTreeSet<Code>) -> Tolerance {
        data_tolerance(codes, &self.writable(), None)
    }
}

/// The failures that both the `stored` stripes and new ones in the weakest of `codes` survive.
pub fn data_tolerance<'a>(codes: impl IntoIterator<Item = &'a Code>, writable: &[Site], stored: Option<Tolerance>) -> Tolerance {
    let of_new =
        codes.into_iter().map(|code| tolerance(*code, writable)).map(|of| Tolerance { hosts: of.hosts as u32, disks: of.disks as u32 });
    of_new.chain(stored).reduce(Tolerance::weakest).unwrap_or_default()
}

pub(crate) fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

impl ClusterStatus {
    /// The status from one node's last map. `reports` holds the OSD reports of the nodes that answered it.
    /// `refusals` holds the reasons of the nodes that refused it.
    pub fn without_leader(
        map: &ClusterMap,
        reports: &BTreeMap<NodeId, Vec<OsdReport>>,
        refusals: &BTreeMap<NodeId, String>,
    ) -> ClusterStatus {
        let mut map = map.clone();
        for (id, node) in map.nodes.iter_mut().filter(|(_, node)| node.state != NodeState::Joining) {
            node.state = if reports.contains_key(id) { NodeState::Up } else { NodeState::Down };
        }
        let mut status = ClusterStatus::of_nodes(&map, None);
        for (id, osd) in map.osds.iter().filter(|(_, osd)| osd.state != OsdState::Reserved) {
            let report = reports.get(&osd.node).and_then(|reports| reports.iter().find(|report| report.id == *id));
            status.osds.push(OsdStatus::new(&map, *id, osd, report, &diagnose(&disk_facts(&map, *id, osd, report, true))));
        }
        let voters = status.nodes.iter().filter(|node| node.voter);
        let (all, up) = (voters.clone().count(), voters.filter(|node| node.state != "down").count());
        let refusal = refusals.iter().find(|(id, _)| map.nodes.get(id).is_some_and(|node| node.roles.meta));
        let advice = match refusal {
            _ if up > all / 2 => "an election may be in progress".into(),
            Some((_, why)) => format!("other nodes are running but refuse this one, and may have a leader: {why}"),
            None => "start the others. If their addresses have changed, restart this node with --join and the new addresses. Only if they \
                     are lost for good, run holdfast cluster recover, which can lose data"
                .into(),
        };
        status.add(Condition::NoLeader(format!(": {up} of {all} voters are reachable, and {} are needed; {advice}", all / 2 + 1)));
        status
    }

    fn of_nodes(map: &ClusterMap, leader: Option<NodeId>) -> ClusterStatus {
        let (health, code) = (Health::Ok.name().into(), map.code.to_string());
        let mut status = ClusterStatus { health, epoch: map.version.epoch, code, leader, ..ClusterStatus::default() };

        for (&id, node) in &map.nodes {
            let state = match node.state {
                NodeState::Joining => "joining",
                NodeState::Up if node.leaving => "draining",
                NodeState::Up => "up",
                NodeState::Down => "down",
            };
            // A replaced node or a stopped gateway costs no redundancy by itself.
            if node.state == NodeState::Down && (node.voter || (node.roles.osd && !is_replaced(map, id))) {
                status.add(Condition::NodeDown(Named::new(id, label(id, node))));
            }

            let roles = [("meta", node.roles.meta), ("osd", node.roles.osd), ("gateway", !node.roles.meta && !node.roles.osd)];
            status.nodes.push(NodeStatus {
                id,
                host: node.host.clone(),
                address: node.address.clone(),
                roles: roles.iter().filter(|role| role.1).map(|role| role.0.into()).collect(),
                voter: node.voter,
                leader: leader == Some(id),
                state: state.into(),
            });
        }
        status
    }

    /// The reasons for a failure come first.
    fn add(&mut self, condition: Condition) {
        let at = if condition.describe().1 == Severity::Failed { 0 } else { self.conditions.len() };
        self.conditions.insert(at, condition);
        let mut verdict = Verdict::default();
        verdict.add("", [self.conditions[at].clone()]);
        self.health = Health::named(&self.health).max(verdict.health).name().into();
        self.reasons.splice(at..at, verdict.reasons);
    }
}

fn is_down(map: &ClusterMap, node: NodeId) -> bool {
    map.nodes.get(&node).is_none_or(|node| node.state == NodeState::Down)
}

/// The facts that need no census.
fn disk_facts<'a>(map: &'a ClusterMap, id: OsdId, osd: &OsdEntry, report: Option<&'a OsdReport>, answers_leader: bool) -> DiskFacts<'a> {
    let contact = match report {
        _ if is_down(map, osd.node) => Contact::NodeDown { is_out: osd.health == OsdHealth::Out },
        None => Contact::Unreported,
        Some(report) => {
            let why = report.failure.as_deref().or(report.damage.as_deref());
            Contact::Observed { observation: report.observation, why, answers_leader }
        }
    };
    let host = map.nodes.get(&osd.node).map_or("", |node| node.host.as_str());
    let drain = if osd.state == OsdState::In { Drain::No } else { Drain::Moving };
    DiskFacts { osd: id, host: Some(host), contact, drain, is_needed: true }
}

impl OsdStatus {
    fn new(map: &ClusterMap, id: OsdId, osd: &OsdEntry, report: Option<&OsdReport>, diagnosis: &Diagnosis) -> OsdStatus {
        let (node, node_down) = (map.nodes.get(&osd.node), is_down(map, osd.node));
        let serving = report.filter(|report| !node_down && report.failure.is_none());
        let (space, allocated) = serving.map(|report| (report.space, report.allocated_bytes)).unwrap_or_default();
        OsdStatus {
            id: id.to_string(),
            node: osd.node,
            host: node.map(|node| node.host.clone()).unwrap_or_default(),
            path: report.map(|report| report.path.clone()).unwrap_or_default(),
            state: diagnosis.state.word(true).into(),
            why: diagnosis.why.clone(),
            used: space.used,
            live: space.live,
            free: space.free,
            total: space.total,
            debt: space.debt,
            allocated,
            domain: osd.device.0,
            corrupt_met: 0,
            missing_met: 0,
            remedy: diagnosis.remedy(),
        }
    }
}

impl Manager {
    pub fn status(&self) -> ClusterStatus {
        let map = self.store.map();
        let osds = self.availability(&map);
        let census = self.census_for(&osds);
        let mut status = ClusterStatus::of_nodes(&map, Some(NodeId(self.store.service.term().leader)));
        self.describe_osds(&mut status, &map, &osds, census.as_deref());
        self.describe_data(&mut status, &map, &osds, census.as_deref());
        let replicas = self.describe_metadata(&mut status, &map);
        self.describe_zones(&mut status, &map, &osds, census.as_deref(), replicas);
        status
    }

    /// The default code, and the code of every bucket that is not empty.
    pub(crate) fn codes_in_use(&self, map: &ClusterMap) -> BTreeSet<Code> {
        self.store.service.status().buckets.iter().filter(|(_, used)| *used).map(|(bucket, _)| bucket.code).chain([map.code]).collect()
    }

    fn describe_osds(&self, status: &mut ClusterStatus, map: &ClusterMap, osds: &Availability, census: Option<&Census>) {
        for (id, osd) in map.osds.iter().filter(|(_, osd)| osd.state != OsdState::Reserved) {
            let report = self.liveness.lock().report(osd.node, *id).cloned();
            let damage = self.unrepaired_damage(*id);
            let mut facts = disk_facts(map, *id, osd, report.as_ref(), osds.serving.contains_key(id));
            facts.is_needed = self.deps.repair.may_name(*id);
            if facts.drain == Drain::Moving && census.is_some_and(|census| !census.refers_to(*id)) {
                facts.drain = Drain::Done;
            }
            if let (Contact::Observed { observation, why, .. }, Some(damage)) = (&mut facts.contact, &damage)
                && matches!(observation, Observation::Serving | Observation::Slow { .. })
            {
                (*observation, *why) = (Observation::Damaged, Some(damage.as_str()));
            }

            let (diagnosis, harm) = (diagnose(&facts), self.deps.repair.harm(*id));
            let shown = OsdStatus::new(map, *id, osd, report.as_ref(), &diagnosis);
            status.osds.push(OsdStatus { corrupt_met: harm.corrupt, missing_met: harm.missing, ..shown });
            if let Some(condition) = diagnosis.condition {
                status.add(condition);
            }
        }
    }

    /// Only the leader knows what reads and scrubs have found since the OSD was opened.
    fn unrepaired_damage(&self, osd: OsdId) -> Option<String> {
        // A disk is not at fault for the shards that it missed while its node was down, or that restored metadata still names.
        let harm = self.deps.repair.harm(osd);
        if harm.corrupt + harm.missing == 0 || self.deps.unconfirmed.load(Ordering::Acquire) {
            return None;
        }

        let count = self.deps.repair.suspects(osd);
        (count > 0).then(|| format!("{count} of its shards are corrupt or missing and wait for repair"))
    }

    fn describe_data(&self, status: &mut ClusterStatus, map: &ClusterMap, osds: &Availability, census: Option<&Census>) {
        let codes = self.codes_in_use(map);
        let is_external = self.deps.objects.standing().iter().any(|standing| standing.osd == OsdId::EXTERNAL);
        let evidence = Evidence::Cluster { codes: &codes, writable: if is_external { usize::MAX } else { osds.writable().len() } };
        data_risks(evidence, &self.deps.repair.progress(), census).into_iter().for_each(|condition| status.add(condition));
        // Until the census is complete, nothing is promised.
        if let Some(census) = census {
            status.tolerance.data = data_tolerance(&codes, &osds.writable(), census.tolerance);
        }
    }

    /// Returns the hosts of the working replicas, and how many replicas the metadata needs.
    fn describe_metadata(&self, status: &mut ClusterStatus, map: &ClusterMap) -> (Vec<HostId>, usize) {
        let (mut working, external) = (Vec::new(), self.store.log.external().is_some());
        for (id, node) in map.nodes.iter().filter(|(_, node)| node.roles.meta && node.state == NodeState::Up) {
            match self.liveness.lock().current(*id).and_then(|last| Some((last.replica_failure.clone()?, last.failed_replica_dir.clone())))
            {
                Some((why, dir)) => status.add(Condition::ReplicaStopped(Named::new(id, label(*id, node)), why, dir)),
                // Voters on one host may share a disk.
                None if node.voter || external => working.push((node.host_id, DeviceId(0))),
                None => {}
            }
        }

        let voters: BTreeSet<NodeId> = map.nodes.iter().filter(|(_, node)| node.voter).map(|(id, _)| *id).collect();
        let chosen = self.chosen_voters(map, &voters);
        if !external && chosen.len() > voters.len() {
            let (now, goal, waiting) = (voters.len(), chosen.len(), list(chosen.difference(&voters)));
            status.add(Condition::VotersMissing(now, goal, waiting));
        }

        status.tolerance.metadata = match voters.len() {
            _ if external => Tolerance::of(&working, 1),
            0 | 1 => Tolerance { hosts: 0, disks: (self.deps.sole_tolerance)() },
            voters => Tolerance::of(&working, voters / 2 + 1),
        };
        if self.deps.unconfirmed.load(Ordering::Acquire) {
            status.add(Condition::RecoveryUnconfirmed());
        }

        (working.into_iter().map(|(host, _)| host).collect(), if external { 1 } else { voters.len() / 2 + 1 })
    }
}
