//! [`Meta`] as calls of a remote session. Answers that can exceed one message are fetched in pages.

use super::session::{OnDrop, Session, timed_out};
use super::wire::{Answer, BATCH_MAX, Call, UPLOADS_MAX};
use crate::MapPart;
use crate::retry::while_quota_has_room;
use crate::takeover::{Inherited, Takeover};
use crate::{Claim, Claimed, Located, ObjectQuery, Prefetched, QuotaWriters};
use crate::{Delegations, DirPage, DirQuery, Grant, Looked, Meta, MetaError, MetaResult, Use};
use crate::{Guess, GuessReply};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::detach::Detach;
use holdfast_objstore_proto::caller::Actors;
use holdfast_objstore_proto::events::{Gap, Page, Rule, Start};
use holdfast_objstore_proto::meta::{
    Attr, Bucket, Command, DirEntry, ListPage, ListQuery, Name, ObjectInfo, Owner, Protection, QuotaTarget, QuotaView, Reply, StoredObject,
    Upload, UploadPart, VersionId, VersionPage, VersionQuery, VersionUsage, Xattrs,
};
use holdfast_objstore_proto::meta::{HistoryPage, MapPage, MapQuery, MovedChunks, UserQuery, set_actors};
use holdfast_objstore_proto::meta::{SizeQuery, SizeStep};
use holdfast_objstore_proto::space::SpaceLease;
use holdfast_objstore_proto::{BucketId, InodeId, SessionEpoch, SessionId, StripeId, UploadId};
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Closes its session when dropped.
pub(super) struct Remote(pub Arc<Session>);

impl Drop for Remote {
    fn drop(&mut self) {
        self.0.runtime.spawn(self.0.clone().close(false));
    }
}

pub(super) fn unexpected() -> MetaError {
    MetaError::Failed("the leader's answer does not match the request".into())
}

/// A future that makes a call and extracts the expected answer.
macro_rules! call {
    ($session:expr, $call:expr, $answer:pat => $value:expr) => {{
        let call = $call;
        Box::pin(async move {
            match $session.call(call).await? {
                $answer => Ok($value),
                _ => Err(unexpected()),
            }
        })
    }};
}

async fn submit_once(session: Arc<Session>, command: Command, actors: Actors) -> MetaResult<Reply> {
    let has_actors = !actors.is_empty() && session.level.allows(holdfast_objstore_base::level::FormatLevel::V10);
    let call = if has_actors { Call::SubmitFor(Box::new(command), actors) } else { Call::Submit(Box::new(command)) };

    let closing = session.state.lock().holdings.unconfirmed_closes();
    match (session.call(call).await, closing) {
        (Ok(Answer::Applied { reply, .. }), _) => Ok(reply),
        (Ok(_), _) => Err(unexpected()),
        (Err(MetaError::QuotaExceeded), Some(closing)) => {
            await_closes(&session, closing).await?;
            Err(MetaError::quota_has_room())
        }
        (Err(error), _) => Err(error),
    }
}

/// A deleted file counts for its quotas until the leader knows of its last close, and a call can overtake that notice.
async fn await_closes(session: &Session, closing: impl Future<Output = ()>) -> MetaResult<()> {
    tokio::select! {
        biased;
        error = session.give_up(timed_out) => Err(error),
        () = closing => Ok(()),
    }
}

impl Remote {
    /// The answer to `first`, if it covers `range`. A page of very many fragments ends early, and whole chunks up to `ahead` follow then.
    async fn fetch_map(&self, first: Option<Call>, ino: InodeId, range: Range<u64>, ahead: u64) -> MetaResult<MapPart> {
        if let Some(first) = first {
            let (start, page) = call!(self.0, first, Answer::MapPart(start, page) => (start, page)).await?;
            if start <= range.start && range.end <= page.end {
                return Ok(MapPart { file_size: page.file_size, range: start..page.end, extents: page.decode()? });
            }
        }

        let chunks = MapPart::chunks_of(&(range.start..ahead.max(range.end)));
        let (range, end_chunk) = (MapPart::bytes_of(&chunks), chunks.end);
        let (mut offset, mut extents) = (range.start, Vec::new());
        loop {
            let page = call!(self.0, Call::Extents { ino, offset, end_chunk }, Answer::Extents(page) => page).await?;
            extents.extend(page.decode()?);
            if page.end >= page.file_size.min(range.end) {
                return Ok(MapPart { file_size: page.file_size, range, extents });
            }
            if page.end <= offset {
                return Err(unexpected());
            }
            offset = page.end;
        }
    }
}

