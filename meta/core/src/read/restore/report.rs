//! Tells a user of every difference that a restore leaves, without a name that the user could not list.

use crate::read::history::Scope;
use crate::state::fail::Done;
use crate::tracking::versions::tree::clearance::{self, Sight};
use crate::tracking::versions::{History, Version};
use holdfast_objstore_proto::meta::{Fate, HistoryEntry, Kind, Name, VersionId};

impl Scope<'_> {
    /// Adds to a page what the requester may know of the version's entry.
    pub(super) fn report(&self, history: &History, version: &Version, entry: HistoryEntry, page: &mut Vec<HistoryEntry>) -> Done<()> {
        let (end, is_readable) = match (self.sight(history, version)?, entry.fate) {
            (Sight::Nothing, _) | (Sight::Foreign, Some(Fate::Older)) | (Sight::Behind(_), Some(Fate::Older | Fate::Withheld)) => {
                return Ok(());
            }
            (Sight::Own, _) => (None, true),
            (Sight::Foreign, _) => (self.concealing_directory(history, version)?, true),
            (Sight::Behind(end), _) => match self.concealing_directory(history, version)? {
                Some(above) if above < end => (Some(above), true),
                _ => (Some(end), false),
            },
        };
        let Some(end) = end else {
            page.push(entry);
            return Ok(());
        };
        // The user has named the concealed entry. An answer would confirm a guess.
        if end < self.query.path.len() || entry.fate == Some(Fate::Withheld) {
            return Ok(());
        }

        let fate = if matches!(entry.fate, Some(Fate::Changed | Fate::Kept)) { Fate::Kept } else { Fate::Skipped };
        let path = entry.path.slice(..end);
        let covers = |other: &HistoryEntry| other.path == path && [Some(fate), Some(Fate::Skipped)].contains(&other.fate);
        if !page.iter().rev().any(|other| other.kind == Some(Kind::Dir) && covers(other)) {
            page.push(summary(path, fate, is_readable));
        }
        Ok(())
    }

    fn concealing_directory(&self, history: &History, version: &Version) -> Done<Option<usize>> {
        let Some(user) = self.query.user else { return Ok(None) };
        clearance::concealing_directory(self.kv, self.bucket, &self.record, history, version, user)
    }
}

/// It has nothing of the versions below the directory.
fn summary(path: Name, fate: Fate, is_readable: bool) -> HistoryEntry {
    let reason = match fate {
        _ if is_readable => "something that was in this directory does not return, and its name may have been private",
        Fate::Skipped => "you cannot read this directory, and something in it does not return",
        _ => "you cannot read this directory, and something in it has other contents",
    };
    HistoryEntry {
        key: Name::new(),
        sequence: 0,
        path,
        id: VersionId::Null,
        kind: Some(Kind::Dir),
        size: 0,
        created: 0,
        is_current: false,
        is_locked: false,
        is_incomplete: false,
        fate: Some(fate),
        is_nearest: false,
        reason: Some(reason.into()),
        caller: None,
    }
}
