//! One pass over the differences between a snapshot and a later state. It either applies them or only records them.
//!
//! A pass over a whole bucket visits the directories, and in those only the entries that have changed. Files have no parent pointer,
//! so it also reads the other names while a file that was changed in place is not found yet.

use super::plan::{RestoreAction, RestoreCounts, RestorePlan};
use super::steps::Steps;
use crate::service::core::Core;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta_core::snapshot::diff::{Comparison, Diff, Listed, Listing, Side};
use holdfast_meta_core::{KvRead, StateError, read, snapshot};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Bucket, Kind, MetaError, MetaResult, Name, RestoreStep, RestoredName, Shape};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

/// Concurrent steps share their commits.
const STEPS_AT_ONCE: usize = 64;
/// The search for edited files gives up after this many saved rows, or sooner if reading all files is less work.
const SEARCHED_ROWS_MAX: u64 = 1 << 20;

/// The inodes that stand for the source's files with several names.
pub(super) type Links = BTreeMap<InodeId, InodeId>;

/// The files that were changed in place.
#[derive(Default)]
struct Edited {
    /// With the number of their names in the source.
    files: BTreeMap<InodeId, u32>,
    names: u64,
}

/// What a restore covers.
pub(super) struct Scope<'a> {
    core: &'a Core,
    diff: Diff,
    root: InodeId,
    is_flat: bool,
    /// The components in a tree. In a flat bucket, the key or its prefix.
    path: Vec<Name>,
    /// `None` if every file has to be compared.
    edited: Option<Edited>,
}

#[derive(Default)]
pub(super) struct Findings {
    pub plan: RestorePlan,
    pub links: Links,
    pub has_work: bool,
    /// For the source's files with several names: how many of those were not visited, and whether any has another inode now.
    names: BTreeMap<InodeId, (u32, bool)>,
    edited_names: u64,
}

impl<'a> Scope<'a> {
    pub fn new(core: &'a Core, bucket: &Bucket, diff: Diff, path: Vec<Name>) -> Self {
        Self { core, diff, root: bucket.root, is_flat: bucket.shape == Shape::Flat, path, edited: None }
    }

    /// Changes nothing.
    pub async fn survey(&mut self) -> MetaResult<Findings> {
        if self.path.is_empty() {
            self.edited = self.search_edits().await?;
        }
        let findings = self.pass(None, Links::new()).await?;
        // All names of a file must lead to one inode again, including those that the pass did not visit.
        if findings.names.values().any(|(left, differs)| *left > 0 && *differs) && self.edited.take().is_some() {
            return self.pass(None, Links::new()).await;
        }
        Ok(findings)
    }

    /// `links` comes from the survey.
    pub async fn apply(&self, steps: &Steps<'_>, links: Links) -> MetaResult<RestoreCounts> {
        Ok(self.pass(Some(steps), links).await?.plan.counts)
    }

    async fn pass(&self, steps: Option<&Steps<'_>>, links: Links) -> MetaResult<Findings> {
        let pass = Pass { scope: self, steps, found: Mutex::new(Findings { links, ..Findings::default() }) };
        pass.run().await?;
        Ok(pass.found.into_inner())
    }

    fn read<T>(&self, read: impl FnOnce(&dyn KvRead, &Diff) -> Result<T, StateError>) -> MetaResult<T> {
        self.core.view(|kv| read(kv, &self.diff).map(Ok))
    }

    async fn search_edits(&self) -> MetaResult<Option<Edited>> {
        let rows_max = self.core.view(|kv| read::stats(kv))?.inodes.saturating_mul(4).min(SEARCHED_ROWS_MAX);
        let (mut search, mut files) = (self.read(|kv, diff| diff.search_edits(kv))?, BTreeMap::new());
        while !search.is_done() {
            if search.rows > rows_max {
                return Ok(None);
            }
            tokio::task::yield_now().await;
            files.extend(self.read(|kv, diff| diff.edited(kv, &mut search))?);
        }
        Ok(Some(Edited { names: files.values().map(|names| u64::from(*names)).sum(), files }))
    }

    fn find(&self, side: Side, dir: Option<&Attr>, name: &[u8]) -> MetaResult<Option<Attr>> {
        dir.map_or(Ok(None), |dir| self.read(|kv, diff| diff.find(kv, side, dir.ino, name)))
    }

    async fn page(&self, listing: &mut Listing, changes_only: bool) -> MetaResult<Vec<Listed>> {
        tokio::task::yield_now().await;
        self.read(|kv, diff| diff.page(kv, listing, changes_only))
    }

