//! Versions in trees: what precedes a client's command, and the steps of `holdfast versions list` and `purge`.

mod copy;
mod restore;

use crate::service::Service;
use crate::service::core::Core;
use crate::service::delegations::freeze::Frozen;
use crate::service::sessions::session::Session;
use holdfast_meta_core::read::{self, HistoryQuery};
use holdfast_meta_core::{SERVICE_SESSION, finished, snapshot};
use holdfast_objstore_proto::meta::{
    Command, Fate, HistoryChange, HistoryCursor, HistoryEntry, HistoryPage, MetaError, MetaResult, Name, ProtectionChange, RESTORE_HEADER,
    Reply, Separation, Shape, VersionChange, Versioning,
};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::sync::Arc;

/// Keeps the reaper from an incomplete copy.
struct KeptCopy<'a>(&'a Core, InodeId);

impl Drop for KeptCopy<'_> {
    fn drop(&mut self) {
        self.0.opens.close(self.1, SERVICE_SESSION);
        self.0.effects.orphans.look_at([self.1]);
    }
}

impl Core {
    fn is_tree(&self, bucket: BucketId) -> MetaResult<bool> {
        Ok(self.view_applied(|kv| read::bucket_by_id(kv, bucket).map(Ok))?.is_some_and(|bucket| bucket.shape == Shape::Tree))
    }

    pub(crate) fn is_tree_with_versions(&self, bucket: BucketId) -> MetaResult<bool> {
        Ok(self.is_tree(bucket)? && self.view_applied(|kv| read::protection(kv, bucket))?.versioning != Versioning::Off)
    }

