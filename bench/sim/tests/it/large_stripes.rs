//! Large stripes and repacking under faults.

use holdfast_bench_sim::multinode::large_stripes::run;

fn passes(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let [written, repacked, split] = run(seed).unwrap_or_else(|failure| panic!("seed {seed}: {}: {}", failure.promise, failure.why));
        assert!(repacked > written && split == 0, "seed {seed}: {written}, {repacked} and {split} large stripes");
    }
}

#[test]
fn data_stays_whole_while_it_is_repacked_and_split() {
    passes(0..2);
}

#[test]
#[ignore = "full: more seeds"]
fn data_stays_whole_on_more_seeds() {
    passes(2..20);
}
