//! Removes the empty directories that S3 has left in a tree, if nothing else keeps the bucket from being deleted.
//!
//! No listing shows them. They were kept for a mount, or they returned with a version that S3 has since deleted.

use crate::service::core::Core;
use holdfast_meta_core::{read, snapshot};
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Bucket, Command, MetaError, MetaResult, Name, Shape, VersionQuery};

/// Bounds the memory. A bucket with more needs a recursive deletion.
const DIRECTORIES_MAX: usize = 100_000;
const ENTRIES_PER_READ: usize = 64;
const REMOVALS_AT_ONCE: usize = 64;

struct Leftover {
    parent: InodeId,
    name: Name,
    ino: InodeId,
}

impl Core {
    pub(crate) async fn remove_leftover_directories(&self, name: &Name) -> MetaResult<()> {
        let Some(bucket) = self.view_applied(|kv| read::bucket(kv, name)).ok().filter(|bucket| bucket.shape == Shape::Tree) else {
            return Ok(());
        };
        if !self.opens.holders(bucket.root).is_empty() || self.keeps_orphans.load(std::sync::atomic::Ordering::SeqCst) {
            return Ok(());
        }
        let Some(levels) = self.find_leftovers(&bucket).await?.filter(|levels| !levels.is_empty()) else { return Ok(()) };
        if self.has_history(&bucket)? || !self.view_applied(|kv| read::uploads(kv, bucket.id, b"", None, 1))?.is_empty() {
            return Ok(());
        }

        // No mount can attach meanwhile, so nothing needs a recall.
        let _unmounted = self.claim_root(bucket.root)?;
        for level in levels.iter().rev() {
            for group in level.chunks(REMOVALS_AT_ONCE) {
                match self.remove_leftovers(group).await {
                    // A PUT has come between, or the bucket is a replica. The deletion itself gives the answer.
                    Err(MetaError::NotEmpty | MetaError::NotFound | MetaError::NotDir | MetaError::Stale | MetaError::NotPermitted) => {
                        return Ok(());
                    }
                    result => result?,
                }
            }
        }
        Ok(())
    }

    async fn remove_leftovers(&self, group: &[Leftover]) -> MetaResult<()> {
        let mut removals = Vec::new();
        for leftover in group {
            removals.push(self.propose_step(Command::Rmdir { dir: leftover.parent, name: leftover.name.clone() }));
        }
        let results = futures::future::join_all(removals).await;
        self.effects.orphans.look_at(Vec::from_iter(group.iter().map(|leftover| leftover.ino)));
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Whether the bucket has a snapshot, or a version that S3 lists.
    fn has_history(&self, bucket: &Bucket) -> MetaResult<bool> {
        let first = VersionQuery { items_max: 1, ..Default::default() };
        Ok(!self.view_applied(|kv| snapshot::list(kv, bucket.id, u64::MAX, 1).map(Ok))?.is_empty()
            || self.is_tree_with_versions(bucket.id)?
                && !self.view_applied(|kv| read::list_versions(kv, bucket.id, &first))?.items.is_empty())
    }

    /// All entries of the tree by depth, or `None` at the first one that is no leftover.
    async fn find_leftovers(&self, bucket: &Bucket) -> MetaResult<Option<Vec<Vec<Leftover>>>> {
        let mut levels: Vec<Vec<Leftover>> = Vec::new();
        let mut count = 0;
        // Depth first, so that a bucket with objects shows one soon. Each has its path, its depth and the last cookie that was read.
        let mut unread = vec![(bucket.root, Vec::<u8>::new(), 0_usize, 0)];
        while let Some((dir, prefix, depth, after)) = unread.pop() {
            let entries = match self.view_applied(|kv| read::readdir(kv, dir, after, ENTRIES_PER_READ)) {
                Err(MetaError::Stale) => return Ok(None),
                entries => entries?,
            };
            let Some((last, _)) = entries.last() else { continue };
            unread.push((dir, prefix.clone(), depth, last.cookie));
            levels.resize_with(levels.len().max(depth + 1), Vec::new);

            for (entry, attr) in entries {
                let path = [&prefix[..], &entry.name[..]].concat();
                count += 1;
                if count > DIRECTORIES_MAX || !self.view_applied(|kv| read::is_leftover_directory(kv, &path, &attr))? {
                    return Ok(None);
                }
                unread.push((attr.ino, [&path[..], &b"/"[..]].concat(), depth + 1, 0));
                levels[depth].push(Leftover { parent: dir, name: entry.name, ino: attr.ino });
            }
            tokio::task::yield_now().await;
        }
        Ok(Some(levels))
    }
}
