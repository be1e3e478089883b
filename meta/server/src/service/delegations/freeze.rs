//! Brings a bucket to a moment at which no mount holds uncommitted changes, so that a snapshot contains every completed operation.
//!
//! While a bucket is frozen, nobody gets a write delegation in it. Its mounts then commit each change before it returns, so no writer
//! waits for the snapshot and none can delay it for long.

use super::grants::{Blocked, Rows};
use crate::service::core::Core;
use crate::service::sessions::grace::Subject;
use futures::{StreamExt, stream};
use holdfast_meta_client::Grant;
use holdfast_meta_core::lease::{Ask, Asker};
use holdfast_meta_core::{SERVICE_SESSION, read};
use holdfast_objstore_proto::meta::{Attr, Kind, MetaResult, SnapshotTag};
use holdfast_objstore_proto::{BucketId, InodeId, SessionId};
use std::collections::HashSet;
use std::sync::Arc;

const SERVICE: Asker = Asker { session: SERVICE_SESSION, caching: false };
const CALLBACKS_MAX: usize = 128;
/// Inodes looked up in one view of the state.
const PAGE: usize = 1024;
/// A mount holds the directories that it creates, so it can stay ahead of the recalls. After this many rounds it may not queue changes.
const ROUNDS_WITH_QUEUES: usize = 3;

/// What becomes of a lingering mount that has write delegations in the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lingerers {
    Evict,
    /// The work uses the committed state. Nobody waits for a schedule, so it must not cost a mount its changes.
    Pass,
}

/// The bucket thaws when this is dropped.
pub(crate) struct Frozen<'a> {
    core: &'a Core,
    bucket: BucketId,
    stops_queues: bool,
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let mut rows = self.core.grants.lock();
        if let Some(at) = rows.frozen.iter().position(|bucket| *bucket == self.bucket) {
            rows.frozen.swap_remove(at);
        }
        rows.queue_stops -= usize::from(self.stops_queues);
    }
}

impl Core {
    /// Returns when the bucket has no write delegation. It is not frozen while a stalled mount is waited for.
    pub(crate) async fn freeze(self: &Arc<Self>, bucket: BucketId) -> MetaResult<Frozen<'_>> {
        self.freeze_beside(bucket, Lingerers::Evict).await
    }

    pub(crate) async fn freeze_beside(self: &Arc<Self>, bucket: BucketId, lingerers: Lingerers) -> MetaResult<Frozen<'_>> {
        self.pass_grace(None, Subject::Bucket(bucket)).await?;
        self.without_stalled_writers(bucket, || self.recall_writers(bucket, lingerers)).await
    }

    async fn recall_writers(self: &Arc<Self>, bucket: BucketId, lingerers: Lingerers) -> MetaResult<Frozen<'_>> {
        let mut elsewhere = HashSet::new();
        // A glimpse turns an idle writer into a reader that keeps its caches. A dead mount is waited for here, before the freeze.
        self.call_holders_beside(self.writers(bucket, &mut elsewhere).await?, Ask::Glimpse, lingerers).await;
        self.grants.lock().frozen.push(bucket);
        let (mut frozen, mut rounds) = (Frozen { core: self, bucket, stops_queues: false }, 0);
        loop {
            let mut writers = self.writers(bucket, &mut elsewhere).await?;
            writers.retain(|ino| lingerers == Lingerers::Evict || !self.has_only_lingering_writers(*ino));
            if writers.is_empty() {
                return Ok(frozen);
            }
            rounds += 1;
            if rounds == ROUNDS_WITH_QUEUES {
                self.grants.lock().queue_stops += 1;
                frozen.stops_queues = true;
            }
            self.call_holders_beside(writers, Ask::Look, lingerers).await;
        }
    }

    /// The inodes that are delegated for writing, except those of other buckets. `elsewhere` remembers those.
    pub(crate) async fn writers(&self, bucket: BucketId, elsewhere: &mut HashSet<InodeId>) -> MetaResult<Vec<InodeId>> {
        self.check_term()?;
        self.state.check().map_err(crate::service::errors::state_error)?;
        let mut writers =
            self.grants.lock().table().inodes(|ino, row| (row.writer().is_some() || row.is_shared()) && !elsewhere.contains(&ino));
        for page in writers.chunks(PAGE) {
            self.view_applied(|kv| {
                for ino in page {
                    // An inode that does not exist yet belongs to a batch in the log.
                    if read::getattr(kv, *ino)?.is_ok_and(|attr| attr.bucket != bucket) {
                        elsewhere.insert(*ino);
                    }
                }
                Ok(Ok(()))
            })?;
            tokio::task::yield_now().await;
        }
        writers.retain(|ino| !elsewhere.contains(ino));
        Ok(writers)
    }

    pub(crate) async fn call_holders(self: &Arc<Self>, inos: Vec<InodeId>, ask: Ask) {
        self.call_holders_beside(inos, ask, Lingerers::Evict).await;
    }

    pub(crate) async fn call_holders_beside(self: &Arc<Self>, inos: Vec<InodeId>, ask: Ask, lingerers: Lingerers) {
        let call = |ino| async move {
            if lingerers == Lingerers::Pass && self.has_only_lingering_writers(ino) {
                return;
            }

            let asked = self.grants.lock().ask(ino, SERVICE, ask, self.now_ns());
            match (asked, lingerers) {
                (Ok(_), _) => {}
                (Err(blocked), Lingerers::Evict) => self.unblock(blocked).await,
                (Err(blocked), Lingerers::Pass) => self.unblock_unless(blocked, || self.has_only_lingering_writers(ino)).await,
            }
        };
        stream::iter(inos).for_each_concurrent(CALLBACKS_MAX, call).await;
    }

    /// Answers a request for a write delegation in a frozen bucket.
    pub(crate) fn refuse_writer(self: &Arc<Self>, rows: &mut Rows, session: SessionId, attr: &Attr, now_ns: u64) -> Result<Grant, Blocked> {
        // The holder of waiting names cannot answer now. The mount sends a command instead, which waits only if it needs them.
        if !rows.table().has_waiting_names(attr.ino) {
            rows.look_through(attr.ino, session, now_ns)?;
        }
        // A mount that cannot upgrade the read delegation of a file waits for its recall.
        if attr.kind != Kind::Dir && rows.table().row(attr.ino).hold(session).is_some() {
            self.start_recall(rows, attr.ino, now_ns);
        }
        Ok(Grant::Through)
    }

    /// Makes mounts drop what they have cached of a deleted snapshot, before its inode numbers can be used again.
    pub(crate) fn recall_snapshot(self: &Arc<Self>, tag: SnapshotTag) {
        let mut rows = self.grants.lock();
        for ino in rows.table().inodes(|ino, _| SnapshotTag::of_inode(ino).is_some_and(|(of, _)| of == tag)) {
            self.start_recall(&mut rows, ino, self.now_ns());
        }
    }

    fn start_recall(self: &Arc<Self>, rows: &mut Rows, ino: InodeId, now_ns: u64) {
        if let Err(blocked) = rows.ask(ino, SERVICE, Ask::Change, now_ns) {
            drop(self.begin(blocked));
        }
    }
}
