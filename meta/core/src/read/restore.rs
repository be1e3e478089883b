//! Plans a restore of versions: which version each key gets, and what becomes of it.
//!
//! A choice depends only on the versions from before the first page. Later pages therefore know what earlier ones have restored.

use super::deletions::{Companion, PAUSE_NS, SQLITE_SUFFIXES};
use super::history::{HistoryQuery, Scope};
use crate::files::{dir, paths};
use crate::state::fail::{Done, invalid, split};
use crate::state::record::{Dentry, Inode, load};
use crate::state::{keys, level};
use crate::tracking::finished;
use crate::tracking::versions::tree::clearance::{self, Requester};
use crate::tracking::versions::tree::{self, Key, records};
use crate::tracking::versions::{History, Version};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{
    Fate, HISTORY_ITEMS_MAX, HistoryEntry, HistoryPage, Kind, MetaError, MetaResult, Name, RestoreTarget, Shape, TimeNs, VersionId,
    VersionRestore,
};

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

/// For one page of keys: the versions that the tree lacks, each with its fate.
pub fn plan_restore(
    kv: &dyn KvRead,
    query: &HistoryQuery,
    how: VersionRestore,
    now: TimeNs,
) -> Result<MetaResult<HistoryPage>, StateError> {
    let at = match how.target {
        RestoreTarget::At(at) => Some(at),
        RestoreTarget::Ago(span) => Some(query.cursor.began.saturating_sub(span)),
        _ => None,
    };
    split(Scope::for_restore(kv, query, now).and_then(|scope| Plan { scope, how, at }.page()))
}

