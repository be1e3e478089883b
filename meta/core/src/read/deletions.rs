//! Finds the latest deletion at and below a path, and the files that belong to a database or a repository.
//!
//! No command says which removals one `rm -r` has made. A deletion is therefore a run of removals without a pause, however long it lasts.

use super::history::{HistoryQuery, Scope};
use crate::commands::object;
use crate::files::dir;
use crate::state::fail::{Done, split};
use crate::state::record::Dentry;
use crate::tracking::versions::tree::clearance::Sight;
use crate::tracking::versions::tree::records;
use crate::tracking::versions::{History, Leaving, Version, etag};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{HistoryCursor, Kind, MetaResult, Name, TimeNs};
use std::collections::BTreeMap;
use std::ops::Range;

const MILLISECOND: TimeNs = 1_000_000;
/// A pause of three seconds always ends a deletion, and one of two seconds never does.
pub(super) const PAUSE_NS: TimeNs = 2500 * MILLISECOND;
/// A removal whose commit took this long has met an outage, which has held up the next removal too. A longer delay is a wrong clock.
const STALLED_NS: Range<TimeNs> = 3500 * MILLISECOND..600_000 * MILLISECOND;
/// The keys come in another order than their times. This many parts make up a deletion of two days.
const PARTS_MAX: usize = 1 << 16;
/// A key's last removal is looked for among this many of its versions.
const RECENT_MAX: usize = 16;
pub(super) const SQLITE_SUFFIXES: [&[u8]; 3] = [b"-journal", b"-wal", b"-shm"];

/// The last removal of one key.
#[derive(Clone, Copy)]
pub(super) struct Removed {
    pub version: Version,
    pub marker: Version,
    pub at: TimeNs,
    /// It was renamed, and its new path is below the scope too.
    pub has_stayed: bool,
    is_move: bool,
    /// The key has got another version since.
    pub is_replaced: bool,
}

/// A file that does harm beside any other state of its main file than its own.
pub(super) struct Companion {
    /// The database, or the `HEAD` of the repository.
    pub main: Name,
    /// A write-ahead log can be applied again. A journal undoes a transaction, and a lock blocks the next one.
    pub is_repeatable: bool,
}

struct Deletion {
    end: TimeNs,
    /// The greatest sequence number of its markers.
    sequence: u64,
    /// It has removed something that the requester may restore.
    has_own: bool,
}

/// The deletions so far, by their start.
#[derive(Default)]
pub struct Deletions(BTreeMap<TimeNs, Deletion>);

impl Deletions {
    fn add(&mut self, removed: &Removed, is_own: bool) {
        let mut start = removed.at;
        let is_stalled = STALLED_NS.contains(&removed.marker.created.saturating_sub(start));
        let end = if is_stalled { removed.marker.created } else { start }.saturating_add(PAUSE_NS);
        let mut joined = Deletion { end, sequence: removed.marker.sequence, has_own: is_own };
        while let Some((&other_start, other)) = self.0.range(..=joined.end).next_back().filter(|(_, other)| other.end >= start) {
            start = start.min(other_start);
            joined.end = joined.end.max(other.end);
            joined.sequence = joined.sequence.max(other.sequence);
            joined.has_own |= other.has_own;
            self.0.remove(&other_start);
        }
        self.0.insert(start, joined);
        if self.0.len() > PARTS_MAX {
            self.0.pop_first();
        }
    }

    /// The order of the log decides, because clocks can differ and jump. A colleague's later deletion does not hide a user's own.
    pub fn latest(&self) -> Option<(TimeNs, TimeNs)> {
        self.0.iter().max_by_key(|(_, deletion)| (deletion.has_own, deletion.sequence)).map(|(start, deletion)| (*start, deletion.end))
    }
}

