//! The ordered key-value state that `apply` runs on, and its simplest implementation.

use crate::RowKey;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

/// The state could not be read, or holds bytes that no version of this code wrote. Final: the service stops.
#[derive(Debug, Clone, thiserror::Error)]
#[error("metadata state: {reason}")]
pub struct StateError {
    pub reason: String,
    is_damage: bool,
}

impl StateError {
    pub fn new(reason: String) -> Self {
        Self { reason, is_damage: false }
    }

    /// The file of the state holds what was never written. `why`: what showed it.
    pub fn damaged(why: impl std::fmt::Display) -> Self {
        Self { reason: format!("the state's file is damaged ({why})"), is_damage: true }
    }

    /// Whether another file with the same state would do, rather than another program or device.
    pub fn is_damage(&self) -> bool {
        self.is_damage
    }
}

/// Ordered reads. Keys are at most 2,100 bytes.
pub trait KvRead {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError>;
    /// Visits pairs with `from <= key < to` in byte order until `visit` breaks.
    #[expect(clippy::type_complexity, reason = "one callback, spelt out where it is implemented")]
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError>;
}

/// Reads that see this batch's own writes, and writes that take effect at once for them.
pub trait Kv: KvRead {
    fn put(&mut self, key: &[u8], value: Bytes);
    fn delete(&mut self, key: &[u8]);
}

/// The state below a transaction that is never committed.
pub(crate) struct Discarding<'a>(pub &'a dyn KvRead);

impl KvRead for Discarding<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        self.0.scan(from, to, visit)
    }
}

impl Kv for Discarding<'_> {
    fn put(&mut self, _: &[u8], _: Bytes) {}

    fn delete(&mut self, _: &[u8]) {}
}

/// Scans `kv` as it would be after `writes`, in which `None` deletes a row.
pub fn scan_changed(
    kv: &(impl KvRead + ?Sized),
    writes: &BTreeMap<RowKey, Option<Bytes>>,
    Range { start: from, end: to }: Range<&[u8]>,
    mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
) -> Result<(), StateError> {
    if from >= to {
        return Ok(());
    }
    let mut ours = writes.range(RowKey::new(from)..RowKey::new(to)).peekable();
    let mut stopped = false;
    kv.scan(from, to, &mut |k, v| {
        while let Some((key, value)) = ours.next_if(|(key, _)| key.as_slice() < k) {
            if let Some(value) = value
                && visit(key, value).is_break()
            {
                stopped = true;
                return ControlFlow::Break(());
            }
        }
        let flow = match ours.next_if(|(key, _)| key.as_slice() == k) {
            Some((_, None)) => ControlFlow::Continue(()),
            Some((key, Some(value))) => visit(key, value),
            None => visit(k, v),
        };
        stopped = flow.is_break();
        flow
    })?;
    if !stopped {
        for (key, value) in ours {
            if let Some(value) = value
                && visit(key, value).is_break()
            {
                break;
            }
        }
    }
    Ok(())
}

/// The first `max` pairs with `from <= key < to`.
pub(crate) fn rows(kv: &(impl KvRead + ?Sized), from: &[u8], to: &[u8], max: usize) -> Result<Vec<(Vec<u8>, Bytes)>, StateError> {
    let mut found = Vec::new();
    if max > 0 && from < to {
        kv.scan(from, to, &mut |key, value| {
            found.push((key.to_vec(), Bytes::copy_from_slice(value)));
            if found.len() == max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    Ok(found)
}

/// State in memory: for tests, models and the in-process fake.
#[cfg(feature = "testing")]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemKv(pub std::collections::BTreeMap<Vec<u8>, Bytes>);

#[cfg(feature = "testing")]
impl KvRead for MemKv {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(self.0.get(key).cloned())
    }
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        if from >= to {
            return Ok(());
        }
        for (k, v) in self.0.range(from.to_vec()..to.to_vec()) {
            if visit(k, v).is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(feature = "testing")]
impl Kv for MemKv {
    fn put(&mut self, key: &[u8], value: Bytes) {
        self.0.insert(key.to_vec(), value);
    }
    fn delete(&mut self, key: &[u8]) {
        self.0.remove(key);
    }
}
