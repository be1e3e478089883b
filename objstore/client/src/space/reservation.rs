//! Bytes that the ledger counts until they are dropped.

use super::Admission;
use super::ledger::Account;
use std::sync::Arc;

/// Drop it when the OSDs have answered the write, because their answers carry their reports. The default value is empty.
#[derive(Default)]
#[must_use]
pub struct Reservation {
    entry: Option<(Arc<Admission>, Account)>,
    bytes: u64,
}

impl Reservation {
    /// The caller has added the bytes to the account.
    pub(super) fn new(admission: Arc<Admission>, account: Account, bytes: u64) -> Self {
        Self { entry: Some((admission, account)), bytes }
    }

    /// Takes bytes from `source` until it has `target`, or `source` is empty.
    pub fn top_up(&mut self, source: &mut Reservation, target: u64) {
        let bytes = target.saturating_sub(self.bytes).min(source.bytes);
        let Some((admission, from)) = source.entry.as_ref().filter(|_| bytes > 0) else { return };
        let (_, to) = self.entry.get_or_insert_with(|| (admission.clone(), *from));
        if to != from {
            admission.transfer(*from, *to, bytes);
        }
        source.bytes -= bytes;
        self.bytes += bytes;
    }

    pub fn merge(&mut self, mut other: Reservation) {
        self.top_up(&mut other, u64::MAX);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some((admission, account)) = self.entry.as_ref().filter(|_| self.bytes > 0) {
            admission.end(*account, self.bytes);
        }
    }
}
