//! Every metric of the S3 door.

use crate::service::Timed;
use holdfast_meta_client::Consumer;
use holdfast_objstore_base::latency::{Latencies, Operation, Timer, counters};
use holdfast_objstore_base::load::LoadMeter;
use holdfast_objstore_proto::meta::Name;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::Arc;

/// One counter for each operation.
#[derive(Clone)]
struct Requests(Arc<[Counter]>);

impl Default for Requests {
    fn default() -> Self {
        Self(Timed::NAMES.iter().map(|_| Counter::default()).collect())
    }
}

#[derive(Clone, Default)]
pub struct Metrics {
    /// Requests by operation, counted when they begin.
    requests: Requests,
    /// From authentication until the response header is ready. Every error response counts as a failure.
    pub latencies: Latencies<Timed>,
    pub bytes_in: Counter,
    pub bytes_out: Counter,
    /// Metadata commits made for requests.
    pub commits: Counter,
    /// Stripes written for requests.
    pub stripes: Counter,
    pub connections: Gauge,
    /// Names a listing passed over because S3 cannot show them.
    pub hidden_names: Counter,
    pub(crate) callers: LoadMeter<(Consumer, Name)>,
    pub(crate) buckets: LoadMeter<Name>,
}

impl Metrics {
    pub(crate) fn begin(&self, op: Timed) -> Timer<'_> {
        self.requests.0[op.index()].inc();
        self.latencies.start(op)
    }

    pub fn register(&self, r: &mut Registry) {
        let r = r.sub_registry_with_prefix("holdfast_s3");
        let requests = self.requests.0.clone();
        r.register("requests", "Requests by operation", counters(Timed::NAMES, move |index| requests[index].get()));
        self.latencies.table().register(r, "requests");
        r.register("in_bytes", "Object bytes received", self.bytes_in.clone());
        r.register("out_bytes", "Object bytes sent", self.bytes_out.clone());
        r.register("commits", "Metadata commits made for requests", self.commits.clone());
        r.register("stripes_written", "Stripes written for requests", self.stripes.clone());
        r.register("connections", "Open connections", self.connections.clone());
        r.register("hidden_names", "Names that listings skipped because they cannot be keys", self.hidden_names.clone());
        self.buckets.register(r);
    }
}
