//! Plans a restore of versions: which version each key gets, and what becomes of it.
//!
//! A choice depends only on the versions from before the first page. Later pages therefore know what earlier ones have restored.
//! A user's restore makes the same choices as an administrator's, and reports those that it may not carry out.

mod companions;
mod report;

use super::births::Births;
use super::deletions::{Removed, SQLITE_SUFFIXES};
use super::history::{HistoryQuery, Scope};
use crate::files::{dir, paths};
use crate::state::fail::{Done, invalid, split};
use crate::state::record::{Inode, load};
use crate::state::{keys, level};
use crate::tracking::finished;
use crate::tracking::versions::tree::clearance::{self, Requester};
use crate::tracking::versions::tree::{self, Key, records};
use crate::tracking::versions::{History, Version, etag};
use crate::{KvRead, StateError};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{
    Fate, HISTORY_ITEMS_MAX, HistoryEntry, HistoryPage, Kind, MetaError, MetaResult, Name, RestoreTarget, Shape, TimeNs, VersionId,
    VersionRestore,
};
use std::cell::Cell;

/// A version whose date lies this far after its end is from a clock that was ahead.
const SKEW_MAX_NS: TimeNs = 60_000_000_000;
/// The unfinished files that a restore looks at.
const UNFINISHED_MAX: usize = 10_000;

#[derive(Clone, Copy)]
struct Choice {
    version: Version,
    fit: Fit,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fit {
    Exact,
    /// The file was being written at the wanted time, or a wrong clock has dated it.
    Nearest,
    /// The latest deletion has not removed it.
    Older,
}

type Outcome = (Fate, Option<&'static str>);

struct Plan<'a> {
    scope: Scope<'a>,
    how: VersionRestore,
    at: Option<TimeNs>,
    births: Option<&'a Births>,
    lacks_births: Cell<bool>,
}

impl<'a> Scope<'a> {
    pub fn for_restore(kv: &'a dyn KvRead, query: &'a HistoryQuery<'a>, now: TimeNs) -> Done<Self> {
        let scope = Self::new(kv, query.bucket, query, now)?;
        crate::commands::replication::check_writable(kv, query.bucket)?;
        if scope.record.shape == Shape::Flat {
            return invalid("this is a flat bucket; restore its versions over S3, for example with `mc undo`");
        }
        Ok(scope)
    }
}

/// The time that a restore asks for, if it names one.
pub(super) fn moment(query: &HistoryQuery, how: VersionRestore) -> Option<TimeNs> {
    match how.target {
        RestoreTarget::At(at) => Some(at),
        RestoreTarget::Ago(span) => Some(query.cursor.began.saturating_sub(span)),
        _ => None,
    }
}

/// For one page of keys: the versions that the tree lacks, each with its fate. `None` if it needs `births`, which few pages do.
pub fn plan_restore(
    kv: &dyn KvRead,
    query: &HistoryQuery,
    how: VersionRestore,
    births: Option<&Births>,
    now: TimeNs,
) -> Result<MetaResult<Option<HistoryPage>>, StateError> {
    split(Scope::for_restore(kv, query, now).and_then(|scope| {
        let plan = Plan { scope, how, at: moment(query, how), births, lacks_births: Cell::new(false) };
        let page = plan.page()?;
        Ok((!plan.lacks_births.get()).then_some(page))
    }))
}

impl Plan<'_> {
    fn page(&self) -> Done<HistoryPage> {
        let scope = &self.scope;
        let path = scope.query.path;
        let mut found = Vec::new();
        let next = match self.how.target {
            RestoreTarget::Version(_) => {
                self.add(&self.named_history()?, &mut found)?;
                None
            }
            _ => scope.each_key(|history| self.add(history, &mut found))?,
        };
        if next.is_some() {
            return Ok((found, next));
        }
        // A database that is named alone needs its log too.
        for suffix in SQLITE_SUFFIXES.iter().filter(|_| !path.is_empty()) {
            let key = Name::from([path, *suffix].concat());
            if scope.companion(&key)?.is_some() {
                self.add(&scope.history(&key)?, &mut found)?;
            }
        }
        self.add_unversioned(&mut found)?;
        Ok((found, None))
    }

