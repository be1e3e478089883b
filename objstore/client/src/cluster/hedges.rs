//! Limits the reads that are repeated on other OSDs because they are slow.
//!
//! A repeated read of a coded stripe costs k reads. When all devices are saturated, every queue is long at times, and repeating those reads
//! only lengthens the queues. Quick repeats therefore have an allowance that grows with the reads. Beyond it, a read waits longer first.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

/// One quick repeat per this many shard reads. At 4+2 they add 2 % to the devices' load.
const READS_PER_HEDGE: u32 = 200;
/// Quick repeats that can be saved up. One stall of a device affects a whole queue of reads.
const SAVED_MAX: u32 = 64;
/// Longer than the pauses of a rate-limited volume, which come in steps of up to 100 ms.
pub(super) const PATIENT: Duration = Duration::from_millis(250);

/// Counted in reads.
#[derive(Default)]
pub(super) struct Allowance {
    spent: AtomicU32,
}

impl Allowance {
    pub fn earn(&self) {
        let _ = self.spent.fetch_update(Relaxed, Relaxed, |spent| spent.checked_sub(1));
    }

    /// A repeat counts once for each MiB that it reads of a shard.
    pub fn spend(&self, bytes: u32) {
        let cost = READS_PER_HEDGE * bytes.div_ceil(1 << 20).max(1);
        let _ = self.spent.fetch_update(Relaxed, Relaxed, |spent| (spent < SAVED_MAX * READS_PER_HEDGE).then_some(spent + cost));
    }

    pub fn is_spent(&self) -> bool {
        self.spent.load(Relaxed) > (SAVED_MAX - 1) * READS_PER_HEDGE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quick_repeats_are_a_burst_and_then_a_small_share_of_the_reads() {
        let allowance = Allowance::default();
        let quick = (0..100 * READS_PER_HEDGE).filter(|_| {
            allowance.earn();
            (!allowance.is_spent()).then(|| allowance.spend(4096)).is_some()
        });
        assert_eq!(quick.count() as u32, SAVED_MAX + 99);
    }
}
