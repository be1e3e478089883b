//! Which rows each request reads, so that another thread can load them when they are not cached.

use crate::service::admin::sizes::LOAD_ITEMS;
use crate::service::core::Core;
use crate::service::delegations::prefetch::START_BYTES;
use crate::state::Preloaded;
use crate::state::Unlocked;
use holdfast_meta_client::ObjectQuery;
use holdfast_meta_core::KvRead;
use holdfast_meta_core::{events, read, touches};
use holdfast_objstore_proto::meta::{Command, ListQuery, MapQuery, MetaResult, Name, SizeQuery, VersionQuery};
use holdfast_objstore_proto::{BucketId, InodeId};

/// A Publish of this many extents comes from random writes. Fewer rows cost less than the threads that would read them.
const PRELOAD_EXTENTS_MIN: usize = 128;
const PRELOAD_THREADS: usize = 4;
/// One extent in this many is tried against the cache. If all of those hit, preloading would only repeat the work.
const PRELOAD_SAMPLE: usize = 32;

/// A request that reads more than it names here is still correct, but blocks on the other rows.
#[derive(Clone, Copy)]
pub(crate) enum Rows<'a> {
    Inode(InodeId),
    Xattrs(InodeId),
    Entry(InodeId, &'a Name),
    Directory { dir: InodeId, after: u64, max: usize },
    Directories(&'a [InodeId], usize),
    Extents { ino: InodeId, from: u32, to: u32 },
    MapPart { ino: InodeId, chunk: u32, bytes: &'a std::ops::Range<u32> },
    MapPage(&'a MapQuery),
    FileStarts(&'a [InodeId]),
    Inodes(&'a [InodeId]),
    Object(BucketId, &'a Name),
    Version(BucketId, &'a ObjectQuery),
    Listing(BucketId, &'a ListQuery),
    Versions(BucketId, &'a VersionQuery),
    Sizes(&'a SizeQuery),
    Touched(&'a Command),
    Events(BucketId, u64),
    EventPage(BucketId, holdfast_objstore_proto::events::Start),
}

impl Rows<'_> {
    fn reader(self) -> Box<dyn FnOnce(&Unlocked) + Send> {
        fn unused<T>(read: impl FnOnce(&Unlocked) -> T + Send + 'static) -> Box<dyn FnOnce(&Unlocked) + Send> {
            Box::new(|kv| drop(read(kv)))
        }

        match self {
            Rows::Inode(ino) => unused(move |kv| read::getattr(kv, ino)),
            Rows::Xattrs(ino) => unused(move |kv| read::xattrs(kv, ino)),
            Rows::Entry(dir, name) => {
                let name = name.clone();
                unused(move |kv| read::lookup(kv, dir, &name))
            }
            Rows::Directory { dir, after, max } => unused(move |kv| read::readdir(kv, dir, after, max)),
            Rows::Directories(dirs, entries_max) => {
                let dirs = dirs.to_vec();
                unused(move |kv| crate::service::delegations::guesses::read_listings(kv, &dirs, entries_max))
            }
            Rows::Extents { ino, from, to } => unused(move |kv| read::extents(kv, ino, from..to, &|id| kv.staged(id))),
            Rows::MapPart { ino, chunk, bytes } => {
                let bytes = bytes.clone();
                unused(move |kv| read::map_part(kv, ino, chunk, bytes, &|id| kv.staged(id)))
            }
            Rows::MapPage(query) => {
                let query = query.clone();
                unused(move |kv| read::map_page(kv, &query))
            }
            Rows::FileStarts(inos) => {
                let inos = inos.to_vec();
                unused(move |kv| inos.into_iter().for_each(|ino| drop(read::map_part(kv, ino, 0, 0..START_BYTES, &|id| kv.staged(id)))))
            }
            Rows::Inodes(inos) => {
                let inos = inos.to_vec();
                unused(move |kv| inos.into_iter().for_each(|ino| drop(read::getattr(kv, ino))))
            }
            Rows::Object(bucket, key) => {
                let key = key.clone();
                unused(move |kv| read::resolve(kv, bucket, &key))
            }
            Rows::Version(bucket, query) => {
                let query = query.clone();
                unused(move |kv| {
                    let attr = read::version(kv, bucket, &query.key, query.version).ok()?.ok()?.attr;
                    super::locate::needs_map(&query, &attr).then(|| read::extents(kv, attr.ino, 0..1, &|id| kv.staged(id)))
                })
            }
            Rows::Listing(bucket, query) => {
                let query = query.clone();
                unused(move |kv| read::list(kv, bucket, &query))
            }
            Rows::Versions(bucket, query) => {
                let query = query.clone();
                unused(move |kv| read::list_versions(kv, bucket, &query))
            }
            Rows::Sizes(query) => {
                let query = query.clone();
                unused(move |kv| read::sizes(kv, &query, LOAD_ITEMS))
            }
            Rows::Events(bucket, from) => unused(move |kv| events::stored_from(kv, bucket, from, usize::MAX)),
            Rows::EventPage(bucket, start) => unused(move |kv| events::page(kv, bucket, start)),
            Rows::Touched(command) => {
                let command = command.clone();
                unused(move |kv| touches(kv, &command))
            }
        }
    }
}

impl Core {
    /// Keeps the rows that the command's scattered writes replace in memory. Publishes of one file are serial, so the wait reorders none.
    pub(crate) async fn preload_writes(&self, command: &Command) -> Option<Preloaded> {
        let mut reads = Vec::new();
        for publish in command.publishes().filter(|publish| publish.extents.len() >= PRELOAD_EXTENTS_MIN) {
            let sample = Vec::from_iter(publish.extents.iter().step_by(PRELOAD_SAMPLE).cloned());
            if self.state.if_cached(|| self.view(|kv| read::rows_of_writes(kv, publish.ino, &sample).map(Ok))).is_some() {
                continue;
            }
            for part in publish.extents.chunks(publish.extents.len().div_ceil(PRELOAD_THREADS)) {
                let (ino, part) = (publish.ino, part.to_vec());
                reads.push(move |kv: &dyn KvRead| drop(read::rows_of_writes(kv, ino, &part)));
            }
        }
        if reads.is_empty() { None } else { Box::pin(self.state.preload(&self.runtime, reads)).await }
    }

    /// Runs `read` at once if its pages are cached, and otherwise again after `rows` are loaded. It must be safe to repeat after an error.
    pub(crate) async fn when_cached<T>(&self, rows: Rows<'_>, mut read: impl FnMut() -> MetaResult<T>) -> MetaResult<T> {
        if let Some(result) = self.state.if_cached(&mut read) {
            return result;
        }
        let is_listing = matches!(
            rows,
            Rows::Directory { .. }
                | Rows::Directories(..)
                | Rows::Listing(..)
                | Rows::Versions(..)
                | Rows::Sizes(_)
                | Rows::Events(..)
                | Rows::EventPage(..)
                | Rows::MapPage(_)
        );
        // Boxed, because most requests never get here and their futures are copied.
        Box::pin(self.state.load(&self.runtime, is_listing, rows.reader())).await;
        read()
    }
}
