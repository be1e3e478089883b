//! The leader's part of a rotation of the keys, under power cuts, with a host that has missed it, and after a restore.

use holdfast_bench_sim::multinode::{Broken, Ledger, World, simulate, stuck};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::{TokenId, TokenKind};
use std::time::Duration;
use tokio::time::sleep;

const HOSTS: usize = 3;
const REPLICA_HASH: [u8; 32] = [9; 32];

async fn create_token(world: &World, kind: TokenKind, hash: [u8; 32]) -> Result<TokenId, Broken> {
    world.node(world.leader().await?).create_token(kind, String::new(), Duration::from_secs(86_400), hash).await.map_err(stuck)
}

/// Returns a replica token.
async fn prepare(world: &World, ledger: &Ledger) -> Result<TokenId, Broken> {
    world.build(HOSTS, 1, Code::new(1, 2)).await?;
    ledger.fill(&world.mount("writer", "ledger").await?.vfs, 3).await?;
    create_token(world, TokenKind::Replica(vec!["ledger#2".into()]), REPLICA_HASH).await
}

fn stop_and_install(world: &World, hosts: impl Iterator<Item = usize>, rotations: usize) {
    (0..HOSTS).for_each(|host| world.power_off(host));
    hosts.for_each(|host| world.install_keys(host, rotations));
}

/// No earlier token works, only the replica's entry is left, and a new token reads every file.
async fn assert_rotated(world: &World, ledger: &Ledger, rotations: usize, replica: TokenId) -> Result<(), Broken> {
    let node = world.node(world.leader().await?);
    let secrets = node.secrets().await.map_err(stuck)?;
    assert_eq!((secrets.authority.0.len(), secrets.token_hashes.len()), (rotations, 0));
    assert_eq!(Vec::from_iter(node.current_map().await.map_err(stuck)?.tokens.keys().copied()), [replica]);
    assert!(node.check_admin_token(replica, REPLICA_HASH).await.map_err(stuck)?.is_err());
    assert!(node.check_client_token(World::CLIENT_TOKEN, [2; 32]).await.is_err());

    world.mount_token.set(create_token(world, TokenKind::Client, [3; 32]).await?);
    ledger.verify(world).await
}

#[test]
fn a_rotation_ends_all_tokens_once_whenever_its_leader_dies() {
    for seed in 0..4 {
        let result = simulate(seed, None, false, async |world| {
            let (ledger, mut rng) = (Ledger::default(), Rng::new(seed));
            let replica = prepare(world, &ledger).await?;
            for rotations in 1..=2 {
                stop_and_install(world, 0..HOSTS, rotations);
                for host in 0..HOSTS {
                    world.power_on(host).await?;
                }
                // An election and the commit take up to a few seconds.
                for _ in 0..6 {
                    sleep(Duration::from_millis(rng.below(1500))).await;
                    let host = rng.below(HOSTS as u64) as usize;
                    world.power_off(host);
                    world.power_on(host).await?;
                }
                world.await_redundancy().await?;
                assert_rotated(world, &ledger, rotations, replica).await?;

                // The next leader leaves the new token alone.
                let leader = world.leader().await?;
                world.power_off(leader);
                world.power_on(leader).await?;
                world.await_redundancy().await?;
                ledger.verify(world).await?;
            }
            Ok(())
        });
        result.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn a_host_that_has_missed_a_rotation_exits_when_it_leads() {
    let result = simulate(1, None, false, async |world| {
        let ledger = Ledger::default();
        let replica = prepare(world, &ledger).await?;
        stop_and_install(world, 0..2, 1);
        for host in 0..2 {
            world.power_on(host).await?;
        }
        world.leader().await?;
        world.power_on(2).await?;
        world.await_redundancy().await?;

        (0..HOSTS).for_each(|host| world.power_off(host));
        world.recover(2).await?;
        let (host, why) = world.await_refusal().await?;
        assert!(host == 2 && why.contains("--rotate-to"), "h{host}: {why}");

        world.install_keys(2, 1);
        world.power_on(2).await?;
        assert_rotated(world, &ledger, 1, replica).await
    });
    result.unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_backup_from_before_a_rotation_brings_no_token_back() {
    let result = simulate(2, None, false, async |world| {
        let ledger = Ledger::default();
        let replica = prepare(world, &ledger).await?;
        let backup = world.back_up().await?;

        stop_and_install(world, 0..HOSTS, 1);
        world.restore(1, &backup).await?;
        assert_rotated(world, &ledger, 1, replica).await
    });
    result.unwrap_or_else(|failure| panic!("{failure}"));
}
