//! The requests that this process has sent to the store. Retries count.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, Default)]
pub struct Metrics {
    pub puts: Counter,
    pub gets: Counter,
    pub lists: Counter,
    pub deletes: Counter,
    pub failures: Counter,
    pub uploaded_bytes: Counter,
    pub downloaded_bytes: Counter,
}

impl Metrics {
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("store");
        registry.register("puts", "PUT requests", self.puts.clone());
        registry.register("gets", "GET requests", self.gets.clone());
        registry.register("lists", "LIST requests", self.lists.clone());
        registry.register("deletes", "DELETE requests", self.deletes.clone());
        registry.register("failures", "Requests that failed, stalled or were throttled", self.failures.clone());
        registry.register("uploaded_bytes", "Bytes of acknowledged objects", self.uploaded_bytes.clone());
        registry.register("downloaded_bytes", "Object bytes received", self.downloaded_bytes.clone());
    }
}
