//! Finds the keys of a flat bucket that a tree cannot hold, before a clone begins. It changes nothing.

use crate::commands::object;
use crate::files::dir;
use crate::state::fail::split;
use crate::state::keys;
use crate::state::kv::rows;
use crate::state::record::{Dentry, decode};
use crate::tracking::snapshot::Snapshot;
use crate::tracking::snapshot::view::View;
use crate::{KvRead, StateError};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{MetaResult, Name};

/// Commands wait for a step, which takes about a millisecond at this size.
const STEP_KEYS: usize = 1024;
/// With keys of 1 KiB, the list still fits into one reply.
const LISTED_MAX: usize = 1000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnfitKeys {
    /// The first keys, each with the reason.
    pub listed: Vec<(Name, String)>,
    pub count: u64,
}

pub struct PathCheck {
    root: InodeId,
    snapshot: Option<Snapshot>,
    next_row: Option<Vec<u8>>,
    /// The files whose keys are prefixes of the last key. In key order, only these can still be in the way of a directory.
    files: Vec<Name>,
    pub unfit: UnfitKeys,
}

impl PathCheck {
    /// Without a snapshot, it reads the present state.
    pub fn new(root: InodeId, snapshot: Option<Snapshot>) -> Self {
        Self { root, snapshot, next_row: Some(keys::dentry(root, b"").to_vec()), files: Vec::new(), unfit: UnfitKeys::default() }
    }

    pub fn is_done(&self) -> bool {
        self.next_row.is_none()
    }

    /// `Stale` if the snapshot was deleted.
    pub fn step(&mut self, kv: &dyn KvRead) -> Result<MetaResult<()>, StateError> {
        match self.snapshot.as_ref().map(Snapshot::tag) {
            Some(tag) => split(View::open(kv, tag).and_then(|view| Ok(self.visit_page(&view.with_gaps())?))),
            None => self.visit_page(kv).map(Ok),
        }
    }

    fn visit_page(&mut self, kv: &dyn KvRead) -> Result<(), StateError> {
        let Some(from) = &self.next_row else { return Ok(()) };
        let page = rows(kv, from, &keys::end_of(&keys::dentry(self.root, b"")), STEP_KEYS)?;
        self.next_row = page.get(STEP_KEYS - 1).map(|(last, _)| [last, &[0][..]].concat());
        for (row, value) in page.iter().filter(|(_, value)| !value.is_empty()) {
            let key = Name::copy_from_slice(keys::dentry_name(row));
            if let Some(why) = object::why_no_path(&key) {
                self.report(key, why);
                continue;
            }
            self.files.retain(|file| key.starts_with(file));
            while let Some(at) = self.files.iter().position(|file| key.get(file.len()) == Some(&b'/')) {
                let file = self.files.remove(at);
                self.report(file, "other keys need a directory of this name".into());
            }
            if !key.ends_with(b"/") {
                self.files.push(key);
            } else if split(dir::inode(kv, decode::<Dentry>(value)?.ino))?.is_ok_and(|inode| inode.size > 0) {
                self.report(key, "it ends in '/' and has data".into());
            }
        }
        Ok(())
    }

    fn report(&mut self, key: Name, why: String) {
        self.unfit.count += 1;
        if self.unfit.listed.len() < LISTED_MAX {
            self.unfit.listed.push((key, why));
        }
    }
}
