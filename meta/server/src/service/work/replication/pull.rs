//! Pulls the pages of a round. The data of several pages is fetched and written at once, and the pages are committed in order.

use super::data::{self, Ranges};
use super::turn::{TURN, Turn};
use super::wire::{Answer, Points, Reply, Request, Wanted, ask, digest, malformed};
use super::{Site, Source, stopped};
use crate::service::store::PackWrite;
use bytes::Bytes;
use holdfast_meta_client::Appended;
use holdfast_meta_core::read;
use holdfast_meta_core::replication::{self, Comparison, Point, Replica, Role};
use holdfast_objstore_base::exec;
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use holdfast_objstore_proto::replication::{Content, FileId, KeyPosition, PAGE_RECORDS_MAX, ReceivedPage, Record, VersionState};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{InodeId, SessionEpoch, SessionId, StripeId};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Pages that wait behind the one that is being committed, for all replicas together. An interruption resends at most these and that one.
const PAGES_AHEAD: usize = 5;

/// A task that fetches and stores the data of one page. Dropping the set ends it.
type Fetching = JoinSet<Result<ReceivedPage, FetchError>>;

enum FetchError {
    /// This cluster could not write the page's data.
    NotStored(String),
    Other(MetaError),
}

impl From<MetaError> for FetchError {
    fn from(error: MetaError) -> Self {
        FetchError::Other(error)
    }
}

impl Turn {
    /// Returns at the end of the records or of the turn. `Stale` if the source no longer has the points.
    pub async fn pull(&self, replica: &Replica, round: u64, points: Points, cursor: Bytes) -> MetaResult<()> {
        let limit = replica.config.bytes_per_second;
        let (pages, mut fetched) = mpsc::channel::<Fetching>(if limit > 0 { 1 } else { (PAGES_AHEAD / self.concurrent).max(1) });

        let commit = async {
            let mut paid_until = tokio::time::Instant::now();
            while let Some(mut fetching) = fetched.recv().await {
                let page = match fetching.join_next().await.and_then(Result::ok).ok_or(MetaError::NotLeader)? {
                    Ok(page) => page,
                    Err(FetchError::Other(error)) => return Err(error),
                    Err(FetchError::NotStored(why)) => {
                        self.has_failed_write.store(true, Ordering::Relaxed);
                        return stopped(format!("the data cannot be stored: {why}"));
                    }
                };

                if !self.site.ctx.may_grow() {
                    return Err(MetaError::NoSpace);
                }
                self.site.ctx.metrics().replica_received_bytes.inc_by(page.wire_bytes);
                if limit > 0 {
                    paid_until =
                        (paid_until + Duration::from_secs_f64(page.wire_bytes as f64 / limit as f64)).max(tokio::time::Instant::now());
                    tokio::time::sleep_until(paid_until).await;
                }

                self.commit(page).await?;
                self.site.slot(self.bucket).state.lock().failure = None;
            }
            Ok(())
        };

        // The pages that have arrived are committed even if the next request fails.
        let list = async { Ok(self.list(round, points, cursor, pages).await) };
        futures::future::try_join(list, commit).await?.0
    }

