//! One session's view of the service, by function call.

use super::cause::Cause;
use super::session::Session;
use crate::service::core::Core;
use crate::service::errors::state_error;
use crate::service::reads::cold::Rows;
use bytes::Bytes;
use futures::FutureExt;
use holdfast_meta_client::MapPart;
use holdfast_meta_client::takeover::{Inherited, Takeover};
use holdfast_meta_client::timed::{Timed, is_failure};
use holdfast_meta_client::{Claim, Claimed, Located, ObjectQuery, QuotaWriters};
use holdfast_meta_client::{Delegations, DirPage, DirQuery, Grant, Looked, Meta, Use};
use holdfast_meta_core::read::InodeOwner;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_proto::caller::Actors;
use holdfast_objstore_proto::events::{Gap, Page, Rule, Start};
use holdfast_objstore_proto::meta::{
    Attr, Bucket, Command, DirEntry, ListPage, ListQuery, MetaError, MetaResult, Name, ObjectInfo, Owner, Protection, QuotaTarget,
    QuotaView, Reply, StoredObject, Upload, UploadPart, VersionId, VersionPage, VersionQuery, VersionUsage, Xattrs,
};
use holdfast_objstore_proto::meta::{HistoryPage, MapPage, MapQuery, MovedChunks, UserQuery};
use holdfast_objstore_proto::meta::{SizeQuery, SizeStep};
use holdfast_objstore_proto::{BucketId, InodeId, SessionEpoch, SessionId, StripeId, UploadId};
use std::ops::Range;
use std::sync::Arc;

/// Ends its session when it is dropped without `close_session`.
pub(crate) struct Local {
    pub core: Arc<Core>,
    pub session: Arc<Session>,
}

impl Drop for Local {
    fn drop(&mut self) {
        if !self.session.is_over() {
            let (core, session) = (self.core.clone(), self.session.clone());
            self.core.runtime.spawn(async move { core.close(&session).await });
        }
    }
}

impl Local {
    fn timed<'a, T: 'a>(&'a self, op: Timed, work: impl Future<Output = MetaResult<T>> + Send + 'a) -> BoxFuture<'a, MetaResult<T>> {
        self.session.count_call();
        Box::pin(self.core.metrics.latencies.time(op, is_failure, work))
    }
}

impl Meta for Local {
    fn session(&self) -> (SessionId, SessionEpoch) {
        (self.session.id, self.session.epoch)
    }

