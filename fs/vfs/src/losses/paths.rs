//! Names what an eviction has lost. The leader never learnt of queued names, so the paths come from the mount's caches.

use crate::inode::Inode;
use crate::losses::Losses;
use bytes::Bytes;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The log gets this many paths, which exceeds a full queue.
const LOGGED_MAX: usize = 8192;
/// `status` gets this many.
const KEPT_MAX: usize = 100;

/// The files and directories that had unsynced changes at the last eviction that lost any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LostPaths {
    pub count: usize,
    /// The first of them, relative to the mount's root. A directory ends with a slash. A part whose name is not cached is `<inode N>`.
    pub paths: Vec<String>,
}

#[derive(Default)]
pub(super) struct History {
    latest: LostPaths,
    /// It counts again if everything of the latest eviction returns.
    earlier: LostPaths,
}

impl History {
    pub fn withdraw_latest(&mut self) {
        self.latest = std::mem::take(&mut self.earlier);
    }
}

type Places = BTreeMap<InodeId, (InodeId, Bytes)>;

fn path_of(inode: &Inode, root: InodeId, places: &Places) -> String {
    let mut parts = Vec::new();
    let mut ino = inode.ino;
    // Caches that were read at different times could form a cycle.
    while let Some((parent, name)) = places.get(&ino).filter(|_| ino != root && parts.len() <= places.len()) {
        parts.push(holdfast_objstore_base::text::distinct(name));
        ino = *parent;
    }

    if ino != root {
        parts.push(format!("<inode {}>", ino.0));
    } else if parts.is_empty() {
        parts.push(".".into());
    }
    parts.reverse();
    parts.join("/") + if inode.kind == Kind::Dir { "/" } else { "" }
}

impl Losses {
    /// Call it with all inodes, before their changes and caches are dropped.
    pub(crate) fn record_lost_paths(&self, inodes: &[Arc<Inode>]) {
        let has_loss = |inode: &&Arc<Inode>| {
            let st = inode.state.lock();
            // A write-back may have met the end of the session first.
            !st.is_clean() || st.errors.is_unseen() && !st.errors.is_foreign()
        };
        let lost = Vec::from_iter(inodes.iter().filter(has_loss));
        if lost.is_empty() {
            return;
        }

        let dirs = || inodes.iter().filter(|inode| inode.kind == Kind::Dir);
        let wanted = BTreeSet::from_iter(dirs().chain(lost.iter().copied()).map(|inode| inode.ino));
        let mut places = Places::new();
        for dir in dirs() {
            for (name, ino) in dir.state.lock().cached_entries().filter(|(_, ino)| wanted.contains(ino)) {
                // Of several links, the same one is chosen in every run.
                let place = places.entry(ino).or_insert_with(|| (dir.ino, name.clone()));
                *place = (dir.ino, name.clone()).min(place.clone());
            }
        }

        let mut paths = Vec::from_iter(lost.iter().take(LOGGED_MAX).map(|inode| path_of(inode, self.tables.root, &places)));
        paths.sort_unstable();
        paths.iter().for_each(|path| tracing::warn!(?path, "unsynced changes were lost in the eviction"));

        paths.truncate(KEPT_MAX);
        let history = &mut *self.lost_paths.lock();
        history.earlier = std::mem::replace(&mut history.latest, LostPaths { count: lost.len(), paths });
    }

    pub fn lost_paths(&self) -> LostPaths {
        self.lost_paths.lock().latest.clone()
    }
}
