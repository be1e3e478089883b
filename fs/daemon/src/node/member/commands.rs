//! The calls about the nodes and settings of a networked cluster. The node that takes them asks the leader's manager.

use crate::api::{self, Result};
use crate::node::LocalNode;
use crate::node::call::{AnyNode, Need, call};
use holdfast_fs_node::{Change, find_node};
use holdfast_objstore_base::units::format_duration;
use holdfast_objstore_proto::cluster::NodeId;
use std::time::Duration;

pub(super) async fn change(node: &LocalNode, change: Change) -> Result<api::Outcome> {
    Ok(api::Outcome { message: node.member()?.node.change(change).await? })
}

call!(api::SetDefaultCodeRequest, AnyNode, set_code, |r| Need::Full.setting(format!("set the default code to {}", api::code(&r.code)?)));
async fn set_code(r: api::SetDefaultCodeRequest, node: &LocalNode) -> Result<api::Outcome> {
    change(node, Change::SetCode(api::code(&r.code)?)).await
}

call!(api::SetRebuildAfterRequest, AnyNode, set_rebuild_after, |r| {
    api::require(r.delay_ms > 0, "the delay before a rebuild must be above zero")?;
    Need::Full.setting(format!("set the rebuild delay to {}", format_duration(Duration::from_millis(r.delay_ms))))
});
async fn set_rebuild_after(r: api::SetRebuildAfterRequest, node: &LocalNode) -> Result<api::Outcome> {
    change(node, Change::SetRebuildAfter(Duration::from_millis(r.delay_ms))).await
}

call!(api::SetVotersRequest, AnyNode, set_voters, |r| Need::Full.setting(format!("set the number of voters to {}", r.count)));
async fn set_voters(r: api::SetVotersRequest, node: &LocalNode) -> Result<api::Outcome> {
    change(node, Change::SetVoters(r.count.try_into().unwrap_or(u8::MAX))).await
}

call!(api::RemoveNodeRequest, AnyNode, remove, |r| Need::Full.changing(format!("remove node.{}", r.node)));
async fn remove(r: api::RemoveNodeRequest, node: &LocalNode) -> Result<api::Outcome> {
    change(node, Change::RemoveNode(NodeId(r.node))).await
}

call!(api::CheckStopRequest, AnyNode, check_stop, |_| Need::ReadCluster.reading());
async fn check_stop(r: api::CheckStopRequest, node: &LocalNode) -> Result<api::CheckStopReply> {
    Ok(api::CheckStopReply { obstacles: node.member()?.node.obstacles_to_stopping(NodeId(r.node)).await? })
}

call!(api::ReserveStopRequest, AnyNode, reserve_stop, |r| Need::Full.setting(format!("ask for the permission to stop node.{}", r.node)));
async fn reserve_stop(r: api::ReserveStopRequest, node: &LocalNode) -> Result<api::CheckStopReply> {
    Ok(api::CheckStopReply { obstacles: node.member()?.node.reserve_stop(NodeId(r.node)).await? })
}

call!(api::SetMaintenanceRequest, AnyNode, set_maintenance, |r| {
    Need::Full.setting(format!("set the maintenance of node.{} to {}", r.node, format_duration(Duration::from_millis(r.duration_ms))))
});
async fn set_maintenance(r: api::SetMaintenanceRequest, node: &LocalNode) -> Result<api::Outcome> {
    change(node, Change::SetMaintenance(NodeId(r.node), Duration::from_millis(r.duration_ms))).await
}

call!(api::RebuildNodeRequest, AnyNode, rebuild, |r| Need::Full.setting(format!("rebuild the shards of node.{}", r.node)));
async fn rebuild(r: api::RebuildNodeRequest, node: &LocalNode) -> Result<api::Outcome> {
    change(node, Change::RebuildNode(NodeId(r.node))).await
}

call!(api::FindNodeRequest, AnyNode, find, |_| Need::ReadCluster.reading());
async fn find(r: api::FindNodeRequest, node: &LocalNode) -> Result<api::FindNodeReply> {
    let own = &node.member()?.node;
    let found = find_node(&*own.current_map().await?, &r.name)?;
    Ok(api::FindNodeReply { node: found.0, local: found == own.id() })
}
