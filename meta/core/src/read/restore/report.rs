//! Tells a user of every difference that a restore leaves, without a name that the user could not list.

use crate::read::history::Scope;
use crate::state::fail::Done;
use crate::tracking::versions::tree::clearance::Sight;
use crate::tracking::versions::{History, Version};
use holdfast_objstore_proto::meta::{Fate, HistoryEntry, Kind, Name, VersionId};

impl Scope<'_> {
    /// Adds to a page what the requester may know of the version's entry.
    pub(super) fn report(&self, history: &History, version: &Version, entry: HistoryEntry, page: &mut Vec<HistoryEntry>) -> Done<()> {
        let (end, fate) = match (self.sight(history, version)?, entry.fate) {
            (Sight::Nothing, _) | (Sight::Foreign, Some(Fate::Older)) | (Sight::Behind(_), Some(Fate::Older | Fate::Withheld)) => {
                return Ok(());
            }
            (Sight::Own | Sight::Foreign, _) => {
                page.push(entry);
                return Ok(());
            }
            (Sight::Behind(end), Some(Fate::Changed | Fate::Kept)) => (end, Fate::Kept),
            (Sight::Behind(end), _) => (end, Fate::Skipped),
        };

        let path = entry.path.slice(..end);
        let covers = |other: &HistoryEntry| other.path == path && [Some(fate), Some(Fate::Skipped)].contains(&other.fate);
        if !page.iter().rev().any(|other| other.kind == Some(Kind::Dir) && covers(other)) {
            page.push(unreadable_directory(path, fate));
        }
        Ok(())
    }
}

/// It has nothing of the versions below the directory.
fn unreadable_directory(path: Name, fate: Fate) -> HistoryEntry {
    let reason = match fate {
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
    }
}