    async fn list(&self, round: u64, points: Points, cursor: Bytes, pages: mpsc::Sender<Fetching>) -> MetaResult<()> {
        let (source, shown, mut links, mut next) = (self.source().await?, self.shown()?, Links::default(), Some(cursor));
        let runtime = exec::maintenance_runtime().unwrap_or_else(|| self.site.ctx.runtime().clone());
        let mut versions = Versions::default();

        while let Some(cursor) = next {
            let is_first = cursor.is_empty();
            let Answer { reply: Reply::Changes(page), wire_bytes, .. } = ask(&*source, &Request::Changes(points, cursor.clone())).await?
            else {
                return malformed();
            };
            if page.records.len() > PAGE_RECORDS_MAX || page.next == Some(cursor) {
                return malformed();
            }

            next = page.next.clone().filter(|_| self.started.elapsed() < TURN);
            let announced = links.last_version.clone();
            let mut records = links.without_repeats(self, round, page.records)?;
            // Restored metadata can make a source forget its versioning. It then says nothing about the versions.
            let is_silent = !records.iter().any(|record| matches!(record, Record::OnlyListed { .. }));
            if is_first && points.base.is_none() && is_silent && self.site.ctx.is_tree_with_versions(self.bucket)? {
                records.push(Record::OnlyListed { from: KeyPosition { key: Bytes::new(), below: u64::MAX }, to: None });
            }

            let likes = versions.likes(&records);
            let chunks = records.iter().filter(|record| matches!(record, Record::Chunk { .. })).count() as u64;
            let page = ReceivedPage { round, records, next: page.next, wire_bytes, ..Default::default() };

            let (Ok(place), mut fetching) = (pages.reserve().await, Fetching::new()) else { break };
            if chunks == 0 {
                fetching.spawn(std::future::ready(Ok(page)));
            } else {
                let ids = self.stripe_ids(chunks + u64::from(chunks > 1)).await?;
                let fetch = Fetch { site: self.site.clone(), source: source.clone(), shown: shown.clone(), points, ids, announced, likes };
                fetching.spawn_on(exec::background(fetch.run(page)), &runtime);
            }
            place.send(fetching);
        }
        Ok(())
    }
}

/// The source keeps no state, so it lists the chunks of a new file again under each of its names and versions.
#[derive(Default)]
struct Links {
    /// The files of the pages that may not be committed yet.
    recent: VecDeque<FileId>,
    repeated: Option<FileId>,
    /// The chunks of its object may go on in the next page.
    last_version: Option<Box<VersionState>>,
}

impl Links {
    fn without_repeats(&mut self, turn: &Turn, round: u64, records: Vec<Record>) -> MetaResult<Vec<Record>> {
        let mut kept = Vec::with_capacity(records.len());
        for record in records {
            let listed = match &record {
                Record::Create { state, .. } => Some(&**state),
                Record::Version(version) => {
                    self.last_version = Some(version.clone());
                    version.object.as_ref().filter(|_| version.is_whole)
                }
                Record::Chunk { file, .. } if self.repeated == Some(*file) => continue,
                _ => None,
            };
            if let Some(state) = listed.filter(|state| state.has_links) {
                let is_stored = turn.site.ctx.view_applied(|kv| replication::was_received_in(kv, turn.bucket, state.id, round).map(Ok))?;
                self.repeated = (is_stored || self.recent.contains(&state.id)).then_some(state.id);
                self.recent.push_front(state.id);
                self.recent.truncate((PAGES_AHEAD + 2) * PAGE_RECORDS_MAX);
            }
            kept.push(record);
        }
        Ok(kept)
    }
}

/// A file by its id, and by its inode at the source.
type Like = (FileId, InodeId);

/// The versions of a key arrive from the newest to the oldest. In a tree, each usually shares most of its data with the one before it.
#[derive(Default)]
struct Versions {
    /// The object of the last version record, if it is in a tree.
    announced: Option<FileId>,
    current: Option<Like>,
    /// All its chunks precede those of `current`, and pages are committed in order.
    previous: Option<Like>,
}

impl Versions {
    /// For each chunk among the records, the version with which it may share data.
    fn likes(&mut self, records: &[Record]) -> Vec<Option<Like>> {
        let mut likes = Vec::new();
        for record in records {
            match record {
                Record::Version(version) => {
                    self.announced = version.object.as_ref().filter(|object| object.has_links).map(|object| object.id)
                }
                &Record::Chunk { file, source, is_whole: true, .. } if self.announced == Some(file) => {
                    if self.current != Some((file, source)) {
                        self.previous = self.current.replace((file, source));
                    }
                    likes.push(self.previous);
                }
                Record::Chunk { .. } => likes.push(None),
                _ => {}
            }
        }
        likes
    }
}

struct Fetch {
    site: Arc<Site>,
    source: Arc<dyn Source>,
    shown: Point,
    points: Points,
    ids: (StripeId, SessionId, SessionEpoch),
    /// The last version of the earlier pages.
    announced: Option<Box<VersionState>>,
    /// One for each chunk, or none at all.
    likes: Vec<Option<Like>>,
}

