//! What an OSD reports about its queue. With it, a client can tell a busy device from a slow or a hung one.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// More than the header that a transfer may carry beside the requested bytes.
const HEADER_BYTES_MAX: u64 = 48 << 10;

/// The times are the longest of the last one or two seconds, in milliseconds. None of them grows because a single transfer is stuck.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueReport {
    /// The wait for the device, in each class of transfers.
    pub small_ms: u32,
    pub bulk_ms: u32,
    pub background_ms: u32,
    /// The wait of a put for its node's memory, which precedes the wait in its class.
    pub admission_ms: u32,
    /// The time at the device. All classes share the device's own queue.
    pub service_ms: u32,
    /// The time between two completions while the device had work.
    pub interval_ms: u32,
    /// How long the device has now had work without completing any.
    pub silent_ms: u32,
    /// The rate at which its queue drains.
    pub bytes_per_second: u64,
    /// Longer transfers are bulk.
    pub small_bytes_max: u32,
}

/// A request, as far as its wait depends on it. A flush has no bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Transfer {
    pub bytes: u64,
    pub is_put: bool,
    pub is_background: bool,
}

impl QueueReport {
    /// How long such a request takes at present.
    pub fn time_for(&self, transfer: Transfer) -> Duration {
        let queue_ms = if transfer.is_background && transfer.bytes > 0 {
            self.background_ms
        } else if transfer.bytes + HEADER_BYTES_MAX <= self.small_bytes_max.into() {
            self.small_ms
        } else {
            self.small_ms.max(self.bulk_ms)
        };
        let admission_ms = if transfer.is_put { self.admission_ms } else { 0 };

        Duration::from_millis([admission_ms, queue_ms, self.service_ms, self.silent_ms].into_iter().map(u64::from).sum())
    }

    /// How long the device takes from one completion to the next.
    pub fn pace(&self) -> Duration {
        Duration::from_millis(self.interval_ms.max(self.silent_ms).into())
    }
}

/// The latest report that a client has of an OSD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueSample {
    pub report: QueueReport,
    pub age: Duration,
}

impl QueueSample {
    /// Whether the report is recent enough to judge a request that has waited this long.
    pub fn is_fresh_for(&self, waited: Duration) -> bool {
        self.age <= waited / 2
    }

    /// Whether the queue accounts for the wait. The factor leaves room for the network and for the work around the transfer.
    pub fn explains(&self, transfer: Transfer, waited: Duration) -> bool {
        self.is_fresh_for(waited) && waited - self.age <= 2 * self.report.time_for(transfer)
    }
}
