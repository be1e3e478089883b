//! Records the directories that a read consults. A mount may have queued changes in any of them.

use super::lease::NameChanges;
use crate::state::keys;
use crate::{KvRead, StateError};
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Name;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traversal {
    pub dirs: BTreeSet<InodeId>,
    /// The names that were looked up, whether they exist or not.
    pub names: BTreeSet<(InodeId, Name)>,
    /// Those of `dirs` of which a range of names was read.
    pub scanned: BTreeSet<InodeId>,
}

impl Traversal {
    /// Whether these changes of `dir` could alter what was read.
    pub fn meets(&self, dir: InodeId, changes: &NameChanges) -> bool {
        let mut names = self.names.range((dir, Name::new())..).take_while(|(of, _)| *of == dir);
        self.scanned.contains(&dir) || names.any(|(_, name)| changes.contains_key(name.strip_suffix(b"/").unwrap_or(name)))
    }
}

struct Tracer<'a> {
    kv: &'a dyn KvRead,
    seen: RefCell<Traversal>,
}

pub fn traced<T>(kv: &dyn KvRead, read: impl FnOnce(&dyn KvRead) -> Result<T, StateError>) -> Result<(T, Traversal), StateError> {
    let tracer = Tracer { kv, seen: RefCell::default() };
    Ok((read(&tracer)?, tracer.seen.into_inner()))
}

fn directory_of(key: &[u8]) -> Option<InodeId> {
    Some(InodeId(u64::from_be_bytes(*key.strip_prefix(&[keys::DENTRY])?.first_chunk()?)))
}

impl KvRead for Tracer<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if let Some(dir) = directory_of(key) {
            let mut seen = self.seen.borrow_mut();
            seen.dirs.insert(dir);
            seen.names.insert((dir, Bytes::copy_from_slice(keys::dentry_name(key))));
        }
        self.kv.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) -> Result<(), StateError> {
        if let Some(dir) = directory_of(from) {
            let mut seen = self.seen.borrow_mut();
            seen.dirs.insert(dir);
            seen.scanned.insert(dir);
        }
        self.kv.scan(from, to, visit)
    }
}
