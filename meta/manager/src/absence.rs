//! How long a silent node is expected back, and the operator's commands that change it.
//!
//! | The node is | Its shards | Its vote |
//! |---|---|---|
//! | In maintenance, or down for less than the rebuild delay | Stay | Stays |
//! | Down for longer | Are rebuilt up to one spare shard per stripe | Moves if no further voter may fail |
//! | Given up, after a day or on command | Are all rebuilt | Moves |

use crate::about::Named;
use crate::condition::Condition;
use crate::manager::Manager;
use crate::members::label;
use crate::protocol::{Result, refused};
use holdfast_meta_server::Service;
use holdfast_objstore_base::units::format_duration;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, NodeState};
use holdfast_objstore_proto::meta::Command;
use holdfast_objstore_proto::outage::{Absence, OutagePolicy};
use std::time::Duration;

/// Most hosts are repaired within a day. Rebuilding a large one takes longer, and its return copies everything back.
const GIVE_UP_AFTER: Duration = Duration::from_secs(24 * 3600);
/// A forgotten flag must not suspend repair for long.
pub const MAINTENANCE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// Records the defaults of a new cluster. Call it before the first map is committed.
pub async fn begin_outage_policy(service: &Service) -> Result<()> {
    store(service, &OutagePolicy { five_voters: true, ..OutagePolicy::default() }).await
}

async fn store(service: &Service, policy: &OutagePolicy) -> Result<()> {
    service.propose(Command::SetOutagePolicy(Box::new(policy.clone()))).await?;
    Ok(())
}

fn give_up_at_ns(map: &ClusterMap, absence: &Absence) -> Option<u64> {
    let delay_ns = map.rebuild_after_ms.saturating_mul(1_000_000).max(GIVE_UP_AFTER.as_nanos() as u64);
    Some(absence.down_since_ns?.saturating_add(delay_ns).max(absence.maintenance_until_ns.unwrap_or(0)))
}

/// Brings the absences in line with the map and the time.
pub(crate) fn advance(policy: &mut OutagePolicy, map: &ClusterMap, now_ns: u64) {
    let before = std::mem::take(&mut policy.absences);
    for (id, node) in &map.nodes {
        let (mut absence, is_down) = (before.get(id).copied().unwrap_or_default(), node.state == NodeState::Down);
        absence.maintenance_until_ns.take_if(|until_ns| *until_ns <= now_ns);
        // A time in the future comes from a clock that was wrong.
        absence.down_since_ns = is_down.then(|| absence.down_since_ns.unwrap_or(now_ns).min(now_ns));
        absence.given_up = is_down && (absence.given_up || give_up_at_ns(map, &absence) <= Some(now_ns));
        if absence != Absence::default() {
            policy.absences.insert(*id, absence);
        }
    }
}

impl Manager {
    /// Applies `edit` and the passage of time, and commits any change. Cancel it only when the term ends.
    pub(crate) async fn update_absences(&self, edit: impl FnOnce(&mut OutagePolicy)) -> Result<()> {
        let _one = self.updating_absences.lock().await;
        let before = self.liveness.lock().policy.clone();
        let mut policy = before.clone();
        edit(&mut policy);
        advance(&mut policy, &self.store.map(), self.deps.clock.wall_ns());
        if policy != before {
            store(&self.store.service, &policy).await?;
            self.liveness.lock().policy = policy;
        }
        let expected = self.liveness.lock().expected_back(&self.store.map());
        self.deps.repair.expect_back(expected);
        Ok(())
    }

    /// The label of a node whose absence may be changed.
    async fn check_absence_change(&self, id: NodeId) -> Result<String> {
        self.store.confirm().await?;
        self.store.map().nodes.get(&id).map_or_else(|| refused(format!("there is no {id}")), |node| Ok(label(id, node)))
    }

    pub(crate) async fn set_maintenance(&self, id: NodeId, duration: Duration) -> Result<String> {
        let name = self.check_absence_change(id).await?;
        if duration > MAINTENANCE_MAX {
            return refused("maintenance lasts at most 7 days; repeat the command to extend it");
        }
        let until_ns = (!duration.is_zero()).then(|| self.deps.clock.wall_ns() + duration.as_nanos() as u64);
        let set = self.update_absences(|policy| {
            let absence = policy.absences.entry(id).or_default();
            absence.maintenance_until_ns = until_ns;
            absence.given_up &= until_ns.is_none();
        });
        set.await?;
        Ok(match until_ns {
            Some(_) => format!("{name} is in maintenance for {}: its absence starts no rebuild", format_duration(duration)),
            None => format!("{name} is not in maintenance"),
        })
    }

    pub(crate) async fn rebuild_node(&self, id: NodeId) -> Result<String> {
        let name = self.check_absence_change(id).await?;
        if self.is_alive(id).await? {
            return refused(format!("{name} is running; `holdfast node remove` moves its data away"));
        }
        let set = self.update_absences(|policy| {
            let absence = policy.absences.entry(id).or_default();
            (absence.maintenance_until_ns, absence.given_up) = (None, true);
        });
        set.await?;
        Ok(format!("all shards of {name} are rebuilt on the other nodes, as far as they fit; the node may still return"))
    }

    /// What happens next to each node that is down or in maintenance.
    pub fn absence_notes(&self) -> Vec<Condition> {
        let (map, now_ns, liveness) = (self.store.map(), self.deps.clock.wall_ns(), self.liveness.lock());
        let left = |at_ns: u64| format_duration(Duration::from_secs(at_ns.saturating_sub(now_ns).div_ceil(60_000_000_000) * 60));
        let expected = liveness.expected_back(&map);
        let note = |(id, absence): (&NodeId, &Absence)| {
            let name = Named::new(id, label(*id, map.nodes.get(id)?));
            if let Some(until_ns) = absence.maintenance_until_ns {
                return Some(Condition::NodeInMaintenance(name, left(until_ns)));
            }
            let at_ns = give_up_at_ns(&map, absence).filter(|_| map.osds_of(*id).iter().any(|osd| expected.contains(osd)))?;
            Some(Condition::NodeExpectedBack(name, left(at_ns), id.0))
        };
        liveness.policy.absences.iter().filter_map(note).collect()
    }
}