    /// The key of the path that has the requested version.
    fn named_history(&self) -> Done<History> {
        let path = self.scope.query.path;
        for key in [Name::copy_from_slice(path), records::key(path, Kind::Dir), records::key(path, Kind::Symlink)] {
            let history = self.scope.history(&key)?;
            if let Some(choice) = self.choose(&history)?
                && self.scope.is_visible(&history, &choice.version)?
            {
                return Ok(history);
            }
        }
        Err(MetaError::NoSuchVersion.into())
    }

    fn add(&self, history: &History, found: &mut Vec<HistoryEntry>) -> Done<()> {
        let own = self.choose(history)?;
        let (choice, outcome) = match (self.scope.companion(history.key())?, own) {
            (None, Some(own)) => (own, self.outcome(history, own)?),
            (None, None) => return Ok(()),
            (Some(companion), _) => match (self.choose_with_main(history, &companion, own)?, own) {
                (Some(choice), _) => (choice, self.outcome(history, choice)?),
                (None, Some(own)) => {
                    let why = "it returns only with the state of its database or repository that it belongs to, or if you name it";
                    (own, self.outcome(history, own)?.filter(|(fate, _)| *fate != Fate::Kept).map(|_| (Fate::Withheld, Some(why))))
                }
                (None, None) => return Ok(()),
            },
        };
        let Some((fate, reason)) = outcome else { return Ok(()) };
        let entry = self.scope.entry(history, &choice.version)?;
        let entry = HistoryEntry { fate: Some(fate), is_nearest: choice.fit == Fit::Nearest, reason: reason.map(Into::into), ..entry };
        self.scope.report(history, &choice.version, entry, found)
    }

    fn choose(&self, history: &History) -> Done<Option<Choice>> {
        let exact = |version| Choice { version, fit: Fit::Exact };
        Ok(match (self.how.target, self.at) {
            (_, Some(at)) => self.choose_at(history, at)?,
            (RestoreTarget::Version(id), _) => self.with_id(history, id)?.map(exact),
            (RestoreTarget::Last, _) => match self.scope.last_removal(history)? {
                Some(removed) if self.is_undone(history, &removed)? => Some(exact(removed.version)),
                _ => self.last_version(history)?.map(|version| Choice { version, fit: Fit::Older }),
            },
            _ => self.last_version(history)?.map(exact),
        })
    }

    /// Whether `--last` covers the removal. After a user's own deletion, the user hears of the later ones that it cannot undo.
    fn is_undone(&self, history: &History, removed: &Removed) -> Done<bool> {
        let scope = &self.scope;
        match scope.query.cursor.deletion {
            Some((start, _)) if removed.has_stayed || removed.at < start => Ok(false),
            Some((_, end)) => Ok(removed.at <= end || !scope.is_visible(history, &removed.version)? && scope.counts(history, removed)?),
            None => Ok(false),
        }
    }

    fn with_id(&self, history: &History, id: VersionId) -> Done<Option<Version>> {
        let Scope { kv, bucket, record, query, .. } = &self.scope;
        if self.scope.path_of(history.key()) != query.path {
            return Ok(None);
        }
        Ok(Key::load(*kv, *bucket, record, history.key())?.find(*kv, Some(id))?.map(|(_, version)| version).filter(|v| v.ino.is_some()))
    }

    fn last_version(&self, history: &History) -> Done<Option<Version>> {
        let below = self.scope.query.cursor.below;
        Ok(history.newest(self.scope.kv, |version| version.ino.is_some() && version.sequence < below)?)
    }

