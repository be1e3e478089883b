//! Restores a path or a bucket from a snapshot while the bucket is in use.
//!
//! It takes a snapshot first, and applies the differences between the two snapshots name by name. Each file is replaced atomically.
//! A name that someone changes meanwhile is left alone, so the new snapshot has everything that the restore replaces.

use super::Service;
use super::core::Core;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta_client::{Meta, MetaService, NoEvents};
use holdfast_meta_core::read;
use holdfast_meta_core::snapshot::{self, Snapshot};
use holdfast_objstore_base::date;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{
    Attr, Bucket, Command, Kind, MetaError, MetaResult, Name, Reply, RestoreStep, RestoredName, Shape, SnapshotTag,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const PAGE: usize = 256;
/// Concurrent steps share their commits.
const STEPS_AT_ONCE: usize = 64;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreCounts {
    pub restored: u64,
    pub removed: u64,
    pub unchanged: u64,
    /// Names that someone changed during the restore.
    pub skipped: u64,
}

#[derive(Debug)]
pub struct SnapshotRestore {
    /// The state before the restore.
    pub before: Snapshot,
    /// After an error, part of the path is restored.
    pub outcome: MetaResult<RestoreCounts>,
}

/// A directory to restore.
struct Job {
    source: Attr,
    /// The directory as the new snapshot has it. `None` if the restore has created it.
    before: Option<Attr>,
    dir: InodeId,
    /// The components of the path that are above this directory's entries.
    depth: usize,
}

struct Restore<'a> {
    core: &'a Core,
    meta: Arc<dyn Meta>,
    /// The components in a tree. In a flat bucket, the key or its prefix.
    path: Vec<Name>,
    is_flat: bool,
    ids: tokio::sync::Mutex<Range<u64>>,
    /// The inodes that now stand for the files with several names.
    links: Mutex<BTreeMap<InodeId, InodeId>>,
    counts: Mutex<RestoreCounts>,
}

impl Service {
    /// An empty `path` is the whole bucket. `NotFound` if the snapshot does not exist, and `Invalid` if it lacks the path.
    pub async fn restore_snapshot(&self, bucket: &Name, name: &[u8], path: &Name) -> MetaResult<SnapshotRestore> {
        let (core, bucket) = (&self.core, self.core.bucket(bucket)?);
        let source = core.snapshot_named(bucket.id, name)?;
        let _source = core.work.retention.pin(&source);
        let path = core.view(|kv| snapshot::restorable(kv, &bucket, &source, path))?;
        let before = self.snapshot_before_restore(&bucket).await?;
        let _before = core.work.retention.pin(&before);
        let meta = self.connect("restore", false, Arc::new(NoEvents)).await?;
        let (ids, links, counts) = Default::default();
        let restore = Restore { core, meta, path, is_flat: bucket.shape == Shape::Flat, ids, links, counts };
        let outcome = restore.run(bucket.root, source.tag(), before.tag()).await;
        restore.meta.close_session().await;
        Ok(SnapshotRestore { before, outcome: outcome.map(|()| restore.counts.into_inner()) })
    }

    async fn snapshot_before_restore(&self, bucket: &Bucket) -> MetaResult<Snapshot> {
        let stem = format!("before-restore-{}", date::compact(self.core.clock.wall_ns()));
        let mut names = (1..).map(|n| if n == 1 { stem.clone() } else { format!("{stem}-{n}") });
        let name = names.find(|name| self.core.snapshot_named(bucket.id, name.as_bytes()).is_err()).unwrap_or_default();
        self.core.clone().create_snapshot(bucket.id, name.into(), None).await
    }
}

fn original(attr: &Attr) -> InodeId {
    SnapshotTag::of_inode(attr.ino).map_or(attr.ino, |(_, ino)| ino)
}

fn name_in(dir: InodeId, name: Name, old: Option<&Attr>) -> RestoredName {
    RestoredName { dir, name, expected: old.map(|old| (original(old), old.number)) }
}

