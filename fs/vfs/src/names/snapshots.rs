//! The directory of snapshots at the root of a mount. It is not listed, and an entry of the same name takes its place.
//!
//! The metadata service answers for it, and gives the files of each snapshot inode numbers of their own. They are cached like any others.

use crate::names::Names;
use crate::types::{EntryReply, Error, NodeId, ROOT, Result};
use holdfast_meta_client::MetaError;
use holdfast_objstore_proto::meta::SnapshotTag;
use std::time::Duration;

impl Names {
    pub(crate) fn is_snapdir(&self, parent: NodeId, name: &[u8]) -> bool {
        parent == ROOT && self.tables.root == self.tables.bucket.root && self.tables.config.snapdir.as_deref() == Some(name)
    }

    /// For a lookup of `..`, by which the kernel finds the path of a directory's file handle. It goes on to search the parent's listing,
    /// unless the directory has got its name meanwhile. The root does not list the directory of snapshots.
    pub(crate) async fn reconnect_snapdir(&self, node: NodeId) {
        if let Some(name) =
            self.tables.config.snapdir.clone().filter(|_| self.tables.ino_of(node) == SnapshotTag::LIST.inode(self.tables.bucket.root))
        {
            self.tables.notify.look_up_in_root(name).await;
        }
    }

    /// `NotFound` while the bucket has no snapshot.
    pub(crate) async fn enter_snapdir(&self) -> Result<EntryReply> {
        let (s, granting) = (self.delegations.session().await?, self.delegations.granting());
        match s.meta.stat(SnapshotTag::LIST.inode(self.tables.bucket.root)).await {
            Ok((attr, grant)) => Ok(self.entered(&s, &granting, &attr, grant, Duration::ZERO)),
            Err(MetaError::Stale) => Err(Error::NotFound),
            Err(e) => Err(self.delegations.meta_error(&s, e)),
        }
    }
}
