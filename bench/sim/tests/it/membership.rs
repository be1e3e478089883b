//! An operator's changes to a simulated cluster of several nodes.

use bytes::Bytes;
use holdfast_bench_sim::multinode::{Broken, Ledger, Mounted, World, simulate};
use holdfast_fs_node::{Change, Error, To, Tolerance, WorkerStatus};
use holdfast_meta_client::NoEvents;
use holdfast_objstore_client::space::Claim;
use holdfast_objstore_client::{Objects, StripeWrite};
use holdfast_objstore_proto::cluster::{NodeId, Roles};
use holdfast_objstore_proto::meta::{Command, Reply};
use holdfast_objstore_proto::{Code, OsdId};
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Envelope, Verdict};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Runs `steps` on three hosts that hold some files. Afterwards every acknowledged file must be intact.
fn scenario(osds_per_host: u16, code: Code, steps: impl AsyncFnOnce(&World, &Ledger, &Mounted) -> Result<(), Broken>) {
    let result = simulate(1, None, true, async |world| {
        world.build(3, osds_per_host, code).await?;
        let (ledger, mount) = (Ledger::default(), world.mount("writer", "ledger").await?);
        ledger.fill(&mount.vfs, 8).await?;
        steps(world, &ledger, &mount).await?;
        ledger.verify(world).await
    });
    result.unwrap_or_else(|failure| panic!("{}\n{}: {}", failure.trace.join("\n"), failure.promise, failure.why));
}

async fn assert_refused(world: &World, change: Change, reason: &str) {
    let result = world.node(0).change(change).await;
    assert!(matches!(&result, Err(Error::Refused(why)) if why.contains(reason)), "{result:?}");
}

#[test]
fn writes_resume_within_three_seconds_of_a_vanished_leader() {
    scenario(2, Code::new(4, 2), async |world, ledger, mount| {
        let tolerance = world.node(2).status().await.tolerance;
        assert_eq!((tolerance.data, tolerance.metadata), (Tolerance { hosts: 1, disks: 2 }, Tolerance { hosts: 1, disks: 1 }));
        let leader = world.leader().await?;
        world.network.isolate(&World::address(leader));
        world.power_off(leader);
        let died = Instant::now();
        ledger.fill(&mount.vfs, 1).await?;
        assert!(died.elapsed() < Duration::from_secs(3), "{:?}", died.elapsed());
        world.await_status("the loss", |status| status.health == "degraded" && status.tolerance == Default::default()).await
    });
}

#[test]
fn a_leader_lists_its_workers() {
    scenario(2, Code::new(4, 2), async |world, _, _| {
        let leader = world.node(world.leader().await?).leader().expect("it leads");
        let has_started = |workers: &Vec<WorkerStatus>| workers.iter().any(|worker| worker.name == "repair");
        let workers = world.wait_for("repair to start", || Some(leader.workers()).filter(has_started)).await?;
        let listed = |name: &str| workers.iter().filter(|worker| worker.name == name).count();
        assert_eq!(
            ["orphans", "lifecycle", "reaper", "packer", "repair", "rebalance", "reconciler", "guard", "manager"].map(listed),
            [1; 9],
            "{workers:?}"
        );
        assert!(workers.iter().all(|worker| worker.state != "stopped" && !worker.unit.is_empty()), "{workers:?}");
        Ok(())
    });
}

#[test]
fn each_host_can_be_wiped_in_turn() {
    scenario(2, Code::new(4, 2), async |world, ledger, mount| {
        for host in 0..3 {
            world.replace(host, host == 1).await?;
            world.await_redundancy().await?;
            ledger.fill(&mount.vfs, 1).await?;
        }
        assert_eq!(mount.client.map().nodes.keys().map(|id| id.0).collect::<Vec<_>>(), [4, 5, 6]);
        Ok(())
    });
}

