//! Submits the steps of a restore in a session of its own.

use crate::service::core::Core;
use holdfast_meta_client::Meta;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, Reply, RestoreStep, RestoredName};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Steps<'a> {
    core: &'a Core,
    meta: Arc<dyn Meta>,
    ids: tokio::sync::Mutex<Range<u64>>,
}

impl<'a> Steps<'a> {
    pub fn new(core: &'a Core, meta: Arc<dyn Meta>) -> Self {
        Self { core, meta, ids: Default::default() }
    }

    pub async fn close(self) {
        self.meta.close_session().await;
    }

    /// `None` if someone else has changed the name or removed its directory.
    pub async fn submit(&self, step: RestoreStep) -> MetaResult<Option<Reply>> {
        loop {
            match self.meta.submit(Command::Restore(Box::new(step.clone()))).await {
                Err(MetaError::Retry(_)) => tokio::time::sleep(RETRY_PAUSE).await,
                Err(MetaError::PreconditionFailed) => return Ok(None),
                other => return other.map(Some),
            }
        }
    }

    /// Returns the new inode, or `None` like [`Self::submit`].
    pub async fn copy(&self, source: InodeId, at: RestoredName) -> MetaResult<Option<InodeId>> {
        let (ino, mut from_chunk) = (self.new_inode().await?, 0);
        // An incomplete copy has no name, and lives only while it is open.
        self.core.opens.open(ino, self.meta.session().0);
        let copied = loop {
            match self.submit(RestoreStep::Copy { source, ino, from_chunk, at: at.clone() }).await {
                Ok(Some(Reply::RangeChanged { attr, len })) if attr.nlink == 0 => from_chunk = len as u32,
                other => break other,
            }
        };
        self.meta.closed(ino);
        Ok(copied?.map(|_| ino))
    }

    async fn new_inode(&self) -> MetaResult<InodeId> {
        let mut ids = self.ids.lock().await;
        if ids.is_empty()
            && let Reply::Inodes(range) = self.meta.submit(Command::GrantInodes { count: 512 }).await?
        {
            *ids = range.first.0..range.first.0 + range.count;
        }
        ids.next().map(InodeId).ok_or_else(|| MetaError::Failed("no inode ids were granted".into()))
    }
}
