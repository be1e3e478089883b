//! A synced stripe in one process, whose six OSDs share a device.

use crate::rig::{CODE, format, open};
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::sim::{Options, SimDisk};
use holdfast_objstore_client::conformance::stripe;
use holdfast_objstore_client::{Cluster, Config, Objects};
use holdfast_objstore_proto::StripeMeta;
use holdfast_objstore_proto::shard::{ShardKey, ShardService};
use std::path::PathBuf;
use std::sync::Arc;

const LEN: u32 = 80_000;

fn dir(osd: u16) -> PathBuf {
    format!("/osd.{osd}").into()
}

/// Its logs have stable records already.
async fn cluster(write_through: bool) -> (Arc<SimDisk>, Arc<Cluster>) {
    let disk = Arc::new(SimDisk::with(1, Options { write_through, ..Options::default() }));
    let mut osds: Vec<Arc<dyn ShardService>> = Vec::new();
    for osd in 0..6 {
        format(&disk, &dir(osd), osd, 100 + u128::from(osd));
        osds.push(Arc::new(open(&disk, &dir(osd)).await));
    }

    let cluster = Cluster::new(osds, Budget::new(16 << 20), Config::default());
    cluster.flush(vec![cluster.write(stripe(1, CODE, LEN)).await.unwrap()]).await.unwrap();
    (disk, cluster)
}

/// Returns the number of OSDs that the flush has asked.
async fn flush(cluster: &Cluster, written: &Arc<StripeMeta>) -> u64 {
    let before = cluster.metrics().osd_flushes();
    assert_eq!(cluster.flush(vec![written.clone()]).await.unwrap()[0].missing, 0);
    cluster.metrics().osd_flushes() - before
}

async fn survives_power_cut(disk: &SimDisk, stripe: &StripeMeta) -> bool {
    let disk = Arc::new(disk.crash(1));
    for (shard, osd) in (0u8..).zip(&stripe.osds) {
        if open(&disk, &dir(osd.0)).await.verify(ShardKey { stripe: stripe.id, shard }).await.is_err() {
            return false;
        }
    }
    true
}

#[tokio::test(start_paused = true)]
async fn writes_that_include_their_flush_leave_no_osd_to_flush() {
    for (write_through, is_planted, flushes) in [(true, false, 0), (true, true, 0), (false, false, 6)] {
        let (disk, cluster) = cluster(write_through).await;
        disk.lying_flush(is_planted);

        let written = cluster.write_before_flush(stripe(2, CODE, LEN)).await.unwrap();
        assert_eq!(flush(&cluster, &written).await, flushes);
        assert_eq!(survives_power_cut(&disk, &written).await, !is_planted);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stripe_with_shards_behind_unstable_ones_is_flushed() {
    let (disk, cluster) = cluster(true).await;
    // These copies go to half of the OSDs.
    cluster.write(stripe(2, CODE, 4096)).await.unwrap();

    let written = cluster.write_before_flush(stripe(3, CODE, LEN)).await.unwrap();
    assert_eq!(flush(&cluster, &written).await, 6);
    assert!(survives_power_cut(&disk, &written).await);
}

#[tokio::test(start_paused = true)]
async fn the_answer_of_a_replaced_osd_does_not_count() {
    let (disk, cluster) = cluster(true).await;
    let written = cluster.write_before_flush(stripe(2, CODE, LEN)).await.unwrap();

    let mut osds: Vec<Arc<dyn ShardService>> = Vec::new();
    for osd in 0..6 {
        format(&disk, &dir(10 + osd), osd, 900 + u128::from(osd));
        osds.push(Arc::new(open(&disk, &dir(10 + osd)).await));
    }
    cluster.set_osds(osds);
    assert!(cluster.flush(vec![written]).await.is_err());
}