impl Plan<'_> {
    fn page(&self) -> Done<HistoryPage> {
        let scope = &self.scope;
        let path = scope.query.path;
        let mut found = Vec::new();
        let next = match self.how.target {
            RestoreTarget::Version(_) => {
                found.extend(self.entry(&self.named_history()?)?);
                None
            }
            _ => scope.each_key(|history| self.entry(history).map(|entry| found.extend(entry)))?,
        };
        if next.is_some() {
            return Ok((found, next));
        }
        // A database that is named alone needs its log too.
        for suffix in SQLITE_SUFFIXES.iter().filter(|_| !path.is_empty()) {
            let key = Name::from([path, *suffix].concat());
            if scope.companion(&key)?.is_some() {
                found.extend(self.entry(&scope.history(&key)?)?);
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
            if self.choose(&history)?.is_some() {
                return Ok(history);
            }
        }
        Err(MetaError::NoSuchVersion.into())
    }

    fn entry(&self, history: &History) -> Done<Option<HistoryEntry>> {
        let own = self.choose(history)?;
        let (choice, outcome) = match (self.scope.companion(history.key())?, own) {
            (None, Some(own)) => (own, self.outcome(history, own)?),
            (None, None) => return Ok(None),
            (Some(companion), _) => match (self.choose_with_main(history, &companion, own)?, own) {
                (Some(choice), _) => (choice, self.outcome(history, choice)?),
                (None, Some(own)) => {
                    let why = "it returns only with the state of its database or repository that it belongs to, or if you name it";
                    (own, self.outcome(history, own)?.filter(|(fate, _)| *fate != Fate::Kept).map(|_| (Fate::Withheld, Some(why))))
                }
                (None, None) => return Ok(None),
            },
        };
        let Some((fate, reason)) = outcome else { return Ok(None) };
        let entry = self.scope.entry(history, &choice.version)?;
        Ok(Some(HistoryEntry { fate: Some(fate), is_nearest: choice.fit == Fit::Nearest, reason: reason.map(Into::into), ..entry }))
    }

    fn choose(&self, history: &History) -> Done<Option<Choice>> {
        let scope = &self.scope;
        let exact = |version| Choice { version, fit: Fit::Exact };
        let choice = match (self.how.target, self.at) {
            (_, Some(at)) => self.choose_at(history, at)?,
            (RestoreTarget::Version(id), _) => self.with_id(history, id)?.map(exact),
            (RestoreTarget::Last, _) => {
                let is_within = |at| scope.query.cursor.deletion.is_some_and(|(start, end)| (start..=end).contains(&at));
                match scope.last_removal(history)? {
                    Some(removed) if is_within(removed.at) && !removed.has_stayed => Some(exact(removed.version)),
                    _ => self.last_version(history)?.map(|version| Choice { version, fit: Fit::Older }),
                }
            }
            _ => self.last_version(history)?.map(exact),
        };
        match choice {
            Some(choice) if scope.is_visible(history, &choice.version)? => Ok(Some(choice)),
            _ => Ok(None),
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
                Some(later) if is_misdated || self.was_being_written(&later, at)? => nearest(later),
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

    /// Whether a file was at the path at the time `at`, although its first version is later. A finished file that is renamed was not.
    fn was_being_written(&self, version: &Version, at: TimeNs) -> Done<bool> {
        let Some(ino) = version.ino else { return Ok(false) };
        let inode = dir::inode(self.scope.kv, ino)?;
        let is_first = tree::versions_of(self.scope.kv, ino, 1)?.iter().all(|(_, sequence)| *sequence == version.sequence);
        Ok(inode.btime <= at && is_first && (inode.mtime > at || version.created.saturating_sub(inode.btime) < finished::QUIET_NS))
    }

    /// The version of a journal or a lock that belongs to the version of its main file, if that returns.
    fn choose_with_main(&self, history: &History, companion: &Companion, own: Option<Choice>) -> Done<Option<Choice>> {
        let scope = &self.scope;
        let main_history = scope.history(&companion.main)?;
        let Some(main) = self.choose(&main_history)?.filter(|_| scope.contains(&companion.main)) else { return Ok(None) };
        if !self.returns(&main_history, main)? {
            return Ok(None);
        }
        self.choose_beside(history, companion, own, &main_history, main)
    }

    /// The version of a journal or a lock that belongs to `main`.
    fn choose_beside(
        &self,
        history: &History,
        companion: &Companion,
        own: Option<Choice>,
        main_history: &History,
        main: Choice,
    ) -> Done<Option<Choice>> {
        let scope = &self.scope;
        if self.at.is_some() && main.fit == Fit::Exact && own.is_none_or(|own| own.fit == Fit::Exact) {
            return Ok(own);
        }
        let (Some(of_main), Some(removed)) = (scope.last_removal(main_history)?, scope.last_removal(history)?) else { return Ok(None) };
        let Some(ino) = main.version.ino.filter(|_| of_main.version.sequence == main.version.sequence) else { return Ok(None) };
        // A commit removes the journal while the database is there. `rm -r` takes the database first, because that is the older name.
        let has_outlived = removed.marker.sequence > of_main.marker.sequence;
        let is_recent = of_main.at.saturating_sub(removed.at) < PAUSE_NS && removed.at >= dir::inode(scope.kv, ino)?.mtime;
        let belongs = !removed.has_stayed && (has_outlived || companion.is_repeatable && is_recent);
        if belongs && scope.is_visible(history, &removed.version)? {
            return Ok(Some(Choice { version: removed.version, fit: main.fit }));
        }
        Ok(None)
    }

    /// Whether this restore brings the version back, or has done so on an earlier page.
    fn returns(&self, history: &History, choice: Choice) -> Done<bool> {
        if matches!(self.outcome(history, choice)?, Some((Fate::Restored | Fate::Overwritten, _))) {
            return Ok(true);
        }
        let is_new = history.head.is_some_and(|head| head.current.sequence >= self.scope.query.cursor.below);
        match self.scope.present(history.key())? {
            Ok(Some(present)) if is_new && choice.fit != Fit::Older => self.scope.is_same(present, &choice.version),
            _ => Ok(false),
        }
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
        let is_last = self.last_version(history)?.is_some_and(|last| last.sequence == version.sequence);
        if (fate == Fate::Overwritten || !is_last) && self.has_foreign_journal(history, Choice { version, fit })? {
            return Ok(Some((Fate::Skipped, Some("SQLite would apply the present journal or log to it; move that away first"))));
        }
        let requester = Requester::Command { overwrites: self.how.overwrites, began: scope.query.cursor.began, user: scope.query.user };
        Ok(Some(match clearance::check(scope.kv, scope.bucket, &scope.record, history, &version, requester)? {
            Err(why) => (Fate::Skipped, Some(why)),
            Ok(clearance) if clearance.narrowed.is_empty() && !clearance.is_limited => (fate, None),
            Ok(_) if !level::has_undelete(scope.kv)? => {
                (Fate::Skipped, Some("its rights or those of its directory must be narrowed, which needs `holdfast admin upgrade`"))
            }
            Ok(clearance) if clearance.is_limited => (fate, Some("it returns with fewer rights than it had")),
            Ok(_) => (fate, Some("a directory above it loses the rights that the former one did not give")),
        }))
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

    /// Whether a journal or a log lies beside the file, and this restore would leave it there.
    fn has_foreign_journal(&self, main_history: &History, main: Choice) -> Done<bool> {
        let key = main_history.key();
        let replaces = self.how.overwrites && self.how.target != RestoreTarget::All;
        for suffix in SQLITE_SUFFIXES.iter().filter(|suffix| **suffix != b"-shm" && !records::is_record(key)) {
            let key = Name::from([&key[..], *suffix].concat());
            let Ok(Some(present @ Dentry { kind: Kind::File, .. })) = self.scope.present(&key)? else { continue };
            let Some(companion) = self.scope.companion(&key)? else { continue };
            let history = self.scope.history(&key)?;
            let is_replaced = match self.choose_beside(&history, &companion, self.choose(&history)?, main_history, main)? {
                Some(Choice { version, fit: Fit::Exact }) => replaces || self.scope.is_same(present, &version)?,
                _ => false,
            };
            if !is_replaced && dir::inode(self.scope.kv, present.ino)?.size > 0 {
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
                && scope.is_visible(&history, &version)?
            {
                found.push(HistoryEntry {
                    id,
                    is_current: true,
                    fate: Some(Fate::Kept),
                    is_nearest: true,
                    ..scope.entry(&history, &version)?
                });
            }
        }
        Ok(())
    }
}
