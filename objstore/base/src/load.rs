//! Counts requests and bytes by caller or by bucket, for `holdfast top` and the metrics.
//!
//! A meter forgets its least recently used entry when it is full. That entry's totals start at zero if it returns.

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

const ENTRIES_MAX: usize = 1024;
/// As for the metrics of usage and quotas.
const SERIES_MAX: usize = 100;
/// In a ranking, a request weighs as much as this many bytes. A walk over many files then stands beside a large copy.
const REQUEST_WEIGHT_BYTES: u64 = 64 << 10;

/// Totals, or amounts per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    pub requests: u64,
    pub read: u64,
    pub written: u64,
}

impl Load {
    pub const REQUEST: Load = Load { requests: 1, read: 0, written: 0 };

    pub fn merge(&mut self, other: Load) {
        self.requests = self.requests.saturating_add(other.requests);
        self.read = self.read.saturating_add(other.read);
        self.written = self.written.saturating_add(other.written);
    }

    /// It rounds up, so that a single request shows.
    pub fn rate_since(self, earlier: Load, elapsed: Duration) -> Load {
        let has_restarted = self.requests < earlier.requests || self.read < earlier.read || self.written < earlier.written;
        let earlier = if has_restarted { Load::default() } else { earlier };

        let rate = |now: u64, before: u64| ((now - before) as f64 / elapsed.as_secs_f64().max(0.001)).ceil() as u64;
        Load {
            requests: rate(self.requests, earlier.requests),
            read: rate(self.read, earlier.read),
            written: rate(self.written, earlier.written),
        }
    }

    pub fn weight(self) -> u64 {
        self.requests.saturating_mul(REQUEST_WEIGHT_BYTES).saturating_add(self.read).saturating_add(self.written)
    }
}

/// Up to `max` of the entries that have any load, the busiest first.
pub fn busiest<K>(loads: impl IntoIterator<Item = (K, Load)>, max: usize) -> Vec<(K, Load)> {
    let mut loads = Vec::from_iter(loads.into_iter().filter(|(_, load)| *load != Load::default()));
    loads.sort_by_key(|(_, load)| Reverse(load.weight()));
    loads.truncate(max);
    loads
}

#[derive(Debug)]
struct Entries<K> {
    /// Each has the number of its last use.
    totals: BTreeMap<K, (Load, u64)>,
    uses: u64,
}

/// Clones share their counts.
#[derive(Debug, Clone)]
pub struct LoadMeter<K>(Arc<Mutex<Entries<K>>>);

impl<K> Default for LoadMeter<K> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Entries { totals: BTreeMap::new(), uses: 0 })))
    }
}

impl<K: Ord + Clone> LoadMeter<K> {
    pub fn count(&self, key: &K, load: Load) {
        let mut entries = self.0.lock();
        entries.uses += 1;
        let now = entries.uses;

        if let Some((total, used)) = entries.totals.get_mut(key) {
            total.merge(load);
            *used = now;
            return;
        }

        if entries.totals.len() >= ENTRIES_MAX {
            let oldest = entries.totals.values().map(|(_, used)| *used).min();
            entries.totals.retain(|_, (_, used)| Some(*used) != oldest);
        }
        entries.totals.insert(key.clone(), (load, now));
    }

    pub fn totals(&self) -> BTreeMap<K, Load> {
        self.0.lock().totals.iter().map(|(key, (total, _))| (key.clone(), *total)).collect()
    }
}

impl LoadMeter<Bytes> {
    /// The keys are the names of buckets, which need no escaping in a label.
    pub fn register(&self, registry: &mut Registry) {
        let series = |value: fn(Load) -> u64| Series { buckets: self.clone(), value };
        registry.register("bucket_requests", "Requests to each of the 100 busiest buckets", series(|load| load.requests));
        registry.register("bucket_read_bytes", "Bytes read from each of the 100 busiest buckets", series(|load| load.read));
        registry.register("bucket_written_bytes", "Bytes written to each of the 100 busiest buckets", series(|load| load.written));
    }
}

#[derive(Debug)]
struct Series {
    buckets: LoadMeter<Bytes>,
    value: fn(Load) -> u64,
}

impl EncodeMetric for Series {
    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        for (name, total) in busiest(self.buckets.totals(), SERIES_MAX) {
            let name = String::from_utf8_lossy(&name);
            let labels = [("bucket", &*name)];
            encoder.encode_family(&labels)?.encode_counter::<NoLabelSet, u64, u64>(&(self.value)(total), None)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Counter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_meter_forgets_the_least_recently_used_entry() {
        let meter = LoadMeter::<usize>::default();
        for key in 1..=2 * ENTRIES_MAX {
            meter.count(&0, Load::REQUEST);
            meter.count(&key, Load::REQUEST);
        }

        let totals = meter.totals();
        assert_eq!((totals.len(), totals[&0].requests), (ENTRIES_MAX, 2 * ENTRIES_MAX as u64));
        assert!(totals.contains_key(&(2 * ENTRIES_MAX)) && !totals.contains_key(&1));
    }

    #[test]
    fn a_rate_survives_an_entry_that_has_started_again() {
        let load = |requests, read| Load { requests, read, written: 0 };
        let two_seconds = Duration::from_secs(2);
        assert_eq!(load(11, 300).rate_since(load(10, 100), two_seconds), load(1, 100));
        assert_eq!(load(4, 300).rate_since(load(10, 100), two_seconds), load(2, 150));
    }

    #[test]
    fn the_metrics_name_only_the_busiest_buckets() {
        let meter = LoadMeter::<Bytes>::default();
        for n in 1..=300 {
            meter.count(&Bytes::from(format!("b{n}")), Load { requests: n, read: 7, written: 0 });
        }

        let (mut registry, mut text) = (Registry::default(), String::new());
        meter.register(&mut registry);
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert_eq!(text.matches("bucket_requests_total{").count(), SERIES_MAX);
        assert!(text.contains("bucket_read_bytes_total{bucket=\"b300\"} 7") && !text.contains("\"b200\""), "{text}");
    }
}
