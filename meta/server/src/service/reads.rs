//! Reads: from committed state, after what foreign holders have is in it.
//!
//! What always holds: a grant given with an answer was made at the very moment the answer was read, so nothing can change
//! between the two. The state's read lock is taken first, the grant table's below it.
//! What it leaves out: what readers see (`meta/core`'s `read`).

pub(super) mod cold;
pub(super) mod locate;

use super::admin::buckets::is_system_name;
use super::core::Core;
use super::delegations::grants::{Blocked, Grants};
use super::delegations::waiting::Interest;
use super::sessions::grace::Subject;
use super::sessions::session::Session;
use crate::state::Layers;
use cold::Rows;
use holdfast_meta_client::MapPart;
use holdfast_meta_client::remote::wire::BATCH_MAX;
use holdfast_meta_client::{DirPage, DirQuery, Grant, Looked, ObjectQuery, Use};
use holdfast_meta_core::lease::Part;
use holdfast_meta_core::lease::{Ask, Asker, Using};
use holdfast_meta_core::{StateError, quota, read, traced};
use holdfast_objstore_proto::meta::{
    Attr, Bucket, DirEntry, Entry, InodeFlags, Kind, ListItem, ListPage, ListQuery, MappedExtent, MetaError, MetaResult, Name, ObjectInfo,
    StoredObject, VersionId, VersionPage, VersionQuery, Xattrs,
};
use holdfast_objstore_proto::meta::{MapPage, MapQuery, MovedChunks};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::ops::Range;
use std::sync::Arc;

/// Entries and keys of one page, at most.
const PAGE_MAX: usize = 10_000;
/// Items in one page of versions, at most.
const VERSIONS_MAX: usize = 1000;
/// Chunks one question may name.
const CHUNKS_MAX: u32 = 4096;

/// Times one acquire waits for others before it goes on without a grant.
const ACQUIRE_TRIES: u32 = 4;

/// What a look at the state came to.
type Step<T> = Result<T, Blocked>;

fn asker(session: &Session) -> Asker {
    Asker { session: session.id, caching: session.caching }
}

impl Core {
    /// Looks until nothing is in the way. With [`Subject::Inode`], it may grant only a read delegation.
    pub(crate) async fn look<T>(
        self: &Arc<Self>,
        session: &Session,
        subject: Subject<'_>,
        rows: Rows<'_>,
        mut look: impl FnMut(&Layers, &Grants, u64) -> Result<MetaResult<Step<T>>, StateError>,
    ) -> MetaResult<T> {
        match subject {
            Subject::Inode(_) => self.pass_grace_to_read(session.id, subject).await?,
            _ => self.pass_grace(Some(session.id), subject).await?,
        }
        loop {
            let try_look = || {
                self.admits(session)?;
                let now = self.now_ns();
                self.view(|kv| look(kv, &self.grants, now))
            };
            let step = self.when_cached(rows, try_look).await?;
            let blocked = match step {
                Ok(found) => {
                    self.metrics.reads.inc();
                    return Ok(found);
                }
                Err(blocked) => blocked,
            };
            self.wait_for_holder(session, self.unblock(blocked)).await?;
        }
    }

    /// A read that no holder can hide anything from.
    pub(crate) fn plain<T>(&self, session: &Session, read: impl FnOnce(&Layers) -> Result<MetaResult<T>, StateError>) -> MetaResult<T> {
        self.admits(session)?;
        self.metrics.reads.inc();
        self.view(read)
    }

    pub(crate) async fn xattrs(&self, session: &Session, ino: InodeId) -> MetaResult<Xattrs> {
        let xattrs = if session.caching { read::xattrs } else { holdfast_meta_core::gateway_xattrs };
        self.when_cached(Rows::Xattrs(ino), || self.plain(session, |kv| xattrs(kv, ino))).await
    }

    pub(crate) async fn readlink(&self, session: &Session, ino: InodeId) -> MetaResult<Name> {
        self.when_cached(Rows::Inode(ino), || self.plain(session, |kv| read::readlink(kv, ino))).await
    }

    pub(crate) fn bucket(&self, name: &Name) -> MetaResult<Bucket> {
        if is_system_name(name) {
            return Err(MetaError::NoSuchBucket);
        }
        self.metrics.reads.inc();
        self.view(|kv| read::bucket(kv, name))
    }

