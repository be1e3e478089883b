//! Gives a mount the new code of its bucket in a networked cluster.

use holdfast_fs_node::Client;
use holdfast_fs_vfs::Vfs;
use holdfast_objstore_proto::cluster::MapVersion;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

const RETRY: Duration = Duration::from_secs(1);

/// Runs until dropped. The leader commits a new map after each change of the code.
pub(super) async fn keep_current(vfs: Arc<Vfs>, cluster: Option<Arc<Client>>) -> Infallible {
    let Some(cluster) = cluster else { std::future::pending().await };
    let mut seen = MapVersion::default();
    loop {
        let version = cluster.map_after(seen).await;
        match vfs.reload_code().await {
            Ok(()) => seen = version,
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}
