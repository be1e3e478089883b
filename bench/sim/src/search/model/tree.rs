//! The reference state of one bucket, snapshot, backup or point.

use super::file::{Author, Cells, Change, File, FileId, Lost, Name, Outcome, Targets, Ticket};
use crate::Broken;
use crate::content::WriteId;
use std::collections::{BTreeMap, BTreeSet};

/// The prefix that lifecycle rules cover.
pub const EXPIRING: &str = "m/t/";

#[derive(Debug, Clone, Default)]
pub struct Tree {
    pub names: BTreeMap<String, Name>,
    pub files: BTreeMap<FileId, File>,
    /// By key and version id.
    pub versions: BTreeMap<(String, String), Version>,
    /// A request has enabled versioning.
    pub keeps_versions: bool,
    /// A request has enabled or suspended versioning. From then on, a flat bucket's null versions are tracked.
    pub is_versioned: bool,
    /// The simulator cannot know the contents. The next audit adopts what it reads.
    pub is_unknown: bool,
    /// The shortest age at which a lifecycle rule has ever deleted files here.
    pub expiry_ns: Option<u64>,
}

#[derive(Debug, Clone)]
pub struct Version {
    pub cells: Cells,
    /// It was neither created nor made noncurrent before that time.
    pub created_ns: u64,
    pub superseded_ns: Option<u64>,
    /// `None` after a change of the legal hold whose outcome is unknown.
    pub is_held: Option<bool>,
    /// The end of its compliance retention.
    pub retained_ns: u64,
    pub may_be_deleted: bool,
}

/// What an audit has read: for each path the inode number, if it is known, and the cells.
pub type Found = BTreeMap<String, (Option<u64>, Cells)>;

/// What decides whether a change may be missing.
pub struct Doubts {
    pub lost: Lost,
    /// The latest time that a leader's clock may show.
    pub now_ns: u64,
}

impl Tree {
    pub fn unknown() -> Tree {
        Tree { is_unknown: true, ..Tree::default() }
    }

    pub fn is_due(&self, path: &str, doubts: &Doubts) -> bool {
        let is_old = |age: u64| self.names.get(path).is_some_and(|name| name.since_ns + age <= doubts.now_ns);
        path.starts_with(EXPIRING) && self.expiry_ns.is_some_and(is_old)
    }

    pub fn targets(&self, path: &str, doubts: &Doubts) -> Targets {
        let mut targets = self.names.get(path).map_or(vec![None], |name| name.targets(&doubts.lost));
        if self.is_due(path, doubts) && !targets.contains(&None) {
            targets.push(None);
        }
        targets
    }

    /// The one thing that `path` can lead to.
    pub fn target(&self, path: &str, doubts: &Doubts) -> Option<Option<FileId>> {
        if let [only] = self.targets(path, doubts)[..] { (!self.is_unknown).then_some(only) } else { None }
    }

    pub fn begin_naming(&mut self, path: &str, change: Change<Targets>, doubts: &Doubts, now_ns: u64) {
        let was_absent = self.targets(path, doubts) == [None];
        let name = self.names.entry(path.into()).or_default();
        if was_absent && name.changes.is_empty() {
            name.since_ns = now_ns;
        }
        name.changes.push(change);
    }

    /// Judges one read of a whole file. Returns the files that explain it.
    pub fn check(&self, path: &str, seen: Option<&[WriteId]>, doubts: &Doubts) -> Result<Vec<FileId>, Broken> {
        if self.is_unknown {
            return Ok(Vec::new());
        }
        let (targets, promise) = (self.targets(path, doubts), self.names.get(path).map_or("Kept", |name| name.promise(&doubts.lost)));
        let Some(seen) = seen else {
            return if targets.contains(&None) { Ok(Vec::new()) } else { Err((promise, format!("{path} is gone"))) };
        };
        let (mut fitting, mut broken) = (Vec::new(), (promise, "it should not exist".to_string()));
        for file in targets.into_iter().flatten() {
            match self.files[&file].check(seen, &doubts.lost) {
                Ok(()) => fitting.push(file),
                Err(why) => broken = why,
            }
        }
        if fitting.is_empty() { Err((broken.0, format!("{path}: {}", broken.1))) } else { Ok(fitting) }
    }