    pub(crate) fn buckets(&self, session: &Session) -> MetaResult<Vec<Bucket>> {
        let mut all = self.plain(session, |kv| read::buckets(kv))?;
        all.retain(|b| !is_system_name(&b.name) && session.scope().is_none_or(|scope| super::sessions::scope::covers(&scope, b)));
        Ok(all)
    }

    pub(crate) async fn lookup(self: &Arc<Self>, session: &Session, dir: InodeId, name: &Name) -> MetaResult<Looked> {
        self.read_past_writers(session, Subject::Directory(dir), Rows::Entry(dir, name), |kv, attempt| {
            attempt.names(dir, Part::Name(name));
            let found = read::lookup(kv, dir, name)?;
            if let Ok(Some(entry)) = &found {
                attempt.attributes(kv, &entry.attr)?;
            }
            Ok(found.map(|entry| {
                let Some(Entry { ino, attr }) = entry else {
                    return Looked { entry: None, dir_grant: attempt.grant(dir), grant: Grant::Through };
                };
                let (attr, grant) = attempt.attr(attr);
                Looked { entry: Some(Entry { ino, attr }), dir_grant: attempt.grant(dir), grant }
            }))
        })
        .await
    }

    pub(crate) async fn stat(self: &Arc<Self>, session: &Session, ino: InodeId) -> MetaResult<(Attr, Grant)> {
        self.read_past_writers(session, Subject::Inode(ino), Rows::Inode(ino), |kv, attempt| {
            let found = read::getattr(kv, ino)?;
            if let Ok(attr) = &found {
                attempt.attributes(kv, attr)?;
            }
            Ok(found.map(|attr| attempt.attr(attr)))
        })
        .await
    }

    pub(crate) async fn dir_page(self: &Arc<Self>, session: &Session, query: DirQuery) -> MetaResult<DirPage> {
        let (dir, max) = (query.dir, query.entries_max.clamp(1, BATCH_MAX));
        self.read_past_writers(session, Subject::Directory(dir), Rows::Directory { dir, after: query.after, max }, |kv, attempt| {
            let waiting = attempt.listing(dir, query.after);
            let found = read::readdir(kv, dir, query.after, max)?;
            Ok(read::parent(kv, dir)?.and_then(|parent| {
                let (entries, attrs): (Vec<_>, Vec<_>) = found?.into_iter().unzip();
                let grant = if waiting.is_empty() { attempt.grant(dir) } else { Grant::Through };
                let wanted = attrs.into_iter().filter(|_| query.with_children && grant != Grant::Through);
                let children = wanted.map(|attr| attempt.attr(attr)).filter(|(_, grant)| *grant != Grant::Through).collect();
                Ok(DirPage { is_last: entries.len() < max, entries, parent, grant, children, waiting })
            }))
        })
        .await
    }

    pub(crate) async fn getattr(self: &Arc<Self>, session: &Session, ino: InodeId) -> MetaResult<(Attr, Grant)> {
        self.look(session, Subject::Inode(ino), Rows::Inode(ino), |kv, grants, now| {
            Ok(read::getattr(kv, ino)?.map(|attr| {
                let grant = grants.lock().ask(ino, asker(session), Ask::Look, now)?;
                Ok((attr, grant))
            }))
        })
        .await
    }

