//! Finds the present paths of quotas, for an operator.
//!
//! A directory knows its parent but not its name. The names in the path at which the quota was set are tried first, so only a
//! directory that was itself renamed costs a scan of its parent.

use super::QuotaPath;
use crate::files::dir;
use crate::state::keys;
use crate::state::record::{Dentry, Inode, decode, load};
use crate::{KvRead, StateError};
use holdfast_objstore_proto::meta::{Name, ProjectId};
use holdfast_objstore_proto::{BucketId, InodeId};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Directory entries that all scans of one listing may read.
const SCANNED_ROWS_MAX: usize = 32_768;

pub(super) fn stored(kv: &dyn KvRead, bucket: BucketId, project: ProjectId) -> Result<Name, StateError> {
    Ok(load::<QuotaPath>(kv, &keys::quota_path(bucket, project))?.map(|path| path.0).unwrap_or_default())
}

/// The searches of one listing.
#[derive(Default)]
pub struct Paths {
    scanned_rows: usize,
    /// What the scans have found.
    names: BTreeMap<InodeId, Vec<u8>>,
}

impl Paths {
    /// The path of a quota's top directory, with a leading slash.
    pub fn of(&mut self, kv: &dyn KvRead, bucket: BucketId, project: ProjectId, root: InodeId) -> Result<String, StateError> {
        let former = stored(kv, bucket, project)?;
        let (mut guesses, mut names, mut ino) = (former.rsplit(|byte| *byte == b'/'), Vec::new(), root);
        while let Some(parent) = load::<Inode>(kv, &keys::inode(ino))?.map(|inode| dir::parent_of(&inode)).transpose()?
            && parent != ino
        {
            let Some(name) = self.name(kv, parent, ino, guesses.next().unwrap_or_default())? else {
                return Ok(format!("/{} (renamed, inode {})", String::from_utf8_lossy(&former), root.0));
            };
            names.push(name);
            ino = parent;
        }
        names.reverse();
        Ok(format!("/{}", String::from_utf8_lossy(&names.join(&b'/'))))
    }

    fn name(&mut self, kv: &dyn KvRead, parent: InodeId, ino: InodeId, guess: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        if load::<Dentry>(kv, &keys::dentry_dir(parent, guess))?.is_some_and(|entry| entry.ino == ino) {
            return Ok(Some(guess.to_vec()));
        }
        if !self.names.contains_key(&ino) && self.scanned_rows < SCANNED_ROWS_MAX {
            let from = keys::dentry(parent, b"");
            kv.scan(&from, &keys::end_of(&from), &mut |key, value| {
                self.scanned_rows += 1;
                let name =
                    keys::dentry_name(key).strip_suffix(b"/").filter(|_| decode::<Dentry>(value).is_ok_and(|entry| entry.ino == ino));
                self.names.extend(name.map(|name| (ino, name.to_vec())));
                if name.is_some() || self.scanned_rows >= SCANNED_ROWS_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        Ok(self.names.get(&ino).cloned())
    }
}
