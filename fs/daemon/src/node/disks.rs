//! The calls of `disk offline`, `disk online` and `disk clear`, and the disk records in the status.

mod database;

use super::call::{AnyNode, Leader, Need, call};
use super::osds::osd_id;
use super::{LocalNode, Mode, Status};
use crate::api::{self, Kind, Result, Rpc};
use crate::storage::osds::{OsdHost, OsdManager, OsdTable};
use holdfast_fs_node::osds::offline::{self, Cluster};
use holdfast_fs_node::osds::steps;
use holdfast_fs_node::{To, label};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_base::units::format_duration;
use holdfast_objstore_host::layout::{Layout, OsdPlace};
use holdfast_objstore_host::osd::Opened;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::cluster::{NodeId, NodeState};
use holdfast_objstore_proto::disks::ErrorCounts;
use holdfast_objstore_proto::sentences::OSD_OFFLINE;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

call!(api::TakeOsdOfflineRequest, AnyNode, take_offline, |r| {
    api::require(r.duration_ms > 0, "the delay before the rebuild must be above zero")?;
    Need::Full.setting(format!("take osd.{} offline for {}", r.osd, format_duration(Duration::from_millis(r.duration_ms))))
});
async fn take_offline(r: api::TakeOsdOfflineRequest, node: &LocalNode) -> Result<api::Outcome> {
    let id = osd_id(r.osd)?;
    if let Some(owner) = other_owner(node, id).await? {
        return forward(node, owner, r).await;
    }
    let local = Local::of(node);
    let lasts = Duration::from_millis(r.duration_ms);
    let mut message = node.data.spawn(async move { offline::take_offline(&local, local.mode.cluster(), id, lasts).await }).await??;
    let layout = node.storage.osds.layout();
    if let Some(place) = layout.place(id).filter(|place| place.device.is_none() && !layout.is_idle(place.dir)) {
        message += &format!("; the rest of {} is still in use", layout.dirs[place.dir].display());
    }
    Ok(api::Outcome { message })
}

call!(api::BringOsdOnlineRequest, AnyNode, bring_online, |r| Need::Full.setting(format!("bring osd.{} online", r.osd)));
async fn bring_online(r: api::BringOsdOnlineRequest, node: &LocalNode) -> Result<api::Outcome> {
    let id = osd_id(r.osd)?;
    if let Some(owner) = other_owner(node, id).await? {
        return forward(node, owner, r).await;
    }
    let local = Local::of(node);
    let message = node.data.spawn(async move { offline::bring_online(&local, local.mode.cluster(), id).await }).await??;
    Ok(api::Outcome { message })
}

call!(api::ClearOsdErrorsRequest, Leader, clear, |r| Need::Full.setting(format!("clear the error counts of osd.{}", r.osd)));
async fn clear(r: api::ClearOsdErrorsRequest, node: &LocalNode) -> Result<api::Outcome> {
    let id = osd_id(r.osd)?;
    other_owner(node, id).await?;
    let mode = node.mode.clone();
    let cleared = node.as_leader(move |_| async move {
        match mode.cluster() {
            Cluster::Single(single) => single.disks.clear(id).await?,
            Cluster::Networked(own) => own.leader().ok_or(holdfast_fs_node::Error::NotLeader)?.manager.disks.clear(id).await?,
        }
        Ok(api::Outcome { message: format!("the error counts of {id} are cleared") })
    });
    cleared.await
}

/// The node that has an OSD, unless this process has it. Refuses an unknown OSD.
async fn other_owner(node: &LocalNode, id: OsdId) -> Result<Option<NodeId>> {
    if node.storage.store.is_some() {
        return Err("this cluster keeps its data on an S3 store and has no OSDs".into());
    }
    if node.storage.osds.get(id).is_some() {
        return Ok(None);
    }
    if let Some(member) = node.mode.member()
        && let Some(entry) = member.node.current_map().await?.osds.get(&id).filter(|entry| entry.node != member.node.id())
    {
        return Ok(Some(entry.node));
    }
    Err(Kind::NotFound.because(format!("there is no {id}; see `holdfast disk list`")))
}