impl Restore<'_> {
    async fn run(&self, root: InodeId, source: SnapshotTag, before: SnapshotTag) -> MetaResult<()> {
        let root_in = |tag: SnapshotTag| self.core.view(|kv| read::getattr(kv, tag.inode(root)));
        let mut jobs = vec![Job { source: root_in(source)?, before: Some(root_in(before)?), dir: root, depth: 0 }];
        while let Some(job) = jobs.pop() {
            match self.path.get(job.depth).filter(|_| !self.is_flat) {
                Some(name) => {
                    let source = self.find(Some(&job.source), name)?.ok_or(MetaError::Stale)?;
                    jobs.extend(self.restore_entry(&job, name.clone(), source).await?);
                }
                None => self.restore_directory(&job, &mut jobs).await?,
            }
        }
        Ok(())
    }

    fn find(&self, dir: Option<&Attr>, name: &[u8]) -> MetaResult<Option<Attr>> {
        let Some(dir) = dir else { return Ok(None) };
        Ok(self.core.view(|kv| read::lookup(kv, dir.ino, name))?.map(|entry| entry.attr))
    }

    /// The next entries that belong to the path. `None` at the end.
    async fn page(&self, dir: &Attr, after: &mut u64) -> MetaResult<Option<Vec<(Name, Attr)>>> {
        tokio::task::yield_now().await;
        let page = self.core.view(|kv| read::readdir(kv, dir.ino, *after, PAGE))?;
        let Some((last, _)) = page.last() else { return Ok(None) };
        *after = last.cookie;
        let prefix = self.path.first().filter(|_| self.is_flat);
        let is_wanted = |name: &Name| prefix.is_none_or(|prefix| matches!(name.strip_prefix(&prefix[..]), Some([] | [b'/', ..])));
        Ok(Some(page.into_iter().map(|(entry, attr)| (entry.name, attr)).filter(|(name, _)| is_wanted(name)).collect()))
    }

    async fn restore_directory(&self, job: &Job, jobs: &mut Vec<Job>) -> MetaResult<()> {
        let (restored_before, mut after) = (self.counts.lock().restored, 0);
        while let Some(page) = self.page(&job.source, &mut after).await? {
            let (linked, single): (Vec<_>, Vec<_>) = page.into_iter().partition(|(_, attr)| attr.kind != Kind::Dir && attr.nlink > 1);
            let steps: Vec<_> = single.into_iter().map(|(name, source)| self.restore_entry(job, name, source)).collect();
            let subdirectories: Vec<Option<Job>> = stream::iter(steps).buffered(STEPS_AT_ONCE).try_collect().await?;
            jobs.extend(subdirectories.into_iter().flatten());
            for (name, source) in linked {
                self.restore_entry(job, name, source).await?;
            }
        }
        after = 0;
        while let Some(before) = &job.before
            && let Some(page) = self.page(before, &mut after).await?
        {
            let mut surplus = Vec::new();
            for (name, attr) in page {
                if self.find(Some(&job.source), &name)?.is_none() {
                    surplus.push(self.remove_tree(job.dir, name, attr));
                }
            }
            stream::iter(surplus).buffer_unordered(STEPS_AT_ONCE).try_collect::<()>().await?;
        }
        let is_same = job.before.as_ref().is_some_and(|old| (original(old), old.change) == (original(&job.source), job.source.change));
        let is_untouched = is_same && self.counts.lock().restored == restored_before;
        if !is_untouched && (!self.is_flat || self.path.is_empty()) {
            self.step(RestoreStep::Attributes { source: job.source.ino, ino: job.dir }).await?;
        }
        Ok(())
    }

    /// Returns the job for a directory's contents.
    async fn restore_entry(&self, job: &Job, name: Name, source: Attr) -> MetaResult<Option<Job>> {
        let (mut old, depth) = (self.find(job.before.as_ref(), &name)?, job.depth + 1);
        if let Some(before) = old.take_if(|old| old.kind == Kind::Dir) {
            if source.kind == Kind::Dir {
                return Ok(Some(Job { source, dir: original(&before), before: Some(before), depth }));
            }
            self.remove_tree(job.dir, name.clone(), before).await?;
        }
        let link = self.links.lock().get(&source.ino).copied();
        if let Some(old) = &old
            && link.is_none_or(|ino| ino == original(old))
            && self.core.view(|kv| snapshot::is_unchanged(kv, source.ino, old.ino))?
        {
            if source.nlink > 1 {
                self.links.lock().insert(source.ino, original(old));
            }
            self.counts.lock().unchanged += 1;
            return Ok(None);
        }
        let at = name_in(job.dir, name, old.as_ref());
        let restored = match link {
            Some(ino) => self.step(RestoreStep::Link { ino, at }).await?.map(|_| ino),
            None => self.copy(&source, at).await?,
        };
        let Some(ino) = restored else { return Ok(None) };
        self.counts.lock().restored += 1;
        if source.kind != Kind::Dir && source.nlink > 1 {
            self.links.lock().insert(source.ino, ino);
        }
        Ok((source.kind == Kind::Dir).then_some(Job { source, before: None, dir: ino, depth }))
    }

    async fn copy(&self, source: &Attr, at: RestoredName) -> MetaResult<Option<InodeId>> {
        let (ino, mut from_chunk) = (self.new_inode().await?, 0);
        // An incomplete copy has no name, and lives only while it is open.
        self.core.opens.open(ino, self.meta.session().0);
        let copied = loop {
            match self.step(RestoreStep::Copy { source: source.ino, ino, from_chunk, at: at.clone() }).await {
                Ok(Some(Reply::RangeChanged { attr, len })) if attr.nlink == 0 => from_chunk = len as u32,
                other => break other,
            }
        };
        self.meta.closed(ino);
        Ok(copied?.map(|_| ino))
    }

    async fn new_inode(&self) -> MetaResult<InodeId> {
        let mut ids = self.ids.lock().await;
        if ids.is_empty()
            && let Reply::Inodes(range) = self.meta.submit(Command::GrantInodes { count: 512 }).await?
        {
            *ids = range.first.0..range.first.0 + range.count;
        }
        ids.next().map(InodeId).ok_or_else(|| MetaError::Failed("no inode ids were granted".into()))
    }

    async fn remove_tree(&self, dir: InodeId, name: Name, attr: Attr) -> MetaResult<()> {
        let mut stack = vec![(dir, name, attr, 0)];
        while let Some((dir, name, attr, mut after)) = stack.pop() {
            let page = if attr.kind == Kind::Dir { self.page(&attr, &mut after).await? } else { None };
            let Some(page) = page else {
                self.remove(name_in(dir, name, Some(&attr))).await?;
                continue;
            };
            let inside = original(&attr);
            stack.push((dir, name, attr, after));
            let (directories, files): (Vec<_>, Vec<_>) = page.into_iter().partition(|(_, attr)| attr.kind == Kind::Dir);
            stack.extend(directories.into_iter().map(|(name, attr)| (inside, name, attr, 0)));
            let steps: Vec<_> = files.into_iter().map(|(name, attr)| self.remove(name_in(inside, name, Some(&attr)))).collect();
            stream::iter(steps).buffer_unordered(STEPS_AT_ONCE).try_collect::<()>().await?;
        }
        Ok(())
    }

    async fn remove(&self, at: RestoredName) -> MetaResult<()> {
        let removed = self.step(RestoreStep::Remove { at }).await?.is_some();
        self.counts.lock().removed += u64::from(removed);
        Ok(())
    }

    /// `None` if someone else has changed the name or removed its directory.
    async fn step(&self, step: RestoreStep) -> MetaResult<Option<Reply>> {
        loop {
            match self.meta.submit(Command::Restore(Box::new(step.clone()))).await {
                Err(MetaError::Retry(_)) => tokio::time::sleep(RETRY_PAUSE).await,
                Err(MetaError::PreconditionFailed) => {
                    self.counts.lock().skipped += 1;
                    return Ok(None);
                }
                other => return other.map(Some),
            }
        }
    }
}
