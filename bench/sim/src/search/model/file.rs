//! The reference state of one file and of one name: a checked value, and the changes since that check.

use crate::content::WriteId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A moment of a run.
pub type Ticket = u64;
/// A session of a mount, as an index into [`super::Model::sessions`].
pub type Author = usize;
/// The sessions that have ended, or may have.
pub type Lost = BTreeSet<Author>;
pub type Cells = Arc<[WriteId]>;

/// A cell that was copied from a source in doubt. It may have any write.
pub const ANY: WriteId = WriteId::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The call has not returned, or the store is still in a mapped page.
    Pending,
    Done,
    /// The call has failed. It may take effect at any time before the next audit.
    Unsure,
}

#[derive(Debug, Clone)]
pub struct Change<T> {
    pub what: T,
    /// `None` if the change is durable once it is done.
    pub author: Option<Author>,
    pub called: Ticket,
    pub answered: Ticket,
    pub outcome: Outcome,
    /// The property that has promised to keep it, even if its author is lost.
    pub cover: Option<&'static str>,
    /// From then on, no later change of its author survives without it.
    pub closed: Option<Ticket>,
    /// The call of a rename that made its file replace another. That rename does not survive without it.
    pub renamed: Option<Ticket>,
    /// Its author has synced it, which may pass earlier changes of other files. So may what frees space after a refusal,
    /// and a file that returns from an archive.
    pub has_passed: bool,
    /// It is a write that may begin within the file.
    pub is_overwrite: bool,
    /// Its running session has recorded a loss that may include it. A descriptor that was open then must report that.
    pub may_be_dropped: bool,
}

impl<T> Change<T> {
    pub fn new(what: T, author: Option<Author>, called: Ticket) -> Change<T> {
        Change {
            what,
            author,
            called,
            answered: Ticket::MAX,
            outcome: Outcome::Pending,
            cover: None,
            closed: None,
            renamed: None,
            has_passed: false,
            is_overwrite: false,
            may_be_dropped: false,
        }
    }

    /// Whether every reader must see it.
    pub fn is_certain(&self, lost: &Lost) -> bool {
        self.outcome == Outcome::Done
            && !self.may_be_dropped
            && (self.cover.is_some() || self.author.is_none_or(|author| !lost.contains(&author)))
    }

    /// Whether its session has ended before anything promised to keep it.
    pub fn is_lost(&self, lost: &Lost) -> bool {
        self.cover.is_none() && self.author.is_some_and(|author| lost.contains(&author))
    }

    /// The property that its absence breaks.
    fn promise(&self) -> &'static str {
        self.cover.unwrap_or(if self.author.is_some() { "Told" } else { "Kept" })
    }

    /// Makes it part of a state that was taken at some moment after `since`.
    pub fn freeze(&mut self, since: Ticket, lost: &Lost) {
        if !self.is_certain(lost) || self.answered > since {
            self.outcome = Outcome::Unsure;
        }
        (self.author, self.cover) = (None, None);
    }

    fn describe(&self) -> String {
        format!("the change at ticket {} (author {:?}, covered by {:?})", self.called, self.author, self.cover)
    }
}

/// Places and lengths are in cells.
#[derive(Debug, Clone)]
pub enum Edit {
    Write {
        at: usize,
        len: usize,
        id: WriteId,
    },
    /// Through a mapping.
    Store {
        at: usize,
        id: WriteId,
    },
    Copy {
        at: usize,
        cells: Cells,
    },
    Punch {
        at: usize,
        len: usize,
    },
    /// A punch that also extends the file.
    Zero {
        at: usize,
        len: usize,
    },
    Resize(usize),
}

impl std::fmt::Display for Edit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Edit::Copy { at, cells } = self { write!(f, "Copy {{ at: {at}, len: {} }}", cells.len()) } else { write!(f, "{self:?}") }
    }
}

impl Edit {
    fn cell(&self, n: usize) -> Option<WriteId> {
        match self {
            Edit::Write { at, len, id } => (n >= *at && n < at + len).then_some(*id),
            Edit::Store { at, id } => (n == *at).then_some(*id),
            Edit::Copy { at, cells } => cells.get(n.checked_sub(*at)?).copied(),
            Edit::Punch { at, len } | Edit::Zero { at, len } => (n >= *at && n < at + len).then_some(0),
            Edit::Resize(len) => (n >= *len).then_some(0),
        }
    }

