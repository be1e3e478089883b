//! Raising the format level of a simulated cluster of several nodes, and the check before a node stops.

use holdfast_bench_sim::multinode::{Broken, Ledger, World, simulate};
use holdfast_fs_node::{Error, LevelStep};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::{NodeId, Roles};
use holdfast_objstore_rpc::{Protocol, Release};
use std::time::Duration;
use tokio::time::sleep;

fn previous_release() -> Release {
    Release { newest_protocol: Protocol::V8, newest_level: FormatLevel::V9.0, name: "0.8.0+88121586".into(), ..Release::current() }
}

/// Runs `steps` on three hosts at the level of the previous release, which is installed at the address "old".
/// Afterwards every acknowledged file must be intact.
fn scenario(seed: u64, osds_per_host: u16, code: Code, steps: impl AsyncFnOnce(&World, &Ledger) -> Result<(), Broken>) {
    let result = simulate(seed, None, true, async |world| {
        world.network.start_at_level(FormatLevel::V9);
        world.network.install("old", previous_release());
        world.build(3, osds_per_host, code).await?;
        let ledger = Ledger::default();
        steps(world, &ledger).await?;
        ledger.verify(world).await
    });
    result.unwrap_or_else(|failure| panic!("seed {seed}\n{}\n{}: {}", failure.trace.join("\n"), failure.promise, failure.why));
}

fn level(world: &World, host: usize) -> FormatLevel {
    world.node(host).client().level().get()
}

async fn assert_refused(world: &World, reason: &str) {
    let before = level(world, 0);
    let result = world.node(0).upgrade().await;
    assert!(matches!(&result, Err(Error::Refused(why)) if why.contains(reason)), "{result:?}");
    assert!(level(world, 0) == before && !world.has_begun(0, LevelStep::Announce));
}

async fn restart(world: &World, host: usize, release: Release) -> Result<(), Broken> {
    world.power_off(host);
    world.network.install(&World::address(host), release);
    world.power_on(host).await?;
    world.node(host).ready().await.expect("the node is admitted");
    Ok(())
}

#[test]
fn an_upgrade_waits_for_every_node_and_mount_and_then_reaches_them_all() {
    let (release, name) = (previous_release(), "0.8.0 (88121586)");
    scenario(1, 1, Code::new(2, 1), async |world, ledger| {
        world.join(3, Roles::default(), 0).await?;
        let (old, new) = (world.mount("old", "ledger").await?, world.mount("new", "ledger").await?);
        restart(world, 2, release.clone()).await?;
        assert_refused(world, &format!("node.3 (host h2, h2:7400) runs release {name}")).await;
        restart(world, 2, Release::current()).await?;
        world.power_off(3);
        assert_refused(world, "node.4 (host h3, h3:7400) is down").await;
        restart(world, 3, Release::current()).await?;
        ledger.fill(&old.vfs, 4).await?;
        assert_refused(world, &format!("on old runs release {name}")).await;
        old.vfs.shutdown().await.expect("unmounts");

        assert_eq!(world.node(3).upgrade().await, Ok(FormatLevel(release.newest_level)));
        assert!((0..4).all(|host| level(world, host) == FormatLevel::NEWEST && world.has_begun(host, LevelStep::Commit)));
        world.wait_for("the mount to learn the level", || new.client.level().allows(FormatLevel::NEWEST).then_some(())).await?;
        assert!(world.client("old").await.is_err_and(|(_, why)| why.contains(&format!("format level {}", FormatLevel::NEWEST))));
        // A node without metadata that starts from older files.
        restart(world, 3, Release::current()).await?;
        world.wait_for("the node to record the level", || world.has_begun(3, LevelStep::Commit).then_some(())).await?;
        ledger.fill(&new.vfs, 4).await
    });
}

#[test]
fn an_older_mount_behind_a_newer_relay_stops_the_upgrade() {
    scenario(1, 2, Code::new(4, 2), async |world, ledger| {
        let leader = World::address(world.leader().await?);
        ["old", "new"].into_iter().for_each(|mount| world.network.partition(mount, &leader));
        let (old, new) = (world.mount("old", "ledger").await?, world.mount("new", "ledger").await?);
        assert_refused(world, "on old runs release 0.8.0 (88121586)").await;
        old.vfs.shutdown().await.expect("unmounts");
        assert_eq!(world.node(0).upgrade().await, Ok(FormatLevel::V9));
        world.network.heal();
        ledger.fill(&new.vfs, 2).await
    });
}

#[test]
fn an_older_mount_that_races_the_upgrade_either_stops_it_or_never_mounts() {
    let mut outcomes = Vec::new();
    for (seed, delay_ms) in (0..).zip([0, 180, 190, 195, 200, 250, 350, 600]) {
        scenario(seed, 1, Code::new(2, 1), async |world, ledger| {
            let upgrade = async {
                sleep(Duration::from_millis(200)).await;
                world.node(1).upgrade().await
            };
            let mount = async {
                sleep(Duration::from_millis(delay_ms)).await;
                world.mount("old", "ledger").await
            };
            let (upgraded, mounted) = tokio::join!(upgrade, mount);
            assert_ne!(upgraded.is_ok(), mounted.is_ok(), "after {delay_ms} ms: {upgraded:?}");
            outcomes.push(upgraded.is_ok());
            let Ok(mount) = mounted else { return Ok(()) };
            ledger.fill(&mount.vfs, 2).await
        });
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false), "{outcomes:?}");
}