    fn choose_at(&self, history: &History, at: TimeNs) -> Done<Option<Choice>> {
        let kv = self.scope.kv;
        let mut versions = history.newest_first(kv, self.scope.query.cursor.below).peekable();
        let mut is_deleted = None;
        let mut found = None;
        let mut later = None;
        let mut is_misdated = false;

        while let Some(version) = versions.next().transpose()? {
            is_deleted.get_or_insert(version.ino.is_none());
            let latest = version.superseded.unwrap_or(self.scope.now).saturating_add(SKEW_MAX_NS);
            let mut date = version.created;
            if date > latest {
                // The end of the version before it is the start of this one.
                date = versions.peek().and_then(|older| older.as_ref().ok()?.superseded).unwrap_or(date);
            }
            if date <= at {
                found = Some(version);
                break;
            }
            is_misdated = date > latest || is_misdated && date > self.scope.now;
            later = Some(version);
        }

        let is_file = !records::is_record(history.key());
        let nearest = |version| Some(Choice { version, fit: Fit::Nearest });
        let later = later.filter(|later| is_file && later.ino.is_some());
        let Some(version @ Version { ino: Some(ino), .. }) = found else {
            return Ok(match later {
                Some(later) if is_misdated || self.was_being_written(history, &later, at)? => nearest(later),
                _ => None,
            });
        };

        // A file's versions move to a copy at its next write, so the copy's ctime is the end of their contents.
        let inode = dir::inode(kv, ino)?;
        let is_outdated = is_file && tree::is_unseen(&inode) && inode.ctime <= at;
        Ok(match later {
            // An earlier version is safer for an overwrite, because the later one may have the damage.
            Some(later) if is_outdated && is_deleted == Some(true) && later.created.abs_diff(at) < at.abs_diff(inode.ctime) => {
                nearest(later)
            }
            _ if is_outdated || is_file && is_misdated => nearest(version),
            _ => Some(Choice { version, fit: Fit::Exact }),
        })
    }

    /// Whether a file was at the path at the time `at`, although its first version there is later. One that had a version then was not.
    fn was_being_written(&self, history: &History, version: &Version, at: TimeNs) -> Done<bool> {
        let kv = self.scope.kv;
        let Some(ino) = version.ino else { return Ok(false) };
        let inode = dir::inode(kv, ino)?;
        let is_first = tree::versions_of(kv, ino, 1)?.iter().all(|(_, sequence)| *sequence == version.sequence);
        let was_busy = inode.mtime > at || version.created.saturating_sub(inode.btime) < finished::QUIET_NS;
        if inode.btime > at || !is_first || !was_busy {
            return Ok(false);
        }

        // A restored file keeps its birth time, and its mtime can be any.
        if let [_, older] = history.below(kv, version.sequence, 2)?[..]
            && etag(kv, older.ino)? == etag(kv, version.ino)?
        {
            return Ok(false);
        }

        self.lacks_births.set(self.births.is_none());
        Ok(self.births.is_some_and(|births| !births.contains(inode.btime)))
    }

    /// `None` if there is nothing to do and nothing to say.
    fn outcome(&self, history: &History, Choice { version, fit }: Choice) -> Done<Option<Outcome>> {
        let scope = &self.scope;
        let Some(ino) = version.ino else { return Ok(None) };
        let is_undeletion = matches!(self.how.target, RestoreTarget::All | RestoreTarget::Last);
        if is_undeletion && self.is_outdated(history)? {
            return Ok(None);
        }

        let fate = match scope.present(&scope.path_of(history.key()))? {
            Ok(Some(_)) if fit == Fit::Older || self.how.target == RestoreTarget::All => return Ok(None),
            _ if fit == Fit::Older => return Ok(Some((Fate::Older, None))),
            Ok(None) => Fate::Restored,
            Ok(Some(present)) if scope.is_same(present, &version)? => {
                return Ok(if fit == Fit::Nearest { Some((Fate::Kept, None)) } else { None });
            }
            Ok(Some(present)) if present.kind == dir::inode(scope.kv, ino)?.kind() => match self.how.overwrites {
                true => Fate::Overwritten,
                false => return Ok(Some((Fate::Changed, None))),
            },
            Ok(Some(_)) | Err(_) => return Ok(Some((Fate::Blocked, None))),
        };

        if !scope.is_visible(history, &version)? {
            return Ok(Some((Fate::Skipped, Some("it belongs to another user; that user or root can restore it"))));
        }
        let is_last = self.last_version(history)?.is_some_and(|last| last.sequence == version.sequence);
        if (fate == Fate::Overwritten || !is_last) && self.has_foreign_journal(history, Choice { version, fit })? {
            return Ok(Some((Fate::Skipped, Some("SQLite would apply the present journal or log to it; move that away first"))));
        }

        let outcome = self.cleared(history, &version, fate)?;
        if outcome.0 == fate && self.lacks_journal(history, Choice { version, fit })? {
            return Ok(Some((Fate::Skipped, Some("its journal or log cannot return, so it would lack commits or be damaged"))));
        }
        Ok(Some(outcome))
    }