    /// The state that was taken at some moment between `since` and now. No rule deletes from it.
    pub fn frozen(&self, since: Ticket, doubts: &Doubts) -> Tree {
        let mut tree = Tree { expiry_ns: None, ..self.clone() };
        tree.files.values_mut().flat_map(|file| &mut file.changes).for_each(|change| change.freeze(since, &doubts.lost));
        for (path, name) in &mut tree.names {
            name.changes.iter_mut().for_each(|change| change.freeze(since, &doubts.lost));
            if self.is_due(path, doubts) {
                name.changes.push(Change { outcome: Outcome::Unsure, ..Change::new(vec![None], None, since) });
            }
        }
        tree.versions.iter_mut().for_each(|((key, _), version)| version.may_be_deleted = self.may_lack(key, version, doubts));
        tree
    }

    /// This state, with only the promises that had been made in `earlier`.
    pub fn with_covers_of(&self, earlier: &Tree) -> Tree {
        fn revert<T>(changes: &mut [Change<T>], earlier: Option<&Vec<Change<T>>>) {
            changes.iter_mut().enumerate().for_each(|(index, change)| change.cover = earlier.and_then(|old| old.get(index)?.cover));
        }
        let mut tree = self.clone();
        tree.files.iter_mut().for_each(|(id, file)| revert(&mut file.changes, earlier.files.get(id).map(|file| &file.changes)));
        tree.names.iter_mut().for_each(|(path, name)| revert(&mut name.changes, earlier.names.get(path).map(|name| &name.changes)));
        tree.keeps_versions &= earlier.keeps_versions;
        tree.versions = earlier.versions.clone();
        tree.versions.retain(|id, version| {
            let is_same = |now: &Version| now.cells == version.cells && now.may_be_deleted == version.may_be_deleted;
            self.versions.get(id).is_some_and(|now| is_same(now) && now.is_held == version.is_held)
        });
        tree
    }

    /// Whether this state surely has `files_min` files, and `next` lacks three quarters of them.
    pub fn loses_most_to(&self, next: &Tree, files_min: usize, doubts: &Doubts) -> bool {
        let files = Vec::from_iter(self.names.keys().filter(|path| self.target(path, doubts).flatten().is_some()));
        let gone = files.iter().filter(|path| next.target(path, doubts) == Some(None)).count();
        files.len() >= files_min && 4 * gone >= 3 * self.names.len()
    }

    /// Whether a request or a rule may have removed the version.
    pub fn may_lack(&self, key: &str, version: &Version, doubts: &Doubts) -> bool {
        let is_locked = version.is_held == Some(true) || version.retained_ns > doubts.now_ns;
        let is_due =
            |age: u64| version.superseded_ns.unwrap_or(u64::MAX).min(version.created_ns + age).saturating_add(age) <= doubts.now_ns;
        version.may_be_deleted || !is_locked && key.starts_with(EXPIRING) && self.expiry_ns.is_some_and(is_due)
    }

    /// Gives every name below `prefix` the value that it has in `from`, or with `is_sure` false either value.
    pub fn restore(&mut self, from: &Tree, prefix: &str, is_sure: bool, at: Ticket, doubts: &Doubts, ids: &mut FileId) {
        self.is_unknown |= from.is_unknown;
        let copies = BTreeMap::from_iter(from.files.keys().copied().zip(*ids + 1..));
        *ids += copies.len();
        self.files.extend(copies.iter().map(|(old, new)| (*new, from.files[old].clone())));
        let paths = Vec::from_iter(self.names.keys().chain(from.names.keys()).filter(|path| path.starts_with(prefix)).cloned());
        for path in BTreeSet::from_iter(paths) {
            let targets = from.targets(&path, doubts).into_iter().map(|file| file.map(|file| copies[&file])).collect();
            let outcome = if is_sure { Outcome::Done } else { Outcome::Unsure };
            let name = self.names.entry(path.clone()).or_default();
            name.since_ns = from.names.get(&path).map_or(name.since_ns, |old| old.since_ns.min(name.since_ns));
            name.changes.push(Change { outcome, answered: at, ..Change::new(targets, None, at) });
        }
        // A hard link that crosses the prefix may now be two files.
        self.is_unknown |= prefix != "m/" && self.has_links();
    }

    pub fn has_lost_changes(&self, lost: &Lost) -> bool {
        self.names.values().flat_map(|name| &name.changes).any(|change| change.is_lost(lost))
            || self.files.values().flat_map(|file| &file.changes).any(|change| change.is_lost(lost))
    }

