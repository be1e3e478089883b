//! The FUSE mounts and the S3 gateway. They reach the cluster only through a [`Backend`].

mod behind;
pub(crate) mod gateway;
mod kernel;
pub mod mount;

use holdfast_fs_node::Client;
use holdfast_meta_client::MetaService;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_client::Cluster;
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
}
