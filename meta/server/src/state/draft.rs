//! The changes of long commands, before readers can see them. Readers go on meanwhile, and wait only while the rows are moved.

use super::Layers;
use bytes::Bytes;
use holdfast_meta_core::{Kv, KvRead, RowKey, StateError};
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
        if from >= to {
            return Ok(());
        }
        let mut ours = self.writes.range(RowKey::new(from)..RowKey::new(to)).peekable();
        let mut stopped = false;
        self.kv.scan(from, to, &mut |k, v| {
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
}

impl Kv for Draft<'_> {
    fn put(&mut self, key: &[u8], value: Bytes) {
        self.writes.insert(RowKey::new(key), Some(value));
    }

    fn delete(&mut self, key: &[u8]) {
        self.writes.insert(RowKey::new(key), None);
    }
}