impl Scope<'_> {
    pub fn last_removal(&self, history: &History) -> Done<Option<Removed>> {
        let mut recent = history.below(self.kv, self.query.cursor.below, RECENT_MAX)?;
        // A file that was made again at once has lost its marker, as after an editor's save. A wider deletion still includes it.
        if let Some(left) = history.head.and_then(|head| head.departure).filter(|left| left.cause == Leaving::Removed)
            && let Some(newer) = recent.windows(2).position(|pair| pair[0].sequence > left.sequence && pair[1].sequence < left.sequence)
        {
            recent.insert(newer + 1, Version { sequence: left.sequence, ino: None, created: left.at, ..recent[newer] });
        }
        let Some(at) = recent.windows(2).position(|pair| pair[0].ino.is_none() && pair[1].ino.is_some()) else { return Ok(None) };
        let marker = recent[at];
        let departure = history.head.and_then(|head| head.departure_of(&marker));
        let cause = departure.map(|departure| departure.cause);
        Ok(Some(Removed {
            version: recent[at + 1],
            marker,
            at: departure.map_or(marker.created, |departure| departure.at),
            has_stayed: matches!(cause, Some(Leaving::Moved { shared }) if usize::from(shared) >= self.query.path.len()),
            is_move: matches!(cause, Some(Leaving::Moved { .. })),
            is_replaced: recent[0].ino.is_some(),
        }))
    }

    /// What the tree has at the path. An error if the path leads through something else than a directory.
    pub fn present(&self, path: &[u8]) -> Result<MetaResult<Option<Dentry>>, StateError> {
        split(object::entry_at(self.kv, &self.record, path))
    }

    /// Whether the entry has the version's kind and contents.
    pub fn is_same(&self, present: Dentry, version: &Version) -> Done<bool> {
        let Some(ino) = version.ino else { return Ok(false) };
        let inode = dir::inode(self.kv, ino)?;
        Ok(match present.kind {
            kind if kind != inode.kind() => false,
            Kind::File => etag(self.kv, Some(present.ino))? == etag(self.kv, Some(ino))?,
            Kind::Symlink => dir::inode(self.kv, present.ino)?.body == inode.body,
            _ => true,
        })
    }

    /// `None` also for a file that the request names.
    pub fn companion(&self, key: &Name) -> Done<Option<Companion>> {
        if records::is_record(key) || key[..] == *self.query.path {
            return Ok(None);
        }
        if key.ends_with(b".lock")
            && let Some(at) = key.windows(5).rposition(|window| window == b".git/")
        {
            return Ok(Some(Companion { main: [&key[..at + 5], b"HEAD"].concat().into(), is_repeatable: false }));
        }
        // The journal of a transaction across several databases ends with nine hex digits.
        let shared_journal = key.split_last_chunk::<9>().filter(|(_, digits)| digits.iter().all(u8::is_ascii_hexdigit));
        let database = SQLITE_SUFFIXES.iter().find_map(|suffix| key.strip_suffix(*suffix));
        let Some(main) = database.or(shared_journal.and_then(|(rest, _)| rest.strip_suffix(b"-mj"))) else { return Ok(None) };
        let main = key.slice(..main.len());
        let is_file = matches!(self.present(&main)?, Ok(Some(Dentry { kind: Kind::File, .. })));
        if !is_file && self.history(&main)?.head.is_none() {
            return Ok(None);
        }
        Ok(Some(Companion { main, is_repeatable: key.ends_with(b"-wal") || key.ends_with(b"-shm") }))
    }

    /// A removal still counts after it has been undone, so that a second restore does not go on to an earlier deletion.
    pub fn counts(&self, history: &History, removed: &Removed) -> Done<bool> {
        if removed.has_stayed || self.companion(history.key())?.is_some() {
            return Ok(false);
        }
        match (self.present(&self.path_of(history.key()))?, removed.version.ino) {
            (Ok(Some(present)), Some(ino)) if !removed.is_move && self.is_same(present, &removed.version)? => {
                Ok(present.kind == Kind::File || dir::inode(self.kv, present.ino)?.mtime == dir::inode(self.kv, ino)?.mtime)
            }
            (Ok(Some(_)), _) => Ok(false),
            _ => Ok(!removed.is_replaced),
        }
    }
}

/// Adds the removals of one page of keys, and returns the start of the next.
pub fn survey_deletions(
    kv: &dyn KvRead,
    query: &HistoryQuery,
    deletions: &mut Deletions,
    now: TimeNs,
) -> Result<MetaResult<Option<HistoryCursor>>, StateError> {
    split(Scope::for_restore(kv, query, now).and_then(|scope| {
        scope.each_key(|history| {
            if let Some(removed) = scope.last_removal(history)?
                && scope.counts(history, &removed)?
            {
                match scope.sight(history, &removed.version)? {
                    Sight::Nothing => {}
                    sight => deletions.add(&removed, sight == Sight::Own),
                }
            }
            Ok(())
        })
    }))
}
