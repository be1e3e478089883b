//! What many tokens cost.

use super::{CODE, scenario};
use futures::future::join_all;
use holdfast_fs_node::NewScopedToken;
use holdfast_objstore_proto::cluster::Secret;
use std::collections::BTreeSet;

#[test]
fn concurrent_tokens_share_commits_and_a_client_receives_only_its_own() {
    scenario(async |world| {
        world.build(3, 1, CODE).await?;
        let client = world.client("client").await?;
        let node = world.node(1);
        let before = node.current_map().await.map_err(holdfast_bench_sim::stuck)?.version;

        let create = |number: u8| {
            let name = if number == 150 { "bad\nname".into() } else { String::new() };
            node.create_scoped_token(NewScopedToken {
                name,
                buckets: None,
                read_only: true,
                lifetime: None,
                hash: Secret(vec![number; 32]),
            })
        };
        let created = BTreeSet::from_iter(join_all((100..200).map(create)).await.into_iter().flatten());
        let map = node.current_map().await.map_err(holdfast_bench_sim::stuck)?;
        assert_eq!(created.len(), 99);
        assert!(created.iter().all(|id| map.tokens.contains_key(id)));
        assert!(map.version.epoch - before.epoch <= 20, "{before:?} to {:?}", map.version);

        world.wait_for("the client has the map", || (client.map().version >= map.version).then_some(())).await?;
        assert!(client.map().tokens.len() <= 1);
        Ok(())
    });
}