    fn size(&self, before: usize) -> usize {
        match self {
            Edit::Write { at, len, .. } | Edit::Zero { at, len } if *len > 0 => before.max(at + len),
            Edit::Copy { at, cells } if !cells.is_empty() => before.max(at + cells.len()),
            Edit::Resize(len) => *len,
            _ => before,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct File {
    pub base: Cells,
    pub changes: Vec<Change<Edit>>,
    /// When a call on it last reported an error.
    pub failed: Ticket,
    /// The session that has created and closed it on a mount with archives, and the number of its changes at that close.
    pub closed_new: Option<(Author, usize)>,
}

impl File {
    /// The session whose mount can still send whatever of it is not committed.
    pub fn keeper(&self) -> Option<Author> {
        let (author, count) = self.closed_new?;
        let is_own = |change: &Change<Edit>| change.author == Some(author) && change.outcome == Outcome::Done;
        (self.changes.len() == count && self.changes.iter().all(is_own)).then_some(author)
    }

    /// The least and the greatest size.
    pub fn sizes(&self, lost: &Lost) -> (usize, usize) {
        self.changes.iter().fold((self.base.len(), self.base.len()), |(least, most), change| {
            let after = (change.what.size(least), change.what.size(most));
            if change.is_certain(lost) { after } else { (least.min(after.0), most.max(after.1)) }
        })
    }

    /// The contents, if only one value is possible.
    pub fn contents(&self, lost: &Lost) -> Option<Cells> {
        self.changes.iter().all(|change| change.is_certain(lost)).then(|| self.newest())
    }

    /// The contents if every change has taken effect.
    pub fn newest(&self) -> Cells {
        if self.changes.is_empty() {
            return self.base.clone();
        }
        let size = self.changes.iter().fold(self.base.len(), |size, change| change.what.size(size));
        let cell = |n| self.changes.iter().rev().find_map(|change| change.what.cell(n)).or(self.base.get(n).copied());
        (0..size).map(|n| cell(n).unwrap_or(0)).collect()
    }

    /// Judges what a read of the whole file has returned.
    pub fn check(&self, seen: &[WriteId], lost: &Lost) -> Result<(), crate::Broken> {
        if self.changes.is_empty() && *self.base == *seen {
            return Ok(());
        }

        let certain = Vec::from_iter(self.changes.iter().map(|change| change.is_certain(lost)));
        let (least, most) = self.sizes(lost);
        if !(least..=most).contains(&seen.len()) {
            let newest = self.changes.iter().rfind(|change| change.is_certain(lost) && change.what.size(seen.len()) != seen.len());
            let why = format!("it has {} cells, not {least} to {most}; {}", seen.len(), newest.map(Change::describe).unwrap_or_default());
            return Err((newest.map_or("Kept", Change::promise), why));
        }

        'cells: for (n, id) in seen.iter().enumerate() {
            let mut hiding = None;
            for (change, is_certain) in self.changes.iter().zip(&certain).rev() {
                let Some(value) = change.what.cell(n) else { continue };
                if (value == *id || value == ANY) && (hiding.is_none() || change.outcome == Outcome::Unsure) {
                    continue 'cells;
                }
                hiding = hiding.or(is_certain.then_some((change, value)));
            }

            let base = self.base.get(n).copied().unwrap_or(0);
            match hiding {
                Some((change, value)) => {
                    return Err((change.promise(), format!("cell {n} has write {id}, not {value} of {}", change.describe())));
                }
                None if base != *id && base != ANY => return Err(("Kept", format!("cell {n} has write {id}, not {base}"))),
                None => {}
            }
        }
        Ok(())
    }

    /// Each finished write with whether `seen` proves that it has survived, or that it has not.
    pub fn survivals<'a>(&'a self, seen: &'a [WriteId]) -> impl Iterator<Item = (&'a Change<Edit>, bool)> {
        self.changes.iter().enumerate().filter(|(_, change)| change.outcome == Outcome::Done && !change.may_be_dropped).flat_map(
            move |(index, change)| {
                let Edit::Write { at, len, id } = change.what else { return Vec::new() };
                let is_newest = |n: usize| self.changes[index + 1..].iter().all(|later| later.what.cell(n).is_none());
                let is_there = (at..at + len).any(|n| seen.get(n) == Some(&id));
                let is_missing = (at..at + len).any(|n| seen.get(n) != Some(&id) && is_newest(n));
                [(change, true)].into_iter().filter(|_| is_there).chain(is_missing.then_some((change, false))).collect()
            },
        )
    }
}

/// An index into [`super::Tree::files`].
pub type FileId = usize;
/// The files that a name may lead to. `None` is no file.
pub type Targets = Vec<Option<FileId>>;

#[derive(Debug, Clone, Default)]
pub struct Name {
    pub base: Option<FileId>,
    pub changes: Vec<Change<Targets>>,
    /// No file that it may lead to has had this name before that time.
    pub since_ns: u64,
}

impl Name {
    /// Every file that it has led to since the last audit.
    pub fn files(&self) -> impl Iterator<Item = FileId> {
        self.changes.iter().flat_map(|change| &change.what).chain([&self.base]).flatten().copied()
    }

    pub fn targets(&self, lost: &Lost) -> Targets {
        let newest = self.changes.iter().rposition(|change| change.is_certain(lost));
        let possible =
            self.changes.iter().enumerate().filter(|(index, change)| Some(*index) >= newest || change.outcome == Outcome::Unsure);
        let targets = possible.flat_map(|(_, change)| change.what.clone()).chain(newest.is_none().then_some(self.base));
        BTreeSet::from_iter(targets).into_iter().collect()
    }

    pub fn promise(&self, lost: &Lost) -> &'static str {
        self.changes.iter().rfind(|change| change.is_certain(lost)).map_or("Kept", Change::promise)
    }
}
