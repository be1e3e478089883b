//! Lists what differs between a snapshot and a later state of its bucket.
//!
//! It reads the rows that were saved in between, the contents of new directories, and the directories above the changes. Only a file
//! that was changed in place can cost more, because it has no parent pointer and its name must be searched for.
//! Against the live bucket, a change that happens meanwhile may be listed or not.

mod paths;

use crate::service::Service;
use crate::service::core::Core;
use crate::service::delegations::freeze::Lingerers;
use holdfast_meta_core::snapshot::Snapshot;
use holdfast_meta_core::snapshot::diff::{Change, Comparison, Diff, Listed, Listing, NEAR_ROWS, Side};
use holdfast_meta_core::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Bucket, Kind, MetaError, MetaResult, Name};
use parking_lot::Mutex;
use paths::Paths;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The names that a diff keeps in memory, at a few hundred bytes each.
const DIFFERENCES_MAX: usize = 500_000;
/// JSON can take six bytes for one, and a reply has at most 4 MiB.
const PAGE_BYTES: usize = 512 << 10;
const PAGES_KEPT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum DifferenceKind {
    Removed,
    Added,
    /// The file or directory had this path. The contents of a directory are not listed with it.
    Renamed(Name),
    /// The data or the attributes differ. The entries and times of a directory do not count.
    Modified,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Difference {
    /// From the bucket's root, in the later state. What was removed has its path in the earlier one. Empty for the root.
    pub path: Name,
    pub kind: DifferenceKind,
    pub is_dir: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiffPage {
    /// In the order of their paths.
    pub differences: Vec<Difference>,
    /// The path after which the next page begins.
    pub next: Option<Name>,
}

/// The numbers of the two snapshots.
type Pair = (u64, Option<u64>);

/// The last diff that had more than one page, so that its further pages cost nothing. Without it they are computed again.
#[derive(Default)]
pub(crate) struct PagedDiff(Mutex<Option<(Pair, Arc<Vec<Difference>>)>>);

impl Service {
    /// Without `second`, the snapshot is compared with the live bucket. `after` comes from the previous page.
    ///
    /// `NotFound` without such a snapshot. `Invalid` if `second` is the older one, or if there are too many differences.
    pub async fn diff_snapshots(&self, bucket: &Name, first: &[u8], second: Option<&[u8]>, after: Option<&[u8]>) -> MetaResult<DiffPage> {
        let (core, bucket) = (&self.core, self.core.bucket(bucket)?);
        let first = core.snapshot_named(bucket.id, first)?;
        let second = second.map(|name| core.snapshot_named(bucket.id, name)).transpose()?;
        if second.as_ref().is_some_and(|second| second.number < first.number) {
            return Err(MetaError::Invalid("the second snapshot is older than the first; name the older one first".into()));
        }

        let pair = (first.number, second.as_ref().map(|second| second.number));
        let kept = core.paged_diff.0.lock().clone().filter(|(of, _)| *of == pair && after.is_some());
        if let Some((_, all)) = kept {
            return Ok(page_of(&all, after));
        }

        let all = Arc::new(self.all_differences(&bucket, &first, second.as_ref()).await?);
        let page = page_of(&all, after);

        if page.next.is_some() {
            let (weak_core, weak_all) = (Arc::downgrade(core), Arc::downgrade(&all));
            *core.paged_diff.0.lock() = Some((pair, all));
            core.runtime.spawn(async move {
                tokio::time::sleep(PAGES_KEPT).await;
                if let Some((core, _still_kept)) = weak_core.upgrade().zip(weak_all.upgrade()) {
                    *core.paged_diff.0.lock() = None;
                }
            });
        }
        Ok(page)
    }

    async fn all_differences(&self, bucket: &Bucket, first: &Snapshot, second: Option<&Snapshot>) -> MetaResult<Vec<Difference>> {
        let (core, snapshots) = (&self.core, Vec::from_iter([first].into_iter().chain(second)));
        let _pinned = Vec::from_iter(snapshots.iter().map(|snapshot| core.pins.pin(snapshot)));
        if second.is_none() {
            // The mounts commit what they have queued. A comparison is no reason to evict one that lingers.
            drop(core.freeze_beside(bucket.id, Lingerers::Pass).await?);
        }
        let files = self.usage(bucket.id).map_or(u64::MAX, |usage| usage.used.files);
        let differences = Reader { core, diff: Diff::new(first, second), root: bucket.root }.differences(files).await?;
        // A deletion that was already in the log has not seen the pins.
        for snapshot in snapshots {
            if core.snapshot_named(bucket.id, &snapshot.name)? != *snapshot {
                return Err(MetaError::NotFound);
            }
        }
        Ok(differences)
    }
}

/// A page never ends between two differences of one path.
fn page_of(all: &[Difference], after: Option<&[u8]>) -> DiffPage {
    let rest = &all[after.map_or(0, |after| all.partition_point(|difference| difference.path[..] <= *after))..];
    let (mut differences, mut bytes) = (Vec::new(), 0);
    for of_one_path in rest.chunk_by(|a, b| a.path == b.path) {
        if bytes >= PAGE_BYTES {
            return DiffPage { next: differences.last().map(|last: &Difference| last.path.clone()), differences };
        }
        differences.extend_from_slice(of_one_path);
        bytes += of_one_path.iter().map(Difference::bytes).sum::<usize>();
    }
    DiffPage { differences, next: None }
}

impl Difference {
    /// About what it takes in a reply.
    fn bytes(&self) -> usize {
        64 + self.path.len() + if let DifferenceKind::Renamed(from) = &self.kind { from.len() } else { 0 }
    }
}

/// A directory and a name in it.
type Place = (InodeId, Name);

#[derive(Clone, Copy)]
struct Target {
    ino: InodeId,
    kind: Kind,
}

impl From<&Listed> for Target {
    fn from(entry: &Listed) -> Self {
        Self { ino: entry.ino, kind: entry.kind }
    }
}

#[derive(Default)]
struct Found {
    removed: BTreeMap<Place, Target>,
    added: BTreeMap<Place, Target>,
    /// Inodes that were changed in place.
    edited: BTreeSet<InodeId>,
    /// The current names of the files among them.
    edited_names: BTreeSet<Place>,
}

impl Found {
    fn check_size(&self) -> MetaResult<()> {
        if self.removed.len() + self.added.len() + self.edited.len().max(self.edited_names.len()) > DIFFERENCES_MAX {
            return Err(MetaError::Invalid(format!(
                "more than {DIFFERENCES_MAX} names differ; choose snapshots that are closer together, or compare them on a mount"
            )));
        }
        Ok(())
    }
}

struct Reader<'a> {
    core: &'a Core,
    diff: Diff,
    root: InodeId,
}

impl Reader<'_> {
    /// One bounded step.
    async fn read<T>(&self, read: impl FnOnce(&dyn KvRead, &Diff) -> Result<T, StateError>) -> MetaResult<T> {
        tokio::task::yield_now().await;
        self.core.view(|kv| read(kv, &self.diff).map(Ok))
    }

    async fn page(&self, listing: &mut Listing) -> MetaResult<Vec<Listed>> {
        self.read(|kv, diff| diff.page(kv, listing, false)).await
    }

    /// `files`: about how many the bucket has.
    async fn differences(&self, files: u64) -> MetaResult<Vec<Difference>> {
        let mut found = self.saved_changes().await?;
        self.add_new_directories(&mut found).await?;
        let edited_directories = self.name_edited_files(&mut found, files).await?;

        let parents = |names: &BTreeMap<Place, Target>| Vec::from_iter(names.keys().map(|(dir, _)| *dir));
        let before = Paths::find(self, Side::Source, parents(&found.removed), &found.removed).await?;
        let mut wanted = [parents(&found.removed), parents(&found.added), edited_directories.clone()].concat();
        wanted.extend(found.edited_names.iter().map(|(dir, _)| *dir));
        let after = Paths::find(self, Side::Current, wanted, &found.added).await?;

        let modified = |path, is_dir| Difference { path, kind: DifferenceKind::Modified, is_dir };
        let mut all = Vec::from_iter(edited_directories.iter().filter_map(|dir| Some(modified(after.of_directory(*dir)?, true))));
        all.extend(found.edited_names.iter().filter_map(|place| Some(modified(after.of(place)?, false))));
        all.extend(take_renames(&mut found, &before, &after));
        all.extend(self.pair_by_path(found, &before, &after).await?);
        all.sort_unstable();
        // A new name of an edited file is only added.
        all.dedup_by(|later, earlier| {
            later.path == earlier.path
                && later.kind == DifferenceKind::Modified
                && !matches!(earlier.kind, DifferenceKind::Removed | DifferenceKind::Renamed(_))
        });
        Ok(all)
    }

    async fn saved_changes(&self) -> MetaResult<Found> {
        let (mut search, mut found) = (self.read(|kv, diff| diff.search_edits(kv)).await?, Found::default());
        while !search.is_done() {
            for change in self.read(|kv, diff| diff.changes(kv, &mut search)).await? {
                match change {
                    Change::Inode(ino) => _ = found.edited.insert(ino),
                    Change::Entry { dir, old, new } => {
                        found.removed.extend(old.map(|old| ((dir, old.name.clone()), Target::from(&old))));
                        found.added.extend(new.map(|new| ((dir, new.name.clone()), Target::from(&new))));
                    }
                }
            }
            found.check_size()?;
        }
        Ok(found)
    }

    async fn add_new_directories(&self, found: &mut Found) -> MetaResult<()> {
        let mut left = Vec::from_iter(found.added.values().filter(|target| target.kind == Kind::Dir).map(|target| target.ino));
        let mut seen = BTreeSet::new();
        while let Some(dir) = left.pop() {
            if !seen.insert(dir) || self.read(|kv, diff| diff.attr(kv, Side::Source, dir)).await?.is_some() {
                continue;
            }
            let mut listing = Listing::new(Side::Current, dir, b"");
            while !listing.is_done() {
                for entry in self.page(&mut listing).await? {
                    left.extend((entry.kind == Kind::Dir).then_some(entry.ino));
                    found.added.insert((dir, entry.name.clone()), Target::from(&entry));
                }
                found.check_size()?;
            }
        }
        Ok(())
    }

    /// Fills `edited_names`, and returns the edited directories.
    async fn name_edited_files(&self, found: &mut Found, files: u64) -> MetaResult<Vec<InodeId>> {
        let (mut directories, mut names_left) = (Vec::new(), BTreeMap::new());
        for page in Vec::from_iter(found.edited.iter().copied()).chunks(256) {
            let attrs = self.read(|kv, diff| page.iter().map(|ino| diff.attr(kv, Side::Current, *ino)).collect::<Result<Vec<_>, _>>());
            for attr in attrs.await?.into_iter().flatten() {
                if attr.kind == Kind::Dir { directories.push(attr.ino) } else { _ = names_left.insert(attr.ino, attr.nlink) }
            }
        }
        let mut search = NameSearch { names_left, names: BTreeSet::new() };
        found.added.iter().for_each(|(place, target)| search.note(place.0, &place.1, target.ino));

        for file in Vec::from_iter(search.names_left.keys().copied()) {
            for (dir, name) in self.read(|kv, diff| diff.known_names(kv, Side::Current, file)).await? {
                search.note(dir, &name, file);
            }
        }
        // The guesses may read as many entries as the walk would.
        let guesses = usize::try_from(files / NEAR_ROWS as u64).unwrap_or(usize::MAX);
        for file in Vec::from_iter(search.names_left.keys().copied().take(guesses)) {
            if search.names_left.contains_key(&file) {
                let near = self.read(|kv, diff| diff.names_near(kv, file, |ino| search.names_left.contains_key(&ino))).await?;
                near.iter().for_each(|(dir, entry)| search.note(*dir, &entry.name, entry.ino));
            }
        }
        let mut listings = vec![(self.root, Listing::new(Side::Current, self.root, b""))];
        while !search.names_left.is_empty()
            && let Some((dir, mut listing)) = listings.pop()
        {
            let page = self.page(&mut listing).await?;
            listings.extend((!listing.is_done()).then_some((dir, listing)));
            for entry in page {
                listings.extend((entry.kind == Kind::Dir).then(|| (entry.ino, Listing::new(Side::Current, entry.ino, b""))));
                search.note(dir, &entry.name, entry.ino);
            }
        }
        found.edited_names = search.names;
        found.check_size().map(|()| directories)
    }

    /// A path that has another inode now is modified, unless the two are equal, as after a restore.
    async fn pair_by_path(&self, found: Found, before: &Paths, after: &Paths) -> MetaResult<Vec<Difference>> {
        let mut added: BTreeMap<Name, Target> = found.added.iter().filter_map(|(place, new)| Some((after.of(place)?, *new))).collect();
        let mut differences = Vec::new();
        for (place, old) in found.removed {
            let Some(path) = before.of(&place) else { continue };
            // If its directory has moved, the path now leads into another one.
            let has_moved = after.of(&place).is_some_and(|now| now != path);
            let is_dir = old.kind == Kind::Dir;
            match added.get(&path).copied().filter(|new| !has_moved && (new.kind == Kind::Dir) == is_dir) {
                None => differences.push(Difference { path, kind: DifferenceKind::Removed, is_dir }),
                Some(new) => {
                    added.remove(&path);
                    if self.differ(old, new).await? {
                        differences.push(Difference { path, kind: DifferenceKind::Modified, is_dir });
                    }
                }
            }
        }
        let addition = |(path, new): (Name, Target)| Difference { path, kind: DifferenceKind::Added, is_dir: new.kind == Kind::Dir };
        differences.extend(added.into_iter().map(addition));
        Ok(differences)
    }

    async fn differ(&self, old: Target, new: Target) -> MetaResult<bool> {
        if old.kind == Kind::Dir {
            return self.read(|kv, diff| diff.directories_differ(kv, old.ino, new.ino)).await;
        }
        let mut from_chunk = 0;
        loop {
            match self.read(|kv, diff| diff.compare(kv, old.ino, new.ino, from_chunk)).await? {
                Comparison::ContinueAt(chunk) => from_chunk = chunk,
                outcome => return Ok(outcome == Comparison::Different),
            }
        }
    }
}

