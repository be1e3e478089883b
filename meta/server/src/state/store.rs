//! The durable layer: one redb file, drawn in `docs/dev/formats/state.md`.
//!
//! What always holds: rows, the index of the last command in them and the log's tail become durable in one commit.
//! What it leaves out: what rows mean; when to commit.

mod incoming;
mod prefetch;

pub(crate) use prefetch::Prefetch;

use super::backend::FileBackend;
use super::coalesce::Coalescing;
use super::guarded::{Guarded, guard};
use super::overlay::Overlay;
use super::pace::{Pace, ROWS_BYTES};
use super::read_ahead::ReadAhead;
use super::recent::{Found, Neighbours, RecentRows};
use super::space_wait::SpaceWait;
use crate::twin::Twin;
use bytes::Bytes;
use holdfast_meta_core::{RowKey, StateError};
use holdfast_meta_log::Blocking;
use holdfast_objstore_base::checksum::crc32c_parts;
use holdfast_objstore_base::disk::File;
use redb::{Database, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Key → value of the metadata state.
const ROWS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("rows");
/// `version`, `applied`, `tail`.
const ABOUT: TableDefinition<&str, &[u8]> = TableDefinition::new("about");

/// Version of what is in the file; raised when an older reader would misread it.
pub(crate) const VERSION: u32 = 1;

/// Up to where the rows reach.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    /// Index of the last command in the rows.
    pub applied: u64,
    /// The log's own bytes.
    pub tail: Bytes,
}

pub(crate) struct Store {
    db: Guarded<Database>,
    file: Option<Arc<dyn File>>,
    blocking: Blocking,
    pace: Arc<Pace>,
    pub(super) space_wait: Arc<SpaceWait>,
}

/// A consistent view of the durable layer.
pub(crate) struct Snapshot {
    rows: Guarded<ReadOnlyTable<&'static [u8], &'static [u8]>>,
    pub(super) recent: RecentRows,
    allows_threads: bool,
}

type Row = (redb::OwnedAccessGuard<&'static [u8]>, redb::OwnedAccessGuard<&'static [u8]>);

pub(super) type RawRange = Guarded<redb::OwnedRange<&'static [u8], &'static [u8]>>;

/// Rows of a snapshot in order, one at a time.
pub(crate) struct SnapshotRange {
    range: Guarded<redb::OwnedRange<&'static [u8], &'static [u8]>>,
    row: Option<Row>,
}

fn error(what: &str, e: impl Into<redb::Error>) -> StateError {
    match e.into() {
        redb::Error::Corrupted(why) => StateError::damaged(format!("{what}: {why}")),
        redb::Error::Io(e) if e.kind() == std::io::ErrorKind::InvalidData => StateError::damaged(format!("{what}: {e}")),
        e => StateError::new(format!("{what}: {e}")),
    }
}

/// A dump reads everything once.
const FROZEN_CACHE_BYTES: usize = 16 << 20;

/// Bytes behind each value: its checksum, because redb looks at its pages' only when it repairs.
const SEAL_BYTES: usize = 4;

/// CRC-32C of key and value, little-endian.
fn seal(key: &[u8], value: &[u8]) -> [u8; SEAL_BYTES] {
    crc32c_parts(&[key, value]).to_le_bytes()
}

pub(super) fn unseal<'a>(key: &[u8], stored: &'a [u8]) -> Result<&'a [u8], StateError> {
    match stored.split_last_chunk::<SEAL_BYTES>() {
        Some((value, sealed)) if *sealed == seal(key, value) => Ok(value),
        _ => Err(StateError::damaged("a row does not match its checksum")),
    }
}

impl Store {
    /// Opens the file, or makes the database in an empty one. Blocks; not for a runtime's thread, unless `blocking` says so.
    pub(crate) fn open(file: Arc<dyn File>, cache_bytes: usize, blocking: Blocking) -> Result<Self, StateError> {
        let pace = Arc::<Pace>::default();
        let backend = FileBackend::new(file, blocking, pace.clone()).map_err(|e| error("start the reader thread", e))?;
        Self::over(backend, cache_bytes, blocking, pace)
    }

    /// The same of a file with a copy on another device.
    pub(crate) fn open_twin(file: Arc<Twin>, cache_bytes: usize) -> Result<Self, StateError> {
        let pace = Arc::<Pace>::default();
        Self::over(FileBackend::direct(file, pace.clone()), cache_bytes, Blocking::Pool, pace)
    }

    fn over(backend: FileBackend, cache_bytes: usize, blocking: Blocking, pace: Arc<Pace>) -> Result<Self, StateError> {
        let file = Some(backend.file.clone());
        let space_wait = backend.space_wait.clone();
        let backend = Coalescing::new(ReadAhead::new(backend, cache_bytes), super::COALESCED_BYTES_MAX.min(cache_bytes / 2));
        guard(|| {
            let db =
                redb::Builder::new().set_cache_size(cache_bytes).create_with_backend(backend).map_err(|e| error("open the state", e))?;
            Ok(Self { db: Guarded::new(db), file, blocking, pace, space_wait })
        })
    }

