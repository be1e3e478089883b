//! Chooses the Raft voters, and moves the membership towards that choice one step at a time.

use crate::liveness::Liveness;
use crate::manager::{Manager, TICK};
use crate::members::is_replaced;
use crate::protocol::{Error, Result, refused};
use crate::zones::ZONES_MIN;
use holdfast_meta_log::{Member, MemberChange};
use holdfast_objstore_proto::cluster::{ClusterMap, HostId, NodeId, NodeState};
use holdfast_objstore_proto::topology::Zones;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

const AUTOMATIC_VOTERS: usize = 3;
const AUTOMATIC_VOTERS_MAX: usize = 5;
/// How long `cluster voters` waits. The change continues afterwards.
const CHANGE_WAIT: Duration = Duration::from_secs(120);

/// A node's claim to a vote, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Leader,
    Voter,
    /// A voter that is expected back.
    Absent,
    Candidate,
    /// A voter that keeps its vote only for lack of a candidate.
    Failed,
}

/// The voters that the cluster should have. `sole_tolerance` is the number of disks that the leader's metadata survives on its own.
pub(crate) fn choose(
    map: &ClusterMap,
    liveness: &Liveness,
    zones: &Zones,
    voters: &BTreeSet<NodeId>,
    leader: NodeId,
    sole_tolerance: u32,
) -> BTreeSet<NodeId> {
    let works = |id: NodeId| liveness.current(id).is_some_and(|heartbeat| heartbeat.replica_failure.is_none());
    // A new voter copies the whole database. That can wait while another voter may still fail.
    let has_spare = voters.iter().filter(|id| works(**id)).count() > voters.len() / 2 + 1;
    let overdue = |id: NodeId| {
        let (absence, is_late) = (liveness.absence(id), liveness.silence(id) >= Duration::from_millis(map.rebuild_after_ms));
        liveness.is_silent(id) && (absence.given_up || (is_late && !has_spare && absence.maintenance_until_ns.is_none()))
    };
    // A host can return as another node at another address.
    let has_stand_in = |id: NodeId| {
        let mut neighbours = map.nodes.iter().filter(|(_, node)| node.host_id == map.nodes[&id].host_id && node.roles.meta);
        liveness.is_silent(id) && neighbours.any(|(other, node)| !voters.contains(other) && !node.leaving && works(*other))
    };

    let mut ranked = Vec::new();
    for (&id, node) in map.nodes.iter().filter(|(_, node)| node.roles.meta && !node.leaving && node.state != NodeState::Joining) {
        let rank = match (voters.contains(&id), works(id)) {
            (true, _) if id == leader => Rank::Leader,
            (true, true) => Rank::Voter,
            (true, false) if liveness.current(id).is_some() || overdue(id) || is_replaced(map, id) || has_stand_in(id) => Rank::Failed,
            (true, false) => Rank::Absent,
            (false, true) => Rank::Candidate,
            (false, false) => continue,
        };
        ranked.push((rank, id, node.host_id));
    }
    ranked.sort();

    // A failed voter does not shrink a group of five, and does not help to form one.
    let counts = |rank: Rank| rank != Rank::Failed || voters.len() >= AUTOMATIC_VOTERS_MAX;
    let eligible_hosts: BTreeSet<_> = ranked.iter().filter(|(rank, ..)| counts(*rank)).map(|(.., host)| *host).collect();
    let group = if liveness.policy.five_voters && suits_five(&eligible_hosts, zones) { AUTOMATIC_VOTERS_MAX } else { AUTOMATIC_VOTERS };
    // Three voters survive the loss of one disk, and five that of two.
    let automatic = if voters.len() == 1 && sole_tolerance as usize > group / 2 { 1 } else { group };
    let wanted = map.voters_wanted.map_or(automatic, usize::from);

    let mut hosts = BTreeSet::new();
    let (mut chosen, others): (Vec<_>, Vec<_>) =
        ranked.into_iter().partition(|(rank, _, host)| *rank != Rank::Failed && hosts.insert(*host));
    // Each zone gets a voter before any zone gets another.
    let (mut counts, mut turns) = (BTreeMap::new(), BTreeMap::new());
    for (_, id, host) in &chosen {
        turns.insert(*id, *counts.entry(zones.of(*host)).and_modify(|count| *count += 1).or_insert(0usize));
    }
    chosen.sort_by_key(|(_, id, _)| turns[id]);

    // Only the operator's choice puts a new voter on a host that has one.
    chosen.extend(others.into_iter().filter(|(rank, ..)| *rank != Rank::Candidate || map.voters_wanted.is_some()));
    // Two voters stop when either fails, so a sole voter waits for two more.
    chosen.truncate(if voters.len() == 1 && chosen.len() < AUTOMATIC_VOTERS { 1 } else { wanted });

    let working = chosen.iter().filter(|(rank, ..)| !matches!(rank, Rank::Absent | Rank::Failed)).count();
    if working > chosen.len() / 2 { chosen.into_iter().map(|(_, id, _)| id).collect() } else { voters.clone() }
}

