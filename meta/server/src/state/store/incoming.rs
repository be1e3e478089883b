//! Receiving an image into spare tables of the database, and swapping them in with one commit.

use super::{ABOUT, Mark, Overlay, ROWS, Store, error, guard, seal, unseal, write_mark};
use bytes::Bytes;
use holdfast_meta_core::StateError;
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::meta::Inline;
use redb::{ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition, TableError, WriteTransaction};

/// Stripe id → inline bytes that came with the installed image. The local log never had them.
const INLINE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("inline");
const INCOMING_ROWS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("incoming_rows");
const INCOMING_INLINE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("incoming_inline");
/// Rows that an image has replaced, or those of an unfinished image. They are deleted in steps, because redb reads every page to delete a table.
const RETIRED: TableDefinition<&[u8], &[u8]> = TableDefinition::new("retired");
/// Rows that one commit deletes, at most.
const RETIRED_STEP: u64 = if cfg!(test) { 512 } else { 1 << 15 };
/// The key in `about` of the installed image's index.
const INSTALLED: &str = "installed";

fn failed(e: impl Into<redb::Error>) -> StateError {
    error("store a snapshot", e)
}

/// Frees the name of `table`, in a time that does not depend on its size.
fn retire(write: &WriteTransaction, table: TableDefinition<&'static [u8], &'static [u8]>) -> Result<(), StateError> {
    if write.open_table(table).map_err(failed)?.len().map_err(failed)? <= RETIRED_STEP {
        return write.delete_table(table).map(drop).map_err(failed);
    }
    // Normally the steps have finished during the transfer.
    write.delete_table(RETIRED).map_err(failed)?;
    write.rename_table(table, RETIRED).map_err(failed)
}

impl Store {
    fn commit(&self, change: impl FnOnce(&WriteTransaction) -> Result<(), StateError>) -> Result<(), StateError> {
        guard(|| {
            let mut write = self.db.begin_write().map_err(failed)?;
            write.set_quick_repair(true);
            change(&write)?;
            write.commit().map_err(failed)
        })
    }

    pub(crate) fn discard_incoming(&self) -> Result<(), StateError> {
        self.commit(|write| [INCOMING_ROWS, INCOMING_INLINE].into_iter().try_for_each(|table| retire(write, table)))
    }

    pub(crate) fn has_retired(&self) -> Result<bool, StateError> {
        guard(|| match self.db.begin_read().map_err(failed)?.open_table(RETIRED) {
            Err(TableError::TableDoesNotExist(_)) => Ok(false),
            table => table.map(|_| true).map_err(failed),
        })
    }

    pub(crate) fn delete_some_retired(&self) -> Result<(), StateError> {
        self.commit(|write| {
            let mut table = write.open_table(RETIRED).map_err(failed)?;
            for _ in 0..RETIRED_STEP {
                if table.pop_first().map_err(failed)?.is_none() {
                    drop(table);
                    return write.delete_table(RETIRED).map(drop).map_err(failed);
                }
            }
            Ok(())
        })
    }

    pub(crate) fn write_incoming(&self, rows: &Overlay, inline: &Overlay) -> Result<(), StateError> {
        self.commit(|write| {
            for (table, rows) in [(INCOMING_ROWS, rows), (INCOMING_INLINE, inline)] {
                let mut table = write.open_table(table).map_err(failed)?;
                for (key, value) in rows.iter() {
                    match value {
                        Some(value) => table.insert(key, [&value[..], &seal(key, value)].concat().as_slice()),
                        None => table.remove(key),
                    }
                    .map_err(failed)?;
                }
            }
            Ok(())
        })
    }

    pub(crate) fn install_incoming(&self, mark: &Mark) -> Result<(), StateError> {
        self.commit(|write| {
            for (incoming, current) in [(INCOMING_ROWS, ROWS), (INCOMING_INLINE, INLINE)] {
                retire(write, current)?;
                write.rename_table(incoming, current).map_err(failed)?;
            }
            write.open_table(ABOUT).map_err(failed)?.insert(INSTALLED, mark.applied.to_be_bytes().as_slice()).map_err(failed)?;
            write_mark(write, mark)
        })
    }

    /// The index of the installed image and its remaining inline bytes. Call it only on a database that has a mark.
    pub(crate) fn installed(&self) -> Result<Option<(u64, Vec<Inline>)>, StateError> {
        guard(|| {
            let wrong_length = |_| StateError::damaged("a record of the installed snapshot has a wrong length");
            let read = self.db.begin_read().map_err(failed)?;
            let Some(index) = read.open_table(ABOUT).map_err(failed)?.get_owned(INSTALLED).map_err(failed)? else { return Ok(None) };
            let index = u64::from_be_bytes(index.value().try_into().map_err(wrong_length)?);
            let table = match read.open_table(INLINE) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(Some((index, Vec::new()))),
                table => table.map_err(failed)?,
            };
            let mut inline = Vec::new();
            for row in table.iter().map_err(failed)? {
                let (key, value) = row.map_err(failed)?;
                let stripe = StripeId::from_bytes(key.value().try_into().map_err(wrong_length)?);
                inline.push(Inline { stripe, data: Bytes::copy_from_slice(unseal(key.value(), value.value())?) });
            }
            Ok(Some((index, inline)))
        })
    }

    pub(crate) fn discard_installed_inline(&self) -> Result<(), StateError> {
        self.commit(|write| write.delete_table(INLINE).map(drop).map_err(failed))
    }
}
