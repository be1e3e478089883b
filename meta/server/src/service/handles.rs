//! All that background work can reach of a term. Every worker has a [`Context`], and gets the other handles only if it needs them.
//!
//! No handle gives out the sessions, the delegations or the log, so work can commit only in its own term.

use super::admin::notes::Note;
use super::changes::submit::ClaimedRoot;
use super::changes::unfinished::LocalLists;
use super::core::Core;
use super::delegations::freeze::Frozen;
use super::effects::{Effect, Effects};
use super::reads::cold::Rows;
use super::sessions::local::Local;
use crate::config::Config;
use crate::metrics::Metrics;
use crate::state::{Layers, State};
use holdfast_meta_client::{Meta, NoEvents};
use holdfast_meta_core::bucket::job::{self, Job};
use holdfast_meta_core::snapshot::Snapshot;
use holdfast_meta_core::{StateError, read};
use holdfast_meta_log::ExternalLog;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_proto::cluster::Term;
use holdfast_objstore_proto::meta::{Command, HoldChange, MetaError, MetaResult, Name, QuotaChange, Reply, Request, SnapshotTag, TimeNs};
use holdfast_objstore_proto::{BucketId, InodeId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// Reads, proposes and waits. Nothing here recalls a delegation.
#[derive(Clone)]
pub(crate) struct Context(Arc<Core>);

/// What clients have open, and the changes that must recall their delegations.
#[derive(Clone)]
pub(crate) struct Clients(Arc<Core>);

/// Begins and changes backup holds.
pub(crate) struct Holds(Arc<Core>);

pub(crate) fn of(core: &Arc<Core>) -> (Context, Clients, Holds) {
    (Context(core.clone()), Clients(core.clone()), Holds(core.clone()))
}

/// The surroundings.
impl Context {
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    pub fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    pub fn clock(&self) -> &dyn Clock {
        &*self.0.clock
    }

    pub fn wall_time(&self) -> TimeNs {
        self.0.wall_time()
    }

    /// The warnings that the status shows.
    pub fn notes(&self) -> &Mutex<BTreeMap<Note, String>> {
        &self.0.notes
    }
}

/// Reading.
impl Context {
    /// Reads under the leader's read lease.
    pub fn view<T>(&self, read: impl FnOnce(&Layers) -> Result<MetaResult<T>, StateError>) -> MetaResult<T> {
        self.0.view(read)
    }

    /// Reads without the lease, for decisions that only take effect through a commit.
    pub fn view_applied<T>(&self, read: impl FnOnce(&Layers) -> Result<MetaResult<T>, StateError>) -> MetaResult<T> {
        self.0.view_applied(read)
    }

    pub async fn when_cached<T>(&self, rows: Rows<'_>, read: impl FnMut() -> MetaResult<T>) -> MetaResult<T> {
        self.0.when_cached(rows, read).await
    }

    pub fn may_read(&self) -> MetaResult<()> {
        self.0.may_read()
    }

    /// For staged bytes, checkpoints and images. Rows are read through the views.
    pub fn state(&self) -> &Arc<State> {
        &self.0.state
    }

    /// Whether restored metadata awaits the operator's confirmation.
    pub fn is_unconfirmed(&self) -> MetaResult<bool> {
        let is_flagged = self.0.unconfirmed.get().is_some_and(|unconfirmed| unconfirmed.load(Ordering::Acquire));
        Ok(is_flagged || self.view_applied(|kv| holdfast_meta_core::is_unconfirmed(kv).map(Ok))?)
    }

    /// Unlike the negation of [`Self::is_unconfirmed`], it is false until the process has said whether the metadata was restored.
    pub fn is_confirmed(&self) -> MetaResult<bool> {
        Ok(self.0.unconfirmed.get().is_some() && !self.is_unconfirmed()?)
    }

    /// The bucket of the metadata's images.
    pub fn system_bucket(&self) -> MetaResult<Option<BucketId>> {
        match self.view(|kv| read::bucket(kv, super::admin::buckets::SYSTEM_BUCKET)) {
            Ok(bucket) => Ok(Some(bucket.id)),
            Err(MetaError::NoSuchBucket) => Ok(None),
            Err(e) => Err(e),
        }
    }

    pub fn bucket_code(&self, bucket: BucketId) -> MetaResult<Option<holdfast_objstore_proto::Code>> {
        Ok(self.view(|kv| holdfast_meta_core::target_code(kv, bucket).map(Ok))?.map(|(code, _)| code))
    }

    pub fn is_system(&self, bucket: BucketId) -> MetaResult<bool> {
        Ok(self.system_bucket()? == Some(bucket))
    }

    pub fn is_tree_with_versions(&self, bucket: BucketId) -> MetaResult<bool> {
        self.0.is_tree_with_versions(bucket)
    }
}

/// Proposing, and the condition of the log.
impl Context {
    pub async fn propose(&self, request: &Request) -> MetaResult<Reply> {
        self.0.propose(request).await
    }

    /// Commits a command of the service itself, which must be safe to repeat.
    pub async fn propose_own(&self, command: Command) -> MetaResult<Reply> {
        self.0.propose_own(command).await
    }

    /// The same for one of many steps. It waits for space in the overlays, and lets requests go first.
    pub async fn propose_step(&self, command: Command) -> MetaResult<Reply> {
        self.0.propose_step(command).await
    }

    pub fn may_grow(&self) -> bool {
        self.0.may_grow()
    }

    /// The free bytes on the database's device, if they are known. Zero while the metadata cannot grow.
    pub fn free_bytes(&self) -> Option<u64> {
        if self.tight() { Some(0) } else { self.0.kept.as_ref().and_then(|kept| kept.ballast().room().ok()) }
    }

    pub fn tight(&self) -> bool {
        self.0.tight()
    }

    /// Waits until a majority has confirmed the read lease.
    pub async fn confirm(&self) -> MetaResult<()> {
        self.0.confirm().await
    }

    pub fn term(&self) -> MetaResult<Term> {
        self.0.term.or(self.0.log.leadership().leading).ok_or(MetaError::NotLeader)
    }

    pub fn applied(&self) -> u64 {
        self.0.log.applied()
    }

    pub fn log_kept(&self) -> holdfast_meta_log::Kept {
        self.0.log.kept()
    }

    pub fn external_log(&self) -> Option<&dyn ExternalLog> {
        self.0.log.external()
    }

    pub fn has_several_voters(&self) -> bool {
        self.0.has_several_voters()
    }
}

/// Waiting and waking.
impl Context {
    pub fn effects(&self) -> &Effects {
        &self.0.effects
    }

    pub fn publish(&self, effect: Effect) {
        self.0.effects.publish(effect);
    }

    /// Drops `work` and returns `None` when the term ends, or the service shuts down.
    pub async fn or_stop<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.0.stopping.until(|is_stopping| is_stopping.then_some(())) => None,
            done = work => Some(done),
        }
    }

    pub fn is_stopping(&self) -> bool {
        self.0.stopping.get()
    }
}