impl Fetch {
    async fn run(self, mut page: ReceivedPage) -> Result<ReceivedPage, FetchError> {
        let (wanted, own) = self.wanted(&page.records).await?;

        let likes = Appended(self.likes.iter().map(|like| like.map(|(_, ino)| ino)).collect());
        let Answer { reply, data, wire_bytes } = ask(&*self.source, &Request::Read(self.points, wanted, likes)).await?;
        let (patches, mut shared) = match reply {
            Reply::Read(patches) => (patches, Vec::new().into_iter()),
            Reply::ReadShared(patches, shared) => (patches, shared.into_iter()),
            _ => return malformed().map_err(FetchError::Other),
        };
        if patches.len() != own.len() || data.len() > STRIPE_BYTES_MAX as usize {
            return malformed().map_err(FetchError::Other);
        }

        for (index, (patch, own)) in patches.into_iter().zip(own).enumerate() {
            let ranges = shared.next().unwrap_or_default();
            page.contents.push(match (patch, own, self.likes.get(index)) {
                (None, Some(own), _) => Content::Shared(own),
                (Some(patch), ..) if ranges.is_empty() => Content::Patch(patch),
                (Some(patch), _, Some(&Some((like, _)))) => Content::Derived { patch, like, ranges },
                _ => return malformed().map_err(FetchError::Other),
            });
        }
        page.wire_bytes += wire_bytes;

        if data.is_empty() {
            return Ok(page);
        }
        let (store, bucket, (id, session, epoch)) = (self.site.store()?, self.shown.snapshot.bucket, self.ids);
        let code = self.site.ctx.view_applied(|kv| Ok(read::bucket_by_id(kv, bucket)?.ok_or(MetaError::NoSuchBucket)))?.code;
        // Background writes may use the space that is kept from users, which a replica must leave to compaction.
        let room = store.room_for(code);
        if room.total > 0 && room.free < data.len() as u64 {
            return Err(MetaError::NoSpace.into());
        }

        let written = store.write(PackWrite { id, bucket, code: Some(code), data: vec![data], session, epoch, frees: false }).await;
        Ok(ReceivedPage { stripe: Some(written.map_err(|why| FetchError::NotStored(why.to_string()))?), ..page })
    }

    /// For a chunk that comes whole, the newest point may have the same data already. The second list has its inode there.
    async fn wanted(&self, records: &[Record]) -> MetaResult<(Vec<Wanted>, Vec<Option<InodeId>>)> {
        let (whole, tag) = (Comparison { base: None, point: self.shown.snapshot.clone() }, self.shown.snapshot.tag());
        let (mut wanted, mut reads, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut last_version = self.announced.as_deref();

        for record in records {
            if let Record::Version(version) = record {
                last_version = Some(version);
            }
            let Record::Chunk { file, source, chunk, is_whole } = *record else { continue };
            let announced = last_version.filter(|version| version.object.as_ref().is_some_and(|object| object.id == file));

            let mut read = Ranges { ino: InodeId(0), chunk, ranges: Vec::new() };
            // Equal chunks add up to one stripe at most.
            if is_whole
                && self.shown.role != Role::Empty
                && bytes <= 2 * STRIPE_BYTES_MAX
                && let Some(ino) = self.site.ctx.view(|kv| replication::similar_inode(kv, &whole.point, file, announced))?
                && let Ok(own) = self.site.ctx.view(|kv| whole.chunk(kv, ino, chunk).map(Ok))?
            {
                bytes += own.data_bytes_max();
                read = Ranges { ino: tag.inode(ino), chunk, ranges: own.added };
            }

            wanted.push(Wanted { ino: source, chunk, digest: None });
            reads.push(read);
        }

        let (results, mut own) = (data::read(&self.site, &reads).await?, Vec::new());
        for ((wanted, read), data) in wanted.iter_mut().zip(reads).zip(results) {
            wanted.digest = data.ok().filter(|data| !data.is_empty()).map(|data| digest(&read.ranges, &data));
            own.push(wanted.digest.map(|_| read.ino));
        }
        Ok((wanted, own))
    }
}