    /// Where its work that blocks is to run.
    pub(crate) fn blocking(&self) -> Blocking {
        self.blocking
    }

    pub(super) fn file_bytes(&self) -> Option<u64> {
        self.file.as_ref()?.len().ok()
    }

    /// How folds into it give way.
    pub(super) fn pace(&self) -> &Arc<Pace> {
        &self.pace
    }

    /// Opens a database over what keeps its writes to itself, for a dump.
    pub(super) fn open_frozen(backend: super::dump::Frozen) -> Result<Self, StateError> {
        guard(|| {
            let db = redb::Builder::new().set_cache_size(FROZEN_CACHE_BYTES).create_with_backend(backend);
            Ok(Self {
                db: Guarded::new(db.map_err(|e| error("open the state", e))?),
                file: None,
                blocking: Blocking::Here,
                pace: Arc::default(),
                space_wait: Arc::default(),
            })
        })
    }

    /// Verifies the checksums of all pages.
    pub(super) fn check_pages(&mut self) -> Result<(), StateError> {
        guard(|| match self.db.check_integrity() {
            Ok(true) => Ok(()),
            Ok(false) => Err(StateError::new("the newest commit's pages do not verify; an older one would be used".into())),
            Err(e) => Err(error("check the state's pages", e)),
        })
    }

    /// The mark of the last commit, if there was one.
    pub(crate) fn mark(&self) -> Result<Option<Mark>, StateError> {
        guard(|| self.read_mark())
    }

    /// The newest commit, rows and mark; `None` before the first.
    pub(crate) fn image(&self) -> Result<Option<(Mark, Snapshot)>, StateError> {
        guard(|| {
            let read = self.db.begin_read().map_err(|e| error("read the state", e))?;
            let Some(mark) = mark_in(&read)? else { return Ok(None) };
            match read.open_table(ROWS) {
                Ok(rows) => Ok(Some((mark, self.view_of(rows)))),
                Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
                Err(e) => Err(error("read the state", e)),
            }
        })
    }

    fn view_of(&self, rows: ReadOnlyTable<&'static [u8], &'static [u8]>) -> Snapshot {
        Snapshot { rows: Guarded::new(rows), recent: RecentRows::default(), allows_threads: matches!(self.blocking, Blocking::Pool) }
    }

    fn read_mark(&self) -> Result<Option<Mark>, StateError> {
        let read = self.db.begin_read().map_err(|e| error("read the state", e))?;
        mark_in(&read)
    }

    /// The newest committed rows; `None` before the first commit.
    pub(crate) fn snapshot(&self) -> Result<Option<Snapshot>, StateError> {
        guard(|| {
            let read = self.db.begin_read().map_err(|e| error("read the state", e))?;
            match read.open_table(ROWS) {
                Ok(rows) => Ok(Some(self.view_of(rows))),
                Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
                Err(e) => Err(error("read the state", e)),
            }
        })
    }

    /// Folds `overlay` in, in one durable commit. Blocks while it writes; `pause` is waited for between pieces.
    pub(crate) async fn fold<P: Future<Output = ()>>(
        &self,
        overlay: &Overlay,
        mark: &Mark,
        pause: impl Fn(Duration) -> P,
    ) -> Result<(), StateError> {
        let write = guard(|| {
            let mut write = self.db.begin_write().map_err(|e| error("checkpoint", e))?;
            // A crash must not make the next start walk the whole file.
            write.set_quick_repair(true);
            Ok(Guarded::new(write))
        })?;
        let mut rows = overlay.iter();
        let mut begun = Instant::now();
        while guard(|| write_piece(&write, &mut rows))? {
            pause(begun.elapsed()).await;
            begun = Instant::now();
        }
        guard(|| {
            let write = write.into_inner();
            write_mark(&write, mark)?;
            write.commit().map_err(|e| error("checkpoint", e))
        })
    }
}

fn mark_in(read: &ReadTransaction) -> Result<Option<Mark>, StateError> {
    let about = match read.open_table(ABOUT) {
        Ok(t) => t,
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
        Err(e) => return Err(error("read the state's mark", e)),
    };
    let get = |name: &str| -> Result<Vec<u8>, StateError> {
        let row = about.get(name).map_err(|e| error("read the state's mark", e))?;
        Ok(row.ok_or_else(|| StateError::damaged(format!("its mark has no '{name}'")))?.value().to_vec())
    };
    let version = u32::from_be_bytes(get("version")?.try_into().map_err(|_| StateError::damaged("its version has a wrong length"))?);
    if version != VERSION {
        return Err(StateError::new(format!(
            "the state has format version {version}, this program reads {VERSION}: use the newer program"
        )));
    }
    let applied = u64::from_be_bytes(get("applied")?.try_into().map_err(|_| StateError::damaged("its index has a wrong length"))?);
    Ok(Some(Mark { applied, tail: get("tail")?.into() }))
}