    fn has_links(&self) -> bool {
        let mut owners = BTreeMap::new();
        self.names.iter().any(|(path, name)| name.files().any(|file| *owners.entry(file).or_insert(path) != path))
    }

    /// Judges a read of everything while nothing changes, and makes it the new state.
    pub fn audit(&mut self, found: &Found, doubts: &Doubts, ids: &mut FileId) -> Result<(), Broken> {
        let mut order = Order::default();
        for path in self.names.keys().chain(found.keys().filter(|path| !self.names.contains_key(*path))) {
            let seen = found.get(path).map(|(_, cells)| &**cells);
            if let ([file], Some(seen)) = (&self.check(path, seen, doubts)?[..], seen) {
                self.files[file].survivals(seen).for_each(|(change, has_survived)| order.note(change, has_survived, path));
            }
            if let Some(Name { base, changes, .. }) = self.names.get(path).filter(|_| !self.is_due(path, doubts) && !self.is_unknown)
                && let [change] = &changes[..]
                && let ([target], Outcome::Done) = (&change.what[..], change.outcome)
            {
                let fits = |file: &Option<FileId>| match (file, seen) {
                    (Some(file), Some(seen)) => self.files[file].check(seen, &doubts.lost).is_ok(),
                    (file, seen) => file.is_none() && seen.is_none(),
                };
                if fits(target) != fits(base) {
                    order.note(change, fits(target), path);
                }
            }
        }

        order.check()?;

        let (old, mut by_inode) = (std::mem::take(&mut self.names), BTreeMap::new());
        (self.files, self.is_unknown) = (BTreeMap::new(), false);
        for (path, (inode, cells)) in found {
            *ids += 1;
            let file = inode.map_or(*ids, |inode| *by_inode.entry(inode).or_insert(*ids));
            self.files.insert(file, File { base: cells.clone(), ..File::default() });
            let since_ns = old.get(path).map_or(0, |name| name.since_ns);
            self.names.insert(path.clone(), Name { base: Some(file), changes: Vec::new(), since_ns });
        }
        Ok(())
    }

    /// The contents of each file that a name may lead to, and of each version.
    pub fn contents(&self, doubts: &Doubts) -> Vec<Cells> {
        let files = BTreeSet::from_iter(self.names.keys().flat_map(|path| self.targets(path, doubts)).flatten());
        files.iter().map(|file| self.files[file].newest()).chain(self.versions.values().map(|version| version.cells.clone())).collect()
    }
}

/// The property Ordered within one mount: if a change survives, so does everything that its mount had closed before.
#[derive(Default)]
struct Order<'a> {
    /// By author, the latest call that has survived and the earliest close that has not.
    survived: BTreeMap<Author, (Ticket, &'a str)>,
    vanished: BTreeMap<Author, (Ticket, &'a str)>,
    /// Every call that has survived, and the renames whose data has not.
    kept_calls: BTreeSet<Ticket>,
    hollow_renames: BTreeMap<Ticket, &'a str>,
}

impl<'a> Order<'a> {
    fn note<T>(&mut self, change: &Change<T>, has_survived: bool, path: &'a str) {
        let Some(author) = change.author else { return };
        if has_survived {
            self.kept_calls.insert(change.called);
        } else {
            self.hollow_renames.extend(change.renamed.map(|called| (called, path)));
        }
        if has_survived && !change.has_passed {
            let latest = self.survived.entry(author).or_default();
            *latest = (change.called, path).max(*latest);
        } else if let Some(closed) = change.closed.filter(|_| !has_survived) {
            let earliest = self.vanished.entry(author).or_insert((closed, path));
            *earliest = (closed, path).min(*earliest);
        }
    }

    fn check(&self) -> Result<(), Broken> {
        if let Some((called, path)) = self.hollow_renames.iter().find(|(called, _)| self.kept_calls.contains(called)) {
            return Err(("Ordered", format!("the rename at ticket {called} was kept without the data of {path}")));
        }
        for (author, (closed, earlier)) in &self.vanished {
            if let Some((called, later)) = self.survived.get(author).filter(|(called, _)| called > closed) {
                let why =
                    format!("author {author} lost {earlier}, closed at ticket {closed}, but kept its change of {later} at ticket {called}");
                return Err(("Ordered", why));
            }
        }
        Ok(())
    }
}
