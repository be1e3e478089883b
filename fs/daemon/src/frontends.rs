//! The FUSE mounts and the S3 gateway. They reach the cluster only through a [`Backend`].

pub(crate) mod gateway;
mod kernel;
pub mod mount;

use holdfast_fs_node::Client;
use holdfast_meta_client::MetaService;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_client::Cluster;
use prometheus_client::registry::Registry;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct Backend {
    pub meta: Arc<dyn MetaService>,
    pub objects: Arc<Cluster>,
    pub budget: Budget,
    pub config: holdfast_fs_vfs::Config,
    /// `None` in a single process.
    pub cluster: Option<Arc<Client>>,
    /// The data thread's runtime, which serves the mounts.
    pub data: tokio::runtime::Handle,
    pub helpers: Arc<crate::thread::Helpers>,
    pub store: Option<Arc<holdfast_objstore_external::S3Store>>,
    pub fuse: holdfast_fs_fuse::Metrics,
    pub supervisor: Option<Arc<crate::supervision::Supervisor>>,
    pub recovery: Arc<mount::stopped::Recovery>,
    /// `None` in a single process, whose mounts have no lease.
    pub archives: Option<mount::archives::ArchiveDirectory>,
}

impl Backend {
    /// `registry` has the prefix `holdfast`.
    pub fn register_latencies(&self, registry: &mut Registry) {
        self.fuse.table().register(registry.sub_registry_with_prefix("fuse"), "FUSE requests");
        if let Some(client) = &self.cluster {
            client.remote_meta().latencies.table().register(registry.sub_registry_with_prefix("meta_client"), "calls to the leader");
            client
                .remote_osds()
                .latencies
                .table()
                .register(registry.sub_registry_with_prefix("osd_client"), "calls to the OSDs of all nodes");
        }
    }
}