    async fn is_same(&self, source: &Attr, current: &Attr) -> MetaResult<bool> {
        let mut from_chunk = 0;
        loop {
            match self.read(|kv, diff| diff.compare(kv, source.ino, current.ino, from_chunk))? {
                Comparison::ContinueAt(chunk) => from_chunk = chunk,
                outcome => return Ok(outcome == Comparison::Same),
            }
            tokio::task::yield_now().await;
        }
    }
}

/// A directory to restore.
struct Job {
    source: Attr,
    /// The directory before the restore. `None` if the restore creates it.
    current: Option<Attr>,
    dir: InodeId,
    path: Name,
    /// The number of components in `path`.
    depth: usize,
    /// The restore has changed an entry, and with it the directory's time.
    is_touched: AtomicBool,
}

impl Job {
    fn is_same_inode(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.ino == self.source.ino)
    }
}

fn join(dir: &Name, name: &Name) -> Name {
    if dir.is_empty() { name.clone() } else { [dir, &b"/"[..], name].concat().into() }
}

fn name_in(dir: InodeId, name: Name, old: Option<&Attr>) -> RestoredName {
    RestoredName { dir, name, expected: old.map(|old| (old.ino, old.number)) }
}

fn has_links(attr: &Attr) -> bool {
    attr.kind != Kind::Dir && attr.nlink > 1
}

struct Pass<'a> {
    scope: &'a Scope<'a>,
    /// `None` in a survey.
    steps: Option<&'a Steps<'a>>,
    found: Mutex<Findings>,
}