    pub(crate) async fn acquire(self: &Arc<Self>, session: &Session, ino: InodeId, wanted: Use) -> MetaResult<(Attr, Grant)> {
        let (using, mut tries) = (Using::from(wanted), 0);
        if using == Using::Share {
            return Err(MetaError::Invalid("a share needs a claim".into()));
        }
        let may_be_busy = || {
            let row = self.grants.lock().table().row(ino);
            row.writer().is_some_and(|writer| writer != session.id) && !row.has_busy_writer(session.id)
        };
        if wanted == Use::Read && may_be_busy() {
            Box::pin(self.stat(session, ino)).await?;
        }
        let subject = if using == Using::Write { Subject::Exclusive(ino) } else { Subject::Inode(ino) };
        self.look(session, subject, Rows::Inode(ino), |kv, grants, now| {
            if matches!(wanted, Use::Map | Use::MapRead) {
                grants.lock().end_hold_down(ino);
            }
            // The answers of many readers to one recall count as one try.
            tries += u32::from(!grants.lock().table().row(ino).has_callbacks());
            // Where one change follows another for ever there is nothing to be granted.
            let asker = Asker { session: session.id, caching: session.caching && tries <= ACQUIRE_TRIES };
            let mut found = read::getattr(kv, ino)?;
            if let Ok(attr) = &mut found
                && using == Using::Write
            {
                attr.flags = attr.flags.with(quota::flags(kv, attr.bucket)?);
            }
            if let Ok(attr) = &mut found
                && using == Using::Write
                && read::keeps_tree_versions(kv, attr.bucket)?
            {
                attr.flags = attr.flags.with(InodeFlags::KEEPS_VERSIONS);
            }
            Ok(found.map(|attr| {
                let ask = if (using, attr.kind) == (Using::Write, Kind::Dir) { Ask::Delegate } else { Ask::Acquire(using) };
                let mut rows = grants.lock();
                if wanted == Use::Read && rows.table().row(ino).has_busy_writer(session.id) {
                    return Ok((attr, Grant::Through));
                }
                if matches!(wanted, Use::Map | Use::MapRead) && rows.table().row(ino).is_shared() {
                    rows.look_through(ino, session.id, now)?;
                }
                let is_frozen = using == Using::Write && rows.frozen.contains(&attr.bucket);
                let grant = match is_frozen && rows.table().row(ino).writer() != Some(session.id) {
                    true => self.refuse_writer(&mut rows, session.id, &attr, now)?,
                    false => rows.ask(ino, asker, ask, now)?,
                };
                if using == Using::Write && attr.kind == Kind::File {
                    session.writes.note([ino]);
                }
                Ok((attr, grant))
            }))
        })
        .await
    }

    /// The file's size and its map.
    pub(crate) async fn extents(
        self: &Arc<Self>,
        session: &Session,
        ino: InodeId,
        chunks: Range<u32>,
    ) -> MetaResult<(u64, Vec<MappedExtent>)> {
        let chunks = chunks.start..chunks.end.min(chunks.start.saturating_add(CHUNKS_MAX));
        self.look(session, Subject::Inode(ino), Rows::Extents { ino, from: chunks.start, to: chunks.end }, |kv, grants, now| {
            // First, since a long map is dear to read twice.
            if let Err(blocked) = grants.lock().look_through(ino, session.id, now) {
                return Ok(Ok(Err(blocked)));
            }
            let map = read::extents(kv, ino, chunks.clone(), &|id| kv.staged(id))?;
            Ok(read::getattr(kv, ino)?.and_then(|attr| Ok(Ok((attr.size, map?)))))
        })
        .await
        .inspect(|(_, map)| self.effects.fragments.map_was_read(ino, &chunks, map, self.config.compaction.fragments_min))
    }

    pub(crate) async fn map_part(self: &Arc<Self>, session: &Session, ino: InodeId, chunk: u32, bytes: Range<u32>) -> MetaResult<MapPart> {
        self.look(session, Subject::Inode(ino), Rows::MapPart { ino, chunk, bytes: &bytes }, |kv, grants, now| {
            let part = read::map_part(kv, ino, chunk, bytes.clone(), &|id| kv.staged(id))?;
            Ok(part.map(|(file_size, range, extents)| {
                grants.lock().look_through(ino, session.id, now).map(|_| MapPart { file_size, range, extents })
            }))
        })
        .await
    }

    pub(crate) async fn map_page(self: &Arc<Self>, session: &Session, query: &MapQuery) -> MetaResult<MapPage> {
        self.look(session, Subject::Inode(query.ino), Rows::MapPage(query), |kv, grants, now| {
            if let Err(blocked) = grants.lock().look_through(query.ino, session.id, now) {
                return Ok(Ok(Err(blocked)));
            }
            Ok(read::map_page(kv, query)?.map(Ok))
        })
        .await
    }

    pub(crate) fn moved_chunks(&self, session: &Session, ino: InodeId, after: Option<u64>) -> MetaResult<MovedChunks> {
        self.admits(session).map(|()| self.effects.moves.lock().of_file(ino, after))
    }

