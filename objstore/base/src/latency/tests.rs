//! Histograms and the search for slow operations, on a paused clock.

use super::*;
use prometheus_client::registry::Registry;
use std::time::Duration;
use tokio::time::advance;

crate::timed_operations! {
    enum Op { Get = "get", Put = "put" }
}

const TICK: Duration = Duration::from_millis(250);

#[tokio::test(start_paused = true)]
async fn an_operation_counts_in_the_first_bucket_that_holds_it() {
    let latencies = Latencies::<Op>::default();
    for (ms, failed) in [(1, false), (2, true), (90_000, false)] {
        let timer = latencies.start(Op::Put);
        advance(Duration::from_millis(ms)).await;
        timer.finish(failed);
    }

    let (mut registry, mut text) = (Registry::with_prefix("x"), String::new());
    latencies.table().register(&mut registry, "calls");
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    for line in [
        r#"x_duration_seconds_bucket{le="0.0005",op="put"} 0"#,
        r#"x_duration_seconds_bucket{le="0.001",op="put"} 1"#,
        r#"x_duration_seconds_bucket{le="60.0",op="put"} 2"#,
        r#"x_duration_seconds_bucket{le="+Inf",op="put"} 3"#,
        r#"x_duration_seconds_sum{op="put"} 90.003"#,
        r#"x_errors_total{op="put"} 1"#,
        r#"x_errors_total{op="get"} 0"#,
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
    assert!(!text.contains(r#"count{op="get"}"#));

    let (_, taken) = latencies.table().snapshots().next().unwrap();
    assert_eq!([1, 50, 99].map(|percent| taken.percentile_us(percent)), [Some(1000), Some(2500), None]);
    assert_eq!(taken.since(&taken).percentile_us(50), None);
}

#[tokio::test(start_paused = true)]
async fn only_a_failure_counts_as_an_error() {
    let latencies = Latencies::<Op>::default();
    for result in [Ok(()), Err(false), Err(true)] {
        assert_eq!(latencies.time(Op::Get, |failure| *failure, std::future::ready(result)).await, result);
    }
    drop(latencies.time(Op::Get, |_| true, std::future::pending::<Result<(), ()>>()));
    let (_, taken) = latencies.table().snapshots().next().unwrap();
    assert_eq!((taken.count(), taken.errors), (4, 1));
}

#[tokio::test(start_paused = true)]
async fn one_stuck_operation_is_found_among_quick_ones() {
    let latencies = Latencies::<Op>::default();
    let look_during_quick_ones = async |ticks: usize| {
        let mut found = Vec::new();
        for _ in 0..ticks {
            let _quick = request::within(RequestId::new(2), || latencies.start(Op::Get));
            found = latencies.table().find_slow();
            advance(TICK).await;
        }
        found
    };
    for ticks in 1..10 {
        assert_eq!(look_during_quick_ones(ticks).await, []);
    }
    let stuck = request::within(RequestId::new(1), || latencies.start(Op::Get));
    let requests = Vec::from_iter(RequestId::new(1));
    assert_eq!(look_during_quick_ones(4).await, []);
    assert_eq!(look_during_quick_ones(9).await, [Slow { op: "get", finished: 0, running: 1, age: 12 * TICK, requests: requests.clone() }]);
    drop(stuck);
    assert_eq!(look_during_quick_ones(1).await, [Slow { op: "get", finished: 1, running: 0, age: Duration::ZERO, requests }]);
    assert_eq!(look_during_quick_ones(1).await, []);
}
