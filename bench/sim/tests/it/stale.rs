//! Old copies of a host meet a cluster that has moved on.

use holdfast_bench_sim::multinode::{Broken, Ledger, Mounted, World, simulate};
use holdfast_fs_node::Change;
use holdfast_objstore_proto::Code;
use std::time::Duration;
use tokio::time::sleep;

/// Long enough for the witnesses to learn of a change, and for a leader to reconcile every OSD.
const SETTLE: Duration = Duration::from_secs(8);

/// Runs `steps` on three hosts, each with a copy of all data. The flag alternates between seeds.
fn scenario(steps: impl AsyncFn(&World, &Ledger, &Mounted, bool) -> Result<(), Broken>) {
    for seed in 0..2 {
        let result = simulate(seed, None, true, async |world| {
            world.build(3, 1, Code::new(1, 2)).await?;
            let (ledger, mount) = (Ledger::default(), world.mount("writer", "ledger").await?);
            ledger.fill(&mount.vfs, 4).await?;
            steps(world, &ledger, &mount, seed == 1).await
        });
        result.unwrap_or_else(|failure| panic!("{}\nseed {seed}: {}: {}", failure.trace.join("\n"), failure.promise, failure.why));
    }
}

#[test]
fn a_copy_of_the_only_voter_deletes_nothing_on_the_other_hosts() {
    scenario(async |world, ledger, mount, witnesses_are_late| {
        world.change(Change::SetVoters(1)).await?;
        let voter = world.leader().await?;
        let others = [(voter + 1) % 3, (voter + 2) % 3];
        let old = world.copy(voter);
        ledger.fill(&mount.vfs, 8).await?;
        sleep(SETTLE).await;
        world.power_off(voter);
        world.network.isolate("writer");
        let shards = world.shards(others[0]).await?;
        if witnesses_are_late {
            others.iter().for_each(|host| world.power_off(*host));
        }
        world.start_copy(voter, &old).await?;
        if witnesses_are_late {
            // The mount's session ends, which turns everything that it wrote since the copy into garbage.
            sleep(Duration::from_secs(40)).await;
            world.power_on(others[0]).await?;
        }
        sleep(Duration::from_secs(40)).await;
        let (host, why) = world.await_refusal().await?;
        assert!(host == voter && why.contains("stale copy") && why.contains("--accept-stale"), "{why}");
        assert_eq!(world.shards(others[0]).await?, shards);

        // The refusal holds without a witness.
        others.iter().for_each(|host| world.power_off(*host));
        world.power_on(voter).await?;
        world.await_refusal().await?;
        world.recover(voter).await?;
        for host in others {
            world.power_on(host).await?;
        }
        sleep(SETTLE).await;
        assert_eq!(world.leader().await?, voter);
        assert!(world.shards(others[0]).await?.is_superset(&shards));
        Ok(())
    });
}

#[test]
fn the_voter_that_a_stale_majority_has_overtaken_keeps_its_changes() {
    scenario(async |world, ledger, mount, stale_majority_restarts| {
        let old = world.copy(2);
        world.power_off(1);
        ledger.fill(&mount.vfs, 8).await?;
        sleep(SETTLE).await;

        world.network.isolate("writer");
        world.power_off(0);
        world.power_off(2);

        world.start_copy(2, &old).await?;
        world.power_on(1).await?;
        for _ in 0..if stale_majority_restarts { 4 } else { 0 } {
            sleep(SETTLE).await;
            let leader = world.leader().await?;
            world.power_off(leader);
            world.power_on(leader).await?;
        }

        sleep(Duration::from_secs(40)).await;
        world.power_on(0).await?;
        // The stale leader keeps running for a while, as in a slow shutdown.
        sleep(SETTLE).await;

        let (host, why) = world.await_refusal().await?;
        assert!(host != 0 && why.contains("node.1") && why.contains("cluster recover"), "{why}");

        (0..3).for_each(|host| world.power_off(host));
        world.recover(0).await?;
        ledger.verify(world).await
    });
}

#[test]
fn a_copy_of_one_voter_among_three_catches_up() {
    scenario(async |world, ledger, mount, copies_the_leader| {
        let host = (world.leader().await? + usize::from(!copies_the_leader)) % 3;
        let old = world.copy(host);
        ledger.fill(&mount.vfs, 8).await?;
        world.power_off(host);
        ledger.fill(&mount.vfs, 1).await?;
        world.start_copy(host, &old).await?;
        sleep(SETTLE).await;
        world.await_status("health", |status| status.health == "ok").await?;
        ledger.verify(world).await
    });
}

#[test]
fn a_twin_of_a_running_node_is_refused() {
    scenario(async |world, _, _, twin_cannot_reach_the_original| {
        let original = (world.leader().await? + 1) % 3;
        let (id, twin) = (world.node(original).id(), world.copy(original));
        if twin_cannot_reach_the_original {
            world.network.partition(&World::address(3), &World::address(original));
        }
        let why = match world.start_copy(3, &twin).await {
            Err((_, why)) => why,
            Ok(()) => world.await_refusal().await.map(|(host, why)| if host == 3 { why } else { format!("h{host} was refused") })?,
        };
        assert!(why.contains("a copy of a running node"), "{why}");
        sleep(SETTLE).await;
        assert_eq!(world.node(original).client().map().nodes[&id].address, World::address(original));
        world.await_redundancy().await
    });
}
