//! The throughput and the latencies of the last minutes, for the status page.
//!
//! Each process records its own history, and a page adds up those of all nodes when it is asked. The histories are aligned at their
//! newest step, so no two clocks are compared.

use super::LocalNode;
use super::call::{AnyNode, internal_call};
use holdfast_fs_node::To;
use holdfast_objstore_proto::cluster::{NodeId, NodeState};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Duration;

/// Remote mounts report their rates about as often.
pub const STEP: Duration = Duration::from_secs(2);
/// Five minutes, or about 15 kB for each node that a page asks.
const STEPS_MAX: usize = 150;
/// A slower node is left out of the sum, and the page says so.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// One step of a history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// Bytes per second that clients read and wrote, then those that the OSDs read and wrote.
    pub throughput: [u64; 4],
    /// The 99th percentile in microseconds for FUSE, S3, the metadata and the OSDs. `None` without operations.
    pub latency: [Option<u64>; 4],
}

internal_call!(GetRates {} => postcard Vec<Sample>, AnyNode, own_samples);
async fn own_samples(_: GetRates, node: &LocalNode) -> crate::api::Result<Vec<Sample>> {
    Ok(node.rates.samples())
}

#[derive(Default)]
pub struct History(Mutex<VecDeque<Sample>>);

impl History {
    /// Records a sample that was measured over `elapsed`, which is longer than a step after a stall.
    pub fn record(&self, sample: Sample, elapsed: Duration) {
        let steps = (elapsed.div_duration_f64(STEP).round() as usize).clamp(1, STEPS_MAX);
        let mut samples = self.0.lock();
        (0..steps).for_each(|_| samples.push_front(sample));
        samples.truncate(STEPS_MAX);
    }

    /// Newest first.
    pub fn samples(&self) -> Vec<Sample> {
        self.0.lock().iter().copied().collect()
    }
}

/// The histories of several processes as one. Throughputs are added, and each latency is that of the slowest process.
#[derive(Debug, Serialize)]
pub struct Rates {
    step_s: u64,
    steps_max: usize,
    /// Newest first.
    samples: Vec<Sample>,
    /// Nodes that are up and did not answer.
    missing_nodes: usize,
}

impl Rates {
    pub fn of(histories: impl IntoIterator<Item = Option<Vec<Sample>>>) -> Rates {
        let mut rates = Rates { step_s: STEP.as_secs(), steps_max: STEPS_MAX, samples: Vec::new(), missing_nodes: 0 };
        for history in histories {
            rates.missing_nodes += usize::from(history.is_none());
            let history = history.unwrap_or_default();
            rates.samples.resize(rates.samples.len().max(history.len()).min(STEPS_MAX), Sample::default());
            for (sum, sample) in rates.samples.iter_mut().zip(history) {
                sum.throughput = std::array::from_fn(|series| sum.throughput[series].saturating_add(sample.throughput[series]));
                sum.latency = std::array::from_fn(|series| sum.latency[series].max(sample.latency[series]));
            }
        }
        rates
    }

    pub(crate) async fn of_cluster(node: &LocalNode) -> Rates {
        let own = Some(node.rates.samples());
        let Some(member) = node.mode.member() else { return Rates::of([own]) };
        let ask = async |id: NodeId| tokio::time::timeout(ANSWER_TIMEOUT, member.forward(To::Node(id), GetRates {})).await.ok()?.ok();
        let map = member.map();
        let others = map.nodes.iter().filter(|(id, other)| **id != member.node.id() && other.state == NodeState::Up);
        let asked: Vec<_> = others.map(|(id, _)| ask(*id)).collect();
        Rates::of(futures::future::join_all(asked).await.into_iter().chain([own]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(read: u64, fuse_us: Option<u64>) -> Sample {
        Sample { throughput: [read, 0, 0, 0], latency: [fuse_us, None, None, None] }
    }

    #[test]
    fn histories_add_up_from_their_newest_step() {
        let rates = Rates::of([Some(vec![sample(1, Some(50))]), None, Some(vec![sample(2, Some(10)), sample(4, None)])]);
        assert_eq!((rates.samples, rates.missing_nodes), (vec![sample(3, Some(50)), sample(4, None)], 1));
    }

    #[test]
    fn a_stall_fills_its_steps_and_the_history_stays_bounded() {
        let history = History::default();
        history.record(sample(1, None), STEP * 3);
        assert_eq!(history.samples().len(), 3);
        history.record(sample(2, None), STEP * 10_000);
        assert_eq!(history.samples(), [sample(2, None); STEPS_MAX]);
    }
}