impl Meta for Remote {
    fn session(&self) -> (SessionId, SessionEpoch) {
        (self.0.opened.session, self.0.opened.epoch)
    }

    fn close_session(&self) -> BoxFuture<'_, ()> {
        Box::pin(Detach::new(&self.0.runtime, self.0.clone().close(false)))
    }

    fn abandon_session(&self) -> BoxFuture<'_, ()> {
        Box::pin(Detach::new(&self.0.runtime, self.0.clone().close(true)))
    }

    fn loss_received(&self, ino: InodeId) {
        self.0.state.lock().received_losses.push(ino);
        self.0.beat.notify_one();
    }

    fn has_peers(&self) -> bool {
        self.0.state.lock().has_peers
    }

    fn lookup(&self, dir: InodeId, name: Name) -> BoxFuture<'_, MetaResult<Looked>> {
        call!(self.0, Call::Lookup { dir, name }, Answer::Looked(looked) => looked)
    }

    fn getattr(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        call!(self.0, Call::Getattr(ino), Answer::Attr(attr, grant) => (attr, grant))
    }

    fn xattrs(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<Xattrs>> {
        call!(self.0, Call::Xattrs(ino), Answer::Xattrs(xattrs) => xattrs)
    }

    fn readlink(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<Bytes>> {
        call!(self.0, Call::Readlink(ino), Answer::Target(target) => target)
    }

    fn readdir(&self, dir: InodeId, after: u64, max: usize) -> BoxFuture<'_, MetaResult<(Vec<(DirEntry, Attr)>, Grant)>> {
        call!(self.0, Call::Readdir { dir, after, max }, Answer::Entries(entries, grant) => (entries, grant))
    }

    fn stat(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        call!(self.0, Call::Stat(ino), Answer::Attr(attr, grant) => (attr, grant))
    }

    fn dir_page(&self, query: DirQuery) -> BoxFuture<'_, MetaResult<DirPage>> {
        Box::pin(async move {
            match self.0.call(Call::DirPage(query)).await? {
                Answer::DirPage(page) => Ok(page),
                Answer::DirPageWithWaiting(page, waiting) => Ok(DirPage { waiting, ..page }),
                _ => Err(unexpected()),
            }
        })
    }

    fn report_waiting_names(&self, report: crate::WaitingNames) -> BoxFuture<'_, MetaResult<bool>> {
        call!(self.0, Call::ReportWaitingNames(Box::new(report)), Answer::WaitingNamesAccepted(is_accepted) => is_accepted)
    }

    fn delegations(&self) -> Delegations {
        self.0.state.lock().limits.delegations
    }

    fn parent(&self, dir: InodeId) -> BoxFuture<'_, MetaResult<InodeId>> {
        call!(self.0, Call::Parent(dir), Answer::Parent(parent) => parent)
    }

    fn map_part(&self, ino: InodeId, range: Range<u64>) -> BoxFuture<'_, MetaResult<MapPart>> {
        let short = MapPart::within_chunk(&range).map(|_| Call::MapPart { ino, range: range.clone() });
        Box::pin(self.fetch_map(short, ino, range.clone(), range.end))
    }

    fn map_page(&self, query: MapQuery) -> BoxFuture<'_, MetaResult<MapPage>> {
        call!(self.0, Call::MapPage(query), Answer::MapPage(page) => page)
    }

    fn moved_chunks(&self, ino: InodeId, after: Option<u64>) -> BoxFuture<'_, MetaResult<MovedChunks>> {
        call!(self.0, Call::MovedChunks { ino, after }, Answer::MovedChunks(moved) => moved)
    }

    fn read_map(&self, ino: InodeId, range: Range<u64>, ahead: u64) -> BoxFuture<'_, MetaResult<MapPart>> {
        Box::pin(self.fetch_map(Some(Call::ReadMap { ino, range: range.clone(), ahead }), ino, range, ahead))
    }

    fn prefetch(&self, inos: Vec<InodeId>, using: Use) -> BoxFuture<'_, MetaResult<Vec<Prefetched>>> {
        Box::pin(async move {
            let files = call!(self.0, Call::Prefetch(inos, using), Answer::Prefetched(files) => files).await?;
            files.into_iter().map(|file| file.decode()).collect()
        })
    }
    fn guess(&self, guess: Guess) -> BoxFuture<'_, MetaResult<GuessReply>> {
        call!(self.0, Call::Guess(guess), Answer::Guessed(reply) => reply)
    }
    fn lookup_with_map(&self, dir: InodeId, name: Name) -> BoxFuture<'_, MetaResult<(Looked, Option<Prefetched>)>> {
        Box::pin(async move {
            let (looked, file) =
                call!(self.0, Call::LookupWithMap { dir, name }, Answer::LookedWithMap(looked, file) => (looked, file)).await?;
            Ok((looked, file.map(|file| file.decode()).transpose()?))
        })
    }

    fn claim(&self, ino: InodeId, claim: Claim) -> BoxFuture<'_, MetaResult<Claimed>> {
        call!(self.0, Call::Claim(ino, claim), Answer::Claimed(claimed) => claimed)
    }

    fn flush(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<()>> {
        call!(self.0, Call::Flush(ino), Answer::Flushed => ())
    }

    fn next_chunk(&self, ino: InodeId, from: u32) -> BoxFuture<'_, MetaResult<Option<u32>>> {
        call!(self.0, Call::NextChunk { ino, from }, Answer::NextChunk(chunk) => chunk)
    }

    fn bucket(&self, name: Name) -> BoxFuture<'_, MetaResult<Bucket>> {
        call!(self.0, Call::Bucket(name), Answer::Bucket(bucket) => bucket)
    }

    fn locate(&self, bucket: Name, object: Option<ObjectQuery>) -> BoxFuture<'_, MetaResult<Located>> {
        call!(self.0, Call::Locate(bucket, object), Answer::Located(located) => *located)
    }

    fn buckets(&self) -> BoxFuture<'_, MetaResult<Vec<Bucket>>> {
        call!(self.0, Call::Buckets, Answer::Buckets(buckets) => buckets)
    }

    fn resolve(&self, bucket: BucketId, key: Name) -> BoxFuture<'_, MetaResult<(Attr, ObjectInfo)>> {
        call!(self.0, Call::Resolve { bucket, key }, Answer::Object(attr, info) => (attr, info))
    }

    fn list(&self, bucket: BucketId, query: ListQuery) -> BoxFuture<'_, MetaResult<ListPage>> {
        call!(self.0, Call::List { bucket, query }, Answer::List(page) => page)
    }

    fn protection(&self, bucket: BucketId) -> BoxFuture<'_, MetaResult<Protection>> {
        call!(self.0, Call::Protection(bucket), Answer::Protection(protection) => protection)
    }

    fn version(&self, bucket: BucketId, key: Name, id: Option<VersionId>) -> BoxFuture<'_, MetaResult<StoredObject>> {
        call!(self.0, Call::Version { bucket, key, id }, Answer::Version(object) => *object)
    }

    fn list_versions(&self, bucket: BucketId, query: VersionQuery) -> BoxFuture<'_, MetaResult<VersionPage>> {
        call!(self.0, Call::ListVersions { bucket, query }, Answer::Versions(page) => page)
    }

    fn sizes(&self, query: SizeQuery) -> BoxFuture<'_, MetaResult<SizeStep>> {
        call!(self.0, Call::Sizes(Box::new(query)), Answer::Sizes(step) => step)
    }

    fn history(&self, query: UserQuery) -> BoxFuture<'_, MetaResult<HistoryPage>> {
        Box::pin(async move {
            match self.0.call(Call::History(Box::new(query))).await? {
                Answer::History(page) => Ok(page),
                Answer::HistoryWithActors(mut page, actors) => {
                    set_actors(&mut page.0, actors);
                    Ok(page)
                }
                _ => Err(unexpected()),
            }
        })
    }

    fn finish_file(&self, ino: InodeId, number: u64) -> BoxFuture<'_, MetaResult<()>> {
        call!(self.0, Call::FinishFile { ino, number }, Answer::FileFinished => ())
    }

    fn quota(&self, bucket: BucketId, target: QuotaTarget, owner: Option<Owner>) -> BoxFuture<'_, MetaResult<QuotaView>> {
        match owner {
            Some(owner) => {
                call!(self.0, Call::QuotaFor { bucket, target, owner }, Answer::QuotaFor(view, owners) => QuotaView { owners, ..view })
            }
            None => call!(self.0, Call::Quota { bucket, target }, Answer::Quota(view) => view),
        }
    }

    fn quota_window(&self, bucket: BucketId, target: QuotaTarget, owner: Owner) -> BoxFuture<'_, MetaResult<(QuotaView, QuotaWriters)>> {
        let ask = Call::QuotaWindow { bucket, target, owner };
        Box::pin(async move {
            let closing = self.0.state.lock().holdings.unconfirmed_closes();
            if let Some(closing) = closing {
                await_closes(&self.0, closing).await?;
            }
            call!(self.0, ask, Answer::QuotaWindow(view, owners, writers) => (QuotaView { owners, ..view }, writers)).await
        })
    }

    fn events(&self, bucket: BucketId, start: Start) -> BoxFuture<'_, MetaResult<Result<Page, Gap>>> {
        call!(self.0, Call::Events(bucket, start), Answer::Events(page) => page)
    }

    fn version_usage(&self, bucket: BucketId) -> BoxFuture<'_, MetaResult<VersionUsage>> {
        call!(self.0, Call::VersionUsage(bucket), Answer::VersionUsage(usage) => usage)
    }

    fn notification_rules(&self, bucket: BucketId) -> BoxFuture<'_, MetaResult<Vec<Rule>>> {
        call!(self.0, Call::NotificationRules(bucket), Answer::NotificationRules(rules) => rules)
    }

    fn uploads(
        &self,
        bucket: BucketId,
        prefix: Name,
        after: Option<(Name, UploadId)>,
        max: usize,
    ) -> BoxFuture<'_, MetaResult<Vec<Upload>>> {
        Box::pin(async move {
            let mut all: Vec<Upload> = Vec::new();
            loop {
                let after = all.last().map(|last| (last.key.clone(), last.id)).or_else(|| after.clone());
                let request = Call::Uploads { bucket, prefix: prefix.clone(), after, max: max - all.len() };
                let page = call!(self.0, request, Answer::Uploads(page) => page).await?;
                let last_page = page.len() < UPLOADS_MAX;
                all.extend(page);
                if last_page || all.len() >= max {
                    return Ok(all);
                }
            }
        })
    }

    fn upload_parts(
        &self,
        bucket: BucketId,
        upload: UploadId,
        after: u16,
        max: usize,
    ) -> BoxFuture<'_, MetaResult<(Upload, Vec<UploadPart>)>> {
        Box::pin(async move {
            let mut all: Vec<UploadPart> = Vec::new();
            loop {
                let request =
                    Call::UploadParts { bucket, upload, after: all.last().map_or(after, |last| last.number), max: max - all.len() };
                let (found, page) = call!(self.0, request, Answer::UploadParts(found, page) => (found, page)).await?;
                let last_page = page.len() < UPLOADS_MAX;
                all.extend(page);
                if last_page || all.len() >= max {
                    return Ok((found, all));
                }
            }
        })
    }

    fn stripes_live(&self, stripes: Vec<StripeId>) -> BoxFuture<'_, MetaResult<Vec<bool>>> {
        Box::pin(async move {
            let mut all = Vec::with_capacity(stripes.len());
            for batch in stripes.chunks(BATCH_MAX) {
                all.extend(call!(self.0, Call::StripesLive(batch.to_vec()), Answer::StripesLive(live) => live).await?);
            }
            if all.len() == stripes.len() { Ok(all) } else { Err(unexpected()) }
        })
    }

    fn submit(&self, command: Command) -> BoxFuture<'_, MetaResult<Reply>> {
        self.submit_for(command, Actors::default())
    }

    fn submit_for(&self, command: Command, actors: Actors) -> BoxFuture<'_, MetaResult<Reply>> {
        let session = self.0.clone();
        let submit = move |command| submit_once(session.clone(), command, actors.clone());
        Box::pin(Detach::begin(&self.0.runtime, while_quota_has_room(command, submit)))
    }

    fn inline_room(&self, _bytes: usize) -> bool {
        self.0.state.lock().limits.inline_room
    }

    fn take_inline_allowance(&self, bytes: usize) -> bool {
        let mut state = self.0.state.lock();
        let is_allowed = state.limits.inline_room && state.inline_allowance.take(bytes as u64);
        if state.limits.inline_room && state.inline_allowance.take_request() {
            self.0.beat.notify_one();
        }
        is_allowed
    }

    fn write_rate_limit(&self, ino: InodeId, bytes: u32) -> Option<NonZeroU64> {
        let state = self.0.state.lock();
        NonZeroU64::new(state.limits.rate).filter(|_| bytes < state.limits.unlimited_bytes_min && state.throttled.contains(&ino))
    }

    fn locks(&self) -> Option<&dyn crate::locks::Locks> {
        Some(&*self.0)
    }

    fn space_lease(&self) -> Option<Arc<dyn SpaceLease>> {
        Some(self.0.clone())
    }

    fn incarnation_for_returns(&self) -> Option<u32> {
        self.0.level.allows(holdfast_objstore_base::level::FormatLevel::V10).then_some(self.0.opened.tenure.incarnation)
    }
    fn lease_left(&self) -> Option<Duration> {
        Some(self.0.lease_left())
    }

    fn overdue_heartbeat(&self) -> Option<BoxFuture<'_, ()>> {
        self.0.is_heartbeat_overdue().then(|| Box::pin(self.0.heartbeat_answered()) as BoxFuture<'_, ()>)
    }

    fn ends_in_outage(&self) -> bool {
        self.0.opened.outage_deadline_s.is_some()
    }

    fn lease_renewed(&self) -> BoxFuture<'_, MetaResult<()>> {
        Box::pin(async {
            tokio::select! {
                biased;
                error = self.0.give_up(timed_out) => Err(error),
                () = self.0.lease_renewed() => Ok(()),
            }
        })
    }

    fn acquire(&self, ino: InodeId, using: Use) -> BoxFuture<'_, MetaResult<(Attr, Grant)>> {
        call!(self.0, Call::Acquire(ino, using), Answer::Attr(attr, grant) => (attr, grant))
    }

    fn progress(&self, ino: InodeId) {
        self.0.notify(|holdings| holdings.progress(ino));
    }

    fn release(&self, inos: Vec<InodeId>) {
        self.0.notify(|holdings| inos.into_iter().for_each(|ino| holdings.release(ino)));
    }

    fn downgrade(&self, ino: InodeId, stamp: u64) -> bool {
        let mut state = self.0.state.lock();
        let is_done = !state.commands.may_have_outdated_cache() && state.holdings.downgrade(ino, stamp);
        if is_done {
            self.0.beat.notify_one();
        }
        is_done
    }

    fn opened(&self, ino: InodeId) -> BoxFuture<'_, MetaResult<()>> {
        Box::pin(async move {
            let verdict = self.0.notify(|holdings| holdings.open(ino));
            let undo = OnDrop(|| self.closed(ino));
            tokio::select! {
                biased;
                error = self.0.give_up(timed_out) => return Err(error),
                exists = verdict.until(|verdict| *verdict) => exists.then_some(()).ok_or(MetaError::Stale)?,
            }
            std::mem::forget(undo);
            Ok(())
        })
    }

    fn take_over(&self, takeover: Takeover) -> BoxFuture<'_, MetaResult<Inherited>> {
        Box::pin(self.0.take_over(takeover))
    }

    fn closed(&self, ino: InodeId) {
        self.0.notify(|holdings| holdings.close(ino));
    }
}