    fn close_session(&self) -> BoxFuture<'_, ()> {
        let (core, session) = (self.core.clone(), self.session.clone());
        self.core.unless_overdue(Detach::begin(&self.core.runtime, async move { core.close(&session).await }), || ())
    }

    fn abandon_session(&self) -> BoxFuture<'_, ()> {
        self.core.unless_overdue(self.core.abandon(self.session.clone()), || ())
    }

    fn loss_received(&self, ino: InodeId) {
        self.core.losses_received(&self.session, &[ino]);
    }

    fn take_over(&self, takeover: Takeover) -> BoxFuture<'_, MetaResult<Inherited>> {
        Box::pin(std::future::ready(self.core.take_over_locally(&self.session, &takeover)))
    }

    fn ends_in_outage(&self) -> bool {
        self.core.log.external().is_some() && self.core.has_deadline(&self.session)
    }

    fn lookup(&self, dir: InodeId, name: Name) -> BoxFuture<'_, MetaResult<Looked>> {
        self.timed(Timed::Lookup, async move { self.core.lookup(&self.session, dir, &name).await })
    }
    fn getattr(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        self.timed(Timed::Getattr, async move { self.core.getattr(&self.session, ino).await })
    }
    fn xattrs(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<Xattrs>> {
        Box::pin(self.core.xattrs(&self.session, ino))
    }

    fn readlink(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<Bytes>> {
        Box::pin(self.core.readlink(&self.session, ino))
    }
    fn readdir(&self, dir: InodeId, after: u64, entries_max: usize) -> BoxFuture<'_, MetaResult<(Vec<(DirEntry, Attr)>, Grant)>> {
        self.timed(Timed::Readdir, async move { self.core.readdir(&self.session, dir, after, entries_max).await })
    }
    fn stat(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        self.timed(Timed::Getattr, self.core.stat(&self.session, ino))
    }
    fn dir_page(&self, query: DirQuery) -> BoxFuture<'_, MetaResult<DirPage>> {
        self.timed(Timed::Readdir, self.core.dir_page(&self.session, query))
    }
    fn delegations(&self) -> Delegations {
        self.core.delegations()
    }
    fn parent(&self, dir: InodeId) -> BoxFuture<'_, MetaResult<InodeId>> {
        Box::pin(async move { self.core.plain(&self.session, |kv| holdfast_meta_core::read::parent(kv, dir)) })
    }
    fn map_part(&self, ino: InodeId, range: Range<u64>) -> BoxFuture<'_, MetaResult<MapPart>> {
        self.timed(Timed::Extents, async move {
            if let Some((chunk, bytes)) = MapPart::within_chunk(&range) {
                return self.core.map_part(&self.session, ino, chunk, bytes).await;
            }

            let chunks = MapPart::chunks_of(&range);
            let range = MapPart::bytes_of(&chunks);
            let (file_size, extents) = self.core.extents(&self.session, ino, chunks).await?;
            Ok(MapPart { file_size, range, extents })
        })
    }
    fn map_page(&self, query: MapQuery) -> BoxFuture<'_, MetaResult<MapPage>> {
        self.timed(Timed::Extents, async move { self.core.map_page(&self.session, &query).await })
    }
    fn moved_chunks(&self, ino: InodeId, after: Option<u64>) -> BoxFuture<'_, MetaResult<MovedChunks>> {
        Box::pin(async move { self.core.moved_chunks(&self.session, ino, after) })
    }
    fn read_map(&self, ino: InodeId, range: Range<u64>, ahead: u64) -> BoxFuture<'_, MetaResult<MapPart>> {
        self.timed(Timed::Extents, self.core.read_map(&self.session, ino, range, ahead))
    }

    fn claim(&self, ino: InodeId, claim: Claim) -> BoxFuture<'_, MetaResult<Claimed>> {
        self.timed(Timed::Acquire, self.core.claim(&self.session, ino, claim))
    }

    fn report_waiting_names(&self, report: holdfast_meta_client::WaitingNames) -> BoxFuture<'_, MetaResult<bool>> {
        Box::pin(async move { self.core.accept_waiting_names(&self.session, report) })
    }
    fn flush(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<()>> {
        Box::pin(self.core.flush_writers(&self.session, ino))
    }

    fn next_chunk(&self, ino: InodeId, from: u32) -> BoxFuture<'_, MetaResult<Option<u32>>> {
        self.timed(Timed::Extents, async move { self.core.next_chunk(&self.session, ino, from).await })
    }

    fn bucket(&self, name: Name) -> BoxFuture<'_, MetaResult<Bucket>> {
        Box::pin(async move {
            self.core.admits(&self.session)?;
            self.core.bucket(&name)
        })
    }
    fn locate(&self, bucket: Name, object: Option<ObjectQuery>) -> BoxFuture<'_, MetaResult<Located>> {
        let is_timed = object.is_some();
        let located = self.core.locate(&self.session, bucket, object);
        if is_timed { self.timed(Timed::Resolve, located) } else { Box::pin(located) }
    }
    fn buckets(&self) -> BoxFuture<'_, MetaResult<Vec<Bucket>>> {
        Box::pin(async move { self.core.buckets(&self.session) })
    }
    fn resolve(&self, bucket: BucketId, key: Name) -> BoxFuture<'_, MetaResult<(Attr, ObjectInfo)>> {
        self.timed(Timed::Resolve, async move { self.core.resolve(&self.session, bucket, &key).await })
    }
    fn list(&self, bucket: BucketId, query: ListQuery) -> BoxFuture<'_, MetaResult<ListPage>> {
        self.timed(Timed::List, async move { self.core.list(&self.session, bucket, &query).await })
    }
    fn protection(&self, bucket: BucketId) -> BoxFuture<'_, MetaResult<Protection>> {
        Box::pin(async move { self.core.plain(&self.session, |kv| holdfast_meta_core::read::protection(kv, bucket)) })
    }
    fn version(&self, bucket: BucketId, key: Name, id: Option<VersionId>) -> BoxFuture<'_, MetaResult<StoredObject>> {
        self.timed(Timed::Resolve, async move { self.core.version(&self.session, bucket, &key, id).await })
    }
    fn list_versions(&self, bucket: BucketId, query: VersionQuery) -> BoxFuture<'_, MetaResult<VersionPage>> {
        Box::pin(self.core.list_versions(&self.session, bucket, query))
    }
    fn sizes(&self, query: SizeQuery) -> BoxFuture<'_, MetaResult<SizeStep>> {
        Box::pin(self.core.sizes_for(&self.session, query))
    }
    fn history(&self, query: UserQuery) -> BoxFuture<'_, MetaResult<HistoryPage>> {
        Box::pin(self.core.history_for(&self.session, query))
    }
    fn finish_file(&self, ino: InodeId, number: u64) -> BoxFuture<'_, MetaResult<()>> {
        Box::pin(self.core.finish_file(&self.session, ino, number))
    }
    fn quota(&self, bucket: BucketId, target: QuotaTarget, owner: Option<Owner>) -> BoxFuture<'_, MetaResult<QuotaView>> {
        Box::pin(async move { self.core.quota_view(&self.session, bucket, &target, owner) })
    }
    fn quota_window(&self, bucket: BucketId, target: QuotaTarget, owner: Owner) -> BoxFuture<'_, MetaResult<(QuotaView, QuotaWriters)>> {
        Box::pin(async move { self.core.quota_window(&self.session, bucket, &target, owner).await })
    }
    fn events(&self, bucket: BucketId, start: Start) -> BoxFuture<'_, MetaResult<Result<Page, Gap>>> {
        Box::pin(self.core.events_for(&self.session, bucket, start))
    }
    fn version_usage(&self, bucket: BucketId) -> BoxFuture<'_, MetaResult<VersionUsage>> {
        Box::pin(async move { self.core.plain(&self.session, |kv| holdfast_meta_core::quota::version_usage(kv, bucket).map(Ok)) })
    }
    fn notification_rules(&self, bucket: BucketId) -> BoxFuture<'_, MetaResult<Vec<Rule>>> {
        Box::pin(async move { self.core.plain(&self.session, |kv| holdfast_meta_core::events::rules(kv, bucket).map(Ok)) })
    }
    fn uploads(
        &self,
        bucket: BucketId,
        prefix: Name,
        after: Option<(Name, UploadId)>,
        uploads_max: usize,
    ) -> BoxFuture<'_, MetaResult<Vec<Upload>>> {
        Box::pin(async move {
            self.core.plain(&self.session, |kv| holdfast_meta_core::read::uploads(kv, bucket, &prefix, after.as_ref(), uploads_max))
        })
    }
    fn upload_parts(
        &self,
        bucket: BucketId,
        upload: UploadId,
        after: u16,
        parts_max: usize,
    ) -> BoxFuture<'_, MetaResult<(Upload, Vec<UploadPart>)>> {
        Box::pin(async move {
            self.core.plain(&self.session, |kv| holdfast_meta_core::read::upload_parts(kv, bucket, upload, after, parts_max))
        })
    }
    fn stripes_live(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, MetaResult<Vec<bool>>> {
        Box::pin(async move { self.core.plain(&self.session, |kv| holdfast_meta_core::read::stripes_live(kv, &stripes)) })
    }

    fn submit(&self, command: Command) -> BoxFuture<'_, MetaResult<Reply>> {
        self.submit_for(command, Actors::default())
    }

    fn submit_for(&self, command: Command, actors: Actors) -> BoxFuture<'_, MetaResult<Reply>> {
        self.session.count_call();
        let timer = self.core.metrics.latencies.start(Timed::of_command(&command));
        let (core, session) = (self.core.clone(), self.session.clone());
        let work = holdfast_meta_client::retry::while_quota_has_room(command, move |command| {
            core.clone().submit(session.clone(), command, actors.clone(), None)
        });
        let work = Detach::begin(&self.core.runtime, work).inspect(move |reply| timer.finish(reply.as_ref().is_err_and(is_failure)));
        if !self.core.has_deadline(&self.session) {
            return Box::pin(work);
        }
        self.core.unless_overdue(work, || {
            self.core.evict_in_background(self.session.clone(), Cause::new("the metadata log was unavailable for too long"));
            Err(MetaError::Evicted)
        })
    }

    fn locks(&self) -> Option<&dyn holdfast_meta_client::locks::Locks> {
        Some(self)
    }

    fn inline_room(&self, bytes: usize) -> bool {
        self.core.inline_room(bytes)
    }

    fn take_inline_allowance(&self, bytes: usize) -> bool {
        bytes as u64 <= self.core.room_for_long_inline().free_bytes
    }

    fn write_rate_limit(&self, ino: InodeId, bytes: u32) -> Option<std::num::NonZeroU64> {
        self.core.effects.fragments.write_rate_limit(ino, bytes)
    }

    fn acquire(&self, ino: InodeId, using: Use) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        self.timed(Timed::Acquire, async move { self.core.acquire(&self.session, ino, using).await })
    }
    fn release(&self, inos: Vec<InodeId>) {
        self.core.grants.lock().release(&inos, self.session.id);
    }
    fn progress(&self, ino: InodeId) {
        self.session.moved(&[ino]);
    }
    fn opened(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<()>> {
        Box::pin(self.core.when_cached(Rows::Inode(ino), move || self.core.may_read().and_then(|()| self.core.opened(&self.session, ino))))
    }
    fn closed(&self, ino: InodeId) {
        self.core.closed(&self.session, ino);
    }
}

