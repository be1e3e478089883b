//! Chooses the write delegations to guess for a program that changes a few files in each of many directories, as `git checkout` does.
//!
//! Such programs examine the tree first, and then go through it in the order of the names. A *region* is what follows a directory in
//! that order, as far as the mount holds it for reading. The leader upgrades only what no other client holds, and sends no hints.

use crate::delegations::Delegations;
use crate::inode::Inode;
use bytes::Bytes;
use holdfast_meta_client::PREFETCH_MAX;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use std::sync::Arc;

/// The names that one guess examines. A larger directory is left to the guesses of its own files.
const NAMES_MAX: usize = 4 * PREFETCH_MAX;

/// The cached entries of `dir` after the name `after`, the last one first. Each name of the directory is taken from `names_left`.
fn entries_after(dir: &Inode, after: &[u8], names_left: &mut usize) -> Vec<InodeId> {
    let st = dir.state.lock();
    let Some(rest) = names_left.checked_sub(st.size() as usize + 1) else { return Vec::new() };
    *names_left = rest;

    let mut entries: Vec<(&Bytes, InodeId)> = st.cached_entries().filter(|(name, _)| name[..] > *after).collect();
    entries.sort_unstable_by(|a, b| b.0.cmp(a.0));
    entries.into_iter().map(|(_, ino)| ino).collect()
}

impl Delegations {
    /// Up to `count` inodes of the region that begins with the entries of `dir`.
    pub(super) fn region(&self, dir: &Inode, count: usize) -> Vec<Arc<Inode>> {
        let mut names_left = NAMES_MAX;
        let mut pending = entries_after(dir, b"", &mut names_left);
        let mut place = dir.state.lock().kernel.place();

        let mut chosen = Vec::new();
        while chosen.len() < count {
            let Some(ino) = pending.pop() else {
                // Caches that were read at different times could form a cycle, so each step up counts as a name.
                let Some((parent, name)) = place.take().filter(|_| names_left > 0) else { break };
                let Some(parent) = self.tables.cached_inode(parent) else { break };
                names_left -= 1;
                pending = entries_after(&parent, &name, &mut names_left);
                place = parent.state.lock().kernel.place();
                continue;
            };

            let Some(inode) = self.tables.cached_inode(ino).filter(|inode| inode.ino != dir.ino) else { continue };
            if inode.kind == Kind::Dir {
                pending.extend(entries_after(&inode, b"", &mut names_left));
            }
            if inode.state.lock().may_guess_in_region() {
                chosen.push(inode);
            }
        }
        chosen
    }
}
