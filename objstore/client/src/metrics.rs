//! What the cluster counts: every metric of this crate, with its unit, in one place.
//!
//! What always holds: counters only grow; clones share their values. One set per [`crate::Cluster`], never per process.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

macro_rules! metrics {
    ($($(#[doc = $help:literal])+ $name:ident,)*) => {
        /// Counts of one cluster client since it was made.
        #[derive(Clone, Default, Debug)]
        pub struct Metrics {
            $(pub(crate) $name: Counter,)*
        }

        impl Metrics {
            /// Makes the counters visible as `objects_*_total`.
            pub fn register(&self, registry: &mut Registry) {
                let sub = registry.sub_registry_with_prefix("objects");
                $(sub.register(stringify!($name), concat!($($help),+).trim(), self.$name.clone());)*
            }
            $(
                $(#[doc = $help])+
                pub fn $name(&self) -> u64 {
                    self.$name.get()
                }
            )*
        }
    };
}

metrics! {
    /// Stripes written to their quorum
    writes,
    /// Data bytes of written stripes
    write_bytes,
    /// Shards sent to OSDs
    puts,
    /// Bytes of parity computed
    parity_bytes,
    /// Parity shards that the nodes computed and stored, so that this process did not send them
    node_parity_shards,
    /// Parity shards that this process sent after all, because a node declined, failed or was late
    node_parity_fallbacks,
    /// Requests of clients for parity that this node declined
    node_parity_declines,
    /// Parity that this node discarded because it did not match the client's checksums
    node_parity_mismatches,
    /// Data bytes copied to make them contiguous, aligned or padded
    copied_bytes,
    /// Shards sent to a spare OSD because the first one refused them
    replaced_puts,
    /// Writes retried in a narrower code or on other OSDs after missing their quorum
    write_rounds,
    /// Writes answered before all shards were there
    write_hedges,
    /// Shards not acknowledged when their write or flush was answered
    missing_shards,
    /// Missing shards that arrived before the flush of their stripe after all
    late_shards,
    /// Flushes requested
    flushes,
    /// Flush domains flushed
    domain_flushes,
    /// Flush calls to OSDs
    osd_flushes,
    /// Flushes answered before every domain was done
    flush_hedges,
    /// Reads answered from OSDs or the cache
    reads,
    /// Data bytes read
    read_bytes,
    /// Shard reads sent to OSDs
    gets,
    /// Bytes of shard reads
    get_bytes,
    /// Reads that had to avoid a shard
    degraded_reads,
    /// Bytes reconstructed from other shards
    decoded_bytes,
    /// Reads that asked other shards because one was slow
    read_hedges,
    /// Shard reads answered: no such shard
    shards_not_found,
    /// Shard reads answered: corrupt
    shards_corrupt,
    /// Shard reads answered with a shard of another writing of the stripe
    shards_other_digest,
    /// Shard reads that found their OSD out of service
    shards_down,
    /// Bytes answered from the cache, or from a fetch into it that was under way
    cache_hit_bytes,
    /// Bytes read from OSDs while the cache held something
    cache_miss_bytes,
    /// Fetches into the cache begun
    prefetches,
    /// Fetches into the cache skipped for lack of memory
    prefetches_refused,
    /// Shards rebuilt from others
    rebuilt_shards,
    /// Bytes of shards rebuilt or written in another code
    rebuilt_bytes,
    /// Stripes written again in another code
    reencoded_stripes,
    /// Stripes deleted
    deletes,
    /// Writes that went to OSDs whose cleaning is behind, and may have waited for it
    paced_writes,
    /// Waits of writes for space that was about to come back
    full_waits,
    /// Waits of writes for the rewriting of partly overwritten stripes
    worn_waits,
    /// Stripes that the OSDs refused although their space was reserved
    reserved_refusals,
    /// OSDs skipped by a delete because they are out of service; reconciling deletes there later
    deletes_skipped,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_register_under_their_names() {
        let metrics = Metrics::default();
        let mut registry = Registry::default();
        metrics.register(&mut registry);
        metrics.copied_bytes.inc_by(7);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert!(text.contains("objects_copied_bytes_total 7"), "{text}");
        assert_eq!(metrics.clone().copied_bytes(), 7);
    }
}