/// Writes rows of one piece; whether there may be more.
fn write_piece<'a>(write: &WriteTransaction, rows: &mut impl Iterator<Item = (&'a [u8], Option<&'a Bytes>)>) -> Result<bool, StateError> {
    let mut table = write.open_table(ROWS).map_err(|e| error("checkpoint", e))?;
    let (mut sealed, mut bytes) = (Vec::new(), 0);
    for (key, value) in rows {
        match value {
            Some(v) => {
                sealed.clear();
                sealed.extend_from_slice(v);
                sealed.extend_from_slice(&seal(key, v));
                table.insert(key, sealed.as_slice()).map(drop)
            }
            None => table.remove(key).map(drop),
        }
        .map_err(|e| error("checkpoint", e))?;
        bytes += key.len() + value.map_or(0, Bytes::len);
        if bytes >= ROWS_BYTES {
            return Ok(true);
        }
    }
    Ok(false)
}

fn write_mark(write: &WriteTransaction, mark: &Mark) -> Result<(), StateError> {
    let mut about = write.open_table(ABOUT).map_err(|e| error("checkpoint", e))?;
    let entries: [(&str, &[u8]); 3] = [("version", &VERSION.to_be_bytes()), ("applied", &mark.applied.to_be_bytes()), ("tail", &mark.tail)];
    for (name, value) in entries {
        about.insert(name, value).map_err(|e| error("checkpoint", e))?;
    }
    Ok(())
}

impl Snapshot {
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.recent.get_or_read(key, || self.read(key))
    }

    fn read(&self, key: &[u8]) -> Result<Found, StateError> {
        guard(|| {
            let row = self.rows.get(key).map_err(|e| error("read the state", e))?;
            match row {
                Some(v) => unseal(key, v.value()).map(|value| Found::Row(Bytes::copy_from_slice(value))),
                None => self.is_absent(key).map(Found::Absent),
            }
        })
    }

    /// A row that was not found may be there under a key that has rotted. A search that such a key leads astray ends beside it, or, if it lies
    /// above the rows, where these are out of order: so the rows on both sides tell.
    fn is_absent(&self, key: &[u8]) -> Result<Neighbours, StateError> {
        let read = |e| error("read the state", e);
        let above = self.rows.range(key..).map_err(read)?.next().transpose().map_err(read)?;
        let below = self.rows.range(..key).map_err(read)?.next_back().transpose().map_err(read)?;
        for (row, in_order) in [(&above, std::cmp::Ordering::Greater), (&below, std::cmp::Ordering::Less)] {
            let Some((k, v)) = row else { continue };
            unseal(k.value(), v.value())?;
            if k.value().cmp(key) != in_order {
                return Err(StateError::damaged("rows are out of order"));
            }
        }
        let [below, above] = [below, above].map(|row| row.map(|(k, _)| RowKey::new(k.value())));
        Ok(Neighbours { below, above })
    }

    /// Rows as they are stored, with their seals.
    pub(super) fn raw_range(&self, range: &(Bound<Vec<u8>>, Bound<Vec<u8>>)) -> Result<RawRange, StateError> {
        let range = (range.0.as_ref().map(Vec::as_slice), range.1.as_ref().map(Vec::as_slice));
        Ok(Guarded::new(guard(|| self.rows.range_owned(range).map_err(|e| error("read the state", e)))?))
    }

    /// Rows with `from <= key < to`.
    pub(crate) fn range(&self, from: &[u8], to: &[u8]) -> Result<SnapshotRange, StateError> {
        let range = guard(|| self.rows.range_owned(from..to).map_err(|e| error("read the state", e)))?;
        let mut this = SnapshotRange { range: Guarded::new(range), row: None };
        this.advance()?;
        Ok(this)
    }
}

impl SnapshotRange {
    pub(crate) fn advance(&mut self) -> Result<(), StateError> {
        let range = &mut self.range;
        self.row = guard(|| {
            let row = range.next().transpose().map_err(|e| error("read the state", e))?;
            if let Some((k, v)) = &row {
                unseal(k.value(), v.value())?;
            }
            Ok(row)
        })?;
        Ok(())
    }

    /// Key of the row it stands at; `None` at the end.
    pub(crate) fn key(&self) -> Option<&[u8]> {
        self.row.as_ref().map(|(k, _)| k.value())
    }

    /// Value of the row it stands at.
    pub(crate) fn value(&self) -> &[u8] {
        // It was unsealed when the range came to it.
        self.row.as_ref().map_or(&[], |(_, v)| v.value().split_last_chunk::<SEAL_BYTES>().map_or(&[], |(value, _)| value))
    }
}

#[cfg(test)]
impl Store {
    /// Writes a mark of another version.
    pub(crate) fn write_version(&self, version: u32) {
        let write = self.db.begin_write().expect("a transaction");
        write.open_table(ABOUT).expect("a table").insert("version", version.to_be_bytes().as_slice()).expect("inserts");
        write.commit().expect("commits");
    }
}
