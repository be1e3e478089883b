//! Snapshots under faults, and the planted early release of a stripe.

use holdfast_bench_sim::multinode::restores;
use holdfast_bench_sim::multinode::snapshots::run;
use std::ops::Range;

fn passes(seeds: Range<u64>) {
    let all: Vec<_> =
        seeds.map(|seed| run(seed, false).unwrap_or_else(|failure| panic!("seed {seed}: {}: {}", failure.promise, failure.why))).collect();
    assert!(all.iter().all(|counts| counts.verified > 0), "{all:?}");
    let totals = all.iter().fold([0; 3], |[deleted, compacted, repaired], counts| {
        [deleted + counts.deleted as u64, compacted + counts.compacted_chunks, repaired + counts.repaired_stripes]
    });
    assert!(!totals.contains(&0), "{all:?}");
}

#[test]
fn snapshots_stay_whole_under_each_kind_of_fault() {
    passes(0..4);
}

#[test]
#[ignore = "full: more seeds"]
fn snapshots_stay_whole_on_more_seeds() {
    passes(4..20);
}

/// Returns whether a restore was interrupted.
fn check_restores(seed: u64) -> bool {
    let counts = restores::run(seed).unwrap_or_else(|failure| panic!("seed {seed}: {}: {}", failure.promise, failure.why));
    assert!(counts.puts > 0 && counts.deleted > 0 && counts.clones == 4, "seed {seed}: {counts:?}");
    counts.interrupted_restores > 0
}

#[test]
fn two_mounts_and_a_gateway_agree_with_a_model_through_interrupted_restores() {
    assert!((0..3).any(check_restores), "no restore was interrupted");
}

#[test]
#[ignore = "full: more seeds"]
fn restores_agree_with_the_model_on_more_seeds() {
    for seed in 1..3 {
        check_restores(seed);
    }
}

#[test]
fn an_early_release_of_a_snapshots_stripe_is_caught() {
    let failure = (0..4).find_map(|seed| run(seed, true).err()).expect("no seed catches the bug");
    assert!(failure.promise == "snapshots" && failure.why.contains("cannot be read"), "{}: {}", failure.promise, failure.why);
}
