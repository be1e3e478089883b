//! What this process does when the disk watch of `fs/node` gives up a data directory.

use super::LocalNode;
use holdfast_fs_node::osds::Directories;
use holdfast_meta_client::NoEvents;
use holdfast_objstore_base::BoxFuture;
use std::path::Path;
use std::sync::Arc;

impl Directories for LocalNode {
    fn unlock(&self, dir: &Path) {
        self.storage.osds.unlock(dir);
    }

    fn close_metadata<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, ()> {
        let disk = self.storage.osds.disk().clone();
        let meta = dir.join("meta");
        Box::pin(async move {
            if let Ok(Err(e)) = tokio::task::spawn_blocking(move || disk.close_below(&meta)).await {
                tracing::warn!("{} cannot be unmounted yet: {e}", dir.display());
            }
        })
    }

    fn on_home_failed<'a>(&'a self, why: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Some(member) = self.mode.member().filter(|_| self.storage.osds.layout().is_replicated()) {
                if let Some(replica) = &member.replica {
                    replica.fail(why.into());
                }
                return;
            }
            // The log and the database learn of a failure by writing. They then move to their copies on other disks, or stop.
            let Some(service) = self.mode.metadata() else { return };
            if let Ok(session) = self.mode.meta().connect("disk check", false, Arc::new(NoEvents)).await {
                session.close_session().await;
            }
            if let Err(e) = service.checkpoint().await {
                tracing::error!("the metadata cannot continue without that disk: {e}");
            }
        })
    }
}
