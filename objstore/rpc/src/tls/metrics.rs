//! The transport's metrics.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Clones share their values.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    pub calls: Counter,
    pub call_errors: Counter,
    pub call_timeouts: Counter,
    pub requests: Counter,
    pub requests_rejected: Counter,
    pub sent_bytes: Counter,
    pub sent_batches: Counter,
    pub received_bytes: Counter,
    pub connect_errors: Counter,
    pub connections_lost: Counter,
    pub handshake_errors: Counter,
    pub handshakes_evicted: Counter,
    pub connections: Gauge,
}

impl Metrics {
    /// Registers the metrics as `rpc_*`.
    pub fn register(&self, registry: &mut Registry) {
        let r = registry.sub_registry_with_prefix("rpc");
        r.register("calls", "Calls made, including those to this node", self.calls.clone());
        r.register("call_errors", "Calls that failed, including timeouts", self.call_errors.clone());
        r.register("call_timeouts", "Calls that timed out", self.call_timeouts.clone());
        r.register("requests", "Requests admitted from other processes", self.requests.clone());
        r.register("requests_rejected", "Requests rejected for their sender, their size or a full window", self.requests_rejected.clone());
        r.register("sent_bytes", "Frame bytes sent, before encryption", self.sent_bytes.clone());
        r.register("sent_batches", "Writes of one or more frames", self.sent_batches.clone());
        r.register("received_bytes", "Frame bytes received, after decryption", self.received_bytes.clone());
        r.register("connect_errors", "Outgoing connections that could not be established", self.connect_errors.clone());
        r.register("connections_lost", "Outgoing connections that broke or went silent", self.connections_lost.clone());
        r.register("handshake_errors", "Incoming connections that failed, timed out or were refused", self.handshake_errors.clone());
        r.register("handshakes_evicted", "Unauthenticated connections closed to admit new ones", self.handshakes_evicted.clone());
        r.register("connections", "Open frame connections, incoming and outgoing", self.connections.clone());
    }

    pub(super) fn count_batch(&self, bytes: u64) {
        self.sent_batches.inc();
        self.sent_bytes.inc_by(bytes);
    }

    pub(super) fn open_connection(&self) -> OpenConnection<'_> {
        self.connections.inc();
        OpenConnection(&self.connections)
    }
}

/// Counts a connection until it is dropped.
pub(super) struct OpenConnection<'a>(&'a Gauge);

impl Drop for OpenConnection<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
