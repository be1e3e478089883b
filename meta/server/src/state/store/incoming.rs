//! Receiving an image into spare tables of the database, and swapping them in with one commit.

use super::{ABOUT, Mark, Overlay, ROWS, Store, error, guard, seal, unseal, write_mark};
use bytes::Bytes;
use holdfast_meta_core::StateError;
use holdfast_objstore_proto::StripeId;
use holdfast_objstore_proto::meta::Inline;
use redb::{ReadableDatabase, ReadableTable, TableDefinition, TableError, WriteTransaction};

/// Stripe id → inline bytes that came with the installed image. The local log never had them.
const INLINE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("inline");
const INCOMING_ROWS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("incoming_rows");
const INCOMING_INLINE: TableDefinition<&[u8], &[u8]> = TableDefinition::new("incoming_inline");
/// The key in `about` of the installed image's index.
const INSTALLED: &str = "installed";

fn failed(e: impl Into<redb::Error>) -> StateError {
    error("store a snapshot", e)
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
        self.commit(|write| [INCOMING_ROWS, INCOMING_INLINE].into_iter().try_for_each(|t| write.delete_table(t).map(drop).map_err(failed)))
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
                write.delete_table(current).map_err(failed)?;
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
            let Some(index) = read.open_table(ABOUT).map_err(failed)?.get(INSTALLED).map_err(failed)? else { return Ok(None) };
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
