//! A restore of the metadata beside a running majority.

use holdfast_bench_sim::multinode::{Ledger, World, simulate};
use holdfast_objstore_proto::Code;
use std::time::Duration;
use tokio::time::sleep;

#[test]
fn a_running_majority_does_not_yield_to_a_restored_node() {
    for (seed, is_partitioned) in [(0, false), (1, true)] {
        let result = simulate(seed, None, false, async |world| {
            world.build(3, 1, Code::new(1, 2)).await?;
            let (ledger, mount) = (Ledger::default(), world.mount("writer", "ledger").await?);
            let (backup, host) = (world.back_up().await?, (world.leader().await? + 1) % 3);

            world.power_off(host);
            ledger.fill(&mount.vfs, 4).await?;
            if is_partitioned {
                world.network.isolate(&World::address(host));
            }

            let why = match world.restore(host, &backup).await {
                Err((_, why)) => why,
                Ok(()) => {
                    sleep(Duration::from_secs(15)).await;
                    world.network.heal();
                    world.await_refusal().await.map(|(refused, why)| if refused == host { why } else { format!("h{refused} exits") })?
                }
            };
            assert!(why.contains("still leads the cluster"), "{why}");

            ledger.fill(&mount.vfs, 4).await?;
            assert!(world.power_on(host).await.is_err_and(|(_, why)| why.contains("an earlier startup")));

            world.replace(host, false).await?;
            world.await_redundancy().await?;
            ledger.verify(world).await
        });
        result.unwrap_or_else(|failure| panic!("{failure}"));
    }
}