impl Pass<'_> {
    async fn run(&self) -> MetaResult<()> {
        let scope = self.scope;
        let root_in = |side| scope.read(|kv, diff| diff.attr(kv, side, scope.root))?.ok_or(MetaError::Stale);
        let (source, current) = (root_in(Side::Source)?, Some(root_in(Side::Current)?));
        let mut jobs = vec![Job { source, current, dir: scope.root, path: Name::new(), depth: 0, is_touched: false.into() }];
        while let Some(job) = jobs.pop() {
            match scope.path.get(job.depth) {
                Some(key) if scope.is_flat => {
                    self.restore_name(&job, key).await?;
                    self.restore_entries(&job, &[key, &b"/"[..]].concat(), &mut jobs).await?;
                }
                Some(name) => {
                    self.check_above_path(&job, name)?;
                    jobs.extend(self.restore_name(&job, name).await?);
                }
                None => {
                    self.restore_entries(&job, b"", &mut jobs).await?;
                    self.restore_attributes(&job).await?;
                }
            }
        }
        Ok(())
    }

    /// A missing directory above the path is created. Nothing there is replaced.
    fn check_above_path(&self, job: &Job, name: &Name) -> MetaResult<()> {
        let is_above = job.depth + 1 < self.scope.path.len();
        match self.scope.find(Side::Current, job.current.as_ref(), name)?.filter(|current| is_above && current.kind != Kind::Dir) {
            None => Ok(()),
            Some(current) => {
                let (kind, path) = (if current.kind == Kind::Symlink { "symbolic link" } else { "file" }, join(&job.path, name));
                let path = String::from_utf8_lossy(&path);
                Err(MetaError::Invalid(format!(
                    "nothing was restored: {path} is a {kind} now, and a restore replaces nothing above its path; \
                     move it away, restore {path} itself, or copy the files out of .snapshots"
                )))
            }
        }
    }

    async fn restore_name(&self, job: &Job, name: &Name) -> MetaResult<Option<Job>> {
        match self.scope.find(Side::Source, Some(&job.source), name)? {
            Some(source) => self.restore_entry(job, name.clone(), source).await,
            None => self.remove_surplus(job, name.clone()).await.map(|()| None),
        }
    }

    async fn restore_entries(&self, job: &Job, prefix: &[u8], jobs: &mut Vec<Job>) -> MetaResult<()> {
        let (scope, mut listing) = (self.scope, Listing::new(Side::Source, job.source.ino, prefix));
        let edited = scope.edited.as_ref();
        let mut subdirectories = u64::from(job.source.nlink.saturating_sub(2));
        let mut unvisited_files = job.source.size.saturating_sub(subdirectories);

        while !listing.is_done() {
            let has_all_edits = edited.is_some_and(|edited| self.found.lock().edited_names >= edited.names);
            let mut entries = Vec::new();
            for entry in scope.page(&mut listing, job.is_same_inode() && subdirectories == 0 && has_all_edits).await? {
                let (is_dir, is_edited) = (entry.kind == Kind::Dir, edited.is_none_or(|edited| edited.files.contains_key(&entry.ino)));
                self.found.lock().edited_names += u64::from(is_edited);
                if is_dir || is_edited || entry.may_differ || !job.is_same_inode() {
                    let left = if is_dir { &mut subdirectories } else { &mut unvisited_files };
                    *left = left.saturating_sub(1);
                    entries.push((entry.name, scope.read(|kv, diff| diff.attr(kv, Side::Source, entry.ino))?.ok_or(MetaError::Stale)?));
                }
            }

            let (linked, single): (Vec<_>, Vec<_>) = entries.into_iter().partition(|(_, attr)| has_links(attr));
            let steps: Vec<_> = single.into_iter().map(|(name, source)| self.restore_entry(job, name, source)).collect();
            let below: Vec<Option<Job>> = stream::iter(steps).buffered(STEPS_AT_ONCE).try_collect().await?;
            jobs.extend(below.into_iter().flatten());
            for (name, source) in linked {
                self.restore_entry(job, name, source).await?;
            }
        }

        if edited.is_some() {
            self.found.lock().plan.counts.unchanged += unvisited_files;
        }

        let Some(current) = &job.current else { return Ok(()) };
        let mut listing = Listing::new(Side::Current, current.ino, prefix);
        while !listing.is_done() {
            let page = scope.page(&mut listing, job.is_same_inode()).await?;
            let steps: Vec<_> = page.into_iter().map(|entry| self.remove_surplus(job, entry.name)).collect();
            stream::iter(steps).buffer_unordered(STEPS_AT_ONCE).try_collect::<()>().await?;
        }
        Ok(())
    }

    async fn restore_attributes(&self, job: &Job) -> MetaResult<()> {
        if let Some(current) = job.current.as_ref().filter(|_| !job.is_touched.load(Ordering::Relaxed))
            && self.scope.is_same(&job.source, current).await?
        {
            return Ok(());
        }
        self.submit(RestoreStep::Attributes { source: self.scope.diff.in_source(job.source.ino), ino: job.dir }).await.map(drop)
    }

    /// Returns the job for a directory's contents.
    async fn restore_entry(&self, job: &Job, name: Name, source: Attr) -> MetaResult<Option<Job>> {
        let (mut old, path) = (self.scope.find(Side::Current, job.current.as_ref(), &name)?, join(&job.path, &name));
        let is_dir = source.kind == Kind::Dir;
        let below =
            |current, dir| Job { source: source.clone(), current, dir, path: path.clone(), depth: job.depth + 1, is_touched: false.into() };

        if is_dir && old.as_ref().is_none_or(|old| old.ino != source.ino) {
            self.note_quota(&path, &source, old.as_ref())?;
        }
        if let Some(current) = old.take_if(|old| old.kind == Kind::Dir) {
            if is_dir {
                return Ok(Some(below(Some(current.clone()), current.ino)));
            }
            self.remove_tree(job, name.clone(), current).await?;
        }

        let link = self.found.lock().links.get(&source.ino).copied();
        let mut kept = old.as_ref().map(|old| old.ino).filter(|ino| link.is_none_or(|link| link == *ino));
        if let Some(old) = old.as_ref().filter(|_| kept.is_some())
            && !self.scope.is_same(&source, old).await?
        {
            kept = None;
        }
        self.note_name(&source, kept);
        if kept.is_some() {
            return Ok(None);
        }

        if self.steps.is_none() && source.kind == Kind::File {
            self.note_acl(&path, &source, old.as_ref())?;
        }
        job.is_touched.store(true, Ordering::Relaxed);
        let Some(ino) = self.place(&source, link, name_in(job.dir, name, old.as_ref())).await? else { return Ok(None) };
        self.found.lock().plan.add(if old.is_some() { RestoreAction::Replace } else { RestoreAction::Create }, &path);
        Ok(is_dir.then(|| below(None, ino)))
    }

    /// `kept` is the inode that stays under this name of the source.
    fn note_name(&self, source: &Attr, kept: Option<InodeId>) {
        let mut found = self.found.lock();
        found.plan.counts.unchanged += u64::from(kept.is_some());
        if has_links(source) {
            found.links.extend(kept.map(|ino| (source.ino, ino)));
            let (left, differs) = found.names.entry(source.ino).or_insert((source.nlink, false));
            (*left, *differs) = (left.saturating_sub(1), *differs || kept != Some(source.ino));
        }
    }

    fn note_acl(&self, path: &Name, source: &Attr, current: Option<&Attr>) -> MetaResult<()> {
        let acl = |side, attr: &Attr| self.scope.read(|kv, diff| diff.acl(kv, side, attr.ino));
        let Some(restored) = acl(Side::Source, source)? else { return Ok(()) };
        if current.map(|current| acl(Side::Current, current)).transpose()?.flatten().as_ref() != Some(&restored) {
            self.found.lock().plan.add_acl(path, restored);
        }
        Ok(())
    }

    /// Another directory takes the place of the source's. It gets the source's quota, unless it has one.
    fn note_quota(&self, path: &Name, source: &Attr, current: Option<&Attr>) -> MetaResult<()> {
        let limits = self.scope.read(|kv, diff| match current.map(|current| snapshot::current_limits(kv, current.ino)).transpose()? {
            Some(Some(_)) => Ok(None),
            _ => diff.limits(kv, source.ino),
        })?;
        self.found.lock().plan.quotas.extend(limits.map(|limits| (path.clone(), limits)));
        Ok(())
    }

    /// Gives the name to `link`, or to a new copy. Returns that inode, or `None` if the name was skipped.
    async fn place(&self, source: &Attr, link: Option<InodeId>, at: RestoredName) -> MetaResult<Option<InodeId>> {
        let (Some(steps), None) = (self.steps, link) else {
            // A survey makes no copy, and only needs some number.
            let ino = link.unwrap_or(source.ino);
            return Ok(self.submit(RestoreStep::Link { ino, at }).await?.then_some(ino));
        };
        let copy = steps.copy(self.scope.diff.in_source(source.ino), at).await?;
        let mut found = self.found.lock();
        found.plan.counts.skipped += u64::from(copy.is_none());
        found.links.extend(copy.filter(|_| has_links(source)).map(|ino| (source.ino, ino)));
        Ok(copy)
    }

    /// Removes a name unless the source has it.
    async fn remove_surplus(&self, job: &Job, name: Name) -> MetaResult<()> {
        if self.scope.find(Side::Source, Some(&job.source), &name)?.is_none()
            && let Some(current) = self.scope.find(Side::Current, job.current.as_ref(), &name)?
        {
            self.remove_tree(job, name, current).await?;
        }
        Ok(())
    }

    async fn remove_tree(&self, job: &Job, name: Name, attr: Attr) -> MetaResult<()> {
        job.is_touched.store(true, Ordering::Relaxed);
        let frame = |dir, above: &Name, name: Name, attr: Attr| {
            let listing = Listing::new(Side::Current, attr.ino, b"");
            (join(above, &name), name_in(dir, name, Some(&attr)), attr, listing)
        };
        let mut stack = vec![frame(job.dir, &job.path, name, attr)];

        while let Some((path, at, attr, mut listing)) = stack.pop() {
            if attr.kind != Kind::Dir || listing.is_done() {
                self.remove(path, at, attr).await?;
                continue;
            }

            let (mut directories, mut files) = (Vec::new(), Vec::new());
            for entry in self.scope.page(&mut listing, false).await? {
                match self.scope.read(|kv, diff| diff.attr(kv, Side::Current, entry.ino))? {
                    Some(child) if child.kind == Kind::Dir => directories.push(frame(attr.ino, &path, entry.name, child)),
                    Some(child) => files.push(self.remove(join(&path, &entry.name), name_in(attr.ino, entry.name, Some(&child)), child)),
                    None => {}
                }
            }

            stack.push((path, at, attr, listing));
            stack.extend(directories);
            stream::iter(files).buffer_unordered(STEPS_AT_ONCE).try_collect::<()>().await?;
        }
        Ok(())
    }

    async fn remove(&self, path: Name, at: RestoredName, attr: Attr) -> MetaResult<()> {
        let limits = if attr.kind == Kind::Dir { self.scope.read(|kv, _| snapshot::current_limits(kv, attr.ino))? } else { None };
        if self.submit(RestoreStep::Remove { at }).await? {
            let plan = &mut self.found.lock().plan;
            plan.add(RestoreAction::Remove, &path);
            plan.ended_quotas.extend(limits.map(|limits| (path, limits)));
        }
        Ok(())
    }

    /// False if the step was skipped.
    async fn submit(&self, step: RestoreStep) -> MetaResult<bool> {
        let is_done = match self.steps {
            Some(steps) => steps.submit(step).await?.is_some(),
            None => true,
        };
        let mut found = self.found.lock();
        found.has_work = true;
        found.plan.counts.skipped += u64::from(!is_done);
        Ok(is_done)
    }
}
