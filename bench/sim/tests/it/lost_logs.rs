//! Voters that lose their log and return under the same id.

use holdfast_bench_sim::Failure;
use holdfast_bench_sim::multinode::{Broken, Bug, Ledger, World, simulate};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::Code;
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Envelope, Verdict};
use std::time::Duration;
use tokio::time::sleep;

async fn await_voters(world: &World, count: usize) -> Result<(), Broken> {
    world.await_status("all votes", |status| status.health == "ok" && status.tolerance.metadata.hosts as usize == count / 2).await
}

/// A bare majority commits files. One of it forgets them, and then meets only the voters that never had them.
fn forget_a_commit(seed: u64, hosts: usize, bug: Option<Bug>) -> Result<(), Failure> {
    simulate(seed, bug, false, async |world| {
        world.build(hosts, 1, Code::new(1, 2)).await?;
        await_voters(world, hosts).await?;
        let (ledger, mount, leader) = (Ledger::default(), world.mount("writer", "ledger").await?, world.leader().await?);

        let mut order: Vec<usize> = (0..hosts).map(|n| (leader + n) % hosts).collect();
        let behind = order.split_off(hosts / 2 + 1);
        behind.iter().for_each(|host| world.power_off(*host));
        ledger.fill(&mount.vfs, 4).await?;
        order.iter().for_each(|host| world.power_off(*host));

        let forgetful = order.remove(seed as usize % order.len());
        world.lose_metadata(forgetful).await?;
        for host in &behind {
            world.power_on(*host).await?;
        }

        // A restart must not give the vote back.
        for _ in 0..2 {
            world.power_off(forgetful);
            world.power_on(forgetful).await?;
            sleep(Duration::from_secs(10)).await;
            if behind.iter().chain([&forgetful]).any(|host| world.node(*host).leader().is_some()) {
                return Err(("durability", "a leader lacks committed files".into()));
            }
        }

        for host in &order {
            world.power_on(*host).await?;
        }
        world.node(forgetful).ready().await.unwrap();
        await_voters(world, hosts).await?;
        // The same voters as before now elect a leader.
        order.iter().for_each(|host| world.power_off(*host));
        ledger.verify(world).await
    })
}

#[test]
fn a_voter_never_votes_on_what_it_forgot() {
    for (seed, hosts) in [(0, 3), (1, 3), (2, 5)] {
        forget_a_commit(seed, hosts, None).unwrap();
    }
}

#[test]
fn a_voter_that_votes_at_once_is_caught() {
    assert_eq!(forget_a_commit(1, 3, Some(Bug::ForgetfulVote)).unwrap_err().why, "a leader lacks committed files");
}

/// A bare majority commits files. One of it returns with the disk that it had before, and meets only the voters that lack the files.
fn return_with_a_replaced_disk(seed: u64, hosts: usize, bug: Option<Bug>) -> Result<(), Failure> {
    simulate(seed, bug, false, async |world| {
        world.build(hosts, 1, Code::new(1, 2)).await?;
        await_voters(world, hosts).await?;
        let (informed, behind, replaced) = (0..hosts / 2 + 1, hosts / 2 + 1..hosts, seed as usize % 2);

        let former = world.replace_metadata(replaced).await?;
        world.node(replaced).ready().await.unwrap();
        await_voters(world, hosts).await?;

        let (ledger, mount) = (Ledger::default(), world.mount("writer", "ledger").await?);
        behind.clone().for_each(|host| world.power_off(host));
        ledger.fill(&mount.vfs, 4).await?;
        informed.clone().for_each(|host| world.power_off(host));

        let latest = world.copy(replaced);
        world.start_copy(replaced, &former).await?;
        for host in behind.clone() {
            world.power_on(host).await?;
        }
        sleep(Duration::from_secs(15)).await;
        if behind.chain([replaced]).any(|host| world.node(host).leader().is_some()) {
            return Err(("durability", "a leader lacks committed files".into()));
        }

        // With its latest disk, the host completes the same majority.
        world.power_off(replaced);
        world.start_copy(replaced, &latest).await?;
        world.leader().await?;
        for host in informed.filter(|host| *host != replaced) {
            world.power_on(host).await?;
        }
        ledger.verify(world).await
    })
}

#[test]
fn a_replaced_disk_that_returns_does_not_vote() {
    for (seed, hosts) in [(0, 3), (1, 5)] {
        return_with_a_replaced_disk(seed, hosts, None).unwrap();
    }
    assert_eq!(return_with_a_replaced_disk(1, 3, Some(Bug::ForgetfulVote)).unwrap_err().why, "a leader lacks committed files");
}

#[test]
fn a_voter_that_has_its_barrier_but_not_the_entries_does_not_vote() {
    let result = simulate(1, None, false, async |world| {
        world.build(3, 1, Code::new(1, 2)).await?;
        let is_blocked = |message: &Envelope<'_>| message.service == Service::Entries && message.to == World::address(1);
        world.network.intercept(move |message| if is_blocked(message) { Verdict::Drop } else { Verdict::Deliver });
        world.lose_metadata(1).await?;
        world.power_on(1).await?;
        sleep(Duration::from_secs(10)).await;
        let status = world.node(0).status().await;
        assert!(status.tolerance.metadata.hosts == 0 && status.osds.iter().all(|osd| osd.state == "up"), "{status:?}");
        world.power_off(0);
        sleep(Duration::from_secs(1)).await;
        world.network.clear_intercept();
        sleep(Duration::from_secs(10)).await;
        assert!(world.node(2).leader().is_none());
        world.power_on(0).await?;
        await_voters(world, 3).await
    });
    result.unwrap();
}

/// Each host loses its log in turn, and some host loses power while it rejoins. The fourth of four hosts has no vote at first.
fn lose_logs_in_turn(seed: u64) {
    let result = simulate(seed, None, false, async |world| {
        let (mut rng, hosts) = (Rng::new(seed), 3 + seed as usize % 3);
        world.build(hosts, 1, Code::new(1, 2)).await?;
        let (ledger, mount) = (Ledger::default(), world.mount("writer", "ledger").await?);
        for host in (0..hosts).rev() {
            let (other, pause) = (rng.below(hosts as u64) as usize, Duration::from_millis(rng.below(1500)));
            let faults = async {
                world.lose_metadata(host).await?;
                world.power_on(host).await?;
                sleep(pause).await;
                world.power_off(other);
                world.power_on(other).await
            };
            futures::try_join!(ledger.fill(&mount.vfs, 8), faults)?;
            world.node(host).ready().await.unwrap();
            await_voters(world, if hosts == 5 { 5 } else { 3 }).await?;
        }
        ledger.verify(world).await
    });
    result.unwrap();
}

#[test]
fn every_voter_can_lose_its_log_in_turn() {
    (0..2).for_each(lose_logs_in_turn);
}

#[test]
#[ignore = "full: more seeds"]
fn more_lost_logs() {
    for seed in 3..12 {
        lose_logs_in_turn(seed);
        return_with_a_replaced_disk(seed, if seed < 7 { 3 } else { 5 }, None).unwrap();
        forget_a_commit(seed, if seed < 7 { 3 } else { 5 }, None).unwrap();
    }
}