async fn forward<R: Rpc>(node: &LocalNode, owner: NodeId, request: R) -> Result<R::Reply> {
    let member = node.member()?;
    if let Some(entry) = member.map().nodes.get(&owner).filter(|entry| entry.state == NodeState::Down) {
        return Err(format!("the OSD is on {}, which is down; nothing was changed", label(owner, entry)).into());
    }
    member.forward(To::Node(owner), request).await
}

/// Only the leader or a single process has the records.
pub(super) fn add_status(status: &mut Status, node: &LocalNode) {
    let records = match node.mode.cluster() {
        Cluster::Single(single) => single.disks.loaded(),
        Cluster::Networked(own) => own.leader().and_then(|leader| leader.manager.disks.loaded()),
    };
    let Some(records) = records else { return };
    let mut records: BTreeMap<_, _> = records.into_iter().map(|(id, record)| (id.to_string(), record)).collect();
    for osd in &mut status.osds {
        let record = records.remove(&osd.id).unwrap_or_default();
        osd.drives = record.last.drives;
        osd.errors = Some(record.errors);
        osd.offline_until_ns = record.offline_until_ns;
        if let Some(until_ns) = record.offline_until_ns.filter(|_| osd.state == "offline") {
            osd.why = Some(match until_ns.saturating_sub(RealClock.wall_ns()).div_ceil(60_000_000_000) {
                0 => format!("{OSD_OFFLINE}, and its time has run out: its shards are rebuilt elsewhere"),
                minutes => format!("{OSD_OFFLINE}; its rebuild starts in {}", format_duration(Duration::from_secs(minutes * 60))),
            });
        }
    }
}

/// Stores the errors of the last minute before a shutdown.
pub(super) async fn store_errors(node: &LocalNode) {
    let reports = node.storage.osds.disk_reports();
    if reports.iter().flat_map(|report| &report.openings).any(|opening| opening.errors != ErrorCounts::default()) {
        node.mode.cluster().report().await;
    }
}

/// This process, for the steps that run on the data thread.
struct Local {
    manager: Arc<OsdManager>,
    mode: Arc<dyn Mode>,
}

impl Local {
    fn of(node: &LocalNode) -> Local {
        Local { manager: node.osds.clone(), mode: node.mode.clone() }
    }
}

impl offline::Host for Local {
    fn osds(&self) -> &OsdTable {
        &self.manager.osds
    }
    fn wall_ns(&self) -> u64 {
        RealClock.wall_ns()
    }
    fn move_database(&self, osd: OsdId) -> BoxFuture<'_, anyhow::Result<()>> {
        Box::pin(database::move_off(&*self.mode, &self.manager.osds, osd))
    }
    fn move_copies<'a>(&'a self, layout: &'a Layout) -> BoxFuture<'a, Vec<PathBuf>> {
        self.manager.log_follows(layout, Vec::new())
    }
    fn open<'a>(&'a self, place: &'a mut OsdPlace) -> BoxFuture<'a, anyhow::Result<(PathBuf, Opened)>> {
        Box::pin(self.manager.open_offline(place))
    }
    fn on_changed(&self) {
        steps::share(&*self.manager);
    }
    fn release(&self, osd: OsdId) -> BoxFuture<'_, ()> {
        Box::pin(self.manager.release_offline(osd))
    }
    fn refresh(&self, osd: OsdId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let layout = self.manager.osds.layout();
            if let Some(place) = layout.place(osd).filter(|place| place.device.is_none()) {
                self.manager.on_created(&layout, &layout.dirs[place.dir]);
                steps::log_takes_in(&*self.manager, osd).await;
            }
        })
    }
}
