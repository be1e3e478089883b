//! The changes of long commands, before readers can see them. Readers go on meanwhile, and wait only while the rows are moved.

use super::Layers;
use bytes::Bytes;
use holdfast_meta_core::{Kv, KvRead, RowKey, StateError, scan_changed};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

pub(super) struct Draft<'a> {
    pub kv: &'a Layers,
    /// `None` deletes the row.
    pub writes: BTreeMap<RowKey, Option<Bytes>>,
}

impl KvRead for Draft<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.writes.get(&RowKey::new(key)).map_or_else(|| self.kv.get(key), |value| Ok(value.clone()))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        scan_changed(self.kv, &self.writes, from..to, visit)
    }
}

impl Kv for Draft<'_> {
    fn put(&mut self, key: &[u8], value: Bytes) {
        self.writes.insert(RowKey::new(key), Some(value));
    }

    fn delete(&mut self, key: &[u8]) {
        self.writes.insert(RowKey::new(key), None);
    }
}
