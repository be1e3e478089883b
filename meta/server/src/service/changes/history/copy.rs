//! `holdfast versions restore --to`: fills a user's unnamed file with the data of a version, by reference.
//!
//! The command names the file only after the last step, so a failure or a crash leaves nothing behind.

use crate::service::core::Core;
use crate::service::sessions::local::Local;
use holdfast_meta_client::{Meta, NoEvents};
use holdfast_meta_core::read::{self, HistoryQuery};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{ChangeRange, Command, Fate, HistoryEntry, MetaError, MetaResult, RangeContent, Reply, VersionId};
use std::sync::Arc;

impl Core {
    pub(super) async fn copy_version(self: &Arc<Self>, query: &HistoryQuery<'_>, id: VersionId, into: InodeId) -> MetaResult<HistoryEntry> {
        let find = || self.view(|kv| read::version_to_copy(kv, query, id, self.wall_time()));
        let version = find()?;
        self.view(|kv| read::check_copy_target(kv, query, into))?;

        let content = RangeContent::Copy { source: version.data.0, offset: 0 };
        let change = ChangeRange { ino: into, offset: 0, len: version.entry.size, content, keep_size: false, mtime: self.wall_time() };
        let local = Local { core: self.clone(), session: self.connect("restore", false, Arc::new(NoEvents)).await? };
        let copied = fill(&local, change).await;
        local.close_session().await;

        // A version can share the inode of a present file, until that is written. It can also be purged.
        if copied? < change.len || find()?.data != version.data {
            return Err(MetaError::Invalid("the file was written while its version was copied; try again".into()));
        }
        Ok(HistoryEntry { fate: Some(Fate::Restored), ..version.entry })
    }
}

/// Returns the number of bytes copied.
async fn fill(meta: &Local, change: ChangeRange) -> MetaResult<u64> {
    let mut done = 0;
    while done < change.len {
        match meta.submit(Command::ChangeRange(change.after(done))).await? {
            Reply::RangeChanged { len: len @ 1.., .. } => done += len,
            _ => break,
        }
    }
    Ok(done)
}
