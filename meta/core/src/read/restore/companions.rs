//! Keeps a database together with its journal or log, and a repository with its locks.

use super::{Choice, Fit, Plan};
use crate::files::dir;
use crate::read::deletions::{Companion, PAUSE_NS, SQLITE_SUFFIXES};
use crate::state::fail::Done;
use crate::state::record::Dentry;
use crate::tracking::versions::tree::records;
use crate::tracking::versions::{History, Version, etag};
use holdfast_objstore_proto::meta::{Fate, Kind, Name, RestoreTarget};

/// The keys of the files that SQLite would apply to the file at `key`.
fn journals_of(key: &Name) -> impl Iterator<Item = Name> {
    let suffixes = SQLITE_SUFFIXES.into_iter().filter(|suffix| *suffix != b"-shm" && !records::is_record(key));
    suffixes.map(|suffix| Name::from([&key[..], suffix].concat()))
}

impl Plan<'_> {
    /// The version of a journal or a lock that belongs to the version of its main file, if that returns or both are skipped.
    pub(super) fn choose_with_main(&self, history: &History, companion: &Companion, own: Option<Choice>) -> Done<Option<Choice>> {
        let scope = &self.scope;
        let main_history = scope.history(&companion.main)?;
        let Some(main) = self.choose(&main_history)?.filter(|_| scope.contains(&companion.main)) else { return Ok(None) };
        let Some(choice) = self.choose_beside(history, companion, own, &main_history, main)? else { return Ok(None) };

        let follows = match self.fate(&main_history, main)? {
            Some(Fate::Restored | Fate::Overwritten) => true,
            Some(Fate::Skipped) => self.fate(history, choice)? == Some(Fate::Skipped),
            _ => self.has_returned(&main_history, main, history)?,
        };
        Ok(follows.then_some(choice))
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
        let is_removed_state = etag(scope.kv, of_main.version.ino)? == etag(scope.kv, main.version.ino)?;
        let Some(ino) = main.version.ino.filter(|_| is_removed_state) else { return Ok(None) };
        // A commit removes the journal while the database is there. `rm -r` takes the database first, because that is the older name.
        let has_outlived = removed.marker.sequence > of_main.marker.sequence;
        let is_recent = of_main.at.saturating_sub(removed.at) < PAUSE_NS && removed.at >= dir::inode(scope.kv, ino)?.mtime;
        let belongs = !removed.has_stayed && (has_outlived || companion.is_repeatable && is_recent);
        Ok(belongs.then_some(Choice { version: removed.version, fit: main.fit }))
    }

    /// Whether the main file has returned without its companion and is unchanged, as on an earlier page or after an interruption.
    fn has_returned(&self, main_history: &History, main: Choice, companion: &History) -> Done<bool> {
        let Some(head) = main_history.head.filter(|_| main.fit != Fit::Older) else { return Ok(false) };
        if !self.is_present(main_history, &main.version)? {
            return Ok(false);
        }
        if head.current.sequence >= self.scope.query.cursor.below {
            return Ok(true);
        }

        let has_left_before = companion.head.is_some_and(|of| of.current.ino.is_none() && of.current.sequence < head.current.sequence);
        match self.scope.last_removal(main_history)? {
            Some(removed) if has_left_before => self.is_present(main_history, &removed.version),
            _ => Ok(false),
        }
    }

    /// Whether a journal or a log lies beside the file, and this restore would leave it there.
    pub(super) fn has_foreign_journal(&self, main_history: &History, main: Choice) -> Done<bool> {
        let replaces = self.how.overwrites && self.how.target != RestoreTarget::All;
        for key in journals_of(main_history.key()) {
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

    /// Whether a journal or a log belongs to the version, and cannot return with it.
    pub(super) fn lacks_journal(&self, main_history: &History, main: Choice) -> Done<bool> {
        let scope = &self.scope;
        for key in journals_of(main_history.key()) {
            let history = scope.history(&key)?;
            if history.head.is_some()
                && let Some(companion) = scope.companion(&key)?
                && let Some(choice) = self.choose_beside(&history, &companion, self.choose(&history)?, main_history, main)?
                && let Some(ino) = choice.version.ino
                && dir::inode(scope.kv, ino)?.size > 0
                && self.stays_away(&history, choice)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A journal that has only been written since the version counts as present.
    fn stays_away(&self, history: &History, choice: Choice) -> Done<bool> {
        Ok(match self.fate(history, choice)? {
            Some(Fate::Restored | Fate::Overwritten) => false,
            Some(Fate::Skipped | Fate::Blocked) => true,
            _ => {
                let last = self.scope.last_removal(history)?;
                last.is_some_and(|removed| removed.version.sequence >= choice.version.sequence)
                    && !self.is_present(history, &choice.version)?
            }
        })
    }

    fn fate(&self, history: &History, choice: Choice) -> Done<Option<Fate>> {
        Ok(self.outcome(history, choice)?.map(|(fate, _)| fate))
    }

    fn is_present(&self, history: &History, version: &Version) -> Done<bool> {
        match self.scope.present(history.key())? {
            Ok(Some(present)) => self.scope.is_same(present, version),
            _ => Ok(false),
        }
    }
}
