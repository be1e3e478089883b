//! Seeds of the multi-node simulation, their replay, and its planted bugs.

use holdfast_bench_sim::coverage::Coverage;
use holdfast_bench_sim::multinode::{Bug, FIRST_CONTENDED_SEED, run};
use std::ops::Range;

/// One seed for each kind of fault.
const DEFAULT_SEEDS: Range<u64> = 0..7;

fn passes(seeds: Range<u64>) {
    let mut coverage = Coverage::default();
    for seed in seeds {
        coverage.join(&run(seed, None, false).unwrap_or_else(|failure| panic!("{failure}")).coverage);
    }
    for event in ["files acknowledged", "objects put", "mounts evicted", "messages lost", "messages repeated", "messages delayed"] {
        assert!(coverage.of(event) > 0, "no {event}");
    }
}

#[test]
fn every_guarantee_holds_under_each_kind_of_fault() {
    passes(DEFAULT_SEEDS);
}

#[test]
#[ignore = "full: more seeds"]
fn every_guarantee_holds_on_more_seeds() {
    passes(DEFAULT_SEEDS.end..28);
}

fn passes_contended(seeds: Range<u64>) {
    let mut coverage = Coverage::default();
    for seed in seeds {
        coverage.join(&run(FIRST_CONTENDED_SEED + seed, None, false).unwrap_or_else(|failure| panic!("{failure}")).coverage);
    }
    let claims = ["ranges claimed", "names claimed"].map(|event| coverage.of(event));
    println!("claims of ranges and names: {claims:?}");
    assert!(!claims.contains(&0));
}

#[test]
fn every_guarantee_holds_with_ranges_and_names_contended() {
    passes_contended(1..2);
}

#[test]
#[ignore = "full: each kind of fault on each kind of network"]
fn every_guarantee_holds_with_ranges_and_names_contended_on_more_seeds() {
    passes_contended(2..16);
}

#[test]
fn a_multinode_seed_replays_exactly() {
    let [a, b] = [0, 0].map(|seed| run(seed, None, true).unwrap_or_else(|failure| panic!("{failure}")));
    assert_eq!(a.lines.iter().zip(&b.lines).find(|(a, b)| a != b), None);
    assert_eq!((a.trace, a.image, a.ms), (b.trace, b.image, b.ms));
}

/// Every 14th seed has the same first fault and the same kind of network.
fn caught(bug: Bug, first_seed: u64, guarantees: &[&str]) {
    // On some seeds a bug stalls a client before any checker of the data runs.
    let mut failures = (first_seed..).step_by(14).take(20).filter_map(|seed| run(seed, Some(bug), false).err());
    let failure = failures.find(|failure| guarantees.contains(&failure.promise)).expect("no seed catches the bug");
    assert!(
        DEFAULT_SEEDS.contains(&failure.seed) || run(failure.seed, None, false).is_ok(),
        "seed {} also fails without the bug",
        failure.seed
    );
    println!("{failure}");
}

#[test]
fn a_retry_that_runs_twice_is_caught() {
    caught(Bug::RenumberedRetry, 28, &["durability", "redundancy", "namespace"]);
}

#[test]
fn a_flush_that_ignores_an_osd_restart_is_caught() {
    caught(Bug::BlindFlush, 1, &["durability", "redundancy"]);
}

#[test]
fn a_late_drop_of_a_rebuilt_shard_is_caught() {
    caught(Bug::UnfencedDrop, 3, &["durability", "redundancy"]);
}
