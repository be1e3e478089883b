//! Keeps freed large buffers for reuse.
//!
//! The allocator returns free memory to the kernel every second. A busy data path then faults the same huge pages in again, which
//! stalls its thread for milliseconds in a virtual machine. The newest spare is reused first, because it may still be in the CPU's cache.
//!
//! Spares get a fixed allowance, and the memory of buffered writes as far as the budget is unused. They hold no charge, so nobody waits for them.

use crate::budget::Budget;
use crate::units::BLOCK;
use parking_lot::Mutex;
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::collections::VecDeque;
use std::ptr::NonNull;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The allocator serves smaller buffers from pages that stay in use.
const KEPT_BYTES_MIN: usize = 128 << 10;
/// Kept buffers have a multiple of this size, so that similar requests share them. The allocator rounds to it as well.
const SIZE_STEP: usize = 64 << 10;
/// Spares give way to other users of the budget at this interval, which is also the allocator's delay.
const TICK: Duration = Duration::from_secs(1);
const IDLE_TICKS_MAX: u64 = 30;

pub(super) static SPARES: Spares = Spares::new();

/// Block-aligned memory, which is freed when this is dropped.
pub(super) struct Allocation {
    pub ptr: NonNull<u8>,
    bytes: usize,
}

// SAFETY: the value owns its memory exclusively.
unsafe impl Send for Allocation {}

impl Allocation {
    fn layout(bytes: usize) -> Layout {
        Layout::from_size_align(bytes, BLOCK).expect("the size fits isize")
    }

    fn new(bytes: usize) -> Self {
        assert!(bytes > 0);
        // SAFETY: the size is not zero.
        let ptr = NonNull::new(unsafe { alloc(Self::layout(bytes)) });
        Self { ptr: ptr.unwrap_or_else(|| handle_alloc_error(Self::layout(bytes))), bytes }
    }
}

impl Drop for Allocation {
    fn drop(&mut self) {
        // SAFETY: `new` allocated it with this layout.
        unsafe { dealloc(self.ptr.as_ptr(), Self::layout(self.bytes)) }
    }
}

pub(super) struct Spares {
    kept: Mutex<Kept>,
    /// The first spare has arrived.
    filled: Notify,
}

struct Kept {
    /// Oldest first, each with the tick of its return.
    buffers: VecDeque<(Allocation, u64)>,
    bytes: usize,
    ticks: u64,
    /// What may be kept beyond the budget.
    allowance_bytes: usize,
    budget: Option<Budget>,
    purge: fn(),
}

impl Kept {
    /// Half of the budget belongs to the read cache, which lends its idle memory to others without a charge.
    fn bytes_max(&self) -> usize {
        let unused = self.budget.as_ref().map_or(0, |budget| (budget.bytes_max() / 2).saturating_sub(budget.bytes_used()));
        self.allowance_bytes + unused as usize
    }

    fn remove(&mut self, at: usize) -> Allocation {
        let (buffer, _) = self.buffers.remove(at).expect("the spare exists");
        self.bytes -= buffer.bytes;
        buffer
    }

    /// Frees the oldest spares until the rest is within `bytes` and within the limit.
    fn trim(&mut self, bytes: usize) {
        let bytes_max = bytes.min(self.bytes_max());
        while self.bytes > bytes_max {
            self.remove(0);
        }
    }
}

impl Spares {
    const fn new() -> Self {
        let kept = Kept { buffers: VecDeque::new(), bytes: 0, ticks: 0, allowance_bytes: 0, budget: None, purge: || {} };
        Self { kept: Mutex::new(kept), filled: Notify::const_new() }
    }

    pub fn allow(&self, bytes: usize, purge: fn()) {
        let mut kept = self.kept.lock();
        (kept.allowance_bytes, kept.purge) = (bytes, purge);
    }

    /// At least `bytes` of uninitialised or used memory.
    pub fn take(&self, bytes: usize) -> Allocation {
        if bytes < KEPT_BYTES_MIN {
            return Allocation::new(bytes);
        }

        let bytes = bytes.next_multiple_of(SIZE_STEP);
        let mut kept = self.kept.lock();
        if let Some(at) = kept.buffers.iter().rposition(|(buffer, _)| buffer.bytes == bytes) {
            return kept.remove(at);
        }

        // Spares of other sizes make room, so they raise the peak of the process by at most the allowance.
        let rest = kept.bytes.saturating_sub(bytes).max(kept.allowance_bytes);
        kept.trim(rest);
        drop(kept);
        Allocation::new(bytes)
    }

