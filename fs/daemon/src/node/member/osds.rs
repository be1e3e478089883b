//! The OSDs of a member. The leader decides their membership, and the local cluster file follows the map.

use super::Member;
use crate::node::osds::{ReplaceOwnOsd, Scan, ScanOsd};
use crate::storage::osds::{Change, OsdAuthority, OsdHost, OsdState};
use anyhow::{Context, bail, ensure};
use holdfast_fs_node::osds::steps;
use holdfast_fs_node::{Change as MapChange, To};
use holdfast_meta_server::Service;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, OsdState as MapState};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl OsdAuthority for Member {
    fn metadata(&self) -> Option<Arc<Service>> {
        self.replica.as_ref().map(|replica| replica.local())
    }
    fn change<'a>(&'a self, local: &'a dyn OsdHost, change: Change) -> BoxFuture<'a, anyhow::Result<String>> {
        Box::pin(route_change(local, self, change))
    }
    fn new_osd_id(&self) -> BoxFuture<'_, anyhow::Result<OsdId>> {
        Box::pin(async { Ok(self.node.reserve_osd().await?) })
    }
    fn refuse_needed<'a>(&'a self, _: &'a dyn OsdHost, osd: &'a OsdState) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async { Ok(self.node.change(MapChange::ReleaseOsd(osd.id)).await.map(drop)?) })
    }
    fn damage(&self, osd: &OsdState) -> Option<String> {
        osd.lack()
    }
}

/// Applies the leader's decisions to the local OSDs for as long as it is polled.
pub async fn track_cluster(local: &dyn OsdHost, member: &Member) {
    let (worker, mut scans) = (member.machine.osds.workers.enter("osd-map", "checks"), Vec::new());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        worker.advance(1);
        if let Ok(_one) = local.table().change.try_lock()
            && let Err(e) = apply_map(local, member.node.id(), &member.map()).await
        {
            worker.warn(format!("cannot apply the cluster map to the local OSDs: {e:#}"));
        }
        if member.node.is_ready() {
            scans = check_repairs(local, member, scans).await;
        }
    }
}

/// Marks new and damaged OSDs as whole once the leader has scanned and repaired them. Returns the scans still awaited.
async fn check_repairs(local: &dyn OsdHost, member: &Member, earlier: Vec<(Arc<OsdState>, Scan)>) -> Vec<(Arc<OsdState>, Scan)> {
    let mut awaited = Vec::new();
    let incomplete =
        |osd: &Arc<OsdState>| osd.failure().is_none() && (osd.rebuilding() || osd.damage().is_some() || osd.lost_segments() > 0);
    for osd in local.table().list().into_iter().filter(incomplete) {
        let earlier = earlier.iter().find(|(known, _)| Arc::ptr_eq(known, &osd)).map(|(_, scan)| *scan);
        let Ok(scan) = member.forward(To::Leader, ScanOsd { osd: osd.id, earlier }).await else { continue };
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

/// Runs a change where it belongs: on this node, on the OSD's node or on the leader.
async fn route_change(local: &dyn OsdHost, member: &Member, change: Change) -> anyhow::Result<String> {
    let decision = match change {
        Change::Add(dir, format) => {
            ensure!(
                local.table().layout().member.is_some_and(|own| own.roles.osd),
                "this node does not have the osd role; nothing was changed"
            );
            return change_here(local, member, local.add(dir, format)).await;
        }
        Change::Replace(id, dir, format) if local.table().get(id).is_some() => {
            return change_here(local, member, local.replace(id, dir, format)).await;
        }
        Change::Replace(id, dir, format) => {
            let map = member.node.current_map().await?;
            let owner = map.osds.get(&id).with_context(|| format!("there is no {id}; see `holdfast disk list`"))?.node;
            ensure!(owner != member.node.id(), "{id} was never created; remove it and add another");
            if let Some(node) = map.nodes.get(&owner).filter(|_| dir.is_some()) {
                bail!("{id} is on the host {}; run this command there, because it names a path; nothing was changed", node.host);
            }
            return Ok(member.forward(To::Node(owner), ReplaceOwnOsd { osd: id, format }).await?.message);
        }
        Change::Drain(id, on) => MapChange::DrainOsd(id, on),
        Change::Remove(id) => MapChange::RemoveOsd(id),
    };

    let removed = if let MapChange::RemoveOsd(id) = decision { local.table().get(id) } else { None };
    let directory = removed.and_then(|osd| Some(osd.path.parent()?.to_path_buf()));
    let mut said = member.node.change(decision).await?;

    let _one = local.table().change.lock().await;
    let map = member.node.current_map().await?;
    apply_map(local, member.node.id(), &map).await?;

    let holds_metadata = || member.replica.is_some() && directory.as_deref() == Some(local.table().layout().home());
    if holds_metadata() {
        let obstacle = super::home::vacate(member).await.err().map_or(String::new(), |e| format!(": {e:#}"));
        let (dir, verb) = (local.table().layout().meta_dir(), if holds_metadata() { "still needs" } else { "has moved to" });
        said += &format!("; the metadata {verb} {}{obstacle}", dir.display());
    }
    Ok(said)
}

/// Runs `change` under the change lock, and reports the result to the leader.
async fn change_here(local: &dyn OsdHost, member: &Member, change: impl Future<Output = anyhow::Result<String>>) -> anyhow::Result<String> {
    let _one = local.table().begin_change().await?;
    let said = change.await?;
    if let Err(e) = member.node.report().await {
        tracing::warn!("the leader learns of the change with a later heartbeat: {e}");
    }
    Ok(said)
}

/// Closes removed OSDs and records which ones drain. The caller holds the change lock.
async fn apply_map(local: &dyn OsdHost, own: NodeId, map: &ClusterMap) -> anyhow::Result<()> {
    // A removed node exits and leaves its directories as they are.
    if !map.nodes.contains_key(&own) {
        return Ok(());
    }
    for state in local.table().list() {
        let id = state.id;
        match map.osds.get(&id).map(|osd| matches!(osd.state, MapState::Draining | MapState::Sealed)) {
            None if u32::from(id.0) < map.next_osd => {
                steps::drop_place(local, id).await?;
                let said = steps::close_removed(local, &state).await;
                tracing::info!("{said}");
            }
            Some(draining) if draining != state.draining() => {
                steps::set_draining(local, &state, draining)?;
                local.log_follows(&local.table().layout(), Vec::new()).await;
            }
            _ => {}
        }
    }
    Ok(())
}
