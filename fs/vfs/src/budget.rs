//! The share of the byte budget that dirty data may use.
//!
//! What always holds: a waiter holds no lock, and no charge either, so that writeback, which frees charges, never waits for one.
//! What it leaves out: read caches, which the object cluster's client charges itself.

use futures::future::Either;
use holdfast_objstore_base::budget::{Budget, Charge};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// Half of the whole, so that whoever reads or encodes always finds room beside dirty data.
const SHARE: u64 = 2;

#[derive(Clone)]
pub struct DirtyBudget {
    whole: Budget,
    dirty: Budget,
    /// The parity and the copies of the large stripes in flight.
    encoding: Budget,
    /// Writers that wait for the budget.
    pub waiters: Gauge,
}

#[derive(Clone, Default)]
pub struct Gauge(Arc<AtomicU64>);

/// Counts in its gauge until it is dropped.
pub struct Counted(Gauge, u64);

impl Gauge {
    pub fn get(&self) -> u64 {
        self.0.load(SeqCst)
    }

    pub fn count(&self, amount: u64) -> Counted {
        self.0.fetch_add(amount, SeqCst);
        Counted(self.clone(), amount)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.0.fetch_sub(self.1, SeqCst);
    }
}

/// Bytes charged to both the dirty share and the whole.
pub struct DirtyCharge {
    dirty: Charge,
    whole: Charge,
}

impl DirtyBudget {
    pub fn new(whole: Budget) -> Self {
        let dirty = Budget::new(whole.bytes_max() / SHARE);
        Self { encoding: Budget::new(dirty.bytes_max() / 4), whole, dirty, waiters: Gauge::default() }
    }

    pub fn bytes_max(&self) -> u64 {
        self.dirty.bytes_max()
    }

    pub fn bytes_used(&self) -> u64 {
        self.dirty.bytes_used()
    }

    pub fn try_charge(&self, bytes: u64) -> Option<DirtyCharge> {
        let bytes = bytes.min(self.bytes_max());
        Some(DirtyCharge { dirty: self.dirty.try_charge(bytes)?, whole: self.whole.try_charge(bytes)? })
    }

    /// Memory for encoding a stripe. Beyond its own share, it takes what dirty data does not need, or else waits.
    /// The share holds only two stripes that are copied together, which is too few for parity on the nodes.
    pub async fn charge_encoding(&self, bytes: u64) -> Either<Charge, DirtyCharge> {
        if let Some(own) = self.encoding.try_charge(bytes) {
            return Either::Left(own);
        }

        let has_spare = self.waiters.get() == 0 && self.bytes_used() + bytes <= self.bytes_max() / 4 * 3;
        match has_spare.then(|| self.try_charge(bytes)).flatten() {
            Some(borrowed) => Either::Right(borrowed),
            None => Either::Left(self.encoding.charge(bytes).await),
        }
    }

    /// Waits for room. `pressed` is called when only others than dirty data stand in the way, and again every second.
    pub async fn charge(&self, bytes: u64, pressed: impl Fn()) -> DirtyCharge {
        let bytes = bytes.min(self.bytes_max());
        let dirty = self.dirty.charge(bytes).await;
        if let Some(whole) = self.whole.try_charge(bytes) {
            return DirtyCharge { dirty, whole };
        }
        let mut wait = std::pin::pin!(self.whole.charge(bytes));
        loop {
            match tokio::time::timeout(Duration::from_millis(100), &mut wait).await {
                Ok(whole) => return DirtyCharge { dirty, whole },
                Err(_) => {
                    pressed();
                    if let Ok(whole) = tokio::time::timeout(Duration::from_millis(900), &mut wait).await {
                        return DirtyCharge { dirty, whole };
                    }
                }
            }
        }
    }
}

impl DirtyCharge {
    /// Takes `bytes`, or what there is, off this charge; `None` when nothing is left.
    pub fn split(&mut self, bytes: u64) -> Option<DirtyCharge> {
        if self.dirty.bytes() == 0 {
            return None;
        }
        Some(DirtyCharge { dirty: self.dirty.split(bytes)?, whole: self.whole.split(bytes)? })
    }

    pub fn merge(&mut self, other: DirtyCharge) {
        self.dirty.merge(other.dirty);
        self.whole.merge(other.whole);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_borrows_spare_memory_and_leaves_writers_a_quarter() {
        let budget = DirtyBudget::new(Budget::new(32 << 20));
        let _dirty = budget.try_charge(8 << 20).unwrap();

        let charges = Vec::from_iter(std::iter::from_fn(|| futures::FutureExt::now_or_never(budget.charge_encoding(1 << 20))));
        assert_eq!((charges.len(), budget.bytes_used()), (8, 12 << 20));

        drop(charges);
        assert_eq!(budget.bytes_used(), 8 << 20);
    }

    #[test]
    fn dirty_data_gets_half_of_the_budget_and_gives_it_back() {
        let whole = Budget::new(64 << 10);
        let b = DirtyBudget::new(whole.clone());
        let mut c = b.try_charge(1 << 20).expect("an oversized request takes the share");
        assert_eq!((whole.bytes_used(), b.bytes_used()), (32 << 10, 32 << 10));
        assert!(b.try_charge(1).is_none());
        let half = c.split(16 << 10).expect("there is room");
        drop(c);
        assert_eq!(whole.bytes_used(), 16 << 10);
        drop(half);
        assert_eq!((whole.bytes_used(), b.bytes_used()), (0, 0));
    }
}