/// Whether these hosts can hold five voters, which survive the loss of a zone if three voters would.
fn suits_five(hosts: &BTreeSet<HostId>, zones: &Zones) -> bool {
    let mut sizes = BTreeMap::<_, usize>::new();
    hosts.iter().for_each(|host| *sizes.entry(zones.of(*host)).or_default() += 1);
    let zone_max = if sizes.len() >= ZONES_MIN { AUTOMATIC_VOTERS_MAX / 2 } else { usize::MAX };
    sizes.into_values().map(|size| size.min(zone_max)).sum::<usize>() >= AUTOMATIC_VOTERS_MAX
}

/// The next change on the way from `members` to the voters `chosen`.
pub(crate) fn next_step(map: &ClusterMap, members: &[Member], chosen: &BTreeSet<NodeId>) -> Option<MemberChange> {
    let member = |id: &NodeId| members.iter().find(|member| member.node == *id);
    for (id, node) in &map.nodes {
        if member(id).map_or(chosen.contains(id), |member| member.address != node.address) {
            return Some(MemberChange::Set { node: *id, address: node.address.clone() });
        }
    }
    if let Some(unused) = members.iter().find(|member| !member.voter && !chosen.contains(&member.node)) {
        return Some(MemberChange::Remove(unused.node));
    }
    let ready = chosen.iter().all(|id| member(id).is_some_and(|member| member.voter || member.caught_up));
    (ready && voters_of(members) != *chosen).then(|| MemberChange::Voters(chosen.clone()))
}

pub(crate) fn voters_of(members: &[Member]) -> BTreeSet<NodeId> {
    members.iter().filter(|member| member.voter).map(|member| member.node).collect()
}

impl Manager {
    /// The voters that the cluster should have in place of `voters`.
    pub(crate) fn chosen_voters(&self, map: &ClusterMap, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let (leader, sole_tolerance) = (NodeId(self.store.service.term().leader), (self.deps.sole_tolerance)());
        choose(map, &self.liveness.lock(), &self.deps.objects.topology().zone_ids(), voters, leader, sole_tolerance)
    }

    pub(crate) async fn adjust_voters(&self) -> Result<()> {
        let (map, members, term) = (self.store.map(), self.store.log.members(), self.store.service.term());
        if self.store.log.external().is_some() {
            // The leader is the only member of an external log. It leaves by letting another node win.
            let has_successor = map.nodes.values().any(|node| node.roles.meta && !node.leaving && node.state == NodeState::Up);
            if has_successor && map.nodes.get(&NodeId(term.leader)).is_none_or(|own| own.leaving) {
                self.store.log.hand_over().await;
            }
            return Ok(());
        }
        let Some(change) = next_step(&map, &members, &self.chosen_voters(&map, &voters_of(&members))) else { return Ok(()) };
        if matches!(change, MemberChange::Voters(_)) {
            self.replicate_unconfirmed().await?;
        }
        self.store.log.change_members(term, change.clone()).await?;
        if let MemberChange::Voters(voters) = change {
            tracing::info!("the metadata voters are now {}", crate::status::list(&voters));
        }
        Ok(())
    }

    /// A leader that does not know that the metadata is unconfirmed would delete the unreferenced shards.
    async fn replicate_unconfirmed(&self) -> Result<()> {
        if !self.deps.unconfirmed.load(Ordering::Acquire) {
            return Ok(());
        }
        self.store.confirm().await?;
        self.deps.replica.replicate_unconfirmed(&self.store.service).await.map_err(|e| Error::Unavailable(e.to_string()))
    }

    pub(crate) async fn set_voters(&self, count: u8) -> Result<String> {
        if self.store.log.external().is_some() {
            return refused("etcd replicates this cluster's metadata, and any node with the meta role can lead");
        }
        if ![1, 3, 5].contains(&count) {
            return refused("a cluster has 1, 3 or 5 voters");
        }
        if count > 1 {
            self.replicate_unconfirmed().await?;
        }

        let set = self.store.update(|map, _| {
            let able =
                map.nodes.values().filter(|node| node.roles.meta && !node.leaving && (node.voter || node.state == NodeState::Up)).count();
            if able < count.into() {
                return refused(format!("{count} voters need {count} running nodes with the meta role, and the cluster has {able}"));
            }
            map.voters_wanted = Some(count);
            Ok(())
        });
        set.await?;

        let reached = async {
            while self.store.map().nodes.values().filter(|node| node.voter).count() != usize::from(count) {
                tokio::time::sleep(TICK).await;
            }
        };
        match tokio::time::timeout(CHANGE_WAIT, reached).await {
            Ok(()) => Ok(format!("the metadata has {count} {}", if count == 1 { "voter" } else { "voters" })),
            Err(_) => Err(Error::Unavailable("the change of voters is still in progress; holdfast status shows the current voters".into())),
        }
    }
}