#[test]
fn an_upgrade_survives_the_loss_of_the_leader_in_every_step() {
    for (seed, step) in (0..).zip([LevelStep::Check, LevelStep::Announce, LevelStep::Commit]) {
        scenario(seed, 1, Code::new(2, 1), async |world, ledger| {
            let (leader, mount) = (world.leader().await?, world.mount("new", "ledger").await?);
            let asked = (leader + 1) % 3;
            let crash = async {
                while !world.has_begun(asked, step) {
                    sleep(Duration::from_millis(10)).await;
                }
                world.power_off(leader);
            };
            let node = world.node(asked);
            let (interrupted, ()) = tokio::join!(node.upgrade(), crash);
            let is_committed = step == LevelStep::Commit;
            assert_eq!((interrupted.is_ok(), level(world, asked) == FormatLevel::NEWEST), (is_committed, is_committed), "{step:?}");
            restart(world, leader, Release::current()).await?;
            ledger.fill(&mount.vfs, 2).await?;
            node.upgrade().await.expect("finishes");
            world
                .wait_for("every node to record the level", || (0..3).all(|host| world.has_begun(host, LevelStep::Commit)).then_some(()))
                .await
        });
    }
}

async fn obstacles(world: &World, node: u64) -> Result<String, Broken> {
    Ok(world.node(world.leader().await?).obstacles_to_stopping(NodeId(node)).await.expect("the leader answers").join("; "))
}

#[test]
fn a_node_may_stop_only_while_the_others_have_a_quorum_and_enough_shards() {
    scenario(1, 2, Code::new(4, 2), async |world, ledger| {
        let mount = world.mount("new", "ledger").await?;
        ledger.fill(&mount.vfs, 8).await?;
        for node in 1..=3 {
            assert_eq!(obstacles(world, node).await?, "");
        }
        // The map does not show the loss yet.
        world.power_off(2);
        let found = obstacles(world, 2).await?;
        assert!(found.contains("1 of 3 voters would be left") && found.contains("host h2") && found.contains("ledger (4+2)"), "{found}");
        assert_eq!(obstacles(world, 3).await?, "");
        ledger.fill(&mount.vfs, 4).await?;
        restart(world, 2, Release::current()).await?;
        world.await_redundancy().await?;
        assert_eq!(obstacles(world, 2).await?, "");
        Ok(())
    });
}

#[test]
fn a_node_may_not_stop_while_an_idle_disk_of_another_is_dead() {
    for (fail, subject) in [(World::fail_osd_disk as fn(&World, usize), "osd."), (World::fail_metadata_disk, "the metadata")] {
        let result = simulate(1, None, false, async |world| {
            world.build(3, 2, Code::new(4, 2)).await?;
            let mount = world.mount("writer", "ledger").await?;
            Ledger::default().fill(&mount.vfs, 4).await?;
            world.await_redundancy().await?;
            sleep(Duration::from_secs(60)).await;
            let leader = world.leader().await?;
            let hit = (leader + 1) % 3;
            assert_eq!(obstacles(world, leader as u64 + 1).await?, "");
            fail(world, hit);
            let found = obstacles(world, leader as u64 + 1).await?;
            assert!(found.contains(&format!("the disk of {subject}")) && found.contains(&format!("host h{hit}")), "{found}");
            assert_eq!(obstacles(world, hit as u64 + 1).await?, "");
            Ok(())
        });
        result.unwrap();
    }
}

#[test]
fn a_node_may_not_stop_while_stripes_lack_the_shards_of_another() {
    scenario(1, 1, Code::new(2, 1), async |world, ledger| {
        world.join(3, Roles { meta: false, osd: true }, 1).await?;
        let mount = world.mount("new", "ledger").await?;
        ledger.fill(&mount.vfs, 24).await?;
        world.power_off(3);
        sleep(Duration::from_secs(20)).await;
        let found = obstacles(world, 1).await?;
        assert!(found.contains("2+1) would have too few shards") && !found.contains("voters"), "{found}");
        restart(world, 3, Release::current()).await
    });
}

#[test]
fn one_node_holds_the_permission_to_stop_through_a_failover_until_it_restarts() {
    for seed in 1..=3 {
        scenario(seed, 2, Code::new(4, 2), async |world, ledger| {
            let mount = world.mount("new", "ledger").await?;
            ledger.fill(&mount.vfs, 4).await?;
            let reserve = async |host: usize| world.node(0).reserve_stop(NodeId(host as u64 + 1)).await.expect("it answers").join("; ");
            let leader = world.leader().await?;
            let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
            let answers = tokio::join!(reserve(first), reserve(second));
            assert!(answers.0.is_empty() != answers.1.is_empty(), "{answers:?}");
            let (holder, other) = if answers.0.is_empty() { (first, second) } else { (second, first) };

            restart(world, leader, Release::current()).await?;
            world.await_redundancy().await?;
            assert!(reserve(other).await.contains("has reserved") && obstacles(world, other as u64 + 1).await?.contains("has reserved"));
            restart(world, holder, Release::current()).await?;
            world.await_redundancy().await?;
            assert_eq!(reserve(other).await, "");
            if seed == 1 {
                sleep(Duration::from_secs(300)).await;
                assert_eq!(reserve(holder).await, "");
            }
            Ok(())
        });
    }
}
