//! Stops a rename from succeeding without effect when another mount has just made the same rename.
//!
//! The kernel looks up the source and then the target. If the file moves in between, both lookups find the same inode, and the kernel
//! reports success without sending a request. ESTALE from the second lookup makes it start again, and then it finds no source.

use super::{VfsAdapter, node};
use crate::op;
use holdfast_fs_vfs::{Caller, Error, LookupReply, NodeId, Result};
use holdfast_objstore_proto::meta::Kind;
use parking_lot::Mutex;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Threads share a slot by their id. A collision only hides the race, so this needs to cover the threads that run at once.
const SLOTS: usize = 1024;

#[derive(Clone, Copy)]
struct FoundFile {
    thread: u32,
    file: NodeId,
    /// A hash of the directory and the name.
    place: u64,
}

/// The file with a single link that each thread's latest lookup found.
pub(super) struct LatestLookups(Mutex<Vec<Option<FoundFile>>>);

impl Default for LatestLookups {
    fn default() -> Self {
        Self(Mutex::new(vec![None; SLOTS]))
    }
}

impl LatestLookups {
    /// Records a lookup. True if the thread's previous one found the same file in another place.
    fn has_moved(&self, thread: u32, found: Option<FoundFile>) -> bool {
        let slot = &mut self.0.lock()[thread as usize % SLOTS];
        let moved = slot.zip(found).is_some_and(|(old, new)| (old.thread, old.file) == (new.thread, new.file) && old.place != new.place);
        *slot = found.filter(|_| !moved);
        moved
    }
}

impl VfsAdapter {
    pub(super) async fn lookup(&self, caller: Caller, o: op::Lookup) -> Result<LookupReply> {
        let mut place = DefaultHasher::new();
        (o.parent.0, &o.name).hash(&mut place);
        let reply = self.vfs.lookup(caller, node(o.parent), o.name).await?;
        let file = match &reply {
            // The kernel notices a moved directory by itself.
            LookupReply::Found(entry) if entry.attr.kind != Kind::Dir && entry.attr.nlink == 1 => Some(entry.attr.node),
            _ => None,
        };
        let found = file.map(|file| FoundFile { thread: caller.pid, file, place: place.finish() });
        if self.lookups.has_moved(caller.pid, found)
            && let Some(file) = file.filter(|_| self.vfs.is_shared())
        {
            self.vfs.forget(&[(file, 1)]);
            return Err(Error::Stale);
        }
        Ok(reply)
    }
}
