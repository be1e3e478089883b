//! Measures the link between this process and the nodes, over the connections that shards take. No disk is involved.

use super::RemoteCluster;
use super::stub::RemoteOsd;
use super::wire::ECHO_BYTES_MAX;
use bytes::Bytes;
use futures::future::try_join_all;
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_proto::shard::ShardService;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Opens the connections, and lets TCP reach its rate.
const WARM_UP: Duration = Duration::from_millis(200);
const MEASURING: Duration = Duration::from_secs(1);
/// Calls in flight. They cover a round trip of 10 ms at 10 Gbit/s.
const CALLS: usize = 16;
/// Each thread has at least this many, so that it never waits for a reply with nothing to send.
const THREAD_CALLS_MIN: usize = 4;
const NO_ANSWER: &str = "a node did not answer";

/// Shared by all requests and replies, so that they take no memory.
pub(super) static ZEROS: LazyLock<Bytes> = LazyLock::new(|| AlignedBuf::zeroed(ECHO_BYTES_MAX as usize).freeze());

/// Payload rates to and from all nodes together, with encryption.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Bandwidth {
    pub send_bytes_per_second: f64,
    pub receive_bytes_per_second: f64,
}

#[derive(Clone, Copy)]
enum Direction {
    Send,
    Receive,
}

impl RemoteCluster {
    /// Fills the link for about a second in each direction. The error is a sentence for the user.
    pub async fn measure_bandwidth(&self) -> Result<Bandwidth, String> {
        let mut nodes = Vec::from_iter(self.members.lock().osds.values().filter(|osd| osd.failure().is_none()).cloned());
        nodes.sort_by_key(|osd| osd.remote().map(|remote| remote.host));
        nodes.dedup_by_key(|osd| osd.remote().map(|remote| remote.host));
        if nodes.is_empty() {
            return Err("no node with an OSD is reachable".into());
        }

        Ok(Bandwidth {
            send_bytes_per_second: self.measure(&nodes, Direction::Send).await.ok_or(NO_ANSWER)?,
            receive_bytes_per_second: self.measure(&nodes, Direction::Receive).await.ok_or(NO_ANSWER)?,
        })
    }

    async fn measure(&self, nodes: &[Arc<RemoteOsd>], direction: Direction) -> Option<f64> {
        self.fill_link(nodes, direction, WARM_UP).await?;
        self.fill_link(nodes, direction, MEASURING).await
    }

    /// Returns the bytes per second. The time includes the calls that were in flight at the end.
    async fn fill_link(&self, nodes: &[Arc<RemoteOsd>], direction: Direction, time: Duration) -> Option<f64> {
        let mut threads = self.network.threads();
        threads.push(self.runtime.clone());
        let calls = (CALLS / threads.len()).max(THREAD_CALLS_MIN);

        let begun = Instant::now();
        let mut tasks = JoinSet::new();
        for (number, thread) in threads.iter().enumerate() {
            let nodes = nodes.to_vec();
            let work = async move {
                let loops = (0..calls).map(|call| repeat(&nodes, number * calls + call, direction, begun + time));
                try_join_all(loops).await.map(|bytes| bytes.iter().sum::<u64>())
            };
            tasks.spawn_on(work, thread);
        }

        let mut bytes = 0;
        while let Some(done) = tasks.join_next().await {
            bytes += done.ok()?.ok()?;
        }
        Some(bytes as f64 / begun.elapsed().as_secs_f64())
    }
}

/// Calls the nodes in turn, as a stream of stripes does. Returns the bytes moved.
async fn repeat(nodes: &[Arc<RemoteOsd>], mut turn: usize, direction: Direction, until: Instant) -> Result<u64, ()> {
    let (body, reply_bytes) = match direction {
        Direction::Send => (ZEROS.clone(), 0),
        Direction::Receive => (Bytes::new(), ECHO_BYTES_MAX),
    };

    let mut bytes = 0;
    while bytes == 0 || Instant::now() < until {
        nodes[turn % nodes.len()].echo(body.clone(), reply_bytes).await.ok_or(())?;
        bytes += u64::from(ECHO_BYTES_MAX);
        turn += 1;
    }
    Ok(bytes)
}
