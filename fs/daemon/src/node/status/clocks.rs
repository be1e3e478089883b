//! The skew between the nodes' clocks, for `status`. The leader's clock stamps S3 objects, so skew shows as jumps after a failover.

use crate::node::LocalNode;
use crate::node::call::{AnyNode, internal_call};
use crate::node::member::Member;
use holdfast_fs_node::{Condition, To};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::cluster::{NodeId, NodeState};
use std::time::{Duration, Instant};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const SKEW_MAX_MS: i64 = 1000;

/// How far a node's clock is ahead of this process's.
struct Offset {
    node: NodeId,
    host: String,
    ms: i64,
    /// Half of the round trip.
    error_ms: i64,
}

pub(crate) fn now_ms() -> i64 {
    (RealClock.wall_ns() / 1_000_000) as i64
}

/// Adds `clock_offset_ms` to each node, and warns of skew. The offset is null for a node that does not tell its time.
pub(crate) async fn add_status(status: &mut super::Status, member: &Member) {
    let map = member.map();
    let up = map.nodes.iter().filter(|(_, node)| node.state == NodeState::Up);
    let offsets = futures::future::join_all(up.map(|(id, node)| measure(member, *id, &node.host))).await;
    let offsets: Vec<Offset> = offsets.into_iter().flatten().collect();
    for node in &mut status.nodes {
        node.clock_offset_ms = offsets.iter().find(|offset| offset.node == node.entry.id).map(|offset| offset.ms);
    }
    status.verdict.add("", warning(&offsets));
}

internal_call!(GetClock {} => postcard i64, AnyNode, own_clock);
async fn own_clock(_: GetClock, _: &LocalNode) -> crate::api::Result<i64> {
    Ok(now_ms())
}

async fn measure(member: &Member, node: NodeId, host: &str) -> Option<Offset> {
    let (sent_ms, sent) = (now_ms(), Instant::now());
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, member.forward(To::Node(node), GetClock {})).await.ok()?.ok()?;
    let error_ms = sent.elapsed().as_millis() as i64 / 2;
    Some(Offset { node, host: host.into(), ms: answer.saturating_sub(sent_ms + error_ms), error_ms })
}

/// Slow answers alone never cause the warning.
fn warning(offsets: &[Offset]) -> Option<Condition> {
    let ahead = offsets.iter().max_by_key(|offset| offset.ms.saturating_sub(offset.error_ms))?;
    let behind = offsets.iter().min_by_key(|offset| offset.ms.saturating_add(offset.error_ms))?;
    let skew_ms = ahead.ms.saturating_sub(behind.ms);
    let is_certain = skew_ms > SKEW_MAX_MS + ahead.error_ms + behind.error_ms;
    is_certain.then(|| Condition::ClockSkew(ahead.host.clone(), skew_ms.saturating_add(500) / 1000, behind.host.clone()))
}