/// The search for all names of some files.
struct NameSearch {
    names_left: BTreeMap<InodeId, u32>,
    names: BTreeSet<Place>,
}

impl NameSearch {
    fn note(&mut self, dir: InodeId, name: &Name, ino: InodeId) {
        if let Some(left) = self.names_left.get_mut(&ino)
            && self.names.insert((dir, name.clone()))
        {
            *left -= 1;
            if *left == 0 {
                self.names_left.remove(&ino);
            }
        }
    }
}

/// Takes the inodes that have lost one name and gained another out of `found`.
fn take_renames(found: &mut Found, before: &Paths, after: &Paths) -> Vec<Difference> {
    let mut lost: BTreeMap<InodeId, Vec<Place>> = BTreeMap::new();
    found.removed.iter().for_each(|(place, old)| lost.entry(old.ino).or_default().push(place.clone()));
    let mut renames = Vec::new();
    found.added.retain(|place, new| {
        let Some(former) = lost.get_mut(&new.ino).and_then(Vec::pop) else { return true };
        found.removed.remove(&former);
        if let Some((from, path)) = before.of(&former).zip(after.of(place)) {
            renames.push(Difference { path, kind: DifferenceKind::Renamed(from), is_dir: new.kind == Kind::Dir });
        }
        false
    });
    renames
}
