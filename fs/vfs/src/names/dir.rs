//! readdir and readdirplus, by stable cookies: `.` is 1, `..` is 2, names follow in metadata's order.
//!
//! What always holds: nothing is remembered between calls, so a reader may come back to any cookie at any time, whatever was added or removed.
//!
//! Directories have no handles, so the kernel opens them without a request and caches every listing that it reads to the end.
//! A listing that no delegation covers is invalidated before the reply that ends it.

use crate::inode::Inode;
use crate::kernel::names::UNKNOWN_THREAD;
use crate::names::Names;
use crate::names::dircache::FIRST_COOKIE;
use crate::names::stalled_listings::is_of_copy;
use crate::tables::session::Session;
use crate::types::{DirItem, EntryReply, Error, NodeId, ROOT, Result};
use bytes::Bytes;
use holdfast_meta_client::Grant;
use holdfast_objstore_proto::meta::{DirEntry, Kind};

impl Names {
    /// Offers entries with cookies above `after` to `fill` until it answers false, or they end.
    pub async fn readdir(&self, node: NodeId, after: u64, fill: &mut (dyn FnMut(&DirItem) -> bool + Send)) -> Result<()> {
        self.list(node, after, false, fill).await
    }

    /// The same for one page, with what a lookup would answer for each delegated entry. Those count as looked up if `fill` takes them.
    pub async fn readdirplus(&self, node: NodeId, after: u64, fill: &mut (dyn FnMut(&DirItem) -> bool + Send)) -> Result<()> {
        self.recalls.bound_cache().await;
        self.list(node, after, true, fill).await
    }

    async fn list(&self, node: NodeId, start: u64, plus: bool, fill: &mut (dyn FnMut(&DirItem) -> bool + Send)) -> Result<()> {
        self.tables.metrics().vfs_ops.inc();
        let (op, s, mut after) = (self.in_dir(node)?, self.delegations.session().await?, start);
        loop {
            // libc takes ENOENT for the end of a removed directory.
            let page = self
                .page_or_copy(&s, &op.dir, after.max(FIRST_COOKIE), plus)
                .await
                .map_err(|e| if e == Error::Stale { Error::NotFound } else { e })?;
            let is_end = page.entries.is_empty() && after == start && after >= FIRST_COOKIE;
            let invalidate = {
                let mut st = op.dir.state.lock();
                let is_delegated = page.grant != Grant::Through && page.grant == st.lease.current();
                st.kernel.got_listing(is_delegated);
                is_end && st.kernel.take_stale_listing()
            };
            if invalidate {
                self.tables.notify.inval_inode(node, 0, 0).await;
            }
            let parent = if node == ROOT { ROOT } else { self.tables.node_of(page.parent) };
            for (next, name, node) in [(1, ".", node), (FIRST_COOKIE, "..", parent)] {
                if after < next && !fill(&DirItem { node, name: Bytes::from(name), kind: Kind::Dir, next, entry: None }) {
                    return Ok(());
                }
            }
            for e in page.entries {
                after = e.cookie;
                let entry = if plus && !is_of_copy(e.cookie) { self.listed_entry(&s, &op.dir, &e, page.grant) } else { None };
                let item = DirItem { node: self.tables.node_of(e.ino), name: e.name, kind: e.kind, next: e.cookie, entry };
                if !fill(&item) {
                    if let Some(inode) = item.entry.and_then(|_| self.tables.inode(item.node).ok()) {
                        inode.state.lock().remove_lookups(1);
                    }
                    return Ok(());
                }
            }
            // Another request could block, and the timeouts in this reply would then outlast the lease.
            if page.is_last || plus {
                return Ok(());
            }
        }
    }

    fn listed_entry(&self, s: &Session, dir: &Inode, entry: &DirEntry, grant: Grant) -> Option<EntryReply> {
        let found = self.find_cached(entry.ino)?;
        let inode = found.inode.clone();
        let has_moved = inode.kind == Kind::Dir && inode.state.lock().kernel.found_at(dir.ino, &entry.name);
        if has_moved || found.has_outdated_size_in_use() || inode.state.lock().may_overtake_write() {
            return None;
        }
        let reply = found.into_reply(self.kernel.name_valid(s, dir, &entry.name, grant, UNKNOWN_THREAD));
        if self.kernel.may_lower_links(&inode, reply.attr.nlink) {
            inode.state.lock().remove_lookups(1);
            return None;
        }
        Some(reply)
    }

    /// The kernel checks its cached listing only at offset 0, so a reader that seeks would miss this mount's own change.
    pub(super) async fn listing_changed(&self, dir: &Inode) {
        if dir.state.lock().kernel.take_listing() {
            self.tables.notify.inval_inode(self.tables.node_of(dir.ino), 0, 0).await;
        }
    }
}