#[test]
fn the_leader_is_drained_and_removed_once_another_host_has_joined() {
    scenario(1, Code::new(2, 1), async |world, ledger, mount| {
        assert_refused(world, Change::RemoveNode(NodeId(1)), "needs 3").await;
        world.join(3, World::ALL_ROLES, 1).await?;
        world.remove(NodeId(1)).await?;
        assert!(world.node(0).client().expelled().await.contains("removed"));
        world.power_off(0);
        world.await_redundancy().await?;
        ledger.fill(&mount.vfs, 1).await
    });
}

#[test]
fn an_osd_that_an_uncommitted_stripe_needs_is_not_released() {
    let result = simulate(1, None, true, async |world| {
        let code = Code::new(2, 1);
        world.build(3, 1, code).await?;
        let client = world.client("writer").await?;
        let (meta, objects) = (client.meta().connect("writer", false, Arc::new(NoEvents)).await.unwrap(), client.objects());
        let Ok(Reply::Stripes(ids)) = meta.submit(Command::GrantStripes { count: 1 }).await else { panic!("no stripe id") };
        let ((session, epoch), data) = (meta.session(), vec![Bytes::from(vec![7; 100_000])]);
        let write = StripeWrite { id: ids.first, code, data, session, epoch, hint: Default::default(), claim: Claim::New };
        objects.flush(vec![objects.write(write).await.unwrap()]).await.unwrap();
        world.power_off(2);
        assert_refused(world, Change::ReleaseOsd(OsdId(1)), "not committed yet").await;
        world.power_on(2).await?;
        world.await_redundancy().await?;
        world.change(Change::ReleaseOsd(OsdId(1))).await
    });
    result.unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_dead_node_with_the_only_copy_of_some_data_is_not_removed() {
    scenario(1, Code::new(1, 1), async |world, ledger, mount| {
        for host in [3, 4] {
            world.join(host, Roles { meta: false, osd: true }, 1).await?;
        }
        for osd in (0..3).map(OsdId) {
            world.change(Change::DrainOsd(osd, true)).await?;
            world.await_drained(osd).await?;
        }
        world.power_off(3);
        assert_refused(world, Change::ReleaseOsd(OsdId(4)), "would lose data").await;
        world.power_off(4);
        assert_refused(world, Change::RemoveNode(NodeId(4)), "would lose data").await;
        world.await_status("the failure", |status| status.health == "failed").await?;
        world.power_on(3).await?;
        world.power_on(4).await?;
        world.await_redundancy().await?;
        world.change(Change::ReleaseOsd(OsdId(3))).await?;
        assert_refused(world, Change::ReleaseOsd(OsdId(4)), "during the replacement of osd.3").await;
        ledger.fill(&mount.vfs, 1).await
    });
}

#[test]
fn osds_are_added_removed_and_rebuilt_after_the_set_delay() {
    scenario(1, Code::new(1, 1), async |world, _, _| {
        assert_eq!((world.add_osd(1).await?, world.add_osd(1).await?), (OsdId(3), OsdId(4)));
        assert_refused(world, Change::RemoveOsd(OsdId(0)), "stripes have a shard").await;
        assert_refused(world, Change::RemoveOsd(OsdId(9)), "there is no").await;
        assert_refused(world, Change::SetCode(Code::new(4, 2)), "needs 6").await;
        world.change(Change::DrainOsd(OsdId(1), true)).await?;
        world.await_drained(OsdId(1)).await?;
        world.change(Change::RemoveOsd(OsdId(1))).await?;
        world.change(Change::SetRebuildAfter(Duration::from_secs(2))).await?;
        world.power_off(2);
        world.await_status("the rebuild", |status| status.osds[1].state == "out" && status.tolerance.data.hosts == 1).await
    });
}

#[test]
fn a_gateway_node_administers_the_voters() {
    scenario(1, Code::new(1, 1), async |world, _, _| {
        world.join(3, Roles::default(), 0).await?;
        let gateway = world.node(3);
        assert_eq!(gateway.forward(To::Leader, Bytes::new()).await.unwrap(), "node.1");
        assert_eq!(gateway.forward(To::Node(NodeId(3)), Bytes::new()).await.unwrap(), "node.3");
        assert_refused(world, Change::SetVoters(5), "has 3").await;
        assert_refused(world, Change::SetVoters(2), "1, 3 or 5").await;
        for host in [4, 5] {
            world.join(host, Roles { meta: true, osd: false }, 0).await?;
        }
        for (voters, hosts) in [(5, 2), (1, 0), (3, 1)] {
            gateway.change(Change::SetVoters(voters)).await.unwrap();
            assert_eq!(gateway.status().await.tolerance.metadata.hosts, hosts);
        }
        Ok(())
    });
}

#[test]
fn a_survivor_recovers_the_cluster_and_the_old_voters_rejoin() {
    scenario(1, Code::new(1, 2), async |world, ledger, _| {
        sleep(Duration::from_secs(1)).await;
        world.power_off(0);
        world.power_off(1);
        let status = world.node(2).status().await;
        assert!(status.leader.is_none() && status.reasons[0].contains("1 of 3 voters"), "{status:?}");

        world.power_off(2);
        world.recover(2).await?;
        ledger.verify(world).await?;

        // Together, the old voters elect a leader of their own.
        world.power_on(0).await?;
        world.power_on(1).await?;
        world.await_redundancy().await?;

        world.power_off(2);
        let leader = world.leader().await?;
        assert!(world.is_unconfirmed(leader));

        world.power_on(2).await?;
        world.confirm().await?;
        world.await_redundancy().await?;

        world.power_off(leader);
        assert!(!world.is_unconfirmed(world.leader().await?));
        Ok(())
    });
}

#[test]
fn a_recovery_takes_back_a_node_and_an_osd_that_the_survivor_never_knew() {
    scenario(1, Code::new(1, 1), async |world, ledger, _| {
        sleep(Duration::from_secs(1)).await;
        world.power_off(2);
        world.join(3, Roles { meta: false, osd: true }, 1).await?;
        let added = world.add_osd(1).await?;
        sleep(Duration::from_secs(1)).await;
        [0, 1, 3].into_iter().for_each(|host| world.power_off(host));
        world.recover(2).await?;
        world.await_status("the old map", |status| status.nodes.len() == 3).await?;
        for host in [3, 1, 0] {
            world.power_on(host).await?;
        }
        world.await_status("all OSDs", |status| status.osds.len() == 5 && status.osds.iter().all(|osd| osd.state == "up")).await?;
        ledger.verify(world).await?;
        world.confirm().await?;
        assert!(world.add_osd(3).await?.0 > added.0 + 256);
        Ok(())
    });
}

#[test]
fn codes_that_nobody_chose_follow_joins_and_removals_but_no_outage() {
    let result = simulate(1, None, false, async |world| {
        world.automatic_code.set(true);
        world.form(4, 1).await?;
        world.await_status("three voters", |status| status.code == "2+2" && status.tolerance.metadata.hosts == 1).await?;
        world.remove(NodeId(4)).await?;
        world.change(Change::SetRebuildAfter(Duration::from_secs(2))).await?;
        world.power_off(0);
        world.await_status("the outage", |status| status.osds[0].state == "out" && status.code == "1+2").await?;
        world.power_on(0).await?;
        world.change(Change::SetCode(Code::new(1, 1))).await?;
        world.join(4, World::ALL_ROLES, 1).await?;
        assert_eq!(world.node(4).status().await.code, "1+1");
        Ok(())
    });
    result.unwrap();
}

#[test]
fn all_voters_move_and_find_each_other_through_one_address() {
    for seed in 1..=5 {
        let result = simulate(seed, None, false, async |world| {
            world.build(3, 1, Code::new(1, 2)).await?;
            (0..3).for_each(|host| world.power_off(host));
            let addresses = ["new0:7400", "new1:7400", "new2:7400"];
            for (host, address) in addresses.iter().enumerate() {
                world.readdress(host, address, &[addresses[seed as usize % 3]]);
                world.power_on(host).await?;
            }
            world.await_status("the new addresses", |status| status.nodes.iter().map(|node| &node.address).eq(addresses)).await?;
            world.await_redundancy().await
        });
        result.unwrap();
    }
}

#[test]
fn the_only_voter_moves_and_the_others_follow() {
    scenario(1, Code::new(1, 2), async |world, ledger, mount| {
        world.change(Change::SetVoters(1)).await?;
        world.power_off(0);
        world.readdress(0, "new:7400", &[]);
        world.power_on(0).await?;
        world.wait_for("the mount to follow", || (mount.client.map().nodes[&NodeId(1)].address == "new:7400").then_some(())).await?;
        ledger.fill(&mount.vfs, 1).await
    });
}

#[test]
fn a_copy_of_the_only_voter_draws_nobody_away_from_the_original() {
    scenario(1, Code::new(1, 2), async |world, _, _| {
        world.change(Change::SetVoters(1)).await?;
        sleep(Duration::from_secs(2)).await;
        // The copy cannot find the original, so it leads a later term and announces its address.
        world.network.partition(&World::address(3), &World::address(0));
        world.start_copy(3, &world.copy(0)).await?;
        sleep(Duration::from_secs(20)).await;
        world.power_off(1);
        world.power_on(1).await?;
        sleep(Duration::from_secs(20)).await;
        for host in [1, 2] {
            assert_eq!(world.node(host).status().await.nodes[0].address, World::address(0));
        }
        world.power_off(3);
        Ok(())
    });
}

#[test]
fn a_revoked_token_stops_its_clients() {
    let result = simulate(1, None, false, async |world| {
        world.build(3, 1, Code::new(1, 1)).await?;
        let mount = world.mount("writer", "ledger").await?;
        world.change(Change::RevokeToken(World::CLIENT_TOKEN)).await?;
        assert!(mount.client.expelled().await.contains("revoked"));
        assert!(Ledger::default().fill(&mount.vfs, 1).await.is_err());
        assert!(world.client("late").await.is_err_and(|(_, why)| why.contains("revoked")));
        Ok(())
    });
    result.unwrap();
}

#[test]
fn a_mount_that_reaches_every_host_but_the_leader_keeps_writing() {
    scenario(2, Code::new(4, 2), async |world, ledger, mount| {
        world.network.partition("writer", &World::address(world.leader().await?));
        for _ in 0..3 {
            ledger.fill(&mount.vfs, 2).await?;
            sleep(Duration::from_secs(10)).await;
        }
        assert!(!mount.vfs.is_lease_lapsed());
        assert_eq!(mount.vfs.metrics().vfs_evictions.get(), 0);
        world.network.heal();
        Ok(())
    });
}

#[test]
fn a_mount_waits_out_minutes_without_the_osd_hosts() {
    scenario(2, Code::new(4, 2), async |world, ledger, mount| {
        let is_blocked = |message: &Envelope<'_>| message.service == Service::Shard && message.from == "writer";
        world.network.intercept(move |message| if is_blocked(message) { Verdict::Drop } else { Verdict::Deliver });
        let outage = async {
            sleep(Duration::from_secs(100)).await;
            world.network.clear_intercept();
        };
        let begun = tokio::time::Instant::now();
        let fill = async { ledger.fill(&mount.vfs, 8).await.map(|()| begun.elapsed()) };
        let virtual_time = futures::join!(fill, outage).0?;
        assert_eq!(mount.vfs.dropped_writes(), 0);
        assert!(virtual_time > Duration::from_secs(90));
        Ok(())
    });
}
