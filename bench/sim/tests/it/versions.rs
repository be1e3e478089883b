//! Seeds of the simulation of object versions and lifecycle rules.

use holdfast_bench_sim::coverage::Coverage;
use holdfast_bench_sim::multinode::versions::run;
use std::ops::Range;

fn passes(seeds: Range<u64>) {
    let mut coverage = Coverage::default();
    for seed in seeds {
        coverage.join(&run(seed, false).unwrap_or_else(|failure| panic!("seed {seed}: {}: {}", failure.promise, failure.why)));
    }
    for event in ["versions acknowledged", "versions expired", "markers added by rules", "deletions refused", "versions read back"] {
        assert!(coverage.of(event) > 0, "no {event}");
    }
}

#[test]
fn versions_and_lifecycle_rules_follow_the_model_through_failovers() {
    passes(0..3);
}

#[test]
#[ignore = "full: more seeds"]
fn versions_follow_the_model_on_more_seeds() {
    passes(3..18);
}
