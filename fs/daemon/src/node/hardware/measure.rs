//! The call that has every node measure its disks.
//!
//! All disks run at the same time, as they do under clients. Disks behind one controller thus get their part of it.

use super::osds_by_disk;
use crate::api::{self, Result};
use crate::node::call::{AnyNode, Leader, Need, call, internal_call};
use crate::node::member::Member;
use crate::node::status::{self, Fullness};
use crate::node::{LocalNode, Status};
use futures::future::{OptionFuture, join_all};
use holdfast_fs_node::{Health, To};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::exec;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::{self, RealClock};
use holdfast_objstore_osd::speed::{self, NodeTimes};
use holdfast_objstore_proto::cluster::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot;

const STEP_MS_DEFAULT: u32 = 2000;
const STEP_MS_MAX: u32 = 10_000;
/// A disk that needs this long beyond its steps hangs. Its thread stays behind, and frees the scratch space when the disk answers.
const HANG_TIMEOUT: Duration = Duration::from_secs(90);

call!(api::MeasureDisksRequest, Leader, measure_all, |r| {
    api::require(r.step_ms <= STEP_MS_MAX, "a step of the measurement takes at most 10 s")?;
    Need::Full.changing("measure the disks")
});
async fn measure_all(r: api::MeasureDisksRequest, node: &LocalNode) -> Result<api::Done> {
    if node.storage.store.is_some() {
        return Err("this cluster keeps its data on an S3 store and has no disks to measure".into());
    }
    if !node.storage.layout.level.allows(FormatLevel::V10) {
        return Err("measuring the disks needs format level 10; run `holdfast admin upgrade`".into());
    }
    if let Some(reason) = obstacle(&status::cluster_wide(node).await) {
        return Err(reason.into());
    }

    let request = MeasureOwnDisks { step_ms: if r.step_ms == 0 { STEP_MS_DEFAULT } else { r.step_ms } };
    let Some(member) = node.mode.member() else { return measure_own(request, node).await };
    let map = member.map();
    let with_osds = map.nodes.iter().filter(|(id, _)| map.osds.values().any(|osd| osd.node == **id));
    let measured = with_osds.map(|(id, entry)| {
        let reply = member.forward(To::Node(*id), request.clone());
        async move { reply.await.map_err(|error| format!("host {}: {error}", entry.host)) }
    });
    all_done(join_all(measured).await)
}

/// Why the cluster cannot spare its disks or its space now.
fn obstacle(status: &Status) -> Option<String> {
    let is_rebuilding = status.repair.state == "repairing" || status.osds.iter().any(|osd| osd.shown_state() == "rebuilding");
    if is_rebuilding {
        return Some("the cluster is rebuilding data, which a measurement would delay".into());
    }
    if status.verdict.health != Health::Ok {
        let reason = status.verdict.reasons.first().map(|reason| format!(" ({reason})")).unwrap_or_default();
        return Some(format!("the cluster is {}{reason}, and needs its disks for rebuilding", status.verdict.health.name()));
    }
    (status.space.state != Fullness::Ok).then(|| "the cluster is nearly full, and a measurement needs scratch space".into())
}

internal_call!(MeasureOwnDisks { step_ms: u32 } => protobuf api::Done, AnyNode, measure_own);
async fn measure_own(r: MeasureOwnDisks, node: &LocalNode) -> Result<api::Done> {
    let step = Duration::from_millis(r.step_ms.into());
    let round_trip = OptionFuture::from(node.mode.member().map(nearest_node)).await.flatten();
    let times = NodeTimes { log_write: log_write_time(node, step / 4).await, round_trip };

    // The OSDs of one disk would share its speed, so the one with the most free space stands for all.
    let osds = osds_by_disk(node).into_iter().filter_map(|osds| osds.into_iter().max_by_key(|(state, _)| state.space().free));
    let measured = osds.map(|(state, osd)| async move {
        let measured = on_own_thread(6 * step, move || async move { osd.measure(step, times, RealClock.wall_ns()).await }).await;
        measured.map_err(|why| format!("{} was not measured: {why}", state.id))
    });
    all_done(join_all(measured).await)
}

/// The round trip to the nearest other node with an OSD.
async fn nearest_node(member: &Member) -> Option<Duration> {
    let others = member.map().osds.iter().map(|(id, osd)| (osd.node, *id)).collect::<BTreeMap<NodeId, _>>();
    let others = others.into_iter().filter(|(node, _)| *node != member.node.id());
    let measured = others.map(|(_, osd)| member.node.client().remote_osds().measure_round_trip(osd));
    join_all(measured).await.into_iter().flatten().min()
}

/// `None` if the node has no metadata log, or its disk cannot be measured.
async fn log_write_time(node: &LocalNode, time: Duration) -> Option<Duration> {
    if node.storage.layout.backends.etcd.is_some() || node.mode.member().is_some_and(|member| member.replica.is_none()) {
        return None;
    }

    let osds = node.storage.osds.clone();
    let measure = move || async move { speed::durable_write_time(osds.disk(), &osds.layout().meta_dir().join("wal"), time).await };
    on_own_thread(time, measure).await.inspect_err(|why| tracing::warn!("the disk of the metadata log was not measured: {why}")).ok()
}

/// One thread could not saturate several fast disks. The work continues if the caller is dropped.
async fn on_own_thread<T, Work>(expected: Duration, work: impl FnOnce() -> Work + Send + 'static) -> Result<T, String>
where
    T: Send + 'static,
    Work: Future<Output = Result<T, speed::Error>> + 'static,
{
    let (report, outcome) = oneshot::channel();
    let run = move || async move {
        exec::dedicate_thread();
        drop(report.send(work().await));
    };
    real::runtime::spawn_thread("measure", run).map_err(|error| format!("cannot start a thread: {error}"))?;

    match tokio::time::timeout(expected + HANG_TIMEOUT, outcome).await {
        Ok(Ok(outcome)) => outcome.map_err(|error| error.to_string()),
        Ok(Err(_)) => Err("its thread has ended".into()),
        Err(_) => Err("the disk does not answer".into()),
    }
}

fn all_done<T>(outcomes: Vec<Result<T, String>>) -> Result<api::Done> {
    let errors = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
    if errors.is_empty() { Ok(api::Done {}) } else { Err(errors.join("; ").into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Osd;

    #[test]
    fn a_cluster_that_is_short_of_redundancy_or_space_is_not_measured() {
        let cases: [(fn(&mut Status), &str); 6] = [
            (|status| status.repair.state = "repairing", "rebuilding data"),
            (|status| status.osds.push(Osd { state: "rebuilding".into(), ..Osd::default() }), "rebuilding data"),
            (|status| status.verdict.health = Health::Degraded, "is degraded"),
            (|status| status.space.state = Fullness::NearlyFull, "nearly full"),
            (|status| status.space.state = Fullness::Full, "nearly full"),
            (|status| status.space.state = Fullness::MetadataFull, "nearly full"),
        ];
        for (change, reason) in cases {
            let mut status = Status::default();
            assert_eq!(obstacle(&status), None);
            change(&mut status);
            assert!(obstacle(&status).unwrap().contains(reason), "{reason}");
        }
    }
}