/// Open files.
impl Clients {
    /// Completes when the sessions of earlier terms have reported their open files, or have expired.
    pub async fn reclaimed(&self) {
        self.0.grace.ended().await;
    }

    /// While the mounts pass from one process to the next, the service does not know which files are open.
    pub fn are_restarting(&self) -> bool {
        self.0.keeps_orphans.load(Ordering::SeqCst)
    }

    pub fn is_open(&self, ino: InodeId) -> bool {
        !self.0.opens.holders(ino).is_empty()
    }

    pub fn has_download(&self) -> bool {
        self.0.has_download()
    }

    /// Whether an S3 download has the file open.
    pub fn is_downloading(&self, ino: InodeId) -> bool {
        let holders = self.0.opens.holders(ino);
        let sessions = self.0.sessions.lock();
        holders.iter().any(|id| sessions.get(id).is_some_and(|session| !session.caching))
    }

    /// A count that changes when a mount closes a file that it has written.
    pub fn closes(&self) -> u64 {
        let sessions = Vec::from_iter(self.0.sessions.lock().values().cloned());
        sessions.iter().map(|session| session.writes.list_changes() + session.events.released_writers()).sum()
    }

    /// Whether every mount that could write the file has made a list without it since that time.
    pub fn have_closed(&self, ino: InodeId, since: Instant, local_lists: &mut LocalLists) -> bool {
        self.0.possible_writers(ino).into_iter().all(|id| self.0.has_closed(id, ino, Some(since), local_lists))
    }