    /// Moves the versions of large files out of the command's way. A change of a tree's versioning freezes the bucket, so that it applies
    /// after all changes that mounts have acknowledged.
    pub(crate) async fn prepare_history(self: &Arc<Self>, session: &Session, command: &Command) -> MetaResult<Option<Frozen<'_>>> {
        match command {
            Command::Protect { bucket, change } if !matches!(change, ProtectionChange::Lifecycle(_)) && self.is_tree(*bucket)? => {
                return Box::pin(self.freeze(*bucket)).await.map(Some);
            }
            Command::Events(change) if let Some(bucket) = self.starts_recording(change)? => {
                return Box::pin(self.freeze(bucket)).await.map(Some);
            }
            Command::Unlink { .. } | Command::Rmdir { .. } | Command::Rename { .. } => {
                if !self.may_grow() && self.view_applied(|kv| read::adds_versions(kv, command).map(Ok))? {
                    return Err(MetaError::NoSpace);
                }
            }
            Command::DeleteBucket { name } => Box::pin(self.purge_last_records(name)).await?,
            Command::PutObject(put) | Command::PutObjectWithUmask(put, _) => {
                if put.info.headers.iter().any(|(name, _)| name == RESTORE_HEADER) {
                    Box::pin(self.complete_moves(put.bucket, &put.key)).await?;
                }
            }
            _ => {
                if let Command::ChangeVersion { bucket, key, change: VersionChange::Delete { .. }, .. } = command {
                    Box::pin(self.complete_moves(*bucket, key)).await?;
                }
                for separation in self.view_applied(|kv| read::separations(kv, command).map(Ok))? {
                    Box::pin(self.separate(session, separation)).await;
                }
            }
        }
        Ok(None)
    }

    /// If a step fails, the client's own command does the work or meets the same failure.
    async fn separate(&self, session: &Session, mut separation: Separation) {
        let mut kept = None;
        while let Ok(Reply::RangeChanged { attr, len }) = self.change_history(HistoryChange::Separate(separation.clone())).await {
            if kept.is_none() && self.opens.open(attr.ino, SERVICE_SESSION) {
                kept = Some(KeptCopy(self, attr.ino));
            }
            separation.progress = Some((attr.ino, len as u32));
            session.moved_all();
        }
    }

    /// The first page waits for what the mounts have acknowledged, such as the `rm` of a moment ago.
    async fn catch_up(self: &Arc<Self>, bucket: BucketId, cursor: &HistoryCursor) -> MetaResult<()> {
        if cursor.key.is_empty() && self.is_tree_with_versions(bucket)? {
            Box::pin(self.commit_unless_stalled(bucket, async { self.freeze(bucket).await.map(drop) })).await?;
        }
        Ok(())
    }

    /// Ends the walks of the directories that were renamed above, at or below `path`. A restore needs their markers and records.
    async fn complete_moves(&self, bucket: BucketId, path: &[u8]) -> MetaResult<()> {
        let began = self.wall_time();
        while let Some(from) = self.view_applied(|kv| finished::pending_move(kv, bucket, path, began).map(Ok))?
            && self.may_grow()
        {
            self.change_history(HistoryChange::Walk { from }).await?;
        }
        Ok(())
    }

    /// Returns how many versions are gone.
    async fn purge_versions(&self, bucket: BucketId, entries: Vec<&HistoryEntry>) -> MetaResult<u32> {
        if entries.is_empty() {
            return Ok(0);
        }
        let versions = Vec::from_iter(entries.into_iter().map(|entry| (entry.key.clone(), entry.sequence)));
        let reply = self.change_history(HistoryChange::Purge { bucket, versions }).await?;
        self.effects.orphans.look_at_all();
        Ok(if let Reply::Expired { count } = reply { count } else { 0 })
    }

    /// S3 cannot list the records of removed directories and links. They go if nothing else keeps the bucket from being deleted.
    async fn purge_last_records(&self, name: &Name) -> MetaResult<()> {
        let Ok(bucket) = self.view_applied(|kv| read::bucket(kv, name)) else { return Ok(()) };
        if !self.is_tree_with_versions(bucket.id)?
            || !self.opens.holders(bucket.root).is_empty()
            || self.view_applied(|kv| read::getattr(kv, bucket.root))?.size > 0
            || !self.view_applied(|kv| snapshot::list(kv, bucket.id, u64::MAX, 1).map(Ok))?.is_empty()
            || !self.view_applied(|kv| read::uploads(kv, bucket.id, b"", None, 1))?.is_empty()
        {
            return Ok(());
        }

        // The first pass only looks. A directory's record goes after those below it, which can take further passes.
        for pass in 0_usize.. {
            let mut next = Some(HistoryCursor::default());
            let mut removed = 0;
            while let Some(cursor) = next {
                let query = HistoryQuery { bucket: bucket.id, path: b"", cursor, user: None };
                let (entries, rest) = self.view_applied(|kv| read::history(kv, &query, self.wall_time()))?;

                if entries.iter().any(|entry| entry.key == entry.path) {
                    return Ok(());
                }
                if pass > 0 {
                    removed += self.purge_versions(bucket.id, entries.iter().rev().collect()).await?;
                }
                next = rest;
                tokio::task::yield_now().await;
            }

            if pass > 0 && removed == 0 {
                break;
            }
        }
        Ok(())
    }
}

impl Service {
    pub async fn list_history(&self, query: &HistoryQuery<'_>) -> MetaResult<HistoryPage> {
        self.core.catch_up(query.bucket, &query.cursor).await?;
        self.list_committed_history(query)
    }

    /// The same without the changes that mounts have not committed yet.
    pub fn list_committed_history(&self, query: &HistoryQuery<'_>) -> MetaResult<HistoryPage> {
        self.core.view(|kv| read::history(kv, query, self.core.wall_time()))
    }

    /// Returns each version of the page with its fate. A directory's record goes only in a pass after the versions below it.
    pub async fn purge_history(&self, query: &HistoryQuery<'_>, is_dry_run: bool) -> MetaResult<HistoryPage> {
        self.core.catch_up(query.bucket, &query.cursor).await?;
        if query.cursor.key.is_empty() {
            self.core.complete_moves(query.bucket, query.path).await?;
        }
        let (page, next) = self.core.view(|kv| read::plan_purge(kv, query, self.core.wall_time()))?;
        if !is_dry_run {
            let doomed = Vec::from_iter(page.iter().filter(|entry| entry.fate == Some(Fate::Purged)));
            self.core.purge_versions(query.bucket, doomed).await?;
        }
        Ok((page, next))
    }
}
