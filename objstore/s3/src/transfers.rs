//! Divides the memory for object data among the transfers in progress, so that slow clients cannot starve the others.
//!
//! Every transfer may use [`BASE_BYTES`] without a charge, so it makes progress whatever the others hold. The connection limit bounds
//! that memory. Larger buffers are charged to the budget and sized by a fair share. A download cannot take back what it has handed to
//! its connection, so downloads together get at most half of the budget.

use holdfast_objstore_base::budget::{Budget, Charge};
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

pub const BASE_BYTES: u64 = 16 << 10;
/// Uncharged stripes being written at once. Each needs further memory for its shards.
const UNCHARGED_WRITES_MAX: usize = 64;

struct Budgets {
    all: Budget,
    downloads: Budget,
    uncharged_writes: Semaphore,
}

pub struct Transfers(Arc<Budgets>);

/// One upload or download. It counts towards the fair share until it is dropped.
pub struct Transfer(Arc<Budgets>);

pub struct DownloadCharge {
    _charges: [Charge; 2],
}

impl Transfers {
    pub fn new(budget: Budget) -> Self {
        Self(Arc::new(Budgets {
            downloads: Budget::new(budget.bytes_max() / 2),
            all: budget,
            uncharged_writes: Semaphore::new(UNCHARGED_WRITES_MAX),
        }))
    }

    pub fn begin(&self) -> Transfer {
        Transfer(self.0.clone())
    }
}

impl Transfer {
    /// The fair share: a power of two, and at least [`BASE_BYTES`]. Larger shares add up to at most half of the budget.
    pub fn share(&self) -> u64 {
        let transfers = (Arc::strong_count(&self.0) as u64 - 1).max(1);
        1 << (self.0.all.bytes_max() / 2 / transfers).max(BASE_BYTES).ilog2()
    }

    /// Whether a quarter of the budget would still be free after taking `bytes`.
    pub fn can_spare(&self, bytes: u64) -> bool {
        self.0.all.bytes_used() + bytes <= self.0.all.bytes_max() / 4 * 3
    }

    /// Waits for the devices only, never for a client.
    pub async fn uncharged_write_slot(&self) -> SemaphorePermit<'_> {
        self.0.uncharged_writes.acquire().await.expect("the semaphore is never closed")
    }

    pub fn try_charge_download(&self, bytes: u64) -> Option<DownloadCharge> {
        Some(DownloadCharge { _charges: [self.0.downloads.try_charge(bytes)?, self.0.all.try_charge(bytes)?] })
    }
}
