//! Whether the cluster keeps serving while one node is stopped.
//!
//! The answer holds for the moment in which it is given. `fs/node/src/node/stop.rs` builds the reservation on it.

use crate::manager::Manager;
use crate::members::label;
use crate::protocol::{Result, refused};
use crate::status::list;
use holdfast_objstore_client::writable_code;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{ClusterMap, HostId, NodeId, NodeState};
use std::collections::BTreeSet;

impl Manager {
    /// A sentence for each thing that would stop working without `node`.
    pub(crate) async fn obstacles_to_stopping(&self, node: NodeId) -> Result<Vec<String>> {
        let map = self.store.map();
        if !map.nodes.contains_key(&node) {
            return refused(format!("there is no {node}"));
        }
        self.await_heartbeats().await?;
        let map = self.store.map();
        if map.nodes.get(&node).is_none_or(|entry| entry.state != NodeState::Up) {
            return Ok(Vec::new());
        }
        let mut obstacles = Vec::from_iter(self.metadata_obstacle(&map, node));
        let stopping = map.osds_of(node);
        if !stopping.is_empty() {
            let staying: BTreeSet<OsdId> = self.availability(&map).serving.into_keys().filter(|id| !stopping.contains(id)).collect();
            obstacles.extend(self.write_obstacle(&map, &staying));
            obstacles.extend(self.read_obstacle(&map, &stopping, staying).await?);
        }
        Ok(obstacles)
    }

    /// Brings the map up to date. A node that has just stopped is still up in it.
    pub(crate) async fn await_heartbeats(&self) -> Result<()> {
        let map = self.store.map();
        let up = map.nodes.iter().filter(|(_, entry)| entry.state == NodeState::Up);
        futures::future::join_all(up.map(|(id, _)| self.is_alive(*id))).await.into_iter().try_for_each(|alive| alive.map(drop))
    }

    /// Until the walk ends, an OSD may lack shards that the records still name.
    pub(crate) fn is_surveying(&self) -> bool {
        self.deps.repair.progress().state == "walking" || self.deps.repair.finished_survey().is_none()
    }

    fn metadata_obstacle(&self, map: &ClusterMap, node: NodeId) -> Option<String> {
        let works =
            |id: NodeId| id != node && self.liveness.lock().current(id).is_some_and(|heartbeat| heartbeat.replica_failure.is_none());
        if self.store.log.external().is_some() {
            let has_successor = map.nodes.iter().any(|(id, entry)| entry.roles.meta && works(*id));
            return (!has_successor).then(|| "no other node with the meta role is running".into());
        }
        let leader = NodeId(self.store.service.term().leader);
        let voters: Vec<_> = self.store.log.members().into_iter().filter(|member| member.voter).collect();
        let (ready, unready): (Vec<_>, Vec<_>) = voters
            .iter()
            .filter(|voter| voter.node != node)
            .partition(|voter| works(voter.node) && (voter.caught_up || voter.node == leader));
        let needed = voters.len() / 2 + 1;
        if ready.len() >= needed {
            return None;
        }
        let names = unready.iter().filter_map(|voter| Some(label(voter.node, map.nodes.get(&voter.node)?)));
        let cause = if unready.is_empty() { String::new() } else { format!(" (down or behind: {})", list(names)) };
        Some(format!("{} of {} voters would be left, and the metadata needs {needed}{cause}", ready.len(), voters.len()))
    }

    pub(crate) fn write_obstacle(&self, map: &ClusterMap, staying: &BTreeSet<OsdId>) -> Option<String> {
        let hosts = |counts: &dyn Fn(&OsdId) -> bool| -> Vec<HostId> {
            let osds = map.osds.iter().filter(|(id, osd)| !osd.is_leaving() && counts(id));
            osds.filter_map(|(_, osd)| Some(map.nodes.get(&osd.node)?.host_id)).collect()
        };
        let (layout, available) = (hosts(&|_| true), hosts(&|id| staying.contains(id)));
        let buckets = self.store.service.status().buckets;
        let blocked = buckets.iter().filter(|(bucket, _)| writable_code(bucket.code, &layout, &available).is_none());
        let names = list(blocked.map(|(bucket, _)| format!("{} ({})", String::from_utf8_lossy(&bucket.name), bucket.code)));
        (!names.is_empty()).then(|| format!("{} OSDs would be left, and writes would wait in these buckets: {names}", available.len()))
    }

    /// Whether the census shows that every stripe survives the loss of a host, and nothing can have changed that since.
    fn census_tolerates_any_host(&self, map: &ClusterMap) -> Result<bool> {
        let (osds, repair, service) = (self.availability(map), &self.deps.repair, &self.store.service);
        let stored = self.census_for(&osds).filter(|census| !census.is_provisional).and_then(|census| census.tolerance);
        let is_unchanged =
            repair.progress().settled() && service.stripes_missing(None, 1)?.is_empty() && service.pending_reencodings()?.is_empty();
        // With two hosts, a writer that reaches only one puts every shard there.
        let hosts: BTreeSet<_> =
            map.osds.values().filter(|osd| !osd.is_leaving()).filter_map(|osd| Some(map.nodes.get(&osd.node)?.host_id)).collect();
        let protects_new = hosts.len() > 2 && osds.tolerance(&self.codes_in_use(map)).hosts > 0;
        Ok(stored.is_some_and(|stored| stored.hosts > 0) && is_unchanged && protects_new)
    }

    pub(crate) async fn read_obstacle(&self, map: &ClusterMap, stopping: &[OsdId], mut staying: BTreeSet<OsdId>) -> Result<Option<String>> {
        if self.is_surveying() {
            return Ok(Some("repair is still looking for missing shards".into()));
        }
        let is_whole = |id: &OsdId| {
            map.osds.get(id).is_some_and(|osd| self.liveness.lock().report(osd.node, *id).is_some_and(|report| report.damage.is_none()))
        };
        if staying.iter().all(is_whole) && self.census_tolerates_any_host(map)? {
            return Ok(None);
        }
        staying.retain(is_whole);
        let (mut after, mut unreadable, mut codes) = (None, 0u64, BTreeSet::new());
        while let Some(page) = self.next_stripes(&mut after).await? {
            for stripe in page.iter().filter(|stripe| stripe.osds.iter().any(|osd| stopping.contains(osd))) {
                let absent = stripe.missing | self.deps.repair.suspects_of(stripe.id);
                let left = stripe.osds.iter().enumerate().filter(|(shard, osd)| absent >> shard & 1 == 0 && staying.contains(*osd)).count();
                if left < usize::from(stripe.code.k) {
                    unreadable += 1;
                    codes.insert(stripe.code);
                }
            }
        }
        Ok((unreadable > 0).then(|| format!("{unreadable} stripes (code {}) would have too few shards to be read", list(codes))))
    }
}
