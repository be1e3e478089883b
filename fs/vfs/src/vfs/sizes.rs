//! The mount's part in `holdfast du`. The leader walks the tree, so the mount loads no inode.

use crate::vfs::Vfs;
use holdfast_objstore_proto::meta::{MetaError, MetaResult, SizeCursor, SizeQuery, SizeStep};

impl Vfs {
    /// One page for a user.
    pub async fn sizes(&self, query: SizeQuery) -> MetaResult<SizeStep> {
        let s = self.delegations.session().await.map_err(|_| MetaError::Evicted)?;
        // The leader calls back only what this mount holds alone. Changes in a shared directory are queued too.
        if query.cursor == SizeCursor::Start {
            let _ = s.drain_unless_stalled().await;
        }
        s.meta.sizes(query).await
    }
}
