//! A host that stays away: maintenance, the partial rebuild and the full one.

use holdfast_bench_sim::multinode::{Ledger, World, simulate};
use holdfast_fs_node::{Change, ClusterStatus};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::NodeId;
use std::time::Duration;
use tokio::time::sleep;

async fn status_after(world: &World, seconds: u64) -> ClusterStatus {
    sleep(Duration::from_secs(seconds)).await;
    world.node(1).status().await
}

#[test]
fn an_absent_host_is_rebuilt_in_stages_under_any_leader() {
    let result = simulate(1, None, false, async |world| {
        world.build(3, 3, Code::new(4, 2)).await?;
        let (ledger, mount, absent) = (Ledger::default(), world.mount("writer", "ledger").await?, NodeId(1));
        ledger.fill(&mount.vfs, 8).await?;
        assert!(world.node(0).leader().unwrap().manager.host_rebuild().unwrap().possible);

        for refused in [Change::RebuildNode(absent), Change::SetMaintenance(absent, Duration::MAX), Change::RebuildNode(NodeId(9))] {
            assert!(world.change(refused).await.is_err());
        }

        world.change(Change::SetRebuildAfter(Duration::from_secs(2))).await?;
        world.change(Change::SetMaintenance(absent, Duration::from_secs(30))).await?;
        world.power_off(0);
        let status = status_after(world, 25).await;
        assert_eq!((status.osds[0].state.as_str(), status.tolerance.data.disks), ("down", 0));
        let status = status_after(world, 30).await;
        assert_eq!((status.osds[0].state.as_str(), status.tolerance.data.disks), ("out", 1));

        let leader = world.leader().await?;
        world.power_off(leader);
        world.power_on(leader).await?;
        assert_eq!(status_after(world, 20).await.tolerance.data.disks, 1);

        world.change(Change::RebuildNode(absent)).await?;
        world.await_status("the full rebuild", |status| status.tolerance.data.disks == 2).await?;

        world.power_on(0).await?;
        world.await_redundancy().await?;
        ledger.verify(world).await
    });
    result.unwrap();
}
