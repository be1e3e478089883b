//! What repair counts: every metric of this crate with its unit.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Counts since the start; clones share their values.
#[derive(Default, Clone, Debug)]
pub struct Metrics {
    pub stripes: Counter,
    pub bytes: Counter,
    pub reencoded: Counter,
    pub failures: Counter,
    pub pauses: Counter,
    pub swaps_lost: Counter,
    pub dropped_shards: Counter,
    pub garbage_shards: Counter,
    pub scanned_records: Counter,
    pub skipped_stripes: Counter,
    pub scrubbed_shards: Counter,
    pub scrubbed_bytes: Counter,
    pub scrub_faults: Counter,
    pub rebalanced_shards: Counter,
    pub rebalanced_bytes: Counter,
    /// The gauges are true after [`Repair::measure`](crate::Repair::measure).
    pub queued: Gauge,
    pub waiting: Gauge,
    pub lost: Gauge,
    pub unverified_age: Gauge,
    pub impaired_osds: Gauge,
}

impl Metrics {
    /// Makes them visible as `repair_*`.
    pub fn register(&self, registry: &mut Registry) {
        let r = registry.sub_registry_with_prefix("repair");
        r.register("stripes", "Stripes repaired", self.stripes.clone());
        r.register("bytes", "Data bytes of repaired stripes", self.bytes.clone());
        r.register("reencoded_stripes", "Stripes written again in a wider code", self.reencoded.clone());
        r.register("failures", "Failed attempts to repair a stripe", self.failures.clone());
        r.register("pauses", "Pauses that left clients their share of the devices", self.pauses.clone());
        r.register("swaps_lost", "Repairs whose stripe changed meanwhile", self.swaps_lost.clone());
        r.register("dropped_shards", "Shards deleted because the metadata places them elsewhere", self.dropped_shards.clone());
        r.register("garbage_shards", "Shards found whose stripe is unreferenced", self.garbage_shards.clone());
        r.register("scanned_records", "Stripe records that scans compared with the OSDs", self.scanned_records.clone());
        r.register("skipped_stripes", "Stripes that scans confirmed by a digest, without their records", self.skipped_stripes.clone());
        r.register("scrubbed_shards", "Shards a scrub looked at", self.scrubbed_shards.clone());
        r.register("scrubbed_bytes", "Bytes a deep scrub verified", self.scrubbed_bytes.clone());
        r.register("scrub_faults", "Shards a scrub found missing or corrupt", self.scrub_faults.clone());
        r.register(
            "unverified_age_seconds",
            "Upper bound on the time since any shard was written or verified",
            self.unverified_age.clone(),
        );
        r.register("rebalanced_shards", "Shards moved to even out usage", self.rebalanced_shards.clone());
        r.register("rebalanced_bytes", "Bytes moved to even out usage", self.rebalanced_bytes.clone());
        r.register("queued_stripes", "Stripes that wait for repair", self.queued.clone());
        r.register("waiting_stripes", "Stripes whose missing shards no OSD can take", self.waiting.clone());
        r.register("impaired_osds", "OSDs in service whose disk is slow or partly unreadable", self.impaired_osds.clone());
        r.register("lost_stripes", "Stripes beyond repair", self.lost.clone());
    }
}