    pub fn give_back(&self, buffer: Allocation) {
        if buffer.bytes < KEPT_BYTES_MIN {
            return;
        }
        let mut kept = self.kept.lock();
        if buffer.bytes > kept.bytes_max() / 2 {
            return;
        }

        if kept.buffers.is_empty() {
            self.filled.notify_one();
        }
        let tick = kept.ticks;
        kept.bytes += buffer.bytes;
        kept.buffers.push_back((buffer, tick));
        kept.trim(usize::MAX);
    }

    /// Never ends. It sets no timer while there are no spares.
    pub async fn tend(&self, budget: Budget) {
        self.kept.lock().budget = Some(budget);
        loop {
            self.filled.notified().await;
            while self.kept.lock().bytes > 0 {
                sleep(TICK).await;
                self.tick();
            }
        }
    }

    fn tick(&self) {
        let mut kept = self.kept.lock();
        kept.ticks += 1;
        let had_spares = kept.bytes > 0;
        let idle = kept.buffers.iter().take_while(|(_, since)| kept.ticks - since > IDLE_TICKS_MAX);
        let rest = kept.bytes - idle.map(|(buffer, _)| buffer.bytes).sum::<usize>();
        kept.trim(rest);

        if had_spares && rest == 0 {
            let purge = kept.purge;
            drop(kept);
            purge();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    const MIB: usize = 1 << 20;

    /// With an allowance of 2 MiB, and 8 MiB of the budget.
    async fn tended(purge: fn()) -> (Arc<Spares>, Budget) {
        let (spares, budget) = (Arc::new(Spares::new()), Budget::new(16 << 20));
        spares.allow(2 * MIB, purge);
        let (shared, lender) = (spares.clone(), budget.clone());
        tokio::spawn(async move { shared.tend(lender).await });

        tokio::task::yield_now().await;
        (spares, budget)
    }

    fn use_together(spares: &Spares, count: usize, bytes: usize) {
        let buffers = Vec::from_iter((0..count).map(|_| spares.take(bytes)));
        buffers.into_iter().for_each(|buffer| spares.give_back(buffer));
    }

    fn kept_mib(spares: &Spares) -> usize {
        spares.kept.lock().bytes / MIB
    }

    #[test]
    fn the_newest_spare_of_a_size_is_reused_and_the_oldest_go_at_the_limit() {
        let spares = Spares::new();
        spares.allow(MIB, || {});
        let buffers = [250, 250, 500, 250].map(|kib| spares.take(kib << 10));
        let addresses = buffers.each_ref().map(|buffer| buffer.ptr);
        buffers.into_iter().for_each(|buffer| spares.give_back(buffer));
        assert_eq!(spares.kept.lock().bytes, MIB);
        let again = [256, 200, 512].map(|kib| spares.take(kib << 10));
        assert_eq!(again.each_ref().map(|buffer| buffer.ptr), [addresses[3], addresses[1], addresses[2]]);
        for unfit in [BLOCK, MIB] {
            spares.give_back(spares.take(unfit));
        }
        assert_eq!(spares.kept.lock().bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn spares_take_only_what_the_budget_does_not_use() {
        let (spares, budget) = tended(|| {}).await;
        use_together(&spares, 12, MIB);
        assert_eq!(kept_mib(&spares), 10);

        let _small_files = budget.charge(5 << 20).await;
        sleep(TICK * 3 / 2).await;
        assert_eq!(kept_mib(&spares), 5);

        let _rest = budget.charge(11 << 20).await;
        use_together(&spares, 1, MIB);
        assert_eq!(kept_mib(&spares), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn buffers_of_a_new_size_replace_the_spares() {
        let (spares, _) = tended(|| {}).await;
        use_together(&spares, 6, MIB);
        use_together(&spares, 2, 2 * MIB);
        assert_eq!((kept_mib(&spares), spares.kept.lock().buffers.len()), (6, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn a_spare_is_freed_after_thirty_idle_seconds_and_then_the_timer_stops() {
        static PURGES: AtomicU32 = AtomicU32::new(0);
        let (spares, _) = tended(|| _ = PURGES.fetch_add(1, Relaxed)).await;

        for round in 0..2 {
            use_together(&spares, 8, MIB);
            sleep(Duration::from_millis(29_500)).await;
            assert_eq!(kept_mib(&spares), 8);

            use_together(&spares, 3, MIB);
            sleep(Duration::from_secs(2)).await;
            assert_eq!((kept_mib(&spares), PURGES.load(Relaxed)), (3, round));

            sleep(Duration::from_secs(600)).await;
            assert_eq!((kept_mib(&spares), PURGES.load(Relaxed)), (0, round + 1));
            assert_eq!(spares.kept.lock().ticks, 60 * u64::from(round + 1));
        }
    }
}
