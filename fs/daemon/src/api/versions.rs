//! Turns the entries of a path's history into the messages that the API and `holdfast versions` show.

use super::{FileVersion, VersionsPage};
use holdfast_objstore_proto::meta::{Fate, HistoryEntry, Kind};

impl VersionsPage {
    /// The entries that a restore has passed over as older are only counted.
    pub fn of(mut entries: Vec<HistoryEntry>, next: Option<Vec<u8>>) -> Self {
        let older = entries.extract_if(.., |entry| entry.fate == Some(Fate::Older)).count() as u64;
        Self { versions: entries.into_iter().map(describe).collect(), next, older }
    }
}

fn describe(entry: HistoryEntry) -> FileVersion {
    let kind = match entry.kind {
        None => "deleted",
        Some(Kind::File) => "file",
        Some(Kind::Dir) => "directory",
        Some(Kind::Symlink) => "symlink",
        Some(_) => "special",
    };

    let outcome = entry.fate.map(|fate| match fate {
        Fate::Restored => "restored",
        Fate::Overwritten => "overwritten",
        Fate::Changed => "changed",
        Fate::Blocked => "blocked",
        Fate::Skipped => "skipped",
        Fate::Withheld => "withheld",
        Fate::Purged => "purged",
        Fate::Kept | Fate::Older => "kept",
    });

    FileVersion {
        path: String::from_utf8_lossy(&entry.path).into(),
        raw_path: super::raw(&entry.path),
        version_id: entry.id.to_string(),
        kind: kind.into(),
        bytes: entry.size,
        created_ns: entry.created,
        current: entry.is_current,
        locked: entry.is_locked,
        incomplete: entry.is_incomplete,
        outcome: outcome.map(Into::into),
        nearest: entry.is_nearest.then_some(true),
        reason: entry.reason,
        caller: entry.caller.map(Into::into),
    }
}
