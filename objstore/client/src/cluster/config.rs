//! Limits and times of the cluster client.

use crate::external::External;
use holdfast_objstore_proto::parity::Parity;
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use std::sync::Arc;
use std::time::Duration;

/// See the fields; the defaults suit one machine.
#[derive(Debug, Clone)]
pub struct Config {
    /// Bytes that prefetched data may take, out of the shared budget.
    pub cache_bytes: u64,
    /// Fetches into the cache at once.
    pub prefetches_max: usize,
    /// Bytes of one such fetch at most: one device read each, so large; and a reader who needs its first byte waits for all
    /// of it, so not larger. A power of two of at least 64 KiB.
    pub fetch_bytes_max: u32,
    /// A write or flush waits for its slowest shards as long as 99 of 100 take in all, within these bounds, and then is content
    /// with its quorum.
    pub hedge_min: Duration,
    pub hedge_max: Duration,
    /// A read of a shard that takes four times its 99th percentile, and this at least, is also decoded from other shards.
    pub read_hedge_min: Duration,
    /// How long a write waits for enough OSDs to be in service before it fails with `Unavailable`.
    /// Reads and flushes of remote OSDs wait equally long.
    pub unavailable_wait: Duration,
    /// Puts and flushes that one OSD may owe us beyond their quorum before it counts as out of service for new stripes.
    pub owed_max: u32,
    /// Only a remote mount leaves parity to the nodes. A node's own writes would load the nodes' links either way.
    pub parity: Parity,
    /// The store that takes the place of OSDs.
    pub external: Option<Arc<dyn External>>,
    /// False with a scoped token, whose lists the OSDs refuse.
    pub may_list: bool,
    /// The probes of remote OSDs stop while the process does not use them. Not for a node, whose status and credits need their reports.
    pub may_idle: bool,
}

impl Config {
    /// Uses `store` instead of OSDs, with larger and more numerous fetches.
    pub fn with_external(self, store: Arc<dyn External>) -> Self {
        Self { external: Some(store), prefetches_max: 64, fetch_bytes_max: STRIPE_BYTES_MAX, ..self }
    }

    /// The defaults for remote OSDs. Hedges are longer, because a shard that is skipped for network jitter costs a repair.
    pub fn networked() -> Self {
        Self {
            hedge_min: Duration::from_millis(100),
            read_hedge_min: Duration::from_millis(200),
            unavailable_wait: Duration::from_secs(30),
            owed_max: 32,
            ..Self::default()
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cache_bytes: 64 << 20,
            prefetches_max: 80,
            fetch_bytes_max: 1 << 20,
            hedge_min: Duration::from_millis(1),
            hedge_max: Duration::from_secs(1),
            read_hedge_min: Duration::from_millis(50),
            unavailable_wait: Duration::ZERO,
            owed_max: 8,
            parity: Parity::Client,
            external: None,
            may_list: true,
            may_idle: false,
        }
    }
}
