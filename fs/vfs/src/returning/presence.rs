//! Finds the items of a rescue that the bucket has already, because a batch was committed and its reply was lost.

use super::put_back::{Attempt, retry, unless_gone};
use super::rescue::{Item, Segment};
use holdfast_meta_client::MetaResult;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, CHUNK_BYTES, Kind};
use std::collections::{BTreeMap, BTreeSet};

impl Attempt<'_> {
    /// Adds each item that is whole under all its names, and has its attributes.
    pub async fn add_present(&self, arrived: &mut BTreeSet<InodeId>) -> MetaResult<()> {
        // An earlier attempt gives the directories other numbers.
        let mut dirs = BTreeMap::new();
        for item in self.rescue.items.iter().filter(|item| !item.is_only_attributes()) {
            if !arrived.contains(&item.ino)
                && let Some(found) = self.find(item, &dirs).await?
                && self.is_whole(item, &found).await?
            {
                if self.has_attributes(item, &found).await? {
                    arrived.insert(item.ino);
                }
                dirs.extend((item.kind == Kind::Dir).then_some((item.ino, found.ino)));
            }
        }
        Ok(())
    }

    /// The inode that has all names of the item.
    async fn find(&self, item: &Item, dirs: &BTreeMap<InodeId, InodeId>) -> MetaResult<Option<Attr>> {
        let mut found: Option<Attr> = None;
        for link in &item.links {
            let dir = dirs.get(&link.dir).copied().unwrap_or(link.dir);
            let entry = unless_gone(self.meta.lookup(dir, link.name.clone()).await)?.and_then(|looked| looked.entry);

            let Some(entry) = entry.filter(|entry| found.as_ref().is_none_or(|first| first.ino == entry.ino)) else { return Ok(None) };
            found = Some(entry.attr);
        }
        Ok(found)
    }

    async fn is_whole(&self, item: &Item, found: &Attr) -> MetaResult<bool> {
        // Another inode counts only if the rescue has all that it takes to compare them.
        let is_comparable = item.creation.is_some() && item.data.as_ref().is_none_or(|data| data.absent_bytes() == 0);
        if found.kind != item.kind || found.ino != item.ino && !is_comparable {
            return Ok(false);
        }
        if let Some(creation) = item.creation.as_ref().filter(|_| item.kind == Kind::Symlink) {
            return Ok(unless_gone(self.meta.readlink(found.ino).await)?.as_ref() == Some(&creation.target));
        }

        let Some(data) = &item.data else { return Ok(true) };
        if found.size != data.size {
            return Ok(false);
        }
        for segment in &data.segments {
            if !self.has_segment(found.ino, segment).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A later batch may have had them. The times of a directory follow its entries.
    async fn has_attributes(&self, item: &Item, found: &Attr) -> MetaResult<bool> {
        let access = [(item.attrs.mode, found.mode), (item.attrs.uid, found.uid), (item.attrs.gid, found.gid)];
        let has_time = item.kind == Kind::Dir || item.attrs.mtime.is_none_or(|mtime| mtime == found.mtime);
        if !has_time || access.iter().any(|(wanted, actual)| wanted.is_some_and(|wanted| wanted != *actual)) {
            return Ok(false);
        }
        if item.xattrs.is_empty() {
            return Ok(true);
        }

        let Some(stored) = unless_gone(self.meta.xattrs(found.ino).await)? else { return Ok(false) };
        Ok(BTreeMap::from_iter(item.xattrs.iter().cloned()).iter().all(|(name, value)| stored.shown(name, found.mode) == *value))
    }

    async fn has_segment(&self, ino: InodeId, segment: &Segment) -> MetaResult<bool> {
        let chunk = (segment.offset / CHUNK_BYTES) as u32;
        let Some(extents) = unless_gone(self.meta.extents(ino, chunk..chunk.saturating_add(1)).await)? else { return Ok(false) };

        let mut committed = vec![0; segment.len as usize];
        for extent in extents {
            let (start, end) = (extent.offset.max(segment.offset), segment.end().min(extent.offset + u64::from(extent.len)));
            if start >= end {
                continue;
            }

            let from = extent.stripe_offset + (start - extent.offset) as u32;
            let range = from..from + (end - start) as u32;
            let bytes = match &extent.inline {
                Some(inline) => inline[range.start as usize..range.end as usize].to_vec(),
                None => self.tables.objects.read(&extent.stripe, range).await.map_err(retry)?.concat(),
            };
            committed[(start - segment.offset) as usize..][..bytes.len()].copy_from_slice(&bytes);
        }

        Ok(committed == segment.parts.concat())
    }
}
