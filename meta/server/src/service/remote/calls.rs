//! Answers the calls of the `Meta` protocol, each within the size of one message.

use super::Lease;
use crate::service::core::Core;
use crate::service::sessions::session::Session;
use holdfast_meta_client::remote::wire::{Answer, BATCH_MAX, Call, ExtentPage, PAGE_BYTES, Sequence, UPLOADS_MAX, WriteLimits};
use holdfast_meta_client::{MapPart, Prefetched};
use holdfast_meta_core::{events, quota, read};
use holdfast_objstore_proto::caller::Actors;
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Command, ListItem, ListPage, MetaError, MetaResult, Reply, actors_of};
use holdfast_objstore_proto::stripe::INLINE_BYTES_MAX;
use std::sync::Arc;

/// Chunks that one page of extents covers.
const PAGE_CHUNKS: u32 = 128;

impl Core {
    pub(super) fn write_limits(&self) -> WriteLimits {
        let (rate, unlimited_bytes_min) = self.effects.fragments.write_limit();
        WriteLimits { inline_room: self.inline_room(INLINE_BYTES_MAX), rate, unlimited_bytes_min, delegations: self.delegations() }
    }

    async fn answer_command(
        self: &Arc<Self>,
        s: &Arc<Session>,
        lease: &Lease,
        sequence: Option<Sequence>,
        command: Command,
        actors: Actors,
    ) -> MetaResult<Answer> {
        let sequence = sequence.ok_or_else(|| MetaError::Invalid("a command needs a sequence number".into()))?;
        let reply = lease.commands.run_once(self, s, sequence, command, actors).await?;
        let throttled = matches!(&reply, Reply::Attr(attr) if self.effects.fragments.write_rate_limit(attr.ino, 1).is_some());
        Ok(Answer::Applied { reply, throttled })
    }