    /// What the rights make of a version that would otherwise have this fate.
    fn cleared(&self, history: &History, version: &Version, fate: Fate) -> Done<Outcome> {
        let Scope { kv, bucket, record, query, .. } = &self.scope;
        let requester = Requester::Command { overwrites: self.how.overwrites, began: query.cursor.began, user: query.user };
        let check_at = |level| clearance::check_at(level, *kv, *bucket, record, history, version, requester);
        let level = level::format_level(*kv)?;

        Ok(match check_at(level)? {
            Err(_) if level < FormatLevel::NEWEST && check_at(FormatLevel::NEWEST)?.is_ok() => {
                (Fate::Skipped, Some("its owner or group differs from the present one, which needs `holdfast admin upgrade`"))
            }
            Err(clearance::UNKNOWN_OWNER_BELOW_LEVEL_9) => (Fate::Skipped, Some(clearance::UNKNOWN_OWNER)),
            Err(why) => (Fate::Skipped, Some(why)),
            Ok(clearance) if clearance.changes_owner => (fate, Some("it returns to its former owner; the present file stays as a version")),
            Ok(clearance) if clearance.changes_group => {
                (fate, Some("a directory returns with your group, because you are not in its former one"))
            }
            Ok(clearance) if clearance.narrowed.is_empty() && !clearance.is_limited => (fate, None),
            Ok(_) if !level::has_undelete(*kv)? => {
                (Fate::Skipped, Some("its rights or those of its directory must be narrowed, which needs `holdfast admin upgrade`"))
            }
            Ok(clearance) if clearance.is_limited => (fate, Some("it returns with fewer rights than it had")),
            Ok(_) => (fate, Some("a directory above it loses the rights that the former one did not give")),
        })
    }

    /// Whether something of another kind had the path after this key's last version.
    fn is_outdated(&self, history: &History) -> Done<bool> {
        let path = self.scope.path_of(history.key());
        let last = |history: &History| history.head.map(|head| head.current.sequence);
        for key in [records::key(&path, Kind::Dir), records::key(&path, Kind::Symlink), path] {
            if key != *history.key() && last(&self.scope.history(&key)?) > last(history) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Names the files that have been open since before the wanted time, and that have no version to go back to.
    fn add_unversioned(&self, found: &mut Vec<HistoryEntry>) -> Done<()> {
        let scope = &self.scope;
        let Some(at) = self.at else { return Ok(()) };
        let end = found.len() + HISTORY_ITEMS_MAX;
        for (ino, row) in finished::unfinished(scope.kv, InodeId(0), UNFINISHED_MAX)? {
            if found.len() < end
                && row.since <= at
                && load::<Inode>(scope.kv, &keys::inode(ino))?.is_some_and(|inode| inode.bucket == scope.bucket)
                && let Some(link) = paths::links(scope.kv, ino, &[], 1)?.pop()
                && let Some(path) = paths::path(scope.kv, scope.record.root, link.dir, &link.name)?.filter(|path| scope.contains(path))
                && let Key { history, pending: Some((id, version)), .. } = Key::load(scope.kv, scope.bucket, &scope.record, &path)?
                && self.choose(&history)?.is_none()
            {
                let entry = scope.entry(&history, &version)?;
                let entry = HistoryEntry { id, is_current: true, fate: Some(Fate::Kept), is_nearest: true, ..entry };
                scope.report(&history, &version, entry, found)?;
            }
        }
        Ok(())
    }
}
