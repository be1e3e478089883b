//! Measures the round trip to a node, over the connections that shards take. No disk is involved.

use super::RemoteCluster;
use bytes::Bytes;
use holdfast_objstore_proto::OsdId;
use std::time::Duration;
use tokio::time::Instant;

const ECHOES_MAX: usize = 50;
/// A distant node gets fewer echoes.
const MEASURING_MAX: Duration = Duration::from_millis(500);

impl RemoteCluster {
    /// The fastest of several empty calls to the node of `osd`. `None` if that node does not answer.
    pub async fn measure_round_trip(&self, osd: OsdId) -> Option<Duration> {
        let osd = self.members.lock().osds.get(&osd)?.clone();
        let measure = async move {
            // The first call may open the connection.
            osd.echo(Bytes::new(), 0).await?;

            let (begun, mut fastest) = (Instant::now(), Duration::MAX);
            for _ in 0..ECHOES_MAX {
                let sent = Instant::now();
                osd.echo(Bytes::new(), 0).await?;
                fastest = fastest.min(sent.elapsed());
                if begun.elapsed() > MEASURING_MAX {
                    break;
                }
            }
            Some(fastest)
        };
        self.runtime.spawn(measure).await.ok()?
    }
}
