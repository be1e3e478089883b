//! Quotas in the networked simulation.

use holdfast_bench_sim::multinode::quotas::{LIMIT_BYTES, run};

#[test]
fn a_quota_holds_through_each_fault_of_the_leader() {
    for seed in 0..3 {
        let acknowledged = run(seed).unwrap_or_else(|failure| panic!("seed {seed}: {}: {}", failure.promise, failure.why));
        assert!((LIMIT_BYTES..=LIMIT_BYTES + (16 << 20)).contains(&acknowledged), "seed {seed}: {acknowledged}");
    }
}
