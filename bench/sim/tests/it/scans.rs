//! What a leader's scan takes over from its predecessor.

use holdfast_bench_sim::multinode::{Ledger, simulate};
use holdfast_objstore_proto::{Code, StripeId};
use std::time::Duration;
use tokio::time::sleep;

#[test]
fn a_new_leader_skips_summarised_spans_and_still_repairs_a_host_that_lost_data() {
    let result = simulate(1, None, true, async |world| {
        world.build(3, 2, Code::new(4, 2)).await?;
        let (ledger, mount) = (Ledger::default(), world.mount("writer", "ledger").await?);
        let first = world.leader().await?;
        let (follower, before) = ((first + 1) % 3, world.copy((first + 1) % 3));
        ledger.fill(&mount.vfs, 80).await?;
        sleep(Duration::from_secs(70)).await;
        let leader = world.node(first).leader().expect("it leads");
        leader.background.repair.scan_soon();
        let summaries = || leader.background.service.span_summaries(StripeId::default(), 9).ok().filter(|found| !found.is_empty());
        assert!(world.wait_for("a summary", summaries).await?.iter().any(|summary| summary.stripes > 0));
        drop(leader);

        world.power_off(first);
        world.power_on(first).await?;
        world.await_redundancy().await?;
        sleep(Duration::from_secs(40)).await;
        let repair = world.node(world.leader().await?).leader().expect("it leads").background.repair.clone();
        let (skipped, read) = (repair.metrics().skipped_stripes.get(), repair.metrics().scanned_records.get());
        repair.look_at_all();
        world.await_redundancy().await?;
        assert!(repair.metrics().skipped_stripes.get() > skipped);
        assert!(repair.metrics().scanned_records.get() - read < repair.progress().walked);
        drop(repair);

        // The host returns without the shards of the ledger. This waits for full redundancy, and checks it on the OSDs.
        world.power_off(follower);
        sleep(Duration::from_secs(10)).await;
        world.start_copy(follower, &before).await?;
        world.await_redundancy().await?;
        ledger.verify(world).await
    });
    result.unwrap_or_else(|failure| panic!("{}\n{}: {}", failure.trace.join("\n"), failure.promise, failure.why));
}
