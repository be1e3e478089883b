//! An object client, with its links to the background work.
//!
//! The client exists before the work, so the links are set later. They are weak, because the work holds the client.

use holdfast_meta_server::Service;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_client::{Cluster, Config, Objects, RepairSink, ShardFault};
use holdfast_objstore_proto::shard::{ShardKey, ShardService};
use holdfast_objstore_proto::space::{Reclaimer, Shortage};
use holdfast_objstore_proto::{OsdId, StripeMeta};
use parking_lot::RwLock;
use std::sync::{Arc, Weak};

#[derive(Clone)]
pub struct Store {
    pub objects: Arc<Cluster>,
    links: Arc<Links>,
}

impl Store {
    pub fn new(osds: Vec<Arc<dyn ShardService>>, budget: Budget, config: Config) -> Store {
        let links = Arc::new(Links::default());
        let objects = Cluster::with_repair(osds, budget, config, links.clone());
        objects.admission().set_reclaimer(links.clone());
        Store { objects, links }
    }

    /// For a client that delivers its own reports of bad shards.
    pub(crate) fn around(objects: Arc<Cluster>) -> Store {
        let links = Arc::new(Links::default());
        objects.admission().set_reclaimer(links.clone());
        Store { objects, links }
    }

    /// Sends reports of bad shards to `sink`. A walk or a scrub finds those that were reported earlier.
    pub(crate) fn report_to(&self, sink: &Arc<dyn RepairSink>) {
        *self.links.sink.write() = Some(Arc::downgrade(sink));
    }

    /// Lets writes to full devices wait for the space that `service` is about to free.
    pub(crate) fn reclaim_from(&self, service: &Arc<Service>) {
        *self.links.service.write() = Arc::downgrade(service);
    }
}

#[derive(Default)]
struct Links {
    sink: RwLock<Option<Weak<dyn RepairSink>>>,
    service: RwLock<Weak<Service>>,
}

impl Links {
    fn sink(&self) -> Option<Arc<dyn RepairSink>> {
        self.sink.read().as_ref()?.upgrade()
    }

    fn service(&self) -> Option<Arc<Service>> {
        self.service.read().upgrade()
    }
}

impl RepairSink for Links {
    fn report(&self, stripe: Arc<StripeMeta>, shard: u8, fault: ShardFault) {
        if let Some(sink) = self.sink() {
            sink.report(stripe, shard, fault);
        }
    }

    fn superseded(&self, shards: Vec<(OsdId, ShardKey)>) {
        if let Some(sink) = self.sink() {
            sink.superseded(shards);
        }
    }
}

impl Reclaimer for Links {
    fn is_freeing(&self, shortage: Shortage) -> bool {
        self.service().is_some_and(|service| service.is_freeing(shortage))
    }

    fn hurry_backlog(&self) {
        self.service().inspect(|service| service.hurry_backlog());
    }
}