    pub(super) async fn answer(
        self: &Arc<Self>,
        s: &Arc<Session>,
        lease: &Lease,
        call: Call,
        sequence: Option<Sequence>,
    ) -> MetaResult<Answer> {
        match call {
            Call::Submit(command) => self.answer_command(s, lease, sequence, *command, Actors::default()).await,
            Call::SubmitFor(command, actors) => self.answer_command(s, lease, sequence, *command, actors).await,
            Call::TakeOver(takeover) => self.take_over_leased(s, takeover).await.map(Answer::Inherited),
            Call::Lookup { dir, name } => self.lookup(s, dir, &name).await.map(Answer::Looked),
            Call::LookupWithMap { dir, name } => {
                let (looked, file) = self.lookup_with_map(s, dir, &name).await?;
                Ok(Answer::LookedWithMap(looked, file.map(|file| Box::new(file.encode()))))
            }
            Call::Prefetch(inos, using) => {
                Ok(Answer::Prefetched(self.prefetch(s, &inos, using).await?.into_iter().map(Prefetched::encode).collect()))
            }
            Call::Guess(guess) => self.guess(s, &guess).await.map(Answer::Guessed),
            Call::Getattr(ino) => self.getattr(s, ino).await.map(|(attr, grant)| Answer::Attr(attr, grant)),
            Call::Acquire(ino, using) => self.acquire(s, ino, using).await.map(|(attr, grant)| Answer::Attr(attr, grant)),
            Call::Xattrs(ino) => self.xattrs(s, ino).await.map(Answer::Xattrs),
            Call::Readlink(ino) => self.readlink(s, ino).await.map(Answer::Target),
            Call::Readdir { dir, after, max } => {
                self.readdir(s, dir, after, max.min(BATCH_MAX)).await.map(|(entries, grant)| Answer::Entries(entries, grant))
            }
            Call::Stat(ino) => self.stat(s, ino).await.map(|(attr, grant)| Answer::Attr(attr, grant)),
            Call::DirPage(query) => {
                let mut page = self.dir_page(s, query).await?;
                let waiting = std::mem::take(&mut page.waiting);
                Ok(if waiting.is_empty() { Answer::DirPage(page) } else { Answer::DirPageWithWaiting(page, waiting) })
            }
            Call::ReportWaitingNames(report) => self.accept_waiting_names(s, *report).map(Answer::WaitingNamesAccepted),
            Call::Parent(dir) => self.plain(s, |kv| read::parent(kv, dir)).map(Answer::Parent),
            Call::Extents { ino, offset, end_chunk } => {
                let first = u32::try_from(offset / CHUNK_BYTES).map_err(|_| MetaError::FileTooLarge)?;
                let end = end_chunk.clamp(first, first.saturating_add(PAGE_CHUNKS));
                let (size, map) = self.extents(s, ino, first..end).await?;
                Ok(Answer::Extents(ExtentPage::new(size, map, offset..u64::from(end) * CHUNK_BYTES)))
            }
            Call::MapPart { ino, range } => {
                let (chunk, bytes) =
                    MapPart::within_chunk(&range).ok_or_else(|| MetaError::Invalid("not a short range within a chunk".into()))?;
                let part = self.map_part(s, ino, chunk, bytes).await?;
                Ok(Answer::MapPart(part.range.start, ExtentPage::new(part.file_size, part.extents, part.range)))
            }
            Call::MapPage(query) => self.map_page(s, &query).await.map(Answer::MapPage),
            Call::MovedChunks { ino, after } => self.moved_chunks(s, ino, after).map(Answer::MovedChunks),
            Call::ReadMap { ino, range, ahead } => {
                let part = self.read_map(s, ino, range, ahead).await?;
                Ok(Answer::MapPart(part.range.start, ExtentPage::new(part.file_size, part.extents, part.range)))
            }
            Call::Claim(ino, claim) => self.claim(s, ino, claim).await.map(Answer::Claimed),
            Call::Flush(ino) => self.flush_writers(s, ino).await.map(|()| Answer::Flushed),
            Call::NextChunk { ino, from } => self.next_chunk(s, ino, from).await.map(Answer::NextChunk),
            Call::Bucket(name) => self.bucket(&name).map(Answer::Bucket),
            Call::Locate(bucket, object) => self.locate(s, bucket, object).await.map(Box::new).map(Answer::Located),
            Call::TestLock(test) => self.test_lock(s, test).await.map(Answer::LockConflict),
            Call::Buckets => self.buckets(s).map(Answer::Buckets),
            Call::Resolve { bucket, key } => self.resolve(s, bucket, &key).await.map(|(attr, info)| Answer::Object(attr, info)),
            Call::List { bucket, query } => self.list(s, bucket, &query).await.map(fit_page).map(Answer::List),
            Call::Protection(bucket) => self.plain(s, |kv| read::protection(kv, bucket)).map(Answer::Protection),
            Call::Version { bucket, key, id } => self.version(s, bucket, &key, id).await.map(Box::new).map(Answer::Version),
            Call::ListVersions { bucket, query } => self.list_versions(s, bucket, query).await.map(Answer::Versions),
            Call::Sizes(query) => Box::pin(self.sizes_for(s, *query)).await.map(Answer::Sizes),
            Call::History(query) => {
                let page = Box::pin(self.history_for(s, *query)).await?;
                let actors = actors_of(&page.0);
                Ok(if actors.is_empty() { Answer::History(page) } else { Answer::HistoryWithActors(page, actors) })
            }
            Call::FinishFile { ino, number } => self.finish_file(s, ino, number).await.map(|()| Answer::FileFinished),
            Call::Quota { bucket, target } => self.quota_view(s, bucket, &target, None).map(Answer::Quota),
            Call::QuotaFor { bucket, target, owner } => {
                self.quota_view(s, bucket, &target, Some(owner)).map(|view| Answer::QuotaFor(view, view.owners))
            }
            Call::QuotaWindow { bucket, target, owner } => {
                let (view, writers) = self.quota_window(s, bucket, &target, owner).await?;
                Ok(Answer::QuotaWindow(view, view.owners, writers))
            }
            Call::VersionUsage(bucket) => self.plain(s, |kv| quota::version_usage(kv, bucket).map(Ok)).map(Answer::VersionUsage),
            Call::Events(bucket, start) => Box::pin(self.events_for(s, bucket, start)).await.map(Answer::Events),
            Call::NotificationRules(bucket) => self.plain(s, |kv| events::rules(kv, bucket).map(Ok)).map(Answer::NotificationRules),
            Call::Uploads { bucket, prefix, after, max } => {
                self.plain(s, |kv| read::uploads(kv, bucket, &prefix, after.as_ref(), max.min(UPLOADS_MAX))).map(Answer::Uploads)
            }
            Call::UploadParts { bucket, upload, after, max } => {
                let (upload, parts) = self.plain(s, |kv| read::upload_parts(kv, bucket, upload, after, max.min(UPLOADS_MAX)))?;
                Ok(Answer::UploadParts(upload, parts))
            }
            Call::StripesLive(ids) if ids.len() > BATCH_MAX => Err(MetaError::Invalid(format!("more than {BATCH_MAX} stripes"))),
            Call::StripesLive(ids) => self.plain(s, |kv| read::stripes_live(kv, &ids)).map(Answer::StripesLive),
        }
    }
}

/// Ends a listing early if its objects carry very large headers or part lists.
fn fit_page(mut page: ListPage) -> ListPage {
    let mut bytes = 0;
    let last = page.items.iter().position(|item| {
        bytes += postcard::serialized_size(item).unwrap_or(0);
        bytes >= PAGE_BYTES
    });
    if let Some(last) = last {
        let (ListItem::Object { key, .. } | ListItem::CommonPrefix(key)) = &page.items[last];
        page.next = Some(key.clone());
        page.items.truncate(last + 1);
    }
    page
}
