//! The faults of the simulated network.

use crate::support::{CLIENT, Echo, LONG, NODE, any_node, assert_error, message, spawn_call, until};
use holdfast_objstore_rpc::sim::{Direction, Faults, SimNetwork, Verdict};
use holdfast_objstore_rpc::{Channel, Network, Service};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

fn pair(seed: u64) -> (SimNetwork, Arc<Echo>, Arc<dyn Channel>) {
    let (network, echo) = (SimNetwork::new(seed), Arc::new(Echo::default()));
    network.endpoint("a", NODE).serve(Service::Meta, echo.clone());
    let channel = network.endpoint("x", CLIENT).channel(any_node("a"), Service::Meta);
    (network, echo, channel)
}

#[tokio::test(start_paused = true)]
async fn the_seed_determines_every_fault() {
    let mut histories = Vec::new();
    for seed in [1, 1, 2] {
        let (network, _, channel) = pair(seed);
        network.set_faults(Faults::lossy());
        let (start, mut history) = (Instant::now(), Vec::new());
        for _ in 0..500 {
            history.push((channel.call(message("x"), Duration::from_secs(1)).await.is_ok(), start.elapsed()));
        }
        let stats = network.stats();
        assert!(stats.lost > 0 && stats.duplicated > 0 && stats.late > 0 && stats.delivered > 900, "{stats:?}");
        histories.push(history);
    }
    assert!(histories[0] == histories[1] && histories[0] != histories[2]);
}

#[tokio::test(start_paused = true)]
async fn a_cut_loses_messages_in_one_direction() {
    let (network, echo, channel) = pair(1);
    for (from, to, handled) in [("x", "a", 0), ("a", "x", 1)] {
        network.cut(from, to);
        assert_error!(channel.call(message("x"), LONG).await, OutcomeUnknown, "did not reply");
        assert_eq!(echo.finished.get(), handled);
        network.heal();
    }
    network.isolate("a");
    assert_error!(channel.call(message("x"), LONG).await, OutcomeUnknown, "did not reply");
    network.rejoin("a");
    channel.call(message("x"), LONG).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_crash_stops_handlers_and_outgoing_calls() {
    let (network, echo, channel) = pair(1);
    let call = spawn_call(&channel, message("wait"));
    until(|| echo.started.get() == 1).await;
    echo.released.send_replace(true);
    network.crash("a");
    assert_error!(call.await.unwrap(), OutcomeUnknown, "lost the connection");
    assert_error!(channel.call(message("x"), LONG).await, Unreachable, "cannot connect");
    assert_eq!((echo.finished.get(), Arc::strong_count(&echo)), (0, 1));

    network.endpoint("a", NODE).serve(Service::Meta, echo);
    channel.call(message("x"), LONG).await.unwrap();
    network.endpoint("x", CLIENT);
    assert_error!(channel.call(message("x"), LONG).await, Unreachable, "x has crashed");
}

#[tokio::test(start_paused = true)]
async fn a_hook_holds_repeats_and_drops_chosen_messages() {
    let (network, echo, channel) = pair(1);
    network.intercept(|envelope| match (&envelope.request.head[..], envelope.direction) {
        (b"hold", Direction::Request) => Verdict::Hold,
        (b"twice", Direction::Request) => Verdict::Duplicate,
        _ => Verdict::Drop,
    });
    for head in ["hold", "twice", "lose"] {
        assert_error!(channel.call(message(head), LONG).await, OutcomeUnknown, "did not reply");
    }
    assert_eq!((network.held(), echo.finished.get()), (1, 2));
    network.crash("x");
    network.release();
    sleep(LONG).await;
    assert_eq!((network.held(), echo.finished.get()), (0, 3));
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "a handler on the simulated network panicked")]
async fn a_handler_panic_reaches_the_test() {
    let _ = pair(1).2.call(message("panic"), LONG).await;
}
