//! open_by_handle_at in a flat bucket.
//!
//! No record leads from a directory's node id to its prefix. The id gives the depth, so the directories above that depth are listed until
//! one has a child with this id. That happens once for a directory that the kernel has forgotten.

use crate::tables::numbers::PrefixId;
use crate::types::{EntryReply, Error, NodeId, ROOT, Result};
use crate::vfs::flat::{FlatView, PAGE_KEYS, Prefix, root_of_snapshot};
use holdfast_objstore_proto::meta::{ListItem, TimeNs};

impl FlatView {
    /// More bits of a directory's hash. The kernel compares them with those in a handle, so a colliding id opens no other directory.
    pub fn generation(&self, node: NodeId) -> u64 {
        self.prefix(node).ok().filter(|_| node != ROOT).map_or(0, |prefix| self.id_of(&prefix).hash >> 32)
    }

    pub(super) async fn lookup_by_id(&self, node: NodeId) -> Result<EntryReply> {
        let Some(id) = PrefixId::of(node) else {
            return if node == ROOT { Ok(self.enter_directory(self.prefix(ROOT)?, 0)) } else { self.vfs.lookup_by_id(node).await };
        };
        let top = id.snapshot.map_or(self.vfs.tables.root, |tag| tag.inode(self.vfs.tables.bucket.root));
        let (top, btime) = (root_of_snapshot(top), self.birth_of(&root_of_snapshot(top)).await?);
        let entry = match id.depth {
            0 => self.enter_directory(top, btime),
            _ => self.enter_directory(self.search(top, id).await?, self.root.btime),
        };
        if entry.attr.node != node {
            self.forget(entry.attr.node, 1);
            return Err(Error::Stale);
        }
        Ok(entry)
    }

    pub(super) async fn lookup_parent(&self, node: NodeId) -> Result<EntryReply> {
        if node.is_in_snapshots() {
            self.vfs.names.reconnect_snapdir(node).await;
            return self.lookup_by_id(ROOT).await;
        }
        let prefix = self.prefix(node)?;
        if prefix.keys.is_empty() && node != ROOT {
            return self.vfs.names.enter_snapdir().await;
        }
        Ok(self.enter_directory(prefix.parent(), self.birth_of(&prefix.parent()).await?))
    }

    /// `Stale` for the root of a snapshot that the bucket does not have.
    async fn birth_of(&self, prefix: &Prefix) -> Result<TimeNs> {
        let Some(tag) = prefix.snapshot.filter(|_| prefix.keys.is_empty()) else { return Ok(self.root.btime) };
        let s = self.vfs.delegations.session().await?;
        let (attr, _) = s.meta.stat(tag.inode(self.vfs.tables.bucket.root)).await.map_err(|e| self.vfs.delegations.meta_error(&s, e))?;
        s.meta.release(vec![attr.ino]);
        Ok(attr.btime)
    }

    /// Depth first, so that it holds one page for each level.
    async fn search(&self, top: Prefix, wanted: PrefixId) -> Result<Prefix> {
        let mut pages = vec![(top, None)];
        while let Some((prefix, after)) = pages.pop() {
            let page = self.list(&prefix, after, PAGE_KEYS).await?;
            pages.extend(page.next.map(|next| (prefix.clone(), Some(next))));
            for item in page.items {
                let ListItem::CommonPrefix(keys) = item else { continue };
                let child = prefix.with_keys(keys);
                let id = self.id_of(&child);
                if id.node() == wanted.node() {
                    return Ok(child);
                }
                if id.depth < wanted.depth || wanted.depth == PrefixId::DEPTH_MAX {
                    pages.push((child, None));
                }
            }
        }
        Err(Error::Stale)
    }
}
