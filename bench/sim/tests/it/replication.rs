//! Replication under power cuts, failovers and partitions.

use holdfast_bench_sim::multinode::replication::run;

fn passes(seed: u64) {
    let points = run(seed).unwrap_or_else(|failure| panic!("seed {seed}: {}: {}", failure.promise, failure.why));
    assert!(points >= 3, "seed {seed} made only {points} points");
}

#[test]
fn every_point_is_a_state_of_its_source() {
    passes(1);
}

#[test]
#[ignore = "full: more seeds"]
fn every_point_is_a_state_of_its_source_on_more_seeds() {
    (2..22).for_each(passes);
}