    /// Keeps the inode from being opened until [`Self::end_free`]. False if it may be open, or is claimed already.
    pub fn begin_free(&self, ino: InodeId) -> bool {
        !self.are_restarting() && self.0.opens.begin_free(ino)
    }

    pub fn end_free(&self, ino: InodeId) {
        self.0.opens.end_free(ino);
    }

    /// Ends the bucket's mounts if all of them linger.
    pub async fn vacate_root(&self, root: InodeId) {
        self.0.vacate_root(root).await;
    }

    /// `BucketInUse` if the bucket is mounted.
    pub fn claim_root(&self, root: InodeId) -> MetaResult<ClaimedRoot<'_>> {
        self.0.claim_root(root)
    }

    /// Whether a restore, a diff or a clone reads the snapshot.
    pub fn is_in_use(&self, snapshot: &Snapshot) -> MetaResult<bool> {
        Ok(self.0.pins.is_pinned(snapshot) || self.0.view_applied(|kv| job::clone_from(kv, |source| source == snapshot).map(Ok))?.is_some())
    }
}

/// Changes that clients must learn of.
impl Clients {
    /// Opens a session whose commands recall as those of a gateway do. Dropping it ends it.
    pub async fn connect(&self, client: &str) -> MetaResult<Box<dyn Meta>> {
        let session = self.0.connect(client, false, Arc::new(NoEvents)).await?;
        Ok(Box::new(Local { core: self.0.clone(), session }))
    }

    pub fn accept_inline(&self, accepts: bool) {
        self.0.accepts_inline.store(accepts, Ordering::Relaxed);
    }

    pub fn accepts_inline(&self) -> bool {
        self.0.accepts_inline.load(Ordering::Relaxed)
    }

    pub async fn freeze(&self, bucket: BucketId) -> MetaResult<Frozen<'_>> {
        self.0.freeze(bucket).await
    }

    /// The same for periodic work, which takes the committed state of a lingering mount's files.
    pub async fn freeze_beside_lingering(&self, bucket: BucketId) -> MetaResult<Frozen<'_>> {
        self.0.freeze_beside(bucket, super::delegations::freeze::Lingerers::Pass).await
    }

    pub async fn await_stalled_writers(&self, bucket: BucketId) -> MetaResult<()> {
        self.0.await_stalled_writers(bucket).await
    }

    pub async fn change_quota(&self, bucket: BucketId, change: QuotaChange) -> MetaResult<()> {
        self.0.clone().change_quota(bucket, change).await
    }

    pub async fn create_snapshot(&self, bucket: BucketId, name: Name, scheduled: Option<(TimeNs, i64)>) -> MetaResult<Snapshot> {
        self.0.clone().create_snapshot(bucket, name, scheduled).await
    }

    pub async fn delete_snapshot(&self, snapshot: &Snapshot) -> MetaResult<()> {
        self.0.delete_snapshot(snapshot).await
    }

    pub fn recall_snapshot(&self, tag: SnapshotTag) {
        self.0.recall_snapshot(tag);
    }

    pub fn after_clone(&self, job: &Job) {
        self.0.after_clone(job);
    }
}

impl Holds {
    /// Begins a hold that never expires or gives way. The caller keeps the guard until it has sealed the hold.
    pub async fn begin(&self) -> MetaResult<(u64, tokio::sync::MutexGuard<'_, ()>)> {
        let only_one = self.0.capturing.lock().await;
        Ok((self.0.begin_hold(Duration::MAX, false).await?, only_one))
    }

    pub async fn change(&self, change: HoldChange) -> MetaResult<()> {
        self.0.protect(Command::Hold(change)).await.map(drop)
    }
}
