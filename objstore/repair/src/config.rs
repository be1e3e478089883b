//! Limits and times of repair.

use std::time::Duration;

/// See the fields; the defaults suit one machine.
#[derive(Debug, Clone)]
pub struct Config {
    /// Stripes that wait for repair at most; further ones are found again by a walk.
    pub queue_max: usize,
    /// Data bytes of the stripes being repaired at once, per host.
    pub in_flight_bytes: u64,
    /// The part of a saturated device's time that repair takes, 0 to 1, unless the operator has chosen one. A scrub takes a third of it.
    pub share: f64,
    /// How long what a record no longer names is left to readers of the record before.
    pub grace: Duration,
    /// What could not be repaired is tried again after this long, and at once when OSDs change.
    pub retry: Duration,
    /// Between two looks at what was published with shards missing.
    pub missing_every: Duration,
    /// Stripes looked up in one step of a walk.
    pub page: usize,
    /// A light scrub begins this long after the one before; likewise a deep one.
    pub light_every: Duration,
    pub deep_every: Duration,
    /// For this long, an outage does not make a scan read the spans that have a summary and can still be read.
    pub outage_grace: Duration,
    /// A table with fewer stripes is cheap to read, so nothing is deferred and no balance is stored.
    pub large_table_stripes: u64,
    /// Repair itself watches for OSD changes, and rebalances.
    pub networked: bool,
}

impl Config {
    /// The defaults for remote OSDs.
    pub fn networked() -> Self {
        Self { networked: true, retry: Duration::from_secs(10), outage_grace: Duration::from_secs(120), ..Self::default() }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            queue_max: 65_536,
            in_flight_bytes: 128 << 20,
            share: 0.3,
            grace: Duration::from_secs(2),
            retry: Duration::from_secs(30),
            missing_every: Duration::from_secs(2),
            page: 256,
            light_every: Duration::from_secs(24 * 3600),
            deep_every: Duration::from_secs(30 * 24 * 3600),
            outage_grace: Duration::ZERO,
            large_table_stripes: 4096,
            networked: false,
        }
    }
}
