//! The OSDs of a member. The leader decides their membership, and the local cluster file follows the map.

use super::Change;
use crate::data::Running;
use crate::member::Member;
use crate::member::forward::{Request, Scan};
use crate::osds::OsdState;
use anyhow::{Context, bail, ensure};
use holdfast_fs_node::{Change as MapChange, To};
use holdfast_objstore_host::layout::Standing;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{ClusterMap, OsdState as MapState};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Applies the leader's decisions to the local OSDs for as long as it is polled. Returns at once in a single process.
pub async fn track_cluster(running: &Running) {
    let Some(member) = running.member() else { return };
    let mut scans = Vec::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(_one) = running.osds.change.try_lock()
            && let Err(e) = running.apply_map(&member.map()).await
        {
            tracing::warn!("cannot apply the cluster map to the local OSDs: {e:#}");
        }
        if member.node.is_ready() {
            scans = check_repairs(running, member, scans).await;
        }
    }
}

/// Marks new and damaged OSDs as whole once the leader has scanned and repaired them. Returns the scans still awaited.
async fn check_repairs(running: &Running, member: &Member, earlier: Vec<(Arc<OsdState>, Scan)>) -> Vec<(Arc<OsdState>, Scan)> {
    let mut awaited = Vec::new();
    let incomplete =
        |osd: &Arc<OsdState>| osd.failure().is_none() && (osd.rebuilding() || osd.damage().is_some() || osd.lost_segments() > 0);
    for osd in running.osds.list().into_iter().filter(incomplete) {
        let earlier = earlier.iter().find(|(known, _)| Arc::ptr_eq(known, &osd)).map(|(_, scan)| *scan);
        let reply = member.forward(To::Leader, &Request::Scan { osd: osd.id, earlier }).await;
        let Some(scan) = reply.ok().and_then(|(scan, _)| serde_json::from_value::<Scan>(scan).ok()) else { continue };
        if scan.repaired {
            osd.repaired();
            // Lost segments may hold the last shards of a stripe that is beyond repair.
            if !scan.stripes_lost && osd.lost_segments() > 0 {
                osd.reuse_lost();
            }
        }
        awaited.push((osd, scan));
    }
    awaited
}

impl Running {
    /// Runs a change that belongs to the leader or to another node. `None` means that it belongs to this node.
    pub(super) async fn change_through_cluster(&self, member: &Member, change: &Change) -> anyhow::Result<Option<String>> {
        let decision = match change {
            Change::Add(..) => {
                ensure!(self.layout.member.is_some_and(|own| own.roles.osd), "this node does not have the osd role; nothing was changed");
                return Ok(None);
            }
            Change::Replace(id, ..) if self.osds.get(*id).is_some() => return Ok(None),
            Change::Replace(id, dir, format) => {
                let map = member.node.current_map().await?;
                let owner = map.osds.get(id).with_context(|| format!("there is no {id}; see `holdfast admin osd list`"))?.node;
                ensure!(owner != self.layout.node(), "{id} was never created; remove it and add another");
                if let Some(node) = map.nodes.get(&owner).filter(|_| dir.is_some()) {
                    bail!("{id} is on the host {}; run this command there, because it names a path; nothing was changed", node.host);
                }
                let reply = member.forward(To::Node(owner), &Request::Replace { osd: *id, format: *format }).await;
                return Ok(Some(reply.map_err(anyhow::Error::msg)?.0.as_str().unwrap_or_default().into()));
            }
            Change::Drain(id, on) => MapChange::DrainOsd(*id, *on),
            Change::Remove(id) => MapChange::RemoveOsd(*id),
        };
        let said = member.node.change(decision).await?;
        let _one = self.osds.change.lock().await;
        let map = member.node.current_map().await?;
        self.apply_map(&map).await?;
        Ok(Some(said))
    }

    pub(super) async fn new_osd_id(&self) -> anyhow::Result<OsdId> {
        match self.member() {
            Some(member) => Ok(member.node.reserve_osd().await?),
            None => Ok(OsdId(self.osds.layout().next_osd())),
        }
    }

    /// Closes removed OSDs and records which ones drain. The caller holds the change lock.
    async fn apply_map(&self, map: &ClusterMap) -> anyhow::Result<()> {
        // A removed node exits and leaves its directories as they are.
        if !map.nodes.contains_key(&self.layout.node()) {
            return Ok(());
        }
        for state in self.osds.list() {
            let id = state.id;
            match map.osds.get(&id).map(|osd| matches!(osd.state, MapState::Draining | MapState::Sealed)) {
                None if u32::from(id.0) < map.next_osd => {
                    self.drop_place(id).await?;
                    let said = self.close_removed(&state).await;
                    tracing::info!("{said}");
                }
                Some(draining) if draining != state.draining() => {
                    let standing = if draining { Standing::Draining } else { Standing::In };
                    self.osds.write(|places| places.iter_mut().filter(|p| p.id == id.0).for_each(|p| p.life.state = standing))?;
                    state.drain(draining);
                    self.log_follows(&self.osds.layout(), Vec::new()).await;
                }
                _ => {}
            }
        }
        Ok(())
    }
}
