//! What a leader's scan takes over from its predecessor.

use holdfast_bench_sim::multinode::{Ledger, simulate};
use holdfast_objstore_proto::{Code, StripeId};
use holdfast_objstore_repair::Depth;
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

#[test]
fn a_new_leader_knows_the_last_scrub_and_lets_an_absent_host_catch_up() {
    let result = simulate(2, None, true, async |world| {
        world.build(3, 2, Code::new(4, 2)).await?;
        Ledger::default().fill(&world.mount("writer", "ledger").await?.vfs, 8).await?;
        let repair = |node| world.node(node).leader().expect("it leads").background.repair.clone();
        let first = world.leader().await?;
        repair(first).scrub(Depth::Deep);
        let ended = world.wait_for("a deep scrub", || repair(first).scrub_status().state.deep).await?;
        assert!(ended.bytes > 0 && ended.faults == 0, "{ended:?}");

        world.power_off(first);
        sleep(Duration::from_secs(20)).await;
        let next = repair(world.leader().await?);
        assert_eq!(next.scrub_status().state.deep.as_ref(), Some(&ended));
        next.scrub(Depth::Deep);
        world.wait_for("another", || next.scrub_status().state.deep.filter(|deep| *deep != ended)).await?;
        assert_eq!(next.scrub_status().pending_osds.len(), 2);
        world.power_on(first).await?;
        sleep(Duration::from_secs(60)).await;
        world.wait_for("the host's part", || next.scrub_status().pending_osds.is_empty().then_some(())).await
    });
    result.unwrap_or_else(|failure| panic!("{}\n{}: {}", failure.trace.join("\n"), failure.promise, failure.why));
}
