//! The workers that the asked process runs for its own storage and frontends.

use crate::node::LocalNode;
use holdfast_fs_node::{Condition, WorkerStatus};
use holdfast_meta_server::Status;
use std::sync::Arc;
use std::time::Duration;

/// Much shorter than the time after which a backlog counts as a lag.
const BACKLOG_INTERVAL: Duration = Duration::from_secs(30);

pub fn local(node: &LocalNode, meta: &Status) -> Vec<WorkerStatus> {
    let mut workers = of_osds(node);
    // A failed checkpoint ends the metadata service. The time of that failure is not recorded.
    workers.extend(node.mode.metadata().map(|_| WorkerStatus {
        name: "checkpoints".into(),
        state: if meta.failed.is_some() { "stopped" } else { "running" }.into(),
        done: meta.checkpoints,
        unit: "checkpoints".into(),
        last_error: meta.failed.clone(),
        ..WorkerStatus::default()
    }));
    workers.extend(node.mode.member().into_iter().flat_map(|member| member.node.workers()));
    workers.extend(node.storage.osds.workers.statuses());
    workers
}

/// A condition for each worker of this process that a panic has ended.
pub fn panics(node: &LocalNode, meta: &Status) -> Vec<Condition> {
    conditions_of(node.mode.workers().into_iter().chain(local(node, meta)))
}

fn conditions_of(workers: impl IntoIterator<Item = WorkerStatus>) -> Vec<Condition> {
    let panicked = workers.into_iter().filter(|worker| worker.panicked);
    panicked.map(|worker| Condition::WorkerPanicked(worker.name, worker.last_error.unwrap_or_default())).collect()
}

/// Lets the workers see their backlogs, so that the first `status` already knows of a lag.
pub async fn watch_backlogs(node: Arc<LocalNode>) -> anyhow::Result<()> {
    loop {
        tokio::time::sleep(BACKLOG_INTERVAL).await;
        drop((node.mode.workers(), of_osds(&node)));
    }
}

/// Sums the work of all OSDs, so that the list does not grow with their number.
fn of_osds(node: &LocalNode) -> Vec<WorkerStatus> {
    let all = Vec::from_iter(node.storage.osds.list().iter().filter_map(|state| Some(state.osd.as_ref()?.workers())));
    let sum = |kind: usize| {
        let parts = || all.iter().filter_map(|workers| workers[kind].as_ref());
        let worst = parts().min_by_key(|part| (!part.panicked, !part.failing, part.last_error_age_s.unwrap_or(u64::MAX)))?;
        let state = parts().max_by_key(|part| part.pending)?.state.clone();
        let (done, pending) = (parts().map(|part| part.done).sum(), parts().map(|part| part.pending).sum());
        Some(WorkerStatus { state, done, pending, lagging: parts().any(|part| part.lagging), ..worst.clone() })
    };
    sum(0).into_iter().chain(sum(1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fs_node::{Health, Verdict};
    use holdfast_objstore_base::worker::Worker;

    #[tokio::test]
    async fn only_a_worker_that_has_panicked_degrades_the_health() {
        let workers = [Worker::new("repair", "stripes"), Worker::new("scrub", "stripes")];
        workers[0].spawn(&tokio::runtime::Handle::current(), async { panic!("no such stripe") });
        workers[0].join().await;
        workers[1].enter().fail("no OSD");

        let mut verdict = Verdict::default();
        verdict.add("", conditions_of(workers.iter().filter_map(Worker::status)));
        let [found] = &verdict.conditions[..] else { panic!("{verdict:?}") };
        assert_eq!((verdict.health, found.code.as_str()), (Health::Degraded, "WorkerPanicked"));
        assert!(found.text.contains("`repair`") && found.text.contains("no such stripe"), "{found:?}");
    }
}
