//! The workers that the asked process runs for its own storage and frontends.

use crate::node::LocalNode;
use holdfast_fs_node::WorkerStatus;
use holdfast_meta_server::Status;
use holdfast_objstore_osd::Osd;
use holdfast_objstore_proto::shard::ShardService;

pub fn local(node: &LocalNode, meta: &Status) -> Vec<WorkerStatus> {
    let mut workers = of_osds(&node.storage.osds.list().iter().filter_map(|state| state.osd.clone()).collect::<Vec<_>>());
    if node.mode.metadata().is_some() {
        // A failed checkpoint ends the metadata service. The time of that failure is not recorded.
        let worker = WorkerStatus::new(("checkpoints", meta.failed.is_some(), None), (meta.checkpoints, None, "checkpoints"));
        workers.push(WorkerStatus { last_error: meta.failed.clone(), ..worker });
    }
    workers.extend(node.mode.member().into_iter().flat_map(|member| member.node.workers()));
    workers.extend(crate::loops::list());
    workers
}

/// Sums the work of all OSDs, so that the list does not grow with their number.
fn of_osds(osds: &[Osd]) -> Vec<WorkerStatus> {
    if osds.is_empty() {
        return Vec::new();
    }
    let sum = |count: fn(&Osd) -> u64| osds.iter().map(count).sum();
    let (errors, has_ended) = (|| osds.iter().map(Osd::last_errors), osds.iter().all(|osd| osd.failure().is_some()));
    let debt = sum(|osd| if osd.failure().is_none() { osd.space().debt } else { 0 });
    let cleaned = (sum(|osd| osd.metrics().cleaned_bytes.get()), Some(debt), "bytes");
    let stored = (sum(|osd| osd.metrics().checkpoints.get()), None, "checkpoints");
    vec![
        WorkerStatus::new(("cleaner", has_ended, errors().filter_map(|last| last.cleaning).max()), cleaned),
        WorkerStatus::new(("osd-index", has_ended, errors().filter_map(|last| last.checkpoint).max()), stored),
    ]
}