    pub(crate) async fn next_chunk(self: &Arc<Self>, session: &Session, ino: InodeId, from: u32) -> MetaResult<Option<u32>> {
        self.look(session, Subject::Inode(ino), Rows::Extents { ino, from, to: from.saturating_add(1) }, |kv, grants, now| {
            Ok(read::next_chunk(kv, ino, from)?.map(|next| grants.lock().look_through(ino, session.id, now).map(|_| next)))
        })
        .await
    }

    pub(crate) async fn resolve(self: &Arc<Self>, session: &Session, bucket: BucketId, key: &Name) -> MetaResult<(Attr, ObjectInfo)> {
        self.read_past_writers(session, Subject::Bucket(bucket), Rows::Object(bucket, key), |kv, attempt| {
            let (found, path) = traced(kv, |kv| read::resolve(kv, bucket, key))?;
            attempt.follow(&path);
            Ok(found.inspect(|(attr, _)| attempt.object(attr)))
        })
        .await
    }

    pub(crate) async fn version(
        self: &Arc<Self>,
        session: &Session,
        bucket: BucketId,
        key: &Name,
        id: Option<VersionId>,
    ) -> MetaResult<StoredObject> {
        Ok(self.locate_object(session, bucket, &ObjectQuery { key: key.clone(), version: id, with_map: false }).await?.record)
    }

    pub(crate) async fn list_versions(
        self: &Arc<Self>,
        session: &Session,
        bucket: BucketId,
        query: VersionQuery,
    ) -> MetaResult<VersionPage> {
        let query = VersionQuery { items_max: query.items_max.min(VERSIONS_MAX), ..query };
        if self.is_tree_with_versions(bucket)? {
            // This listing makes the mounts commit what they have changed on the page.
            let after = query.after.as_ref().map(|after| after.key.clone());
            let files =
                ListQuery { prefix: query.prefix.clone(), delimiter: query.delimiter.clone(), after, keys_max: query.items_max + 1 };
            self.list(session, bucket, &files).await?;
        }
        self.when_cached(Rows::Versions(bucket, &query), || self.plain(session, |kv| read::list_versions(kv, bucket, &query))).await
    }

    pub(crate) async fn readdir(
        self: &Arc<Self>,
        session: &Session,
        dir: InodeId,
        after: u64,
        entries_max: usize,
    ) -> MetaResult<(Vec<(DirEntry, Attr)>, Grant)> {
        let max = entries_max.min(PAGE_MAX);
        self.read_past_writers(session, Subject::Directory(dir), Rows::Directory { dir, after, max }, |kv, attempt| {
            attempt.names(dir, Part::All);
            Ok(read::readdir(kv, dir, after, max)?.map(|page| {
                page.iter().for_each(|(_, attr)| attempt.object(attr));
                (page, attempt.grant(dir))
            }))
        })
        .await
    }

    pub(crate) async fn list(self: &Arc<Self>, session: &Session, bucket: BucketId, query: &ListQuery) -> MetaResult<ListPage> {
        let query = ListQuery { keys_max: query.keys_max.min(PAGE_MAX), ..query.clone() };
        self.read_past_writers(session, Subject::Bucket(bucket), Rows::Listing(bucket, &query), |kv, attempt| {
            let (page, path) = traced(kv, |kv| read::list(kv, bucket, &query))?;
            // Every row is read before a callback is planned, because a miss in the cache repeats the attempt.
            let interest = |dir: &InodeId| match &page {
                Ok(page) if attempt.has_waiting_names(*dir) || attempt.has_only_lingering_holders(*dir) => {
                    Interest::of_listing(kv, bucket, &query, page, *dir)
                }
                _ => Ok(Interest::All),
            };
            let interests = path.dirs.iter().map(interest).collect::<Result<Vec<_>, _>>()?;
            for (dir, interest) in path.dirs.into_iter().zip(interests) {
                let shows_no_names = matches!(interest, Interest::Nothing | Interest::Removals);
                if !(shows_no_names && attempt.has_only_lingering_holders(dir)) {
                    attempt.traverse(dir, |waiting| interest.meets(waiting));
                }
            }
            for item in page.iter().flat_map(|page| &page.items) {
                if let ListItem::Object { attr, .. } = item {
                    attempt.object(attr);
                }
            }
            Ok(page)
        })
        .await
    }
}