impl Core {
    pub(crate) fn closed(&self, session: &Session, ino: InodeId) {
        // Most closed files have a name. Checking that here saves waking the worker's thread after every GET.
        let is_orphan = || self.view_applied(|kv| holdfast_meta_core::read::is_orphan(kv, ino).map(Ok));
        if self.opens.close(ino, session.id) && self.state.if_cached(is_orphan) != Some(Ok(false)) {
            self.effects.orphans.look_at([ino]);
        }
    }

    /// A handle: counted at the same moment as the inode is seen to be there.
    pub(crate) fn opened(&self, session: &Session, ino: InodeId) -> MetaResult<()> {
        self.admits(session)?;
        self.view_applied(|kv| {
            let mut found = holdfast_meta_core::read::getattr(kv, ino)?.map(drop);
            // The batch that creates the inode may leave it without a name, so the handle must be counted first.
            if found.is_err() && holdfast_meta_core::read::inode_owner(kv, ino)? == InodeOwner::Session(session.id) {
                found = Ok(());
            }
            Ok(found.and_then(|()| self.opens.open(ino, session.id).then_some(()).ok_or(MetaError::Stale)))
        })?;
        if session.is_over() {
            // Its end may have passed by before the handle was counted.
            self.effects.orphans.look_at(self.opens.end_session(session.id));
            return Err(MetaError::Evicted);
        }
        self.state.check().map_err(state_error)
    }
}
