//! Versions in trees: what precedes a client's command, and the steps of `holdfast versions`.

use super::Service;
use super::core::Core;
use super::freeze::Frozen;
use super::local::Local;
use super::session::Session;
use super::work::retention::now;
use futures::{StreamExt, stream};
use holdfast_meta_client::{Meta, NoEvents};
use holdfast_meta_core::SERVICE_SESSION;
use holdfast_meta_core::read::{self, HistoryCursor, HistoryEntry, Restoration};
use holdfast_objstore_base::level::Feature;
use holdfast_objstore_proto::meta::{
    Command, HistoryChange, Kind, MetaError, MetaResult, ProtectionChange, Reply, Separation, Shape, TimeNs, VersionChange, Versioning,
};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::sync::Arc;

/// Files that are restored at once, so that they share their flushes.
const RESTORES_AT_ONCE: usize = 64;

/// One page of a path's history.
pub struct HistoryQuery<'a> {
    pub bucket: BucketId,
    /// Without a slash at either end. Empty for the whole bucket.
    pub path: &'a [u8],
    pub cursor: HistoryCursor,
}

#[derive(Debug, Clone, Copy)]
pub struct VersionRestore {
    /// `None` brings back the last version of each missing path.
    pub at: Option<TimeNs>,
    pub overwrites: bool,
    pub is_dry_run: bool,
    /// The leader's time at the first page.
    pub began: TimeNs,
}

type Page<T> = (Vec<T>, Option<HistoryCursor>);

/// Keeps the reaper from an incomplete copy.
struct KeptCopy<'a>(&'a Core, InodeId);

impl Drop for KeptCopy<'_> {
    fn drop(&mut self) {
        self.0.opens.close(self.1, SERVICE_SESSION);
        self.0.work.orphans.look_at([self.1]);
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
    pub(super) async fn prepare_history(self: &Arc<Self>, session: &Session, command: &Command) -> MetaResult<Option<Frozen<'_>>> {
        if !self.config.level.has(Feature::TreeHistory) {
            return Ok(None);
        }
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
            Command::PutObject(_) | Command::PutObjectWithUmask(..) => {}
            _ => {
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
    async fn catch_up(self: &Arc<Self>, query: &HistoryQuery<'_>) -> MetaResult<()> {
        if query.cursor == HistoryCursor::default() && self.is_tree_with_versions(query.bucket)? {
            drop(self.freeze(query.bucket).await?);
        }
        Ok(())
    }
}

impl Service {
    pub async fn list_history(&self, query: &HistoryQuery<'_>) -> MetaResult<Page<HistoryEntry>> {
        self.core.catch_up(query).await?;
        self.core.view(|kv| read::history(kv, query.bucket, query.path, &query.cursor, now(&self.core)))
    }

    /// Returns each version of the page, and whether it is removed. A directory's record goes only in a pass after the versions below it.
    pub async fn purge_history(&self, query: &HistoryQuery<'_>, is_dry_run: bool) -> MetaResult<Page<(HistoryEntry, bool)>> {
        if !self.format_level()?.has(Feature::TreeHistory) {
            return Err(MetaError::NeedsUpgrade);
        }
        self.core.catch_up(query).await?;
        let (page, next) = self.core.view(|kv| read::plan_purge(kv, query.bucket, query.path, &query.cursor, now(&self.core)))?;
        let versions = Vec::from_iter(page.iter().filter(|(_, goes)| *goes).map(|(entry, _)| (entry.key.clone(), entry.sequence)));
        if !is_dry_run && !versions.is_empty() {
            self.core.change_history(HistoryChange::Purge { bucket: query.bucket, versions }).await?;
            self.core.work.orphans.look_at_all();
        }
        Ok((page, next))
    }

    /// Returns the versions of the page that the tree lacked. `Changed` ones are restored only with `overwrites`.
    pub async fn restore_history(&self, query: &HistoryQuery<'_>, how: VersionRestore) -> MetaResult<Page<(HistoryEntry, Restoration)>> {
        let core = &self.core;
        core.catch_up(query).await?;
        let (mut page, next) = core.view(|kv| read::plan_restore(kv, query.bucket, query.path, &query.cursor, how.at, now(core)))?;
        if how.is_dry_run || page.is_empty() {
            return Ok((page, next));
        }
        let local = Local { core: core.clone(), session: core.connect("restore", false, Arc::new(NoEvents)).await? };
        let mut result = Ok(());
        // A directory returns before what is below it.
        for group in page.split_inclusive_mut(|(entry, _)| entry.kind == Some(Kind::Dir)) {
            let restores = Vec::from_iter(group.iter_mut().map(|item| restore(&local, query.bucket, item, how)));
            let results: Vec<_> = stream::iter(restores).buffer_unordered(RESTORES_AT_ONCE).collect().await;
            result = results.into_iter().collect();
            if result.is_err() {
                break;
            }
        }
        local.close_session().await;
        result.map(|()| (page, next))
    }
}

async fn restore(meta: &Local, bucket: BucketId, (entry, state): &mut (HistoryEntry, Restoration), how: VersionRestore) -> MetaResult<()> {
    if *state == Restoration::Blocked || *state == Restoration::Changed && !how.overwrites {
        return Ok(());
    }
    let change = VersionChange::Restore { overwrites: how.overwrites, began: how.began };
    match meta.submit(Command::ChangeVersion { bucket, key: entry.key.clone(), version: Some(entry.id), change }).await {
        Err(MetaError::Exists | MetaError::KeyConflict(_) | MetaError::NoSuchVersion) => *state = Restoration::Blocked,
        result => drop(result?),
    }
    Ok(())
}
